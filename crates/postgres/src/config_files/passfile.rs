//! Writes password files for libpq, one per purpose, so that concurrent commands do not overwrite
//! each other's file.
//!
//! A standby reads its password from a file in the state directory, because `postgresql.pgpass` is
//! not reliable: it may be in `/tmp`, where it gets removed, and other clusters of the same user
//! may share it. pgherd maintains its own line there for operators and scripts, and preserves the
//! other lines. A password that is not configured is never copied: libpq reads the user's file.

use crate::conditions::PGPASS_NOT_WRITTEN;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::state_dir::{make_parents, write_private};
use pgherd_sql_client::credentials::Credentials;
use pgherd_sql_client::libpq_defaults::fields;
use pgherd_state_file::names;
use pgherd_types::{Error, bail};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Writes a password file with one line for this server. Returns false if there is no password, and
/// writes nothing then.
pub(crate) fn write(
    path: &Path,
    host: &str,
    port: u16,
    user: &str,
    credentials: &Credentials,
    owner: Option<(u32, u32)>,
) -> Outcome<bool> {
    let Some(password) = &credentials.password else {
        return Ok(false);
    };
    write_private(path, &lines(host, port, user, password)?, owner)?;
    Ok(true)
}

/// The password file that `primary_conninfo` names.
pub(crate) fn replication_path(server: &Postgres) -> PathBuf {
    server.state.path().join(names::PGPASS.with("replication"))
}

/// Writes the password for streaming from an upstream into the file that PostgreSQL reads, and into
/// `postgresql.pgpass`. Returns the first file, or `None` if there is no password.
pub(crate) fn for_replication(
    server: &Postgres,
    host: &str,
    port: u16,
) -> Outcome<Option<PathBuf>> {
    let options = server.current();
    let credentials = &options.replication;
    let Some(password) = &credentials.password else {
        server.conditions.clear(&PGPASS_NOT_WRITTEN, "");
        return Ok(None);
    };
    let lines = lines(host, port, &options.user_of(credentials), password)?;
    let own = replication_path(server);
    // Lines for other servers are preserved. An observation that began before an upstream change
    // still writes the line for the previous upstream, while the standby may be authenticating to
    // the new one.
    add(&own, &lines, options.run_as)?;
    let shared = options
        .pgpass
        .as_ref()
        .map_or(Ok(()), |shared| add(shared, &lines, options.run_as));
    let problem = shared.err().map(|e| {
        Error::from(e).reword(|e| {
            format!(
                "could not update postgresql.pgpass: {e}; replication does not depend on this file"
            )
        })
    });
    server.conditions.set(&PGPASS_NOT_WRITTEN, "", problem);
    Ok(Some(own))
}

/// Replaces the lines of the same servers and keeps the others. libpq uses the first line that
/// matches.
fn add(path: &Path, lines: &str, owner: Option<(u32, u32)>) -> Outcome<()> {
    if path.is_dir() {
        bail!("{} is a directory", path.display());
    }
    make_parents(path, owner)?;
    // The file may be the user's own `~/.pgpass`, or a link to it.
    let path = &fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    let old = match fs::read(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => Vec::new(),
        other => other.tried(|| format!("read {}", path.display()))?,
    };
    let new = merged(&old, lines.as_bytes());
    if new == old {
        Ok(())
    } else {
        write_private(path, &new, owner)
    }
}

/// Works on bytes, because the lines of others may have any encoding.
fn merged(old: &[u8], lines: &[u8]) -> Vec<u8> {
    /// Host, port, database and user.
    fn server(line: &[u8]) -> Vec<&[u8]> {
        fields(line).into_iter().take(4).collect()
    }
    let is_line_end = |byte: &u8| *byte == b'\n';
    let ours: Vec<_> = lines.split_inclusive(is_line_end).map(server).collect();
    let others = old
        .split_inclusive(is_line_end)
        .filter(|line| !ours.contains(&server(line)));
    lines.iter().chain(others.flatten()).copied().collect()
}

fn lines(host: &str, port: u16, user: &str, password: &str) -> Outcome<String> {
    if password.contains('\n') {
        bail!("a password file cannot store a password that contains a line break");
    }
    let mut text = String::new();
    for host in host.split(',').map(str::trim) {
        text.push_str(&line(host, port, user, password));
        if host.starts_with('/') {
            text.push_str(&line("localhost", port, user, password));
        }
    }
    Ok(text)
}

fn line(host: &str, port: u16, user: &str, password: &str) -> String {
    format!(
        "{}:{port}:*:{}:{}\n",
        escaped(host),
        escaped(user),
        escaped(password)
    )
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace(':', "\\:")
}

#[cfg(test)]
mod tests {
    use pgherd_testkit::postgres::TestDir;
    use std::fs;

    fn merged(old: &str, lines: &str) -> String {
        String::from_utf8(super::merged(old.as_bytes(), lines.as_bytes())).unwrap()
    }

    #[test]
    fn the_users_file_keeps_its_bytes_and_its_link() {
        let dir = TestDir::new();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        let theirs: &[u8] = b"# caf\xe9\r\n*:*:*:app:\xe9";
        fs::write(&file, theirs).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        super::add(&link, "a:5432:*:r:p\n", None).unwrap();
        assert_eq!(
            fs::read(&file).unwrap(),
            [b"a:5432:*:r:p\n", theirs].concat()
        );
        assert!(link.is_symlink());
    }

    #[test]
    fn lines_of_other_servers_are_kept_and_those_of_the_same_server_are_replaced() {
        let (ours, theirs) = ("a:5432:*:r:new\n", "b:5433:*:r:p\\:w\n");
        assert_eq!(merged("", ours), ours);
        assert_eq!(
            merged(&format!("a:5432:*:r:o\\:ld\n{theirs}"), ours),
            format!("{ours}{theirs}")
        );
        let whole = format!("{ours}# by hand\n{theirs}");
        assert_eq!(merged(&whole, ours), whole, "no write is needed");
    }

    #[test]
    fn a_late_write_for_the_previous_upstream_keeps_the_line_of_the_new_one() {
        let (former, new) = ("a:5432:*:r:p\n", "b:5432:*:r:p\n");
        let changed = merged(former, new);
        assert!(merged(&changed, former).contains(new));
    }

    #[test]
    fn separators_are_escaped() {
        assert_eq!(
            super::line("::1", 5432, "a:b", "c\\d"),
            "\\:\\:1:5432:*:a\\:b:c\\\\d\n"
        );
    }
}
