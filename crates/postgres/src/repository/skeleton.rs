//! Restores a backup without the contents of its databases, which takes about 16 MB.
//!
//! pgBackRest reads the archive only with a control file of its system, and the member's own may be
//! lost. The skeleton also has the configuration files of the backup.

use super::Repository;
use crate::process::error::Outcome;
use crate::server::time_limit::TimeLimit;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;

/// A sparse file is created for every relation.
const LIMIT: TimeLimit<'_> = TimeLimit::without_progress(Duration::from_secs(900));

/// The files are removed when this value is dropped.
pub(crate) struct Skeleton(TempDir);

impl Skeleton {
    pub fn restore(repository: &Repository<'_>, label: &str) -> Outcome<Self> {
        let (skeleton, databases) = (
            Self(repository.temporary()?),
            repository.details(label)?.databases,
        );
        let mut arguments = repository.restore_arguments(label, &skeleton.data_dir(), &[])?;
        arguments.retain(|it| it != "--reset-db-exclude");
        let mut command = repository.command("restore");
        command.args(arguments).arg("--no-delta");
        command.args(
            databases
                .iter()
                .map(|it| format!("--db-exclude={}", it.oid)),
        );
        command.arg(format!(
            "--tablespace-map-all={}",
            skeleton.0.path().join("tablespaces").display()
        ));
        repository.run_within(LIMIT, command, &format!("read the backup {label}"))?;
        Ok(skeleton)
    }

    pub fn data_dir(&self) -> PathBuf {
        self.0.path().join("data")
    }
}
