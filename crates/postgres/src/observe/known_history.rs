//! The timeline history of a primary, which is read once for each timeline. Opening the file can
//! block (`slots/consumer_gate.rs`).

use crate::data_dir::wal::timeline_files;
use parking_lot::Mutex;
use pgherd_types::{HistoryRow, Timeline};
use std::path::Path;

/// A postmaster (pid and start time), and its timeline.
type Key = ((i32, u64), Timeline);

#[derive(Debug, Default)]
pub(crate) struct KnownHistory(Mutex<Option<(Key, Vec<HistoryRow>)>>);

impl KnownHistory {
    pub fn of(&self, data_dir: &Path, key: Key) -> Vec<HistoryRow> {
        let mut known = self.0.lock();
        // An empty history may be the result of an I/O error.
        known.take_if(|(known, rows)| *known != key || rows.is_empty());
        let read = || (key, timeline_files::history(data_dir, key.1));
        known.get_or_insert_with(read).1.clone()
    }
}
