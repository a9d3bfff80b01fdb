//! The evidence that the former primary accepts no more writes. No member takes the leader lock
//! without it.
//!
//! `pgherd explain` on the new leader shows the evidence as the fact `fence_evidence`, with its
//! age. It stays the same until another member holds the lock, or the agent restarts and has to
//! find evidence again.
//!
//! Three kinds of evidence apply only to certain holders:
//!
//! - `lock_released`: on ZooKeeper, to a holder that runs Patroni.
//! - `holder_stopped`: to a holder whose member key does not have `pgherd_may_be_leader`.
//! - `connections_refused`: to a holder that runs Patroni or has announced its shutdown. For
//!   another holder, refused connections on the REST and PostgreSQL ports prove nothing: a firewall
//!   can reject connections, and a backend can outlive its postmaster.

use strum::IntoStaticStr;

/// The first two need no wait. `election::former_primary` finds the others, which end the wait
/// after the lock has vanished.
#[derive(Copy, Clone, PartialEq, Eq, Debug, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum FenceEvidence {
    /// The lease was seen to expire, and the fence deadline precedes the expiry.
    LeaseExpired,
    /// In an early failover, so many voters have suspended replication that no commit can complete.
    FencingVotes,
    /// The latest possible fence deadline has passed since the lock vanished.
    DeadlinePassed,
    /// The DCS adapter reports that the holder has released the lock itself.
    LockReleased,
    /// The holder has recorded in the `status` key that its timeline has ended.
    Handover,
    /// The holder's member key shows a standby, or a server that is down or has had its last commit.
    HolderStopped,
    /// The holder may exit without a trace in the DCS, and both of its ports refuse connections.
    ConnectionsRefused,
    /// This member has published the latest timeline itself, so no other has been promoted since.
    OwnTimeline,
    /// The end of the last term was missed, and the other member that has published the latest
    /// timeline is a standby or down.
    LastPrimaryStopped,
    /// The last primary is unknown, and every other known member is a standby, down or without data.
    AllMembersStopped,
    /// The operator of a store recovery has stated that the missing databases are down.
    StoreRecovery,
    /// A standby cluster is not known to have had a leader.
    NoStandbyLeader,
}

impl FenceEvidence {
    /// The name in `pgherd explain`.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
