//! Bugs that the simulator plants, to show that its checkers detect them. This module exists only
//! with the feature `simulation`.

/// A bug that the simulator must detect.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// The lease is relied on until it expires, without a safety margin.
    NoMargin,
    /// Promotion does not wait for the lock.
    PromoteWithoutLock,
    /// Workers execute commands whose fence deadline has passed.
    LateCommandNotDropped,
    /// A keepalive response without a TTL counts as success.
    KeepaliveWithoutTtl,
    /// A standby is removed from `synchronous_standby_names` before it is removed from the `sync`
    /// key.
    NamesBeforeKey,
    /// A node that has stepped down defers to every other member for a whole `ttl`, even after it
    /// has had a successor.
    EndlessElectionBackoff,
    /// A standby restarts to copy the slots that it knows of, without waiting for the others.
    SlotsOneByOne,
    /// A restored DCS is trusted like a current one.
    RollbackIgnored,
    /// A member considers its failsafe acknowledgement released while the leader's keys exist.
    FailsafeReleaseAssumed,
    /// A data directory from before a restore is treated like any other.
    RestoredTimelineIgnored,
    /// Synchronous standbys are chosen regardless of their sites.
    SiteIgnored,
    /// A failing leader applies `maximum_lag_on_failover` to its synchronous standbys.
    LagLimitOnStepDown,
    /// A standby is listed although it may be ahead on a former timeline.
    DivergedStandbyAdmitted,
    /// The wait for the last synchronous standby does not depend on its progress.
    StandbyProgressIgnored,
    Early(EarlyFault),
}

/// A bug in early failover.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum EarlyFault {
    VoteBeforeReceiverExit,
    /// PostgreSQL may still start a WAL receiver with its old parameters.
    StartupProcessNotAwaited,
    PositionReadTooEarly,
    VoteDuringReplay,
    VoteNotOnDisk,
    OneVoteTooFew,
    LessWalTakesOver,
    StaleVotesCounted,
    RevisionNotCompared,
    StreamsTooSoon,
    /// WAL from the leader is not treated as a sign of life.
    TrafficIgnored,
    /// A leader that has resigned is assumed to be fenced, so no other vote is required.
    ResignationFences,
    /// A challenge succeeds although the leader responds.
    HeartbeatOfLeaderIgnored,
    /// The leader's time to respond to a challenge passes while the DCS is unresponsive.
    SlowDcsConfirms,
}
