//! Finds a process of PostgreSQL that is stuck in a write: a commit, the checkpointer or the WAL
//! writer. This also shows storage that pgherd does not check itself, such as a tablespace.
//!
//! A busy process may have the same wait event at every observation. It is stuck only if Linux has
//! not scheduled it in between.

use parking_lot::Mutex;
use pgherd_log_once::{Change, LogOnce};
use pgherd_types::{Error, Instant, err, log_warning};
use std::collections::BTreeMap;
use std::time::Duration;

/// On a busy disk the flush of a large file may take many seconds.
const STUCK_WRITE_THRESHOLD: Duration = Duration::from_secs(30);

/// A process that waits for a write or a flush.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Write {
    pub pid: u32,
    pub backend_type: String,
    pub wait_event: String,
    /// How often the process has begun to wait, from [`waits_of`].
    pub waits: u64,
}

#[derive(Debug, Default)]
pub(crate) struct StuckWrites {
    /// When each write of the last observation was first seen.
    seen_at: Mutex<BTreeMap<Write, Instant>>,
    problem: LogOnce<Error>,
}

impl StuckWrites {
    /// Records the writes of an observation. Returns a message about the oldest one if it is
    /// stalled.
    pub fn observe(&self, writes: impl Iterator<Item = Write>, now: Instant) -> Option<Error> {
        let stuck = self.oldest_stuck(writes, now).as_ref().map(describe);
        match self.problem.update(stuck.as_ref()) {
            Change::New(text) => log_warning!(
                "{text}",
                hint = "check the storage, including that of tablespaces"
            ),
            Change::Resolved => log::info!("PostgreSQL writes are no longer stalled"),
            Change::Unchanged => {}
        }
        stuck
    }

    fn oldest_stuck(&self, writes: impl Iterator<Item = Write>, now: Instant) -> Option<Write> {
        let mut seen_at = self.seen_at.lock();
        let before = std::mem::take(&mut *seen_at);
        for write in writes {
            let first_seen_at = before.get(&write).copied().unwrap_or(now);
            seen_at.insert(write, first_seen_at);
        }
        let (oldest, since) = seen_at.iter().min_by_key(|(_, at)| **at)?;
        (now.since(*since) >= STUCK_WRITE_THRESHOLD).then(|| oldest.clone())
    }
}

fn describe(write: &Write) -> Error {
    err!(
        "a PostgreSQL write is stalled: {} {} has waited for {} for more than {} s",
        write.backend_type,
        write.pid,
        write.wait_event,
        STUCK_WRITE_THRESHOLD.as_secs()
    )
}

/// How often this process has begun to wait. The file is in `/proc`, so reading it needs no disk
/// I/O.
pub(crate) fn waits_of(pid: u32) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let count = status
        .lines()
        .find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
    count.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes a checkpointer that is flushing a file after this many waits, or no write at all.
    fn observe(stuck: &StuckWrites, waits: Option<u64>, second: u64) -> Option<Error> {
        let write = waits.map(|waits| Write {
            pid: 7,
            backend_type: "checkpointer".to_owned(),
            wait_event: "DataFileSync".to_owned(),
            waits,
        });
        stuck.observe(write.into_iter(), Instant::from_millis(second * 1000))
    }

    #[test]
    fn one_long_wait_is_reported_until_it_ends() {
        let stuck = StuckWrites::default();
        assert_eq!(observe(&stuck, Some(5), 100), None);
        assert_eq!(observe(&stuck, Some(5), 129), None);
        assert_eq!(
            observe(&stuck, Some(5), 130).unwrap().to_string(),
            "a PostgreSQL write is stalled: checkpointer 7 has waited for DataFileSync for more \
             than 30 s"
        );
        assert_eq!(observe(&stuck, None, 140), None);
    }

    #[test]
    fn a_process_that_writes_all_the_time_is_not_stuck() {
        let stuck = StuckWrites::default();
        for second in (100..300).step_by(10) {
            assert_eq!(observe(&stuck, Some(second), second), None);
        }
    }

    #[test]
    fn linux_counts_the_waits_of_a_live_process() {
        assert!(waits_of(std::process::id()).is_some());
        assert_eq!(waits_of(0), None);
    }
}
