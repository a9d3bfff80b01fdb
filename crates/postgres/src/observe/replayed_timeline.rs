//! Remembers the timeline that a standby without a WAL receiver has replayed. Querying it takes a
//! replication connection, and a promotion waits for several observations of such a standby. The
//! timeline changes only when a record is replayed.

use parking_lot::Mutex;
use pgherd_types::{Lsn, Timeline};

/// A replayed position, as one backend reported it. No backend survives the restart of a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ReplayPosition {
    /// Pid and start time.
    pub postmaster: (i32, u64),
    pub backend: u32,
    pub replayed: Lsn,
}

#[derive(Debug, Default)]
pub(crate) struct ReplayedTimeline(Mutex<Option<(ReplayPosition, Timeline)>>);

impl ReplayedTimeline {
    /// The timeline, if it was queried at this position.
    pub fn at(&self, position: ReplayPosition) -> Option<Timeline> {
        let (known_at, timeline) = self.known()?;
        (known_at == position).then_some(timeline)
    }

    pub fn is_empty(&self) -> bool {
        self.known().is_none()
    }

    pub fn set(&self, known: Option<(ReplayPosition, Timeline)>) {
        *self.0.lock() = known;
    }

    fn known(&self) -> Option<(ReplayPosition, Timeline)> {
        *self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeline_is_queried_again_after_replay_or_a_restart() {
        let at = |postmaster, backend, replayed| ReplayPosition {
            postmaster: (postmaster, 1),
            backend,
            replayed: Lsn(replayed),
        };
        let known = ReplayedTimeline::default();
        known.set(Some((at(10, 11, 500), Timeline(2))));
        assert_eq!(known.at(at(10, 11, 500)), Some(Timeline(2)));
        for other in [at(10, 11, 600), at(10, 12, 500), at(20, 11, 500)] {
            assert_eq!(known.at(other), None, "{other:?}");
        }
    }
}
