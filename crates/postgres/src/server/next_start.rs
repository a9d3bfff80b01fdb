//! Whether PostgreSQL would start again with the current configuration. The operator runs the trial
//! (`config_files/settings_trial.rs`), and every observation reports its result.

use parking_lot::Mutex;
use pgherd_log_once::LogOnce;
use pgherd_types::Error;
use std::time::Instant;
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(crate) struct NextStart {
    /// The cause and time of the last failed trial.
    pub refused: watch::Sender<Option<(Error, Instant)>>,
    pub problem: LogOnce<Error>,
    /// Held during a trial, because trials share a directory.
    pub trying: Mutex<()>,
}
