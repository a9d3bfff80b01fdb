//! How often each exemption applies. A regression that hides behind an exemption violates no
//! invariant, so the number of runs that use each one is limited.
//!
//! After an intended change, run `explore` with these options, and copy its `exemption:` counters
//! into the columns of [`Exemption::measured`]. An exemption that is not printed has a count of 0.
//!
//! ```text
//! --seeds 5000
//! --seeds 2000 --store kubernetes
//! --seeds 2000 --store consul
//! --seeds 2000 --operations
//! --seeds 2000 --store zookeeper
//! ```

use crate::store::Store;
use crate::world::World;

/// A cause for suspending an invariant. An exemption from L4 is counted only once the cluster has
/// had no leader for longer than L4 allows.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Exemption {
    /// S1, S2: an operator has restored etcd. S2 only: an operator has just deleted the leader key.
    LeaderKeyRemoved,
    /// S1, S3, A3, A4: an operator has started a primary with `pg_ctl` in maintenance mode.
    MaintenanceMode,
    /// S1: a standby leader whose term its successor has not seen keeps the virtual IP address.
    UnseenStandbyLeader,
    /// S2: etcd has just revoked the lease. S1: it has done so just after a late renewal.
    LeaseJustRevoked,
    /// S2: all members have given a failsafe acknowledgement.
    FailsafePrimary,
    /// S2: a command runs after an early failover has replaced the node. S11: a delayed write
    /// creates the `sync` object, which the acquire could not.
    LateCommand,
    /// S3, S5: a primary that is exempt from S1 acknowledges a commit.
    UnguaranteedCommit,
    /// S3, durability: commits are lost after an operator's override.
    AcceptedDataLoss,
    /// S3: commits are lost while the quorum guarantee is suspended.
    GuaranteeSuspended,
    /// S3, S5: only a foreign WAL receiver has acknowledged a commit.
    ForeignReceiver,
    /// S3, S9: a disk was restored from a snapshot that is newer than its last published position.
    UndetectableDiskRestore,
    /// S5, A1: the `sync` key has been rolled back.
    RestoredSyncKey,
    /// S5: such a disk lacks acknowledged commits, and has not caught up yet.
    RestoredVoter,
    /// S4, S6: an operator has requested the reinitialization.
    ManualReinitialization,
    /// S6: the ledger has no commit on the discarded timeline, whose primary failed before a
    /// synchronous standby had followed it. The count rises whenever the kernel repairs more such
    /// members, as it does by default and after an early failover. They would otherwise count as
    /// `UnknownTimeline`.
    AbandonedTimeline,
    /// L1: only an operator may accept the data loss.
    ManualFailoverNeeded,
    /// L2: the data directory belongs to no registered cluster.
    ForeignData,
    /// L2: the member's timeline is not in the leader's history.
    UnknownTimeline,
    /// L2: the member has diverged and may not be repaired.
    PermanentDivergence,
    /// L2: the member keeps protected commits that the leader lacks.
    UnacceptedLoss,
    /// L4: the agent has not yet observed the free lock, the synchronous mode, its server, or
    /// that the synchronous standby is ineligible.
    UninformedAgent,
    /// L4: the member has given a failsafe acknowledgement, or may have before a reboot.
    FailsafeAck,
    /// L4: the `failsafe` key does not list the member.
    NotInFailsafeKey,
    /// L4: `pre_promote` or the member's last term has failed recently.
    PromotionBackoff,
    /// L4: the holder of a lock that disappeared early may still accept writes.
    AwaitedFence,
    /// L4: a fault kept the member from watching the lock end, and another member cannot report its
    /// state. Typically an agent starts, or regains the DCS, while the former primary is still down.
    /// It cannot tell an expiry from a revocation, and guessing an expiry would risk split-brain.
    MissedExpiry,
    /// L4: a member that no lease fences, because of maintenance mode or another DCS, has no key.
    UnfencedMember,
    /// L4: WAL has arrived within `primary_race_backoff`.
    RaceBackoff,
    /// L4: a member key shows a primary whose responses are unusable.
    UnverifiableHolder,
    /// L4: a member cannot report its position after a rollback of the DCS.
    PositionsAfterRollback,
    /// Slots: a consumer loses its position after a warning.
    UnsafeSlotWarning,
    /// A3: the standby cannot read the DCS, or has not read the current leader key.
    IsolatedReplica,
}

/// A kind of run for which the exemptions have been measured.
#[derive(Copy, Clone, Debug)]
pub enum Baseline {
    Etcd,
    Kubernetes,
    Consul,
    Operations,
    ZooKeeper,
}

impl Baseline {
    /// The measurement covers the seeds from 1 to this number.
    pub fn runs(self) -> u64 {
        match self {
            Self::Etcd => 5000,
            Self::Kubernetes | Self::Consul | Self::ZooKeeper | Self::Operations => 2000,
        }
    }
}

impl From<Store> for Baseline {
    fn from(store: Store) -> Self {
        match store {
            Store::Etcd => Self::Etcd,
            Store::Kubernetes => Self::Kubernetes,
            Store::Consul => Self::Consul,
            Store::ZooKeeper => Self::ZooKeeper,
        }
    }
}

/// An exemption may apply this many times as often as measured.
const GROWTH_MAX: u64 = 2;
/// Added to the measurement, which may have missed a rare exemption.
const MEASUREMENT_ERROR: u64 = 2;
/// Added to the limit, because a few seeds may use an exemption by chance.
const SAMPLING_ERROR: u64 = 5;

impl Exemption {
    /// The number of runs that used the exemption, in the order of [`Baseline`].
    pub fn measured(self) -> [u64; 5] {
        match self {
            Self::LeaderKeyRemoved => [4, 0, 0, 0, 1],
            Self::MaintenanceMode => [0, 0, 0, 0, 0],
            Self::UnseenStandbyLeader => [0, 0, 0, 0, 0],
            Self::LeaseJustRevoked => [1, 0, 0, 0, 0],
            Self::FailsafePrimary => [4, 0, 0, 0, 1],
            Self::LateCommand => [1, 0, 0, 0, 0],
            Self::UnguaranteedCommit => [77, 1, 0, 0, 0],
            Self::AcceptedDataLoss => [2, 1, 2, 0, 3],
            Self::GuaranteeSuspended => [2, 1, 3, 0, 0],
            Self::ForeignReceiver => [80, 33, 42, 0, 26],
            Self::UndetectableDiskRestore => [0, 0, 2, 0, 0],
            Self::RestoredSyncKey => [0, 0, 0, 0, 0],
            Self::RestoredVoter => [29, 9, 16, 0, 8],
            Self::ManualReinitialization => [176, 81, 66, 0, 75],
            Self::AbandonedTimeline => [7, 3, 5, 1, 3],
            Self::ManualFailoverNeeded => [16, 2, 2, 0, 3],
            Self::ForeignData => [3, 2, 7, 0, 3],
            Self::UnknownTimeline => [12, 7, 15, 1, 11],
            Self::PermanentDivergence => [208, 71, 196, 22, 144],
            Self::UnacceptedLoss => [1, 1, 1, 0, 0],
            Self::UninformedAgent => [16, 35, 56, 0, 4],
            Self::FailsafeAck => [21, 3, 14, 1, 6],
            Self::NotInFailsafeKey => [0, 0, 1, 0, 0],
            Self::PromotionBackoff => [6, 0, 2, 0, 0],
            Self::AwaitedFence => [46, 9, 1, 0, 10],
            Self::MissedExpiry => [12, 7, 12, 0, 6],
            Self::UnfencedMember => [15, 5, 11, 0, 4],
            Self::RaceBackoff => [0, 0, 0, 0, 0],
            Self::UnverifiableHolder => [0, 0, 0, 0, 0],
            Self::PositionsAfterRollback => [4, 0, 0, 0, 0],
            Self::UnsafeSlotWarning => [14, 6, 10, 0, 3],
            Self::IsolatedReplica => [11, 8, 29, 2, 22],
        }
    }

    /// How many of `runs` runs may use the exemption.
    pub fn limit(self, baseline: Baseline, runs: u64) -> u64 {
        let measured = self.measured()[baseline as usize] + MEASUREMENT_ERROR;
        GROWTH_MAX * measured * runs / baseline.runs() + SAMPLING_ERROR
    }
}

impl World {
    pub fn note_exemption(&mut self, exemption: Exemption) {
        if self.checks.exemptions.insert(exemption) {
            self.trace
                .detail(self.now, || format!("exemption:{exemption:?}"));
        }
    }
}
