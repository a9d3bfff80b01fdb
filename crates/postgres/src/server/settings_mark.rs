//! Shows whether the startup process has loaded the configuration of a standby without an upstream.
//! It reloads late while replay is busy, paused or delayed, and PostgreSQL does not report when it
//! has done so. However, `pg_stat_activity` shows the `application_name` of every process, so
//! pgherd sets that parameter to a new value, the mark, in the same file. A startup process that
//! shows the mark has read the file.
//!
//! Sessions that do not set their own `application_name` also show the mark until pgherd removes
//! it.

use parking_lot::Mutex;
use std::time::{SystemTime, UNIX_EPOCH};

pub(crate) const PARAMETER: &str = "application_name";

/// The mark for the files that are written now; `None` most of the time.
#[derive(Debug, Default)]
pub(crate) struct SettingsMark(Mutex<Option<String>>);

impl SettingsMark {
    /// Sets a mark that no file has had before.
    pub fn renew(&self) -> String {
        let since_epoch = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let mark = format!("pgherd settings {:x}", since_epoch.as_nanos());
        self.set(Some(mark.clone()));
        mark
    }
    pub fn remove(&self) {
        self.set(None);
    }
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
    fn set(&self, mark: Option<String>) {
        *self.0.lock() = mark;
    }
}
