//! Injected bugs. A test requires that the simulator detects each of them, and that the same runs
//! pass without the bug.
//!
//! ```text
//! name                      detected as  bug
//! NoMargin                  S1           the lease is used until it expires
//! PromoteWithoutLock        S2, L1       promotion does not wait for the leader lock
//! LateCommandNotDropped     S2, S1       a command runs after its deadline
//! KeepaliveWithoutTtl       S2           a renewal without a TTL is treated as successful
//! NamesBeforeKey            S5           a standby leaves the standby names before the sync key
//! BlindToSyncKey            S5, S3       the election ignores the sync key
//! CountsReplayed            S5           the replay position is used as the end of WAL
//! BlindToWal                L4           a standby's timeline is read from pg_control alone
//! EndlessElectionBackoff    L4           former leaders defer to each other for too long
//! TrustsFormerLeader        slots        slots advance to a former leader's positions
//! CopiesCountAsSafe         slots        a copied slot is treated as safe immediately
//! SlotsOneByOne             slots        a standby restarts for each new slot
//! ConsumersDoNotWait        slots        consumers get ahead of the standbys
//! VoteBeforeReceiverExit    S5           a voter responds while its WAL receiver runs
//! StartupProcessNotAwaited  S5           a WAL receiver can still start with old parameters
//! PositionReadTooEarly      S5           a voter reports the position of its last health check
//! VoteDuringReplay          S5           a voter reports its replay position
//! VoteNotOnDisk             S5           a restarted agent has no record of its fencing vote
//! StreamsTooSoon            S5           a voter resumes before the sync key has changed
//! OneVoteTooFew             S5           the takeover requires one fencing vote too few
//! LessWalTakesOver          S5           the takeover ignores a voter with more WAL
//! StaleVotesCounted         S5           votes for an earlier sync key are counted
//! RevisionNotCompared       S5           the takeover does not compare the sync key
//! ResignationFences         S5           a resignation replaces the votes of the other voters
//! TrafficIgnored            L6           failed probes overrule WAL that arrives from the leader
//! HeartbeatOfLeaderIgnored  L6           a challenge succeeds although the leader responds
//! SlowDcsConfirms           L6           a challenge succeeds while the DCS is unresponsive
//! RollbackIgnored           S3, S12      a DCS that has gone back in time is trusted
//! FailsafeReleaseAssumed    S1           a failsafe acknowledgement ends without a release
//! RestoredTimelineIgnored   T2, T3       data from before a restore is treated as current
//! SiteIgnored               S13, L3      synchronous standbys are chosen regardless of sites
//! HeartbeatIgnored          S10          on Consul, the lock is free once the session has ended
//! RenewalWithoutResumption  S10          on ZooKeeper, only a follower confirms a renewal
//! AcquireNotConditional     S10, S2      an acquire replaces a record that it has not timed
//! SecondStepSkipped         S11          on Kubernetes, an acquire leaves the sync object alone
//! TakeoverRecordIgnored     S5, S3       on Kubernetes, only the leader object names the leader
//! HotStandbyRequired        L11, L12     a standby that admits no sessions has no position
//! QueriesOutrankReplay      L10          sessions that block replay are never terminated
//! DownStatementIgnored      L11          an operator cannot state that the primary is down
//! LagLimitOnStepDown        L10          a failing leader rejects a lagging synchronous standby
//! DivergedStandbyAdmitted   S14          a standby that is ahead on a former timeline is listed
//! StandbyProgressIgnored    L15          the last standby is dropped while it is catching up
//! AnyVoterCountsAsComplete  A1           one quorum standby is said to have every commit
//! WaitingCommitsUnreported  A2           the status omits commits that wait for a standby
//! AbandonedDataServed       A3           a diverged standby passes its health check
//! LeaderKeyUnseen           A4           an unreachable primary is said to accept no writes
//! ```

use crate::faults::Fault;
use crate::scenario::Setup;
use crate::store::{Store, StoreFault};
use pgherd_kernel::simulation::EarlyFault;
use pgherd_kernel::simulation::Mutant;
use pgherd_types::SyncMode;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// A bug in the kernel, or at its interface to the actors.
    Kernel(Mutant),
    /// The monitor takes a standby's timeline from the control file alone.
    BlindToWal,
    /// The monitor reports a standby's replay position as its end of WAL.
    CountsReplayed,
    /// The election ignores the `sync` key.
    BlindToSyncKey,
    /// Slots also advance to positions that a former leader published.
    TrustsFormerLeader,
    /// The leader reports every copy of its slot as safe.
    CopiesCountAsSafe,
    /// Consumers do not wait for the standbys.
    ConsumersDoNotWait,
    /// The Consul adapter relies on the session alone.
    HeartbeatIgnored,
    /// The ZooKeeper adapter renews a session on its existing connection.
    RenewalWithoutResumption,
    /// An acquire is not conditional on the record that the member has timed.
    AcquireNotConditional,
    /// The Kubernetes adapter omits the second step of an acquire.
    SecondStepSkipped,
    /// The Kubernetes adapter presents the former leader until a takeover is complete.
    TakeoverRecordIgnored,
    /// The monitor reports a warm standby as starting.
    HotStandbyRequired,
    /// The sessions that block replay are never terminated.
    QueriesOutrankReplay,
    /// The `failover` key lacks the operator's statement that the primary is down.
    DownStatementIgnored,
    /// The assessment ignores the quorum in the `sync` key.
    AnyVoterCountsAsComplete,
    /// The published status omits the waiting commits.
    WaitingCommitsUnreported,
    /// The published status omits a standby's divergence.
    AbandonedDataServed,
    /// The assessment ignores the leader key of another member.
    LeaderKeyUnseen,
}

/// Every injected bug, by its command-line name.
pub const ALL: [(&str, InjectedBug); 46] = [
    ("NoMargin", InjectedBug::Kernel(Mutant::NoMargin)),
    (
        "PromoteWithoutLock",
        InjectedBug::Kernel(Mutant::PromoteWithoutLock),
    ),
    (
        "LateCommandNotDropped",
        InjectedBug::Kernel(Mutant::LateCommandNotDropped),
    ),
    (
        "KeepaliveWithoutTtl",
        InjectedBug::Kernel(Mutant::KeepaliveWithoutTtl),
    ),
    ("BlindToWal", InjectedBug::BlindToWal),
    ("CountsReplayed", InjectedBug::CountsReplayed),
    (
        "NamesBeforeKey",
        InjectedBug::Kernel(Mutant::NamesBeforeKey),
    ),
    ("BlindToSyncKey", InjectedBug::BlindToSyncKey),
    ("TrustsFormerLeader", InjectedBug::TrustsFormerLeader),
    ("CopiesCountAsSafe", InjectedBug::CopiesCountAsSafe),
    ("ConsumersDoNotWait", InjectedBug::ConsumersDoNotWait),
    (
        "EndlessElectionBackoff",
        InjectedBug::Kernel(Mutant::EndlessElectionBackoff),
    ),
    ("SiteIgnored", InjectedBug::Kernel(Mutant::SiteIgnored)),
    ("SlotsOneByOne", InjectedBug::Kernel(Mutant::SlotsOneByOne)),
    (
        "VoteBeforeReceiverExit",
        early(EarlyFault::VoteBeforeReceiverExit),
    ),
    (
        "StartupProcessNotAwaited",
        early(EarlyFault::StartupProcessNotAwaited),
    ),
    (
        "PositionReadTooEarly",
        early(EarlyFault::PositionReadTooEarly),
    ),
    ("VoteDuringReplay", early(EarlyFault::VoteDuringReplay)),
    ("VoteNotOnDisk", early(EarlyFault::VoteNotOnDisk)),
    ("OneVoteTooFew", early(EarlyFault::OneVoteTooFew)),
    ("LessWalTakesOver", early(EarlyFault::LessWalTakesOver)),
    ("StaleVotesCounted", early(EarlyFault::StaleVotesCounted)),
    (
        "RevisionNotCompared",
        early(EarlyFault::RevisionNotCompared),
    ),
    ("StreamsTooSoon", early(EarlyFault::StreamsTooSoon)),
    ("ResignationFences", early(EarlyFault::ResignationFences)),
    ("TrafficIgnored", early(EarlyFault::TrafficIgnored)),
    (
        "HeartbeatOfLeaderIgnored",
        early(EarlyFault::HeartbeatOfLeaderIgnored),
    ),
    ("SlowDcsConfirms", early(EarlyFault::SlowDcsConfirms)),
    (
        "RollbackIgnored",
        InjectedBug::Kernel(Mutant::RollbackIgnored),
    ),
    (
        "FailsafeReleaseAssumed",
        InjectedBug::Kernel(Mutant::FailsafeReleaseAssumed),
    ),
    (
        "RestoredTimelineIgnored",
        InjectedBug::Kernel(Mutant::RestoredTimelineIgnored),
    ),
    ("HeartbeatIgnored", InjectedBug::HeartbeatIgnored),
    (
        "RenewalWithoutResumption",
        InjectedBug::RenewalWithoutResumption,
    ),
    ("AcquireNotConditional", InjectedBug::AcquireNotConditional),
    ("SecondStepSkipped", InjectedBug::SecondStepSkipped),
    ("TakeoverRecordIgnored", InjectedBug::TakeoverRecordIgnored),
    ("HotStandbyRequired", InjectedBug::HotStandbyRequired),
    ("QueriesOutrankReplay", InjectedBug::QueriesOutrankReplay),
    ("DownStatementIgnored", InjectedBug::DownStatementIgnored),
    (
        "LagLimitOnStepDown",
        InjectedBug::Kernel(Mutant::LagLimitOnStepDown),
    ),
    (
        "DivergedStandbyAdmitted",
        InjectedBug::Kernel(Mutant::DivergedStandbyAdmitted),
    ),
    (
        "StandbyProgressIgnored",
        InjectedBug::Kernel(Mutant::StandbyProgressIgnored),
    ),
    (
        "AnyVoterCountsAsComplete",
        InjectedBug::AnyVoterCountsAsComplete,
    ),
    (
        "WaitingCommitsUnreported",
        InjectedBug::WaitingCommitsUnreported,
    ),
    ("AbandonedDataServed", InjectedBug::AbandonedDataServed),
    ("LeaderKeyUnseen", InjectedBug::LeaderKeyUnseen),
];

const fn early(fault: EarlyFault) -> InjectedBug {
    InjectedBug::Kernel(Mutant::Early(fault))
}

impl InjectedBug {
    /// The faults that expose the bug soonest. The same runs must pass without the bug.
    pub fn faults(self) -> &'static [Fault] {
        match self {
            Self::Kernel(Mutant::NoMargin) => &[Fault::StalledIsolation, Fault::PeerCut],
            Self::Kernel(Mutant::LateCommandNotDropped) => &[
                Fault::SlowOperator,
                Fault::StalledIsolation,
                Fault::Isolation,
                Fault::PostmasterCrash,
                Fault::NodeDeath,
            ],
            Self::Kernel(Mutant::EndlessElectionBackoff) => &[Fault::Switchover],
            Self::Kernel(Mutant::RollbackIgnored) => &[Fault::DcsRolledBack],
            Self::Kernel(Mutant::FailsafeReleaseAssumed) => &[
                Fault::EtcdCut,
                Fault::EtcdFreeze,
                Fault::Isolation,
                Fault::PeerCut,
                Fault::Reboot,
            ],
            Self::Kernel(Mutant::Early(EarlyFault::RevisionNotCompared)) => &[
                Fault::SlowLink,
                Fault::Isolation,
                Fault::EtcdFreeze,
                Fault::EtcdCut,
                Fault::LostReplies,
            ],
            Self::Kernel(Mutant::Early(EarlyFault::ResignationFences)) => &[
                Fault::BackendCrashAfterLoad,
                Fault::PostmasterCrashAfterLoad,
                Fault::SlowLink,
                Fault::PeerCut,
            ],
            Self::Kernel(Mutant::Early(_)) => &[
                Fault::SlowLink,
                Fault::SlowLink,
                Fault::Isolation,
                Fault::StalledIsolation,
                Fault::NodeDeath,
                Fault::PostmasterCrash,
                Fault::SlowOperator,
            ],
            Self::Kernel(
                Mutant::PromoteWithoutLock
                | Mutant::KeepaliveWithoutTtl
                | Mutant::NamesBeforeKey
                | Mutant::RestoredTimelineIgnored,
            ) => &crate::faults::ALL,
            Self::HotStandbyRequired
            | Self::QueriesOutrankReplay
            | Self::DownStatementIgnored
            | Self::Kernel(Mutant::LagLimitOnStepDown) => &crate::outages::FAILURES,
            Self::BlindToWal => &[Fault::NodeDeath, Fault::Shutdown, Fault::Switchover],
            Self::TrustsFormerLeader
            | Self::CopiesCountAsSafe
            | Self::Kernel(Mutant::SlotsOneByOne) => &[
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
            Self::Kernel(Mutant::DivergedStandbyAdmitted | Mutant::StandbyProgressIgnored) => {
                &[Fault::NodeDeath]
            }
            Self::Kernel(Mutant::SiteIgnored) => &crate::sites::FAULTS,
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
        let mutant = match self {
            Self::Kernel(mutant) => Some(mutant),
            Self::BlindToWal
            | Self::CountsReplayed
            | Self::BlindToSyncKey
            | Self::TrustsFormerLeader
            | Self::CopiesCountAsSafe
            | Self::HeartbeatIgnored
            | Self::RenewalWithoutResumption
            | Self::AcquireNotConditional
            | Self::SecondStepSkipped
            | Self::TakeoverRecordIgnored
            | Self::HotStandbyRequired
            | Self::QueriesOutrankReplay
            | Self::DownStatementIgnored
            | Self::AnyVoterCountsAsComplete
            | Self::WaitingCommitsUnreported
            | Self::AbandonedDataServed
            | Self::LeaderKeyUnseen
            | Self::ConsumersDoNotWait => None,
        };
        Setup {
            injected: Some(self),
            mutant,
            ..self.healthy(seed)
        }
    }

    /// The same setup without the bug.
    pub fn healthy(self, seed: u64) -> Setup {
        let mut setup = Setup::focused(seed, None, self.faults());
        match self {
            Self::Kernel(Mutant::NamesBeforeKey) | Self::BlindToSyncKey => {
                setup.synchronous(&[SyncMode::On])
            }
            Self::Kernel(Mutant::DivergedStandbyAdmitted) => Setup::with_standby_ahead(seed),
            Self::Kernel(Mutant::StandbyProgressIgnored) => Setup::with_slow_links(seed),
            Self::Kernel(Mutant::RollbackIgnored) => Setup::rolling_back(seed),
            Self::Kernel(Mutant::SiteIgnored) => Setup::with_sites(seed),
            Self::Kernel(Mutant::RestoredTimelineIgnored) => Setup::with_restore(seed),
            Self::Kernel(Mutant::FailsafeReleaseAssumed) => {
                setup.settings.failsafe_mode = true;
                setup
            }
            Self::HotStandbyRequired
            | Self::QueriesOutrankReplay
            | Self::DownStatementIgnored
            | Self::Kernel(Mutant::LagLimitOnStepDown) => Setup::with_outage(seed),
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
            Self::Kernel(Mutant::Early(EarlyFault::RevisionNotCompared)) => {
                Setup::flapping(seed, SyncMode::On, self.faults())
            }
            Self::Kernel(Mutant::Early(EarlyFault::TrafficIgnored)) => {
                Setup::with_failing_connections(seed)
            }
            Self::Kernel(Mutant::Early(
                EarlyFault::HeartbeatOfLeaderIgnored | EarlyFault::SlowDcsConfirms,
            )) => Setup::with_broken_link(seed),
            Self::Kernel(Mutant::Early(_)) => {
                Setup::flapping(seed, SyncMode::Quorum, self.faults())
            }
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
            Self::Kernel(Mutant::SlotsOneByOne) => setup.with_slot().with_second_slot(),
            Self::BlindToWal => {
                setup.settings.check_timeline = true;
                setup
            }
            Self::Kernel(_) | Self::AbandonedDataServed | Self::LeaderKeyUnseen => setup,
        }
    }
}
