//! Commits that were waiting for a standby when the primary stopped.
//!
//! PostgreSQL forgets the wait, so a restart makes these commits visible. A client that repeats its
//! statement idempotently then writes nothing, waits for nothing, and succeeds.
//! No standby that may lack them must be promoted from then on, so the `sync` key is cleared first.
//! The standbys return to the key when they have caught up.
//!
//! After a crash the server recovers as a standby and the key is cleared just before its promotion,
//! because the recovery may fail. After a clean shutdown that would empty the unlogged tables.

use core::time::Duration;
use pgherd_types::{Cluster, Instant, MemberName, PostgresState, SyncName};

/// A commit that waits this long is not merely in transit.
const BLOCKED_COMMIT_AGE: Duration = Duration::from_secs(1);

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum UnreplicatedCommits {
    #[default]
    Absent,
    /// They were waiting when the primary was last observed.
    Waiting,
    /// The primary has stopped since, and the `sync` key still lists members that may lack them.
    Stranded,
}

impl UnreplicatedCommits {
    pub fn are_stranded(self) -> bool {
        self == Self::Stranded
    }

    /// `waiting_since`: when the oldest waiting commit in this observation began to wait.
    pub fn observed(&mut self, state: &PostgresState, waiting_since: Option<Instant>) {
        use pgherd_types::Server::{Refusing, Running, Unresponsive, WarmStandby};
        let is_blocked = |since| state.observed_at >= since + BLOCKED_COMMIT_AGE;
        *self = match (*self, &state.server) {
            // Another member is the primary, and has either received or discarded them.
            (_, Running(server) | WarmStandby(server)) if server.streaming => Self::Absent,
            (Self::Stranded, _) | (_, Refusing(_) | Unresponsive(_)) => *self,
            (_, Running(_)) if waiting_since.is_some_and(is_blocked) => Self::Waiting,
            (Self::Absent, _) | (_, Running(_)) => Self::Absent,
            (Self::Waiting, _) => Self::Stranded,
        };
    }

    /// Commits may have begun to wait since the last observation.
    pub fn primary_suspended(&mut self) {
        if *self == Self::Absent {
            *self = Self::Waiting;
        }
    }

    /// The commits are safe if the `sync` key lets no other member be promoted.
    pub fn check_key(&mut self, cluster: &Cluster, me: &MemberName) {
        let key = cluster.sync.active();
        let lists_others =
            key.is_some_and(|key| !key.standbys.is_empty() || !key.is_led_by(&SyncName::from(me)));
        if self.are_stranded() && !lists_others {
            *self = Self::Absent;
        }
    }
}
