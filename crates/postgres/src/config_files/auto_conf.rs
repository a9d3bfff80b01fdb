//! Reads and edits `postgresql.auto.conf`. PostgreSQL reads that file last, so its values override
//! those of pgherd.

use crate::process::error::Outcome;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use std::fs;
use std::path::Path;

pub(crate) const FILE: &str = "postgresql.auto.conf";
const ARCHIVING: [&str; 2] = ["archive_command", "archive_library"];
/// Turns a parameter into a custom one without effect. Unlike a comment, that survives the next
/// `ALTER SYSTEM`.
pub(crate) const SUSPENDED: &str = "pgherd.suspended_";

/// Disables the archiving parameters while the archive is suspended, and enables them again
/// afterwards. Returns true if the file has changed.
pub(crate) fn apply_archive_suspension(server: &Postgres, dir: &Path) -> Outcome<bool> {
    let path = dir.join(FILE);
    let old = files::read(&path)?.unwrap_or_default();
    let new = with_archiving(&old, !server.archive_is_suspended());
    if new != old {
        write_server_file(dir, &path, &new, server.options.run_as)?;
    }
    Ok(new != old)
}

fn with_archiving(text: &[u8], is_enabled: bool) -> Vec<u8> {
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    let mut result = Vec::with_capacity(text.len());
    for line in lines() {
        let name = parameter_in(line);
        match name
            .strip_prefix(SUSPENDED)
            .filter(|it| ARCHIVING.contains(it))
        {
            // `ALTER SYSTEM` has set a new value during the suspension.
            Some(original) if lines().any(|it| parameter_in(it) == original) => {}
            Some(_) if is_enabled => result.extend(&line.trim_ascii_start()[SUSPENDED.len()..]),
            None if !is_enabled && ARCHIVING.contains(&name.as_str()) => {
                result.extend(SUSPENDED.as_bytes());
                result.extend(line.trim_ascii_start());
            }
            Some(_) | None => result.extend(line),
        }
    }
    result
}

/// Removes the parameters for which `unwanted` returns true from `postgresql.auto.conf`.
pub(crate) fn remove(
    server: &Postgres,
    dir: &Path,
    unwanted: impl Fn(&str) -> bool,
) -> Outcome<()> {
    remove_from(server, dir, &dir.join(FILE), unwanted)
}

/// Like `remove`, for any configuration file in the data directory `dir`.
pub(crate) fn remove_from(
    server: &Postgres,
    dir: &Path,
    path: &Path,
    unwanted: impl Fn(&str) -> bool,
) -> Outcome<()> {
    let Some(text) = files::read(path)? else {
        return Ok(());
    };
    let lines = || text.split_inclusive(|byte| *byte == b'\n');
    let is_unwanted = |line: &&[u8]| unwanted(&parameter_in(line));
    if !lines().any(|line| is_unwanted(&line)) {
        return Ok(());
    }
    let kept: Vec<u8> = lines()
        .filter(|line| !is_unwanted(line))
        .flatten()
        .copied()
        .collect();
    write_server_file(dir, path, &kept, server.options.run_as)
}

/// Does `postgresql.auto.conf` set this parameter?
pub fn sets(dir: &Path, name: &str) -> bool {
    names(dir).iter().any(|it| it == name)
}

pub(crate) fn names(dir: &Path) -> Vec<String> {
    let text = fs::read(dir.join(FILE)).unwrap_or_default();
    let names = text.split(|byte| *byte == b'\n').map(parameter_in);
    names
        .filter(|it| !it.is_empty() && !it.starts_with('#'))
        .collect()
}

/// The parameter that a line sets. The values may have any encoding, so the lines are bytes.
fn parameter_in(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    line.trim_ascii_start()
        .split(['=', ' ', '\t'])
        .next()
        .unwrap_or_default()
        .to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archiving_is_disabled_and_enabled_without_losing_a_value() {
        let original = b"# archive_command\nArchive_Command\t= 'cp \xff'\nwork_mem = '9MB'\n";
        let disabled = with_archiving(original, false);
        let expected =
            b"# archive_command\npgherd.suspended_Archive_Command\t= 'cp \xff'\nwork_mem = '9MB'\n";
        assert_eq!(disabled, expected);
        assert_eq!(with_archiving(&disabled, false), disabled);
        assert_eq!(with_archiving(&disabled, true), original);
    }

    #[test]
    fn a_value_that_is_set_during_the_suspension_replaces_the_former_one() {
        let both = b"pgherd.suspended_archive_command = 'old'\narchive_command = 'new'\n";
        assert_eq!(with_archiving(both, true), b"archive_command = 'new'\n");
        let disabled = b"pgherd.suspended_archive_command = 'new'\n";
        assert_eq!(with_archiving(both, false), disabled);
    }
}
