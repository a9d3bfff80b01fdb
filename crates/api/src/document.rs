//! The declaration of a document that is parsed leniently.

/// Declares structs with public fields that derive `Serialize` and `ToSchema`, and that can be
/// deserialized from any JSON value. A derived `Deserialize` would reject the whole document for one
/// ill-typed field, and would accept an array as the fields in order.
///
/// | field | serialization |
/// | --- | --- |
/// | `name: T` | always |
/// | `name?: T` | omitted if it has its default value |
/// | `name = "key": T` | under another key |
/// | `..name: T` | flattened; must be the last field |
///
/// A field that pgherd always sends is an `Option` if readers must notice its absence. Its
/// `value_type` then gives the schema.
macro_rules! document {
    (@key $field:ident) => { stringify!($field) };
    (@key $field:ident $key:tt) => { $key };
    ($(
        $(#[$($attribute:tt)*])*
        pub struct $name:ident {
            $(
                $(#[$($field_attribute:tt)*])*
                $field:ident $(= $key:tt)? $(: $always:ty,)? $(?: $optional:ty,)?
            )*
            $(..$flat:ident: $flattened:ty,)?
        }
    )*) => {$(
        #[derive(Clone, PartialEq, Debug, Default, serde::Serialize, utoipa::ToSchema)]
        $(#[$($attribute)*])*
        pub struct $name {
            $(
                $(#[$($field_attribute)*])*
                $(#[serde(rename = $key)])?
                $(pub $field: $always,)?
                $(
                    #[serde(skip_serializing_if = "crate::document::is_default")]
                    #[schema(nullable = false)]
                    pub $field: $optional,
                )?
            )*
            $(
                #[serde(flatten)]
                pub $flat: $flattened,
            )?
        }

        impl From<&serde_json::Value> for $name {
            fn from(value: &serde_json::Value) -> Self {
                Self {
                    $(
                        $field: value
                            .get(document!(@key $field $($key)?))
                            .and_then($crate::Lenient::read)
                            .unwrap_or_default(),
                    )*
                    $($flat: value.into(),)?
                }
            }
        }

        impl $crate::Lenient for $name {
            fn read(value: &serde_json::Value) -> Option<Self> {
                Some(value.into())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                let value: serde_json::Value = serde::Deserialize::deserialize(input)?;
                Ok(Self::from(&value))
            }
        }
    )*};
}

pub fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
