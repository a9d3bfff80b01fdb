//! Results that the repository's listing does not show. Each member keeps its own in files.

use crate::process::error::Outcome;
use crate::server::files;
use crate::server::state_dir::write_private;
use crate::settings::options::PostgresOptions;
use pgherd_types::Error;
use std::path::PathBuf;

#[derive(Copy, Clone, Debug)]
pub enum RecordedFailure {
    /// Of the last `pgherd backup verify` on this member.
    Verification,
    /// The last backup of this member's data directory has found damaged pages.
    Checksums,
}

impl RecordedFailure {
    fn file(self, options: &PostgresOptions) -> PathBuf {
        options.backup_dir().join(match self {
            Self::Verification => "verification_failure",
            Self::Checksums => "damaged_pages",
        })
    }

    pub fn set(self, options: &PostgresOptions, failure: Option<&Error>) -> Outcome<()> {
        match failure {
            Some(error) => write_private(&self.file(options), &error.to_string(), options.run_as),
            None => files::remove(&self.file(options)),
        }
    }

    pub fn get(self, options: &PostgresOptions) -> Option<Error> {
        std::fs::read_to_string(self.file(options))
            .ok()
            .map(Error::from_wire)
    }
}
