//! The role, password and TLS options of a connection.

use crate::libpq_defaults::{PasswordKey, PasswordSources, keywords_of_environment};
use pgherd_types::Result;
use std::collections::BTreeMap;
use std::fmt;

/// A login role and how to connect with it.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// Role name; `None` means the name of the operating system's user, as libpq does.
    pub username: Option<String>,
    /// The configured password. Only this one is ever assigned to the role.
    pub password: Option<String>,
    /// Tried if the server rejects the password. A standby replays a change of the password late.
    pub other_passwords: Vec<String>,
    /// Used to connect if no password is configured.
    pub password_sources: PasswordSources,
    /// Further libpq keywords (`sslmode`, `sslcert`, …) with their values.
    pub extra: BTreeMap<String, String>,
}

impl Credentials {
    /// Takes what is not configured from libpq's environment variables and password file.
    pub fn with_libpq_defaults(self) -> Self {
        let mut extra = keywords_of_environment();
        extra.extend(self.extra);
        Self {
            extra,
            password_sources: PasswordSources::of_environment(),
            ..self
        }
    }

    /// The password for a connection, or the reason why there is none.
    pub(crate) fn password_for(&self, key: &PasswordKey<'_>) -> Result<Vec<u8>> {
        match &self.password {
            Some(password) => Ok(password.clone().into_bytes()),
            None => self.password_sources.find(key),
        }
    }
}

/// Leaves the password out, so that it never reaches a log.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}
