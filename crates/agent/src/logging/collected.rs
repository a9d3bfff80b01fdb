//! Collects warnings and errors instead of logging them, for commands that validate the
//! configuration.

use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::Mutex;
use pgherd_types::Error;

static LINES: Mutex<Vec<Error>> = Mutex::new(Vec::new());

struct Collector;

impl Log for Collector {
    fn enabled(&self, metadata: &Metadata) -> bool {
        metadata.level() <= Level::Warn && metadata.target().starts_with("pgherd")
    }
    fn log(&self, record: &Record) {
        if self.enabled(record.metadata()) {
            LINES.lock().push(Error::new(record.args()));
        }
    }
    fn flush(&self) {}
}

/// Collects the warnings and errors of pgherd's packages from now on.
pub fn start() {
    // An already installed logger is kept.
    let _ = log::set_logger(&Collector);
    log::set_max_level(LevelFilter::Warn);
}

/// Returns and clears the collected lines.
pub fn take() -> Vec<Error> {
    std::mem::take(&mut LINES.lock())
}
