//! The file that points PgBouncer at the primary. It is included from `pgbouncer.ini`.

use crate::options::WILDCARD;
use pgherd_state_file::StateFile;
use pgherd_types::{Error, PoolerTarget, Result, err};
use rustix::fs::{Access, access};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// The first line of the file. A non-empty file without this marker is never overwritten.
const MARK: &str = "; pgherd writes this file, and replaces what others write into it";

/// The file content for the given leader.
pub fn content(databases: &BTreeMap<String, String>, leader: &PoolerTarget) -> String {
    let mut text = format!("{MARK}\n[databases]\n");
    for (name, database) in databases {
        let PoolerTarget { host, port, .. } = leader;
        text.push_str(&format!("{name} = host={host} port={port}"));
        if database != WILDCARD {
            text.push_str(&format!(" dbname={}", value(database)));
        }
        text.push('\n');
    }
    text
}

/// True if every PgBouncer version can parse the name in its `[databases]` section. Despite its
/// manual, PgBouncer does not accept double quotes there.
pub fn is_valid_name(name: &str) -> bool {
    name == WILDCARD || name.chars().all(is_plain)
}

fn is_plain(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.-".contains(c)
}

fn value(text: &str) -> String {
    if text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', "''"))
    }
}

/// Returns the reason why pgherd would refuse to replace this file, if any.
pub fn why_unusable(path: &Path) -> Option<Error> {
    match fs::read(path) {
        Ok(bytes) if bytes.trim_ascii().is_empty() || bytes.starts_with(MARK.as_bytes()) => None,
        Ok(_) => Some(err!(
            "{} was not written by pgherd and will not be overwritten",
            path.display(),
            hint = "move its content to pgbouncer.ini and empty the file"
        )),
        Err(e) if e.kind() == ErrorKind::NotFound => None,
        Err(e) => Some(err!("could not read {}", path.display(), source = e)),
    }
}

/// Replaces the file atomically if its content differs. Returns true if it has changed.
pub fn write(path: &Path, text: &str) -> Result<bool> {
    if let Some(cause) = why_unusable(path) {
        return Err(cause);
    }
    let replaced = if fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) {
        // Reveals a read-only directory before the next leader change depends on it.
        let directory = path.parent().unwrap_or(path);
        access(directory, Access::WRITE_OK)
            .map(|()| false)
            .map_err(Into::into)
    } else {
        // The file contains no secrets, and PgBouncer may run as another user.
        let written = StateFile::unsynced(path).world_readable().write(text);
        written.map(|()| true)
    };
    replaced.map_err(|e| {
        err!("could not replace {}", path.display(), source = e, hint = "make the directory writable for pgherd (ReadWritePaths if the systemd unit is sandboxed)")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_replaced_only_if_it_differs_and_has_the_marker() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let path = directory.join("databases.ini");
        let leader = PoolerTarget {
            member: "pg1".into(),
            host: "10.0.0.1".into(),
            port: 5432,
        };
        let names = [("app", "app"), ("a.b", "it's"), ("*", "*")];
        let databases = names.map(|(name, database)| (name.to_owned(), database.to_owned()));
        let text = content(&BTreeMap::from(databases), &leader);
        assert!(text.ends_with(
            "[databases]\n* = host=10.0.0.1 port=5432\na.b = host=10.0.0.1 port=5432 dbname='it''s'\napp = host=10.0.0.1 port=5432 dbname=app\n"
        ));
        assert_eq!(write(&path, &text), Ok(true));
        assert_eq!(write(&path, &text), Ok(false));
        let theirs = "[databases]\napp = host=elsewhere\n";
        fs::write(&path, theirs).unwrap();
        assert!(
            write(&path, &text)
                .unwrap_err()
                .to_string()
                .contains("pgbouncer.ini")
        );
        assert_eq!(fs::read_to_string(&path).unwrap(), theirs);
        fs::write(&path, "\n").unwrap();
        assert_eq!(write(&path, &text), Ok(true));
        let names = fs::read_dir(directory).unwrap().count();
        assert_eq!(names, 1, "no temporary file remains");
    }
}
