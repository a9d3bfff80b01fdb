//! Documents that a client passes through.

use crate::Lenient;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::marker::PhantomData;

/// A `T` that is serialized as it was received, including the fields of a newer release.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Verbatim<T>(Value, #[serde(skip)] PhantomData<T>);

impl<T> Verbatim<T> {
    /// For output. Fields are read from [`Self::parsed`].
    pub const fn json(&self) -> &Value {
        &self.0
    }
}

impl<T: Lenient + Default> Verbatim<T> {
    pub fn parsed(&self) -> T {
        T::read(&self.0).unwrap_or_default()
    }
}

impl<T: Serialize> From<T> for Verbatim<T> {
    fn from(document: T) -> Self {
        Self(json!(document), PhantomData)
    }
}

impl<T> Lenient for Verbatim<T> {
    fn read(value: &Value) -> Option<Self> {
        Some(Self(value.clone(), PhantomData))
    }
}
