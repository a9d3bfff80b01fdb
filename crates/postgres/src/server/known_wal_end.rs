//! Caches the end of WAL of a stopped server. The search is slow, so its result is reused as long
//! as the control data is unchanged.

use parking_lot::Mutex;
use pgherd_types::{ControlData, Instant, Lsn};
use std::time::Duration;

/// How long pgherd waits before it repeats a failed search.
const WAL_END_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The values of `ControlData::wal_end` and `ControlData::wal_extent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalEnd {
    pub end: Lsn,
    pub extent: Lsn,
}

#[derive(Debug)]
struct LastSearch {
    control: ControlData,
    end: Option<WalEnd>,
    at: Instant,
}

/// The result of the last search.
#[derive(Default, Debug)]
pub(crate) struct KnownWalEnd(Mutex<Option<LastSearch>>);

impl KnownWalEnd {
    /// `None` if a search is due, `Some(None)` if one has failed and must not be repeated yet.
    pub fn get(&self, control: &ControlData, now: Instant) -> Option<Option<WalEnd>> {
        let last = self.0.lock();
        let last = last.as_ref().filter(|last| last.control == *control)?;
        let is_retry_due = now.since(last.at) >= WAL_END_RETRY_INTERVAL;
        if last.end.is_none() && is_retry_due {
            return None;
        }
        Some(last.end)
    }
    pub fn set(&self, control: ControlData, end: Option<WalEnd>, now: Instant) {
        *self.0.lock() = Some(LastSearch {
            control,
            end,
            at: now,
        });
    }
    /// Call this before a server is started, because it will write WAL.
    pub fn forget(&self) {
        *self.0.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::postgres::ControlState;
    use pgherd_types::{SystemId, Timeline};

    fn control() -> ControlData {
        ControlData {
            system_id: SystemId(1),
            state: ControlState::InProduction,
            checkpoint_lsn: Lsn(5),
            redo_lsn: Lsn(5),
            checkpoint_timeline: Timeline(1),
            min_recovery_lsn: Lsn(0),
            min_recovery_timeline: Timeline(0),
            standby_signal: false,
            was_primary: true,
            wal_end: None,
            major_version: 15,
            rewindable: true,
            rewind_interrupted: false,
            needs_reinitialization: false,
            has_duplicate_timeline: false,
            wal_extent: None,
        }
    }

    #[test]
    fn the_wal_end_is_cached_and_a_failed_search_is_retried() {
        let (known, now) = (KnownWalEnd::default(), Instant::from_millis(1000));
        let control = control();
        assert_eq!(known.get(&control, now), None);
        known.set(control.clone(), None, now);
        assert_eq!(
            known.get(&control, now + WAL_END_RETRY_INTERVAL / 2),
            Some(None)
        );
        assert_eq!(known.get(&control, now + WAL_END_RETRY_INTERVAL), None);
        let end = WalEnd {
            end: Lsn(7),
            extent: Lsn(8),
        };
        known.set(control.clone(), Some(end), now);
        assert_eq!(
            known.get(&control, now + 10 * WAL_END_RETRY_INTERVAL),
            Some(Some(end))
        );
        assert_eq!(
            known.get(
                &ControlData {
                    checkpoint_lsn: Lsn(1),
                    ..control.clone()
                },
                now
            ),
            None,
            "different control data"
        );
        known.forget();
        assert_eq!(known.get(&control, now), None);
    }
}
