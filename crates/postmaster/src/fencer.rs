//! Stops PostgreSQL on behalf of the fence, which must meet its deadline even when the data disk
//! hangs.
//!
//! The postmaster is found through `postmaster.pid`, which is on that disk. A dedicated thread
//! therefore reads the data directory whenever the deadline moves, so that the fence knows its
//! target in advance. Everything else comes from `/proc` and needs no disk I/O: executables,
//! working directories and parent pids. Command lines are avoided, because the kernel reads them
//! from the memory of the process, which may be blocked on a page fault.

use crate::kill::{StillAlive, Target, kill_all};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// How long the fence waits for the data directory to be read. That takes less than a millisecond,
/// unless the disk hangs.
const TARGET_LOOKUP_TIMEOUT: Duration = Duration::from_millis(100);

/// Like `Killer`, but never blocks on disk I/O.
#[derive(Debug)]
pub struct Fencer {
    data_dir: PathBuf,
    /// The result of the last lookup.
    target: Target,
    /// `None` if no thread can be started.
    reader: Option<TargetReader>,
}

impl Fencer {
    /// Creates a fencer for this data directory.
    pub fn new(data_dir: &Path) -> Self {
        let mut fencer = Self {
            data_dir: data_dir.to_owned(),
            target: Target::unread(data_dir),
            reader: None,
        };
        fencer.prepare();
        fencer
    }

    /// Starts a lookup of the target without waiting for it. Call this whenever the deadline moves.
    pub fn prepare(&mut self) {
        self.receive_target(Duration::ZERO);
        if self.reader.is_none() {
            self.reader = TargetReader::start(&self.data_dir);
        }
        if let Some(reader) = &mut self.reader {
            reader.request();
        }
    }

    /// Records that an exit of the postmaster is no crash from this deadline on. The guard process has
    /// the same deadline, and may stop the postmaster while the thread of this fencer cannot run.
    pub fn expect_exit_from(&self, deadline: Option<pgherd_types::Instant>) {
        self.target.expect_exit_from(deadline);
    }

    /// Begins an immediate shutdown. Returns true if there was a postmaster.
    pub fn stop_immediate(&mut self) -> bool {
        self.find().stop_immediate()
    }

    /// Suspends all server processes. Returns true if there was a postmaster.
    pub fn suspend(&mut self) -> bool {
        self.find().suspend()
    }

    /// Returns true if there was a postmaster.
    pub fn resume(&mut self) -> bool {
        self.find().resume()
    }

    /// Is any process of the data directory alive?
    pub fn anything_alive(&mut self) -> bool {
        self.find().is_alive()
    }

    /// Kills every process of the data directory and returns when none is left. Fails after
    /// `timeout`.
    pub fn kill_all(&mut self, timeout: Duration) -> Result<(), StillAlive> {
        kill_all(timeout, || self.find())
    }

    fn find(&mut self) -> Target {
        self.receive_target(TARGET_LOOKUP_TIMEOUT); // the response to an earlier request
        self.prepare();
        if self.reader.is_some() {
            self.receive_target(TARGET_LOOKUP_TIMEOUT);
        } else {
            // No thread could be created. The disk probably works, so read it directly.
            self.target = Target::find(&self.data_dir);
        }
        self.target.clone()
    }

    fn receive_target(&mut self, timeout: Duration) {
        let response = self.reader.as_mut().and_then(|it| it.response(timeout));
        if let Some(target) = response {
            self.target = target;
        }
    }
}

/// A thread that reads the data directory on request, and may hang.
#[derive(Debug)]
struct TargetReader {
    requests: SyncSender<()>,
    responses: Receiver<Target>,
    /// When the outstanding request was sent.
    requested_at: Option<Instant>,
}

impl TargetReader {
    fn start(data_dir: &Path) -> Option<Self> {
        let (requests, pending) = sync_channel(1);
        let (response, responses) = sync_channel(1);
        let data_dir = data_dir.to_owned();
        let read = move || {
            for () in pending {
                let _ = response.send(Target::find(&data_dir));
            }
        };
        std::thread::Builder::new()
            .name("fence-target".to_owned())
            .stack_size(128 << 10)
            .spawn(read)
            .ok()?;
        Some(Self {
            requests,
            responses,
            requested_at: None,
        })
    }

    fn request(&mut self) {
        if self.requested_at.is_none() && self.requests.try_send(()).is_ok() {
            self.requested_at = Some(Instant::now());
        }
    }

    /// The response to the last request, if it arrives within `timeout` of the request.
    fn response(&mut self, timeout: Duration) -> Option<Target> {
        let give_up_at = self.requested_at? + timeout;
        let left = give_up_at.saturating_duration_since(Instant::now());
        let target = self.responses.recv_timeout(left).ok()?;
        self.requested_at = None;
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PidFileStatus, Postmaster, was_stopped_here};

    #[test]
    fn an_exit_after_the_deadline_is_expected_although_the_fencer_has_not_acted() {
        let directory = tempfile::tempdir().unwrap();
        let fencer = Fencer::new(directory.path());
        let postmaster = Postmaster {
            pid: i32::MAX,
            start_ticks: 0,
            status: PidFileStatus::Ready,
        };
        let now = pgherd_clock::boottime();
        let later = now + Duration::from_secs(3600);
        for (deadline, is_expected) in [(Some(later), false), (Some(now), true), (None, false)] {
            fencer.expect_exit_from(deadline);
            assert_eq!(was_stopped_here(&postmaster), is_expected, "{deadline:?}");
        }
    }
}
