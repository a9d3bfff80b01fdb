//! Strings that a client displays whatever their type.

use crate::Lenient;
use serde::Serialize;
use serde_json::Value;

/// A string. Any other value is parsed as its JSON text, and a missing one as `null`, so that the
/// output shows what the member has sent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, derive_more::Display)]
pub struct Text(String);

impl Text {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn of(value: &Value) -> Self {
        Self(
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        )
    }
}

impl Default for Text {
    fn default() -> Self {
        Self::of(&Value::Null)
    }
}

impl Lenient for Text {
    fn read(value: &Value) -> Option<Self> {
        Some(Self::of(value))
    }
}

impl<T: Into<String>> From<T> for Text {
    fn from(text: T) -> Self {
        Self(text.into())
    }
}
