//! Checks the installed pgBackRest.

use super::Diagnosis;
use pgherd_postgres::{PostgresOptions, require_backup_support};

pub fn check_version(options: &PostgresOptions) -> Option<Diagnosis> {
    let repository = options.backup.as_ref()?;
    let major = options.binary_major_version()?;
    let cause = require_backup_support(repository, major).err()?;
    Some(
        Diagnosis::from_hinted(&cause, "check the installation of pgBackRest")
            .same_as("backup_warning"),
    )
}
