//! Fields for which `Option` has too few states.

use crate::Lenient;
use serde::{Serialize, Serializer};
use serde_json::Value;

/// A field whose readers distinguish between an absent, a null and an ill-typed value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Field<T> {
    #[default]
    Absent,
    Null,
    Invalid,
    Valid(T),
}

impl<T> Field<T> {
    pub fn or_absent(value: Option<T>) -> Self {
        value.map_or(Self::Absent, Self::Valid)
    }

    pub fn or_null(value: Option<T>) -> Self {
        value.map_or(Self::Null, Self::Valid)
    }

    pub const fn get(&self) -> Option<&T> {
        match self {
            Self::Valid(value) => Some(value),
            Self::Absent | Self::Null | Self::Invalid => None,
        }
    }

    pub const fn is_absent(&self) -> bool {
        matches!(self, Self::Absent)
    }

    /// The key exists, whatever its value.
    pub const fn is_present(&self) -> bool {
        !self.is_absent()
    }

    /// The field is absent or null.
    pub const fn is_unset(&self) -> bool {
        matches!(self, Self::Absent | Self::Null)
    }
}

impl<T: Clone + Default> Field<T> {
    /// The value if the key exists. A null or ill-typed value yields the default.
    pub fn if_present(&self) -> Option<T> {
        self.is_present()
            .then(|| self.get().cloned().unwrap_or_default())
    }
}

impl Field<String> {
    pub fn as_str(&self) -> Option<&str> {
        self.get().map(String::as_str)
    }
}

impl<T: Lenient> Lenient for Field<T> {
    fn read(value: &Value) -> Option<Self> {
        Some(Option::read(value).map_or(Self::Invalid, Self::or_null))
    }
}

impl<T: Serialize> Serialize for Field<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.get().serialize(serializer)
    }
}
