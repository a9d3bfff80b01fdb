//! What libpq takes from the environment and from the password file when a connection parameter is
//! not given.
//!
//! Only credentials and TLS options are taken. The server, role, database and session options of
//! pgherd's connections come from its configuration alone.

use pgherd_types::{Error, Result, bail, err};
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The keywords of `postgresql.authentication` that have an environment variable.
const KEYWORD_VARIABLES: [(&str, &str); 9] = [
    ("sslmode", "PGSSLMODE"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("gssencmode", "PGGSSENCMODE"),
    ("channel_binding", "PGCHANNELBINDING"),
];

/// The keywords that the environment of this process sets.
pub fn keywords_of_environment() -> BTreeMap<String, String> {
    let of = |(keyword, name): &(&str, &str)| Some(((*keyword).to_owned(), variable(name)?));
    KEYWORD_VARIABLES.iter().filter_map(of).collect()
}

/// An empty variable counts as unset.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// `~/.pgpass`.
pub fn default_password_file() -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".pgpass"))
}

/// Where the password of a role without a configured one comes from. The default has no source.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct PasswordSources {
    /// The value of `PGPASSWORD`, which takes precedence over the file.
    pub variable: Option<String>,
    /// `PGPASSFILE` or `~/.pgpass`. It is read for every connection.
    pub file: Option<PathBuf>,
}

/// The connection for which a password is looked up.
pub struct PasswordKey<'a> {
    /// The host as it was given, or every name of a Unix socket.
    pub hosts: &'a [&'a str],
    pub port: u16,
    pub database: &'a str,
    pub user: &'a str,
}

impl PasswordSources {
    pub(crate) fn of_environment() -> Self {
        // PostgreSQL and its tools run in another working directory.
        let named = variable("PGPASSFILE").and_then(|path| std::path::absolute(path).ok());
        Self {
            variable: variable("PGPASSWORD"),
            file: named.or_else(default_password_file),
        }
    }

    /// The password, or the reason why there is none.
    pub(crate) fn find(&self, key: &PasswordKey<'_>) -> Result<Vec<u8>> {
        if let Some(password) = &self.variable {
            return Ok(password.clone().into_bytes());
        }
        let path = self.file.as_ref().ok_or("there is no password file")?;
        let of_file = |problem: Error| {
            problem.reword(|problem| format!("password file {} {problem}", path.display()))
        };
        let text = read(path).map_err(of_file)?;
        password_in(&text, key).ok_or_else(|| {
            let host = key.hosts.first().unwrap_or(&"");
            let PasswordKey {
                port,
                database,
                user,
                ..
            } = key;
            of_file(err!("has no password for {host}:{port}:{database}:{user}"))
        })
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let unreadable = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::NotFound => err!("does not exist"),
        _ => err!("could not be read", source = e),
    };
    let metadata = fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        bail!("is not a plain file");
    }
    if metadata.permissions().mode() & 0o077 != 0 {
        bail!("has group or world access; permissions should be u=rw (0600) or less");
    }
    fs::read(path).map_err(unreadable)
}

/// The password of the first line `host:port:database:user:password` that matches.
fn password_in(text: &[u8], key: &PasswordKey<'_>) -> Option<Vec<u8>> {
    let port = key.port.to_string();
    let wanted: [&[&str]; 4] = [key.hosts, &[&port], &[key.database], &[key.user]];
    let password_of = |line: &[u8]| {
        let fields = fields(line.strip_suffix(b"\r").unwrap_or(line));
        let password = fields.get(wanted.len())?;
        let matches = fields.iter().zip(wanted).all(|(field, values)| {
            *field == b"*"
                || values
                    .iter()
                    .any(|value| unescaped(field) == value.as_bytes())
        });
        matches.then(|| unescaped(password))
    };
    text.split(|byte| *byte == b'\n')
        .filter(|line| !line.starts_with(b"#"))
        .find_map(password_of)
        .filter(|password| !password.is_empty())
}

/// Splits a line of a password file at the colons that are not escaped.
pub fn fields(line: &[u8]) -> Vec<&[u8]> {
    let mut is_escaped = false;
    let is_separator = |byte: &u8| {
        let separates = *byte == b':' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        separates
    };
    line.split(is_separator).collect()
}

/// A backslash at the end of a line is literal.
fn unescaped(field: &[u8]) -> Vec<u8> {
    let (mut value, mut bytes) = (Vec::new(), field.iter());
    while let Some(byte) = bytes.next() {
        value.push(*match byte {
            b'\\' => bytes.next().unwrap_or(byte),
            _ => byte,
        });
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key<'a>(hosts: &'a [&'a str], user: &'a str) -> PasswordKey<'a> {
        PasswordKey {
            hosts,
            port: 5432,
            database: "postgres",
            user,
        }
    }

    #[test]
    fn the_first_matching_line_supplies_the_password() {
        let text = b"# a comment\npg1:5432:*:app:one\n*:*:*:app:t\\:w\\\\o\n*:*:*:*:three\n";
        let of = |host, user| password_in(text, &key(&[host], user)).unwrap();
        assert_eq!(of("pg1", "app"), b"one");
        assert_eq!(of("pg2", "app"), b"t:w\\o");
        assert_eq!(of("pg2", "postgres"), b"three");
    }

    #[test]
    fn lines_are_read_as_libpq_reads_them() {
        let cases: [(&[u8], Option<&[u8]>); 11] = [
            (b"\\:\\:1:5432:postgres:app:a", Some(b"a")),
            (b"*:*:*:*:a b \r\n", Some(b"a b ")),
            (b"*:*:*:*:a:comment", Some(b"a")),
            (b"*:*:*:*:a\\", Some(b"a\\")),
            (b"# caf\xe9\n*:*:*:*:\xe9", Some(b"\xe9")),
            (b"*:*:*:*:\n*:*:*:*:later", None),
            (b"*:*:*:app", None),
            (b"\\*:*:*:*:a", None),
            (b"*:5433:*:*:a", None),
            (b"*:*:replication:*:a", None),
            (b"*:*:*:ap*:a", None),
        ];
        for (text, wanted) in cases {
            let found = password_in(text, &key(&["::1"], "app"));
            assert_eq!(found.as_deref(), wanted, "{}", text.escape_ascii());
        }
    }

    #[test]
    fn a_file_that_others_can_access_is_ignored_and_the_variable_takes_precedence() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pgpass");
        fs::write(&path, "localhost:*:*:app:secret").unwrap();
        let mut sources = PasswordSources {
            variable: None,
            file: Some(path.clone()),
        };
        let key = key(&["/run/postgresql", "localhost"], "app");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(
            sources
                .find(&key)
                .unwrap_err()
                .to_string()
                .contains("group or world access")
        );
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).unwrap();
        assert_eq!(sources.find(&key).unwrap(), b"secret");
        sources.variable = Some("other".to_owned());
        assert_eq!(sources.find(&key).unwrap(), b"other");
    }
}
