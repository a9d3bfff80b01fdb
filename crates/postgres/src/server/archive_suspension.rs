//! Suspends archiving and `restore_command` while the WAL archive belongs to another major version
//! (`upgrade/archive.rs`). PostgreSQL retains the WAL meanwhile.

use crate::process::error::Outcome;
use crate::server::{Postgres, files};
use pgherd_state_file::names;
use std::path::PathBuf;

impl Postgres {
    fn suspension_marker(&self) -> PathBuf {
        self.state.path().join(names::ARCHIVE_SUSPENDED)
    }

    /// Whether archiving and `restore_command` wait for `after_upgrade`.
    pub fn archive_is_suspended(&self) -> bool {
        self.suspension_marker().exists()
    }

    pub fn suspend_archive(&self) -> Outcome<()> {
        self.state.write(&self.suspension_marker(), "")
    }

    pub fn resume_archive(&self) -> Outcome<()> {
        files::remove(&self.suspension_marker())
    }
}
