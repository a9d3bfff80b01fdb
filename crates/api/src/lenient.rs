//! How each type of field is parsed.

use indexmap::IndexMap;
use pgherd_types::{
    Condition, CopyProgress, Error, LocalCommits, Lsn, MemberName, Revision, Severity, Timeline,
};
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// A type that can be a field of a document. A missing or ill-typed field gets its default value
/// without affecting the other fields. Unknown fields and ill-typed elements of a list are ignored.
pub trait Lenient: Sized {
    /// `None` if the value is ill-typed.
    fn read(value: &Value) -> Option<Self>;
}

/// For types that are either valid as a whole or ill-typed.
macro_rules! indivisible {
    ($($type:ty),*) => {$(
        impl $crate::Lenient for $type {
            fn read(value: &serde_json::Value) -> Option<Self> {
                Self::deserialize(value).ok()
            }
        }
    )*};
}
pub(crate) use indivisible;

indivisible!(bool, u16, u64, i32, i64, String, IpAddr, Value, Map<String, Value>);
indivisible!(
    Condition,
    CopyProgress,
    Error,
    Lsn,
    MemberName,
    Revision,
    Severity,
    Timeline
);
// Ignoring an element of these would hide a risk of data loss.
indivisible!(Vec<LocalCommits>, BTreeMap<String, Lsn>);

impl<T: Lenient> Lenient for Option<T> {
    fn read(value: &Value) -> Option<Self> {
        match value {
            Value::Null => Some(None),
            _ => T::read(value).map(Some),
        }
    }
}

impl<T: Lenient> Lenient for Vec<T> {
    fn read(value: &Value) -> Option<Self> {
        Some(value.as_array()?.iter().filter_map(T::read).collect())
    }
}

impl<T: Lenient> Lenient for IndexMap<String, T> {
    fn read(value: &Value) -> Option<Self> {
        let entry = |(key, value): (&String, &Value)| Some((key.clone(), T::read(value)?));
        Some(value.as_object()?.iter().filter_map(entry).collect())
    }
}
