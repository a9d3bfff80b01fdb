//! The checkpoints that a primary runs before a planned shutdown.
//!
//! The shutdown checkpoint must write every buffer that clients have dirtied during the last
//! checkpoint, so it takes about as long as one more would. The checkpoint is therefore repeated
//! until it is short, or no longer becomes shorter. Each repetition must save a quarter of the time,
//! which limits the series to five times the duration of its first checkpoint, unless the load rises.
//! The driver includes in each checkpoint the wait until a standby has received the WAL, because the
//! shutdown must send that too.

use core::time::Duration;
use pgherd_types::{CheckpointProgress, Instant, Lsn, RunningServer};

/// Clients dirty few buffers during a checkpoint that is no longer than this.
const SHORT_CHECKPOINT: Duration = Duration::from_millis(500);
/// The checkpoints of a series follow each other without a gap. After a longer one, the durations
/// cannot be compared.
const GAP_MAX: Duration = Duration::from_secs(1);

/// A report about the running checkpoint.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum CheckpointReport {
    /// The number of bytes that it has written so far.
    Written(u64),
    Completed,
    /// It has failed, or makes no progress.
    Abandoned,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Running {
        since: Instant,
        written_bytes: u64,
    },
    /// Another checkpoint would shorten the shutdown.
    Repeatable {
        ended_at: Instant,
    },
    Complete {
        ended_at: Instant,
        expected_pause: Option<Duration>,
    },
}

/// The current or last series of checkpoints.
#[derive(Clone, Debug, Default)]
pub struct Checkpoints {
    stage: Stage,
    began_at: Instant,
    /// The duration of the previous checkpoint of the series.
    previous: Option<Duration>,
    /// By the finished checkpoints of the series.
    written_bytes: u64,
    /// The last decision has waited for the series. A checkpoint outlasts a canceled request.
    pub is_awaited: bool,
    /// The WAL position at which commits waited for the disk in the last observation, and its time.
    blocked_at: Option<(Lsn, Instant)>,
    /// How long the series has blocked all commits. That is part of the write pause.
    pub blocked: Duration,
}

impl Checkpoints {
    /// A series that has just ended with one short checkpoint.
    #[cfg(test)]
    pub fn completed_at(ended_at: Instant) -> Self {
        let mut checkpoints = Self::default();
        checkpoints.requested(ended_at);
        checkpoints.reported(CheckpointReport::Completed, ended_at);
        checkpoints
    }

    pub fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running { .. })
    }

    /// Whether a series has begun, and continues for a request from this time.
    pub fn are_in_progress_for(&self, requested_at: Instant) -> bool {
        match self.stage {
            Stage::Running { .. } => true,
            Stage::Repeatable { ended_at } => ended_at >= requested_at,
            Stage::Idle | Stage::Complete { .. } => false,
        }
    }

    /// When the series began and ended, if it was completed for a request from this time.
    pub fn completed_for(&self, requested_at: Instant) -> Option<(Instant, Instant)> {
        match self.stage {
            Stage::Complete { ended_at, .. } if ended_at >= requested_at => {
                Some((self.began_at, ended_at))
            }
            _ => None,
        }
    }

    /// The progress of the series, while a decision waits for it.
    pub fn progress(&self, now: Instant) -> Option<CheckpointProgress> {
        let (written_bytes, expected_pause) = match self.stage {
            Stage::Running {
                since,
                written_bytes,
            } => (written_bytes, self.expected_pause(now.since(since))),
            Stage::Repeatable { .. } => (0, None),
            Stage::Idle | Stage::Complete { .. } => return None,
        };
        self.is_awaited.then(|| CheckpointProgress {
            is_shutdown: false,
            elapsed_s: now.since(self.began_at).as_secs(),
            written_bytes: self.written_bytes + written_bytes,
            expected_pause_s: expected_pause
                .max(expected_pause.and(self.previous))
                .map(whole_seconds),
        })
    }

    /// The progress of a shutdown that began at this time.
    pub fn shutdown_progress(&self, since: Instant, now: Instant) -> CheckpointProgress {
        let expected_pause = match self.stage {
            Stage::Complete { expected_pause, .. } => expected_pause,
            _ => None,
        };
        CheckpointProgress {
            is_shutdown: true,
            elapsed_s: now.since(since).as_secs(),
            written_bytes: self.written_bytes,
            expected_pause_s: expected_pause.map(whole_seconds),
        }
    }

    pub fn requested(&mut self, now: Instant) {
        let continues =
            matches!(self.stage, Stage::Repeatable { ended_at } if now <= ended_at + GAP_MAX);
        if !continues {
            (self.began_at, self.previous, self.written_bytes) = (now, None, 0);
            self.blocked = Duration::ZERO;
        }
        self.stage = Stage::Running {
            since: now,
            written_bytes: 0,
        };
    }

    pub fn reported(&mut self, report: CheckpointReport, now: Instant) {
        let Stage::Running {
            since,
            written_bytes,
        } = &mut self.stage
        else {
            return;
        };
        if let CheckpointReport::Written(bytes) = report {
            *written_bytes = bytes;
            return;
        }
        let took = now.since(*since);
        self.written_bytes += *written_bytes;
        let (ended_at, expected_pause) = (now, self.expected_pause(took));
        self.stage = match report {
            CheckpointReport::Completed if took > SHORT_CHECKPOINT && expected_pause.is_none() => {
                Stage::Repeatable { ended_at }
            }
            _ => Stage::Complete {
                ended_at,
                expected_pause: expected_pause.filter(|_| report == CheckpointReport::Completed),
            },
        };
        self.previous = Some(took);
    }

    pub fn observed(&mut self, primary: Option<&RunningServer>, at: Instant) {
        let blocked = primary.filter(|it| it.sync.awaits_disk && self.is_running());
        let blocked_at = blocked.map(|it| (it.flushed, at));
        if let Some((before, since)) = core::mem::replace(&mut self.blocked_at, blocked_at)
            && blocked.is_some_and(|it| it.flushed == before)
        {
            self.blocked += at.since(since);
        }
    }

    /// The series belonged to a server that has stopped.
    pub fn server_stopped(&mut self) {
        if !self.is_running() {
            *self = Self {
                blocked: self.blocked,
                ..Self::default()
            };
        }
    }

    /// The duration of a long checkpoint that is hardly shorter than the previous one.
    fn expected_pause(&self, took: Duration) -> Option<Duration> {
        let previous = self.previous?;
        (took > SHORT_CHECKPOINT && took > previous * 3 / 4).then_some(took)
    }
}

fn whole_seconds(duration: Duration) -> u64 {
    pgherd_types::millis(duration).div_ceil(1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs checkpoints of these durations, in milliseconds, until the series is complete. Returns
    /// their number, and the pause that the shutdown announces.
    fn series(durations_ms: &[u64]) -> (usize, Option<u64>) {
        let (mut checkpoints, mut now) = (Checkpoints::default(), Instant::from_millis(1000));
        for (index, took_ms) in durations_ms.iter().enumerate() {
            checkpoints.requested(now);
            now = now + Duration::from_millis(*took_ms);
            checkpoints.reported(CheckpointReport::Completed, now);
            if checkpoints.completed_for(Instant::default()).is_some() {
                let shutdown = checkpoints.shutdown_progress(now, now);
                return (index + 1, shutdown.expected_pause_s);
            }
        }
        panic!("the series is incomplete");
    }

    #[test]
    fn a_checkpoint_is_repeated_until_it_is_short() {
        assert_eq!(series(&[500]), (1, None));
        assert_eq!(series(&[3_600_000, 90_000, 4000, 600, 480]), (5, None));
    }

    #[test]
    fn checkpoints_that_do_not_become_shorter_predict_the_pause() {
        assert_eq!(series(&[60_000, 57_500]), (2, Some(58)));
        assert_eq!(series(&[60_000, 20_000, 19_000]), (3, Some(19)));
    }

    #[test]
    fn the_pause_is_announced_while_the_shutdown_can_still_be_canceled() {
        let at = |second: u64| Instant::from_millis(second * 1000);
        let mut checkpoints = Checkpoints {
            is_awaited: true,
            ..Checkpoints::default()
        };
        checkpoints.requested(at(0));
        checkpoints.reported(CheckpointReport::Written(3 << 30), at(59));
        checkpoints.reported(CheckpointReport::Completed, at(60));
        checkpoints.requested(at(60));
        checkpoints.reported(CheckpointReport::Written(1 << 30), at(90));
        let progress = |second| checkpoints.progress(at(second)).unwrap();
        assert_eq!(progress(90).written_bytes, 4 << 30);
        assert_eq!(progress(90).expected_pause_s, None);
        assert_eq!(progress(106).expected_pause_s, Some(60));
        assert_eq!(progress(130).expected_pause_s, Some(70));
    }
}
