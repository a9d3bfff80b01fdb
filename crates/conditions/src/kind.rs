//! The declaration of a kind of condition, from which the reference is generated.

use pgherd_types::{Condition, Error, Severity, Tags, WallTime};

/// Every member reads every member key, so texts are truncated. The log has the full text.
pub const TEXT_CHARS_MAX: usize = 700;

#[derive(PartialEq, Eq, Debug)]
pub struct Kind {
    /// Stable across releases.
    pub id: &'static str,
    pub severity: Severity,
    pub description: &'static str,
    pub remedy: &'static str,
    /// A failure that ends sooner is not published, and is logged only as information.
    pub delay_s: u64,
    /// See [`Condition::impairs_primary`].
    pub impairs_primary: bool,
    /// See [`Condition::cluster_wide`].
    pub cluster_wide: bool,
    /// False if the component writes its own log messages, such as those that Patroni's tools match.
    pub is_logged: bool,
    /// The target of the log messages.
    pub module: &'static str,
}

impl Kind {
    /// The defaults for [`conditions!`](crate::conditions).
    pub const DEFAULT: Self = Self {
        id: "",
        severity: Severity::Warning,
        description: "",
        remedy: "",
        delay_s: 0,
        impairs_primary: false,
        cluster_wide: false,
        is_logged: true,
        module: "",
    };

    /// What would impair a primary is only advice for a member that is never promoted.
    pub fn is_harmless_for(&self, tags: &Tags) -> bool {
        self.impairs_primary && !tags.allows_promotion()
    }

    pub fn condition(&self, error: &Error, since: Option<WallTime>) -> Condition {
        let error = error.truncated(TEXT_CHARS_MAX);
        Condition {
            id: self.id.to_owned(),
            severity: self.severity,
            since,
            cause: error.cause(),
            remedy: error.hint().unwrap_or_else(|| self.remedy.to_owned()),
            impairs_primary: self.impairs_primary,
            cluster_wide: self.cluster_wide,
        }
    }
}

/// Declares a static [`Kind`] for each entry, and the list `ALL`. The doc comment of an entry is its
/// description in the reference. Optional fields of `Kind` follow the remedy.
#[macro_export]
macro_rules! conditions {
    ($(
        $(#[doc = $doc:literal])+
        $name:ident {
            id: $id:expr,
            severity: $severity:ident,
            remedy: $remedy:expr
            $(, $field:ident: $value:expr)* $(,)?
        }
    )+) => {
        $(
            $(#[doc = $doc])+
            pub static $name: $crate::Kind = $crate::Kind {
                id: $id,
                severity: $crate::Severity::$severity,
                description: concat!($($doc),+),
                remedy: $remedy,
                module: module_path!(),
                $($field: $value,)*
                ..$crate::Kind::DEFAULT
            };
        )+

        pub static ALL: &[&$crate::Kind] = &[$(&$name),+];
    };
}
