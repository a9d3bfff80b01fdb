//! Results that the repository's listing does not show. Each member keeps its own in files.

use crate::process::error::Outcome;
use crate::server::files;
use crate::server::state_dir::write_private;
use crate::settings::options::PostgresOptions;
use pgherd_types::{Error, PassedVerification, WallTime};
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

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

    /// Forgets a failure that was recorded before this time.
    fn expire(self, options: &PostgresOptions, time: WallTime) -> Outcome<()> {
        let modified = files::metadata(&self.file(options))?.and_then(|it| it.modified().ok());
        let at = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        match at.is_some_and(|it| it.as_millis() < time.0.unsigned_abs().into()) {
            true => self.set(options, None),
            false => Ok(()),
        }
    }

    pub fn get(self, options: &PostgresOptions) -> Option<Error> {
        std::fs::read_to_string(self.file(options))
            .ok()
            .map(Error::from_wire)
    }
}

fn passed_file(options: &PostgresOptions) -> PathBuf {
    options.backup_dir().join("verification_passed")
}

pub fn record_passed(options: &PostgresOptions, passed: PassedVerification) -> Outcome<()> {
    let text = serde_json::json!(passed).to_string();
    write_private(&passed_file(options), &text, options.run_as)?;
    RecordedFailure::Verification.expire(options, passed.finished_at)
}

/// The last verification that is known to have passed on any member.
pub fn last_passed(options: &PostgresOptions) -> Option<PassedVerification> {
    serde_json::from_slice(&std::fs::read(passed_file(options)).ok()?).ok()
}
