//! Marks a data directory whose timeline has the ID of another timeline of the cluster. Nothing else
//! distinguishes it from a healthy standby, so it could win an election or stream over its own WAL.
//!
//! The marker is in the data directory, so a reinitialization or another restore removes it.

use crate::process::error::Outcome;
use crate::server::entries::DUPLICATE_MARKER;
use crate::server::file_modes::write_server_file;
use crate::server::files;
use crate::settings::options::PostgresOptions;
use pgherd_types::bail;

pub(crate) fn exists(options: &PostgresOptions) -> Outcome<bool> {
    files::entry_exists(&options.data_dir.join(DUPLICATE_MARKER))
}

pub(crate) fn set(options: &PostgresOptions, is_duplicate: bool) -> Outcome<()> {
    let (dir, path) = (&options.data_dir, options.data_dir.join(DUPLICATE_MARKER));
    match is_duplicate {
        true => write_server_file(dir, &path, "", options.run_as),
        false => files::remove(&path),
    }
}

/// Fails if PostgreSQL must not be started from the data directory.
pub(crate) fn require_absent(options: &PostgresOptions) -> Outcome<()> {
    if exists(options)? {
        bail!(
            "PostgreSQL is not started, because its timeline has the ID of another one",
            hint = "run pgherd reinit, or see \"Duplicate timeline IDs\" in the manual"
        );
    }
    Ok(())
}
