//! Reads and edits `postgresql.auto.conf`. PostgreSQL reads that file last, so its values override
//! those of pgherd.

use crate::process::error::Outcome;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use std::fs;
use std::path::Path;

/// Removes the parameters for which `unwanted` returns true from `postgresql.auto.conf`.
pub(crate) fn remove(
    server: &Postgres,
    dir: &Path,
    unwanted: impl Fn(&str) -> bool,
) -> Outcome<()> {
    let path = dir.join("postgresql.auto.conf");
    let Some(text) = files::read(&path)? else {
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
    write_server_file(dir, &path, &kept, server.options.run_as)
}

/// Does `postgresql.auto.conf` set this parameter?
pub(crate) fn sets(dir: &Path, name: &str) -> bool {
    let text = fs::read(dir.join("postgresql.auto.conf")).unwrap_or_default();
    text.split(|byte| *byte == b'\n')
        .any(|line| parameter_in(line) == name)
}

/// The parameter that a line sets. The values may have any encoding, so the lines are bytes.
fn parameter_in(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    line.trim_start()
        .split(['=', ' '])
        .next()
        .unwrap_or_default()
        .to_lowercase()
}
