//! The guard's log file, which is truncated when it exceeds a size limit. A separate thread opens
//! and writes the file, so that a hung disk cannot block the guard.

use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::Duration;

const LIMIT_BYTES: u64 = 64 << 10;
/// The capacity of the queue of log lines. Further lines are dropped, and their number is logged.
const WAITING_MAX: usize = 64;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Log {
    lines: SyncSender<String>,
    lost: Arc<AtomicUsize>,
    written: Receiver<()>,
}

impl Log {
    /// Does not wait for the file and cannot fail, because the guard must work without a log.
    pub(crate) fn start(path: PathBuf) -> Self {
        let (lines, to_write) = sync_channel::<String>(WAITING_MAX);
        let (done, written) = sync_channel(1);
        let lost = Arc::new(AtomicUsize::new(0));
        let lost_lines = lost.clone();
        let write = move || {
            let mut file = LogFile { path, file: None };
            for line in to_write {
                file.append(&line);
                match lost_lines.swap(0, Ordering::Relaxed) {
                    0 => {}
                    number => file.append(&stamped(&format!(
                        "could not write this file in time; lines dropped: {number}"
                    ))),
                }
            }
            let _ = done.send(());
        };
        // If the thread cannot be started, the channel is closed and all lines are discarded.
        let _ = std::thread::Builder::new()
            .name("log".to_owned())
            .stack_size(64 << 10)
            .spawn(write);
        Self {
            lines,
            lost,
            written,
        }
    }

    /// Queues a line without waiting for the write.
    pub(crate) fn record(&self, what: &str) {
        if let Err(TrySendError::Full(_)) = self.lines.try_send(stamped(what)) {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Like `record`, for another thread.
    pub(crate) fn recorder(&self) -> impl Fn(&str) + Send + use<> {
        let lines = self.lines.clone();
        move |what| drop(lines.try_send(stamped(what)))
    }

    /// Flushes the remaining lines, waiting at most `FLUSH_TIMEOUT`.
    pub(crate) fn close(self) {
        drop(self.lines);
        let _ = self.written.recv_timeout(FLUSH_TIMEOUT);
    }
}

fn stamped(what: &str) -> String {
    let time = jiff::Timestamp::from_millisecond(pgherd_clock::wall().0).unwrap_or_default();
    format!("{time} guard[{}]: {what}\n", std::process::id())
}

struct LogFile {
    path: PathBuf,
    /// `None` until it can be opened.
    file: Option<File>,
}

impl LogFile {
    /// Errors are ignored, because there is no other place to report them.
    fn append(&mut self, line: &str) {
        if self.file.is_none() {
            self.file = OpenOptions::new()
                .create(true)
                .append(true)
                .mode(0o600)
                .open(&self.path)
                .ok();
        }
        let Some(file) = &mut self.file else { return };
        if file.metadata().is_ok_and(|m| m.len() > LIMIT_BYTES) {
            let _ = file.set_len(0);
        }
        let _ = file.write_all(line.as_bytes());
    }
}

/// The newest line, for an error message.
pub(crate) fn last_line(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&text)
        .lines()
        .last()
        .unwrap_or("its log is empty")
        .to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, FileType, Mode, mknodat};

    #[test]
    fn a_hung_log_does_not_block_and_reports_dropped_lines() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("file");
        // Opening the FIFO blocks until it has a reader.
        mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let log = Log::start(path.clone());
        let sent = 2 * WAITING_MAX;
        (0..sent).for_each(|_| log.record("line"));
        drop(log.lines);
        let text = std::fs::read_to_string(&path).unwrap();
        let lost = sent - text.matches(": line").count();
        assert!(text.contains(&format!("lines dropped: {lost}\n")), "{text}");
    }

    #[test]
    fn a_long_log_is_truncated() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("file");
        let log = Log::start(path.clone());
        log.record(&"x".repeat(usize::try_from(LIMIT_BYTES).unwrap()));
        log.record("the last");
        let give_up_at = pgherd_clock::boottime() + Duration::from_secs(60);
        while !last_line(&path).ends_with(": the last") {
            assert!(
                pgherd_clock::boottime() < give_up_at,
                "the line was not written"
            );
            std::thread::yield_now();
        }
        log.close();
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(
            text.lines().count() == 1 && last_line(&path).ends_with(": the last"),
            "{}",
            text.len()
        );
    }
}
