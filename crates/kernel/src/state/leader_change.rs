//! The facts from which a failover is reported. The only decisions that depend on them concern
//! sites ([`crate::leader::sites`]) and the first synchronous standbys.

use alloc::collections::BTreeSet;
use pgherd_types::{FailoverSummary, Instant, LeaderLoss, Lsn, MemberName, Stall, Timeline};

#[derive(Clone, Debug, Default)]
pub struct LeaderChange {
    /// The last loss of the leader lock by any member.
    pub loss: Option<LeaderLoss>,
    /// The former holder, while failsafe acknowledgements keep it the leader. The loss is reported
    /// only if they end before it has reacquired the lock.
    pub failsafe_leader: Option<MemberName>,
    /// The stall after which this primary has lost the lock, until a read shows the cause.
    pub stall: Option<Stall>,
    /// Lasts until a leader serves again, even if members acquire and release the lock meanwhile.
    pub outage: Option<Outage>,
    /// Since when the leader's member key has shown that PostgreSQL is not running.
    pub leader_down_since: Option<Instant>,
    /// Since when this node has held the lock as a standby.
    pub elected_at: Option<Instant>,
    /// The members that responded when this node last probed them without holding the lock.
    pub survivors: BTreeSet<MemberName>,
    /// The promotion that began this node's current term as the leader.
    pub summary: Option<FailoverSummary>,
}

/// The time between two primaries.
#[derive(Clone, Debug)]
pub struct Outage {
    pub loss: LeaderLoss,
    /// The last sign that the former leader was healthy.
    pub healthy_at: Option<Instant>,
    /// The shutdown checkpoint that the former leader published when it released the lock.
    pub wal_end: Option<(Timeline, Lsn)>,
    /// The former leader's `sync` key listed standbys.
    pub had_sync_standbys: bool,
    /// The former leader could not confirm that all commits waited for them.
    pub had_local_commits: bool,
}
