//! Settings of `synchronous_commit` with which commits do not wait for standbys. A failover can
//! lose such commits even in a synchronous mode.
//!
//! The `SET` clause of a function is not among them: PostgreSQL restores the previous value before
//! the transaction commits.

use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "scope", rename_all = "snake_case")]
pub enum LocalCommits {
    /// The configuration files, including `ALTER SYSTEM`.
    Server { level: String },
    /// `ALTER ROLE` or `ALTER DATABASE`. `None` stands for all roles or all databases.
    Sessions {
        role: Option<String>,
        database: Option<String>,
        level: String,
    },
    /// An enabled subscription. It confirms rows to its publisher that no standby has.
    Subscription {
        name: String,
        database: String,
        level: String,
    },
    /// The catalogs could not be read.
    #[serde(other)]
    Unknown,
}

impl LocalCommits {
    /// Whether this value of `synchronous_commit`, in any spelling, skips the wait for standbys.
    pub fn is_local(level: &str) -> bool {
        let local = ["local", "off", "false", "no", "0"];
        local.iter().any(|it| it.eq_ignore_ascii_case(level))
    }

    /// The database and the statement that correct a subscription, whose level is `off` unless it
    /// was chosen explicitly. Any other setting is deliberate.
    pub fn correction(&self) -> Option<(&str, String)> {
        let Self::Subscription { name, database, .. } = self else {
            return None;
        };
        let name = identifier(name);
        let statement = format!("ALTER SUBSCRIPTION {name} SET (synchronous_commit = on)");
        Some((database, statement))
    }

    /// [`Self::correction`] as a hint.
    pub fn remedy(&self) -> Option<String> {
        let (database, statement) = self.correction()?;
        let database = identifier(database);
        Some(format!("in database {database}, run {statement}"))
    }
}

impl fmt::Display for LocalCommits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server { level } => write!(
                f,
                "synchronous_commit is {level}, so commits do not wait for a standby"
            ),
            Self::Sessions {
                role,
                database,
                level,
            } => {
                match role {
                    Some(role) => write!(f, "role {}", identifier(role))?,
                    None => f.write_str("every role")?,
                }
                if let Some(database) = database {
                    write!(f, " in database {}", identifier(database))?;
                }
                write!(
                    f,
                    " has synchronous_commit = {level}, so its commits do not wait for a standby"
                )
            }
            Self::Subscription { name, level, .. } => write!(
                f,
                "subscription {} has synchronous_commit = {level}, so a failover can lose rows \
                 that the publisher will not send again",
                identifier(name)
            ),
            Self::Unknown => f.write_str(
                "the settings of synchronous_commit could not be read from the catalogs",
            ),
        }
    }
}

/// A quoted SQL identifier. It escapes the characters that `pgherd status` would replace, so that a
/// printed command can be pasted.
fn identifier(name: &str) -> String {
    let needs_escape = |c: char| c.is_control() || c == '|';
    let name = name.replace('"', "\"\"");
    if !name.contains(needs_escape) {
        return format!("\"{name}\"");
    }
    let escaped = name.chars().map(|c| match needs_escape(c) || c == '\\' {
        true => format!("\\{:04X}", u32::from(c)),
        false => c.to_string(),
    });
    format!("U&\"{}\"", escaped.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifiers_are_quoted() {
        assert_eq!(identifier(r#"a "b" \"#), r#""a ""b"" \""#);
        assert_eq!(identifier("a|\n\\"), r#"U&"a\007C\000A\005C""#);
    }

    #[test]
    fn every_spelling_of_a_level_is_recognized() {
        let local = ["off", "Local", "FALSE", "no", "0"];
        let waiting = ["on", "true", "1", "remote_write", "remote_apply"];
        assert!(local.into_iter().all(LocalCommits::is_local));
        assert!(!waiting.into_iter().any(LocalCommits::is_local));
    }
}
