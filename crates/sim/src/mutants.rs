//! Injected bugs. A test requires that the simulator detects each of them, and that the same runs
//! pass without the bug.
//!
//! The kernel's source contains none of them. A bug is either in the simulator's model of the actors
//! and adapters, or in `crates/sim/kernel-bugs.patch`, which `scripts/test-bugs` applies to a copy
//! of the source.

use crate::faults::Fault;
use crate::scenario::Setup;
use crate::store::{Store, StoreFault};
use pgherd_types::SyncMode;
use strum::{EnumIter, EnumString, IntoStaticStr};

const PATCH: &str = include_str!("../kernel-bugs.patch");
/// The patch changes this.
const IS_PATCHED: bool = false;

/// Each comment begins with the invariants that the bug violates.
#[derive(Copy, Clone, PartialEq, Eq, Debug, EnumIter, EnumString, IntoStaticStr)]
pub enum InjectedBug {
    // In the patch.
    /// S1: the lease is used until it expires.
    NoMargin,
    /// S2, L1: promotion does not wait for the leader lock.
    PromoteWithoutLock,
    /// S5: a standby leaves the standby names before the `sync` key.
    NamesBeforeKey,
    /// L4: former leaders defer to each other for too long.
    EndlessElectionBackoff,
    /// slots: a standby restarts for each new slot.
    SlotsOneByOne,
    /// S5: a voter responds while its WAL receiver runs.
    VoteBeforeReceiverExit,
    /// S5: a voter resumes before the `sync` key has changed.
    StreamsTooSoon,
    /// S5: the takeover requires one fencing vote too few.
    OneVoteTooFew,
    /// S5: the takeover ignores a voter with more WAL.
    LessWalTakesOver,
    /// S5: votes for an earlier `sync` key are counted.
    StaleVotesCounted,
    /// S5: a resignation replaces the votes of the other voters.
    ResignationFences,
    /// L6: failed probes overrule WAL that arrives from the leader.
    TrafficIgnored,
    /// L6: a challenge succeeds although the leader responds.
    HeartbeatOfLeaderIgnored,
    /// L6: a challenge succeeds while the DCS is unresponsive.
    SlowDcsConfirms,
    /// S3, S12: a DCS that has gone back in time is trusted.
    RollbackIgnored,
    /// S1: a failsafe acknowledgement ends without a release.
    FailsafeReleaseAssumed,
    /// T2, T3: data from before a restore is treated as current.
    RestoredTimelineIgnored,
    /// S13, L3: synchronous standbys are chosen regardless of sites.
    SiteIgnored,
    /// L10: a failing leader rejects a lagging synchronous standby.
    LagLimitOnStepDown,
    /// S14: a standby that is ahead on a former timeline is listed.
    DivergedStandbyAdmitted,
    /// L15: the last standby is dropped while it is catching up.
    StandbyProgressIgnored,

    // In the model.
    /// S2, S1: a command runs after its deadline.
    LateCommandNotDropped,
    /// S2: a renewal without a TTL is treated as successful.
    KeepaliveWithoutTtl,
    /// S5, S3: the election ignores the `sync` key.
    BlindToSyncKey,
    /// S5: the replay position is used as the end of WAL.
    CountsReplayed,
    /// L4: a standby's timeline is read from pg_control alone.
    BlindToWal,
    /// slots: slots advance to a former leader's positions.
    TrustsFormerLeader,
    /// slots: a copied slot is treated as safe immediately.
    CopiesCountAsSafe,
    /// slots: consumers get ahead of the standbys.
    ConsumersDoNotWait,
    /// S5: a WAL receiver can still start with old parameters.
    StartupProcessNotAwaited,
    /// S5: a voter reports the position of its last health check.
    PositionReadTooEarly,
    /// S5: a voter reports its replay position.
    VoteDuringReplay,
    /// S5: a restarted agent has no record of its fencing vote.
    VoteNotOnDisk,
    /// S5: the takeover does not compare the `sync` key.
    RevisionNotCompared,
    /// S10: on Consul, the lock is free once the session has ended.
    HeartbeatIgnored,
    /// S10: on ZooKeeper, only a follower confirms a renewal.
    RenewalWithoutResumption,
    /// S10, S2: an acquire replaces a record that it has not timed.
    AcquireNotConditional,
    /// S11: on Kubernetes, an acquire leaves the sync object alone.
    SecondStepSkipped,
    /// S5, S3: on Kubernetes, only the leader object names the leader.
    TakeoverRecordIgnored,
    /// L11, L12: a standby that admits no sessions has no position.
    HotStandbyRequired,
    /// L10: sessions that block replay are never terminated.
    QueriesOutrankReplay,
    /// L11: an operator cannot state that the primary is down.
    DownStatementIgnored,
    /// S1, S2: a restarted agent remembers neither its DCS nor the other members.
    ClusterNotRemembered,
    /// A1: one quorum standby is said to have every commit.
    AnyVoterCountsAsComplete,
    /// A2: the status omits commits that wait for a standby.
    WaitingCommitsUnreported,
    /// A3: a diverged standby passes its health check.
    AbandonedDataServed,
    /// A4: an unreachable primary is said to accept no writes.
    LeaderKeyUnseen,
}

impl InjectedBug {
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether this build can inject the bug.
    pub fn is_available(self) -> bool {
        IS_PATCHED || !PATCH.contains(&format!("\"{}\"", self.name()))
    }

    /// The faults that expose the bug soonest. The same runs must pass without the bug.
    pub fn faults(self) -> &'static [Fault] {
        match self {
            Self::NoMargin => &[Fault::StalledIsolation, Fault::PeerCut],
            Self::LateCommandNotDropped => &[
                Fault::SlowOperator,
                Fault::StalledIsolation,
                Fault::Isolation,
                Fault::PostmasterCrash,
                Fault::NodeDeath,
            ],
            Self::EndlessElectionBackoff => &[Fault::Switchover],
            Self::RollbackIgnored => &[Fault::DcsRolledBack],
            Self::FailsafeReleaseAssumed => &[
                Fault::EtcdCut,
                Fault::EtcdFreeze,
                Fault::Isolation,
                Fault::PeerCut,
                Fault::Reboot,
            ],
            Self::RevisionNotCompared => &[
                Fault::SlowLink,
                Fault::Isolation,
                Fault::EtcdFreeze,
                Fault::EtcdCut,
                Fault::LostReplies,
            ],
            Self::ResignationFences => &[
                Fault::BackendCrashAfterLoad,
                Fault::PostmasterCrashAfterLoad,
                Fault::SlowLink,
                Fault::PeerCut,
            ],
            Self::VoteBeforeReceiverExit
            | Self::StartupProcessNotAwaited
            | Self::PositionReadTooEarly
            | Self::VoteDuringReplay
            | Self::VoteNotOnDisk
            | Self::OneVoteTooFew
            | Self::LessWalTakesOver
            | Self::StaleVotesCounted
            | Self::StreamsTooSoon
            | Self::TrafficIgnored
            | Self::HeartbeatOfLeaderIgnored
            | Self::SlowDcsConfirms => &[
                Fault::SlowLink,
                Fault::SlowLink,
                Fault::Isolation,
                Fault::StalledIsolation,
                Fault::NodeDeath,
                Fault::PostmasterCrash,
                Fault::SlowOperator,
            ],

            Self::PromoteWithoutLock
            | Self::KeepaliveWithoutTtl
            | Self::NamesBeforeKey
            | Self::RestoredTimelineIgnored => &crate::faults::ALL,
            Self::HotStandbyRequired
            | Self::QueriesOutrankReplay
            | Self::DownStatementIgnored
            | Self::ClusterNotRemembered
            | Self::LagLimitOnStepDown => &crate::outages::FAILURES,
            Self::BlindToWal => &[Fault::NodeDeath, Fault::Shutdown, Fault::Switchover],
            Self::TrustsFormerLeader | Self::CopiesCountAsSafe | Self::SlotsOneByOne => &[
                Fault::NodeDeath,
                Fault::Isolation,
                Fault::PeerCut,
                Fault::Switchover,
                Fault::SlowLink,
            ],
            Self::HeartbeatIgnored => Store::Consul.faults(),
            Self::RenewalWithoutResumption => Store::ZooKeeper.faults(),
            Self::AcquireNotConditional => &[Fault::NodeDeath, Fault::EtcdFreeze, Fault::SlowLink],
            Self::SecondStepSkipped => &[Fault::Store(StoreFault::LateWrites), Fault::NodeDeath],
            Self::TakeoverRecordIgnored => &[
                Fault::Store(StoreFault::CrashBetweenSteps),
                Fault::Store(StoreFault::LateWrites),
                Fault::Isolation,
                Fault::StalledIsolation,
                Fault::PeerCut,
                Fault::SlowLink,
                Fault::EtcdFreeze,
            ],
            Self::ConsumersDoNotWait => &[
                Fault::NodeDeath,
                Fault::PostmasterCrash,
                Fault::AgentDeath,
                Fault::SlowLink,
            ],
            Self::DivergedStandbyAdmitted | Self::StandbyProgressIgnored => &[Fault::NodeDeath],
            Self::SiteIgnored => &crate::sites::FAULTS,
            Self::BlindToSyncKey
            | Self::CountsReplayed
            | Self::AnyVoterCountsAsComplete
            | Self::WaitingCommitsUnreported
            | Self::AbandonedDataServed
            | Self::LeaderKeyUnseen => &[
                Fault::NodeDeath,
                Fault::Isolation,
                Fault::PeerCut,
                Fault::SlowLink,
                Fault::EtcdFreeze,
            ],
        }
    }

    /// The setup for a seed, with the bug.
    pub fn setup(self, seed: u64) -> Setup {
        Setup {
            injected: Some(self),
            ..self.healthy(seed)
        }
    }

    /// The same setup without the bug.
    pub fn healthy(self, seed: u64) -> Setup {
        let mut setup = Setup::focused(seed, self.faults());
        match self {
            Self::NamesBeforeKey | Self::BlindToSyncKey => setup.synchronous(&[SyncMode::On]),
            Self::DivergedStandbyAdmitted => Setup::with_standby_ahead(seed),
            Self::StandbyProgressIgnored => Setup::with_slow_links(seed),
            Self::RollbackIgnored => Setup::rolling_back(seed),
            Self::ClusterNotRemembered => Setup::changing_dcs(seed),
            Self::SiteIgnored => Setup::with_sites(seed),
            Self::RestoredTimelineIgnored => Setup::with_restore(seed),
            Self::FailsafeReleaseAssumed => {
                setup.settings.failsafe_mode = true;
                setup
            }
            Self::HotStandbyRequired
            | Self::QueriesOutrankReplay
            | Self::DownStatementIgnored
            | Self::LagLimitOnStepDown => Setup::with_outage(seed),
            Self::HeartbeatIgnored => setup.on(Store::Consul),
            Self::RenewalWithoutResumption => setup.on(Store::ZooKeeper),
            Self::AcquireNotConditional => setup.on(Store::Kubernetes),
            Self::SecondStepSkipped => setup.synchronous(&[SyncMode::On]).on(Store::Kubernetes),
            Self::TakeoverRecordIgnored => {
                Setup::flapping(seed, SyncMode::Quorum, self.faults()).on(Store::Kubernetes)
            }
            Self::CountsReplayed => setup.synchronous(&[SyncMode::Quorum]),
            Self::AnyVoterCountsAsComplete => Setup::with_lost_quorum(seed),
            Self::WaitingCommitsUnreported => {
                // The lag would reveal the wait.
                let mut setup = Setup::with_slow_links(seed);
                setup.settings.maximum_lag_on_failover = u64::MAX / 2;
                setup
            }
            Self::RevisionNotCompared => Setup {
                delays_takeovers: true,
                ..Setup::flapping(seed, SyncMode::On, self.faults())
            },
            Self::TrafficIgnored => Setup::with_failing_connections(seed),

            Self::HeartbeatOfLeaderIgnored | Self::SlowDcsConfirms => Setup::with_broken_link(seed),
            Self::VoteBeforeReceiverExit
            | Self::StartupProcessNotAwaited
            | Self::PositionReadTooEarly
            | Self::VoteDuringReplay
            | Self::VoteNotOnDisk
            | Self::OneVoteTooFew
            | Self::LessWalTakesOver
            | Self::StaleVotesCounted
            | Self::StreamsTooSoon
            | Self::ResignationFences => Setup::flapping(seed, SyncMode::Quorum, self.faults()),
            Self::TrustsFormerLeader | Self::CopiesCountAsSafe => setup.with_slot(),
            Self::ConsumersDoNotWait => {
                let mut setup = setup
                    .synchronous(&[SyncMode::On, SyncMode::Quorum])
                    .with_waiting_consumers();
                // Operator changes to the `sync` key or the mode would void the guarantee under
                // test.
                setup
                    .faults
                    .retain(|planned| !crate::faults::SYNCHRONOUS.contains(&planned.fault));
                setup
            }
            Self::SlotsOneByOne => setup.with_slot().with_second_slot(),
            Self::BlindToWal => {
                setup.settings.check_timeline = true;
                setup
            }
            Self::NoMargin
            | Self::PromoteWithoutLock
            | Self::LateCommandNotDropped
            | Self::KeepaliveWithoutTtl
            | Self::EndlessElectionBackoff
            | Self::AbandonedDataServed
            | Self::LeaderKeyUnseen => setup,
        }
    }
}
