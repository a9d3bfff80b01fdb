//! The `postgres` binary that will read the configuration files next.
//!
//! A minor release can add parameters. After a package upgrade, the running server rejects a whole
//! reload because of such a parameter, whereas its next start needs it.

use crate::process::error::Outcome;
use crate::server::programs::ProgramOutput;
use crate::settings::options::PostgresOptions;
use pgherd_postmaster::{find_postmaster, without_deleted};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime};

/// The inode and the modification time of a binary.
pub(crate) type BinaryId = (u64, SystemTime);

/// `None` if the binary is missing.
pub(crate) fn id(options: &PostgresOptions) -> Option<BinaryId> {
    let program = replaced(options).unwrap_or_else(|| options.program("postgres"));
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    // Joining leaves an absolute path unchanged.
    let mut candidates = std::env::split_paths(&search_path).map(|dir| dir.join(&program));
    let metadata = candidates.find_map(|path| path.metadata().ok())?;
    Some((metadata.ino(), metadata.modified().ok()?))
}

pub(crate) fn run(
    options: &PostgresOptions,
    configure: impl FnOnce(&mut Command),
    timeout: Duration,
) -> Outcome<ProgramOutput> {
    let (mut options, installed) = (options.clone(), options.program("postgres"));
    if let Some(running) = replaced(&options) {
        options
            .bin_name
            .insert("postgres".to_owned(), running.display().to_string());
    }
    // PostgreSQL finds its other files through this name.
    options.run_short(
        "postgres",
        |command| configure(command.arg0(installed)),
        timeout,
    )
}

/// The running server's binary, if its file has been deleted.
fn replaced(options: &PostgresOptions) -> Option<PathBuf> {
    let pid = find_postmaster(&options.data_dir)?.pid;
    let link = PathBuf::from(format!("/proc/{pid}/exe"));
    let target = link.read_link().ok()?;
    (without_deleted(target.clone()) != target).then_some(link)
}
