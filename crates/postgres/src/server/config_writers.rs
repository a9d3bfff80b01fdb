//! State shared by the writers of PostgreSQL's configuration files: operations, configuration
//! changes and the sync manager. Each of them generates the complete files.

use crate::server::server_binary::BinaryId;
use crate::server::settings_mark::SettingsMark;
use parking_lot::{Mutex, MutexGuard};
use pgherd_log_once::LogOnce;
use pgherd_types::Error;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicBool;

/// The binary that checked, and the parameters.
type Checked = (Option<BinaryId>, Parameters);
type Parameters = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub(crate) struct ParameterProblems {
    pub invalid: Vec<Error>,
    /// An unknown name may be meant for another version of PostgreSQL.
    pub unknown: Vec<Error>,
}

#[derive(Debug, Default)]
pub(crate) struct ConfigWriters {
    writing: Mutex<()>,
    /// Parameters that PostgreSQL has checked, those of them that it accepts, and the problems of
    /// the others. The latest check is first.
    pub checked: Mutex<VecDeque<(Checked, (Parameters, ParameterProblems))>>,
    /// New sessions of the primary that is being started must wait
    /// (`config_files/first_commits.rs`).
    pub delays_sessions: AtomicBool,
    /// Shows whether the startup process has loaded the current configuration.
    pub settings_mark: SettingsMark,
    /// Why PostgreSQL last rejected an authentication file, by the parameter that names the file.
    pub access_errors: Mutex<BTreeMap<&'static str, String>>,
    /// `data_directory` in the user's file names another directory.
    pub data_directory_problem: LogOnce<Error>,
}

impl ConfigWriters {
    /// Held while the files are written.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.writing.lock()
    }
}
