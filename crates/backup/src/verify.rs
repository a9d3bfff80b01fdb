//! Tests a restore: recovers the latest backup in a scratch directory, checks the data, and records
//! the result for the agent.

use super::copy::{CopyRequest, RecoveredCopy};
use pgherd_clock::{boottime, wall};
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::repository::results::{RecordedFailure, record_passed};
use pgherd_postgres::settings::options::PostgresOptions;
use pgherd_types::{Error, PassedVerification, RestoreTarget, WallTime, millis};
use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

/// The server has only a socket in its own directory, so any port is free.
const PORT: u16 = 5432;

pub enum Verified {
    Passed {
        result: PassedVerification,
        /// `None` if this version has no `pg_amcheck`.
        checked_in: Option<Duration>,
    },
    Failed(Error),
    /// The run was refused, canceled or out of disk space, which shows nothing about the backup.
    Skipped(Error),
}

/// Runs at the priority of the calling thread. The arguments are those of [`RecoveredCopy::create`].
pub fn verify(
    options: &PostgresOptions,
    dir: &Path,
    complete_until: Option<WallTime>,
    control: &OperationControl,
    report: &dyn Fn(String),
) -> Verified {
    let request = CopyRequest {
        options,
        dir,
        port: PORT,
        target: &RestoreTarget::default(),
        complete_until,
        is_temporary: true,
    };
    let (began_at, has_begun) = (boottime(), Cell::new(false));
    let report_step = |line| {
        has_begun.set(true);
        report(line);
    };
    let outcome = RecoveredCopy::create(&request, control, &report_step).and_then(|copy| {
        let recovered_at = boottime();
        report("checking tables and indexes".to_owned());
        let checked_in = copy.check()?.then(|| boottime().since(recovered_at));
        Ok((recovered_at.since(began_at), checked_in))
    });
    let (recorded, verified) = match outcome.map_err(Error::from) {
        Ok((recovery, checked_in)) => {
            let result = PassedVerification {
                finished_at: wall(),
                recovery_ms: millis(recovery),
            };
            let recorded = record_passed(options, result);
            (recorded, Verified::Passed { result, checked_in })
        }
        Err(cause) if has_begun.get() && control.check_cancelled().is_ok() => {
            let recorded = RecordedFailure::Verification.set(options, Some(&cause));
            (recorded, Verified::Failed(cause))
        }
        Err(cause) => (Ok(()), Verified::Skipped(cause)),
    };
    if let Err(cause) = recorded {
        report(format!(
            "warning: pgherd status will not show this result: {cause}"
        ));
    }
    verified
}
