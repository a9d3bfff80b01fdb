//! The state of a clone, restore or rewind. Operations set it. Observations read it, because they
//! run at the same time.

use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;

#[derive(Debug, Default)]
pub(crate) struct DataCopy {
    /// The log of the running pg_basebackup or pg_rewind, which shows its progress.
    pub progress_log: Mutex<Option<PathBuf>>,
    /// A restored backup is recovering in the data directory. The server that runs there is not
    /// this node's PostgreSQL yet.
    pub is_recovering: AtomicBool,
    /// The last base backup was flushed to disk, and PostgreSQL has not been started on it yet.
    pub is_flushed: AtomicBool,
}
