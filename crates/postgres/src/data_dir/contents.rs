//! Classifies the data directory: empty, a valid cluster, or unusable by PostgreSQL.

use crate::data_dir::{duplicate_marker, rewind_marker};
use crate::process::error::Outcome;
use crate::server::control_data::{ControlFile, is_empty, is_incomplete, read_major_version};
use crate::settings::options::PostgresOptions;
use pgherd_postmaster::find_postmaster;
use pgherd_types::{ControlData, DataDirectory, Error, Result, bail, err};

/// Older versions need `recovery.conf`, which pgherd does not support.
const OLDEST_MAJOR_VERSION: u32 = 12;

pub fn observe_data_directory(options: &PostgresOptions) -> DataDirectory {
    observe_data_directory_with(options, || ControlFile::read(options))
}

/// Like `observe_data_directory`, but the caller decides how the control file is read, for example
/// from a cache.
pub(crate) fn observe_data_directory_with(
    options: &PostgresOptions,
    read: impl FnOnce() -> Result<ControlFile>,
) -> DataDirectory {
    let data_dir = &options.data_dir;
    let interrupted = match Interrupted::read(options) {
        Ok(interrupted) => interrupted,
        // The state directory may be on another volume, whose failure does not affect a running
        // server.
        Err(_) if find_postmaster(data_dir).is_some() => Interrupted::default(),
        Err(e) => return DataDirectory::Unusable(Error::from(e)),
    };
    if interrupted.is_incomplete {
        return DataDirectory::Empty;
    }
    match is_empty(data_dir) {
        Ok(true) => return DataDirectory::Empty,
        Ok(false) => {}
        Err(e) => {
            return DataDirectory::Unusable(err!(
                "could not read {}",
                data_dir.display(),
                source = e
            ));
        }
    }
    match present(options, read) {
        Ok(control) => DataDirectory::Present(ControlData {
            rewind_interrupted: interrupted.rewind,
            needs_reinitialization: interrupted.needs_reinitialization,
            // A start checks the marker again, and fails on an error.
            has_duplicate_timeline: duplicate_marker::exists(options).unwrap_or(false),
            ..control
        }),
        Err(cause) => DataDirectory::Unusable(err!("{}", data_dir.display(), source = cause)),
    }
}

fn present(
    options: &PostgresOptions,
    read: impl FnOnce() -> Result<ControlFile>,
) -> Result<ControlData> {
    let version = read_major_version(&options.data_dir)?;
    let Some(version) = version else {
        bail!(
            "is not empty and has no PG_VERSION, so it is not a PostgreSQL data directory",
            hint = "move its contents elsewhere"
        );
    };
    if version < OLDEST_MAJOR_VERSION {
        bail!(
            "PostgreSQL {version} is not supported; version {OLDEST_MAJOR_VERSION} or later is \
             required"
        );
    }
    read()?.control_data(&options.data_dir, version)
}

/// What the state directory records about operations that did not finish.
#[derive(Default)]
struct Interrupted {
    is_incomplete: bool,
    rewind: bool,
    needs_reinitialization: bool,
}

impl Interrupted {
    fn read(options: &PostgresOptions) -> Outcome<Self> {
        Ok(Self {
            is_incomplete: is_incomplete(options)?,
            rewind: rewind_marker::forbids_start(options)?,
            needs_reinitialization: rewind_marker::needs_reinitialization(options)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::files::make_unreadable;
    use std::fs;

    #[test]
    fn an_unreadable_file_is_reported_instead_of_being_treated_as_missing() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let options = PostgresOptions::new("a".into(), "s", &home.join("data"));
        for file in [
            options.data_dir.join("PG_VERSION"),
            options.state_dir().join("in_place"),
            options.state_dir().join("rewind"),
        ] {
            fs::create_dir_all(&options.data_dir).unwrap();
            fs::create_dir_all(options.state_dir()).unwrap();
            make_unreadable(&file);
            let found = observe_data_directory(&options);
            let expected = format!("could not read {}", file.display());
            assert!(
                matches!(&found, DataDirectory::Unusable(cause) if cause.to_string().contains(&expected)),
                "{found:?}"
            );
            fs::remove_dir_all(home).unwrap();
        }
    }
}
