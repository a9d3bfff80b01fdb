//! Detects failing checkpoints. PostgreSQL does not count them, and reports the cause only in its
//! log. A checkpoint that hangs, or whose error is not found there, shows by its absence.

use super::Finding;
use crate::conditions::CHECKPOINT_FAILING;
use crate::server::server_log::{LogPosition, Message};
use crate::sql::server_facts::Checkpoint;
use pgherd_types::err;
use std::time::{Duration, Instant};

/// A checkpoint begins within one `checkpoint_timeout`, and normally takes less than another.
const TIMEOUTS_MAX: u32 = 3;
/// A timed checkpoint that fails is repeated every second, so the end of the log suffices.
const LOG_BYTES: u64 = 1 << 20;

/// What has happened since the last completed checkpoint.
#[derive(Default)]
pub(super) struct Checkpoints {
    location: String,
    next_xid: u64,
    /// Since when a checkpoint is needed. An idle server skips them.
    needed_since: Option<Instant>,
    /// The first one is kept, because the text can change with each attempt.
    error: Option<String>,
    read_until: Option<LogPosition>,
}

impl Checkpoints {
    /// Blocks until the log is read.
    pub fn check(
        &mut self,
        checkpoint: &Checkpoint,
        in_recovery: bool,
        log_end: LogPosition,
    ) -> Option<Finding> {
        let from = self.read_until.take().unwrap_or_default();
        let log = from.messages_until(&log_end, LOG_BYTES);
        let finding = self.update(checkpoint, in_recovery, &log, Instant::now());
        self.read_until = Some(log_end);
        finding
    }

    fn update(
        &mut self,
        checkpoint: &Checkpoint,
        in_recovery: bool,
        log: &[Message],
        now: Instant,
    ) -> Option<Finding> {
        let is_own = |it: &&Message| checkpoint.checkpointer.is_some_and(|pid| it.is_from(pid));
        let own: Vec<_> = log.iter().filter(is_own).collect();
        let completion = own
            .iter()
            .rposition(|it| it.text.contains("point complete"));
        let has_advanced = self.location != checkpoint.location;
        if has_advanced {
            *self = Self {
                location: checkpoint.location.clone(),
                next_xid: checkpoint.next_xid,
                ..Self::default()
            };
        }
        // Without `log_checkpoints`, an error may be older than the completed checkpoint.
        if completion.is_some() || !has_advanced {
            let mut later = own.iter().skip(completion.unwrap_or(0));
            let error = later.find(|it| it.severity == "ERROR");
            self.error = self.error.take().or_else(|| Some(error?.quoted()));
        }
        // A restartpoint needs a checkpoint of the primary.
        if in_recovery {
            self.next_xid = checkpoint.next_xid;
        } else if self.next_xid != checkpoint.next_xid {
            self.needed_since.get_or_insert(now);
        }
        let limit = Duration::from_secs(checkpoint.timeout_s) * TIMEOUTS_MAX;
        let text = match (&self.error, self.needed_since) {
            (Some(error), _) => err!("checkpoints are failing, so WAL accumulates: {error}"),
            (None, Some(since)) if now.duration_since(since) > limit => err!(
                "no checkpoint has completed for more than {} s, so WAL accumulates",
                limit.as_secs()
            ),
            (None, _) => return None,
        };
        Some(Finding::new(&CHECKPOINT_FAILING, "", text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::server_log::parse;

    #[test]
    fn only_an_error_or_a_needed_checkpoint_after_the_last_one_is_reported() {
        let (mut checkpoints, start) = (Checkpoints::default(), Instant::now());
        let mut is_reported = |minute: u64, location: &str, next_xid, log: &str| {
            let checkpoint = Checkpoint {
                location: location.to_owned(),
                checkpointer: Some(7),
                timeout_s: 300,
                next_xid,
            };
            let now = start + Duration::from_secs(minute * 60);
            (checkpoints.update(&checkpoint, false, &parse(log), now)).is_some()
        };
        let (error, complete) = ("[7] ERROR:  no\n", "[7] LOG:  checkpoint complete: \n");
        assert!(!is_reported(0, "a", 1, error));
        assert!(!is_reported(60, "a", 1, "[8] ERROR:  no"), "idle");
        assert!(!is_reported(61, "a", 2, "") && !is_reported(76, "a", 2, ""));
        assert!(is_reported(77, "a", 2, ""));
        assert!(!is_reported(78, "b", 2, &format!("{error}{complete}")));
        assert!(is_reported(79, "c", 2, &format!("{complete}{error}")));
        assert!(is_reported(80, "c", 2, "") && !is_reported(81, "d", 2, ""));
    }
}
