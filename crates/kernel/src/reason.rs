//! The reason for each decision, as shown in the log, the REST API and `pgherd explain`.
//!
//! The first sentence of each variant's comment becomes its row in `docs/reference/conditions.md`,
//! so it is written for operators.

mod message;

use crate::state::lineage::Diverged;
use crate::sync::Bar;
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{
    CheckpointProgress, DiskUse, Error, HandoverKind, Lsn, MemberName, SystemId, Timeline,
};

#[derive(Clone, PartialEq, Debug, strum::IntoStaticStr)]
pub enum Reason {
    /// The agent has just started and is waiting for its first health check of PostgreSQL.
    NothingKnown,
    /// The agent is waiting for its first response or its lease from the DCS.
    WaitingForDcs,
    /// Another running node has the same name, so this agent exits.
    NameTaken { me: MemberName, api_url: String },
    /// `pgherd member remove` has removed this member, so PostgreSQL stays stopped.
    MemberRemoved,
    /// Before it starts a primary, the agent checks that the site in `remote_site` has not been
    /// promoted.
    CheckingRemoteSite,
    /// The site in `remote_site` has taken over or may have, so this site has no primary.
    BlockedByRemoteSite { cause: Error },
    /// The DCS is unreachable, so this node keeps its current role.
    DcsNotAccessible,
    /// An operation such as a start, stop, clone, rewind or promotion is running.
    OperationInProgress { name: &'static str, renewed: bool },
    /// The leader lock was lost during an operation, which is being cancelled.
    LockLostDuring { name: &'static str },
    /// A running operation is no longer needed and is being cancelled.
    StartupNotNeeded { name: &'static str },
    /// The primary did not start within `primary_start_timeout` and is being stopped for a
    /// failover.
    StartTimedOut,
    /// The primary did not start within `primary_start_timeout`, but no other member is eligible
    /// for promotion.
    StartTimedOutAlone,
    /// The leader's PostgreSQL is starting, and `primary_start_timeout` has not elapsed yet.
    StartingUntil { left_s: u64 },

    // Adoption of a running server
    /// A primary that was running before pgherd started cannot be adopted because the DCS is
    /// unreachable.
    ServingUnmanaged,
    /// The agent is acquiring the leader lock for a primary that was running before pgherd started.
    AdoptingServer,
    /// A running primary cannot be adopted until the cluster's system ID has been written to the
    /// `initialize` key.
    AwaitingRegistration { by: Option<MemberName> },
    /// A running primary cannot be adopted because another member is the leader, so the agent exits
    /// without stopping it.
    NotAdopted { leader: MemberName },
    /// A running standby cannot be adopted until pgherd has been started on its primary.
    PrimaryHasNoAgent,
    /// The agent is exiting without stopping a server that it has not adopted yet.
    LeftUnmanaged,

    // Fencing
    /// The primary is being fenced because its lease could not be renewed in time.
    FencedLeaseRanOut,
    /// The primary is being fenced because the DCS refused to renew its leader lock.
    FencedLockLost,
    /// PostgreSQL is running as a primary without the leader lock and is being fenced.
    FencedWithoutLock { leader: Option<MemberName> },
    /// The postmaster has exited, and its remaining backends are being terminated.
    OrphanedBackends,
    /// The leader key was deleted while its lease was valid, and the leader is reacquiring it.
    #[strum(serialize = "TakingVanishedKeyAgain")]
    ReacquiringDeletedLock,
    /// The leader lock expired during a DCS outage in failsafe mode, and the leader is reacquiring
    /// it.
    #[strum(serialize = "TakingLapsedKeyAgain")]
    ReacquiringExpiredLock,

    // Leader
    /// This node is the primary and holds the leader lock.
    LeaderWithLock { me: MemberName },
    /// The leader cannot reach the DCS and will demote itself unless access is restored in time.
    LeaderHoldsWithoutDcs { me: MemberName, left_s: u64 },
    /// The `initialize` key holds the system ID of another cluster, which prevents failover.
    LeaderWithForeignInitialize { ours: SystemId, key: SystemId },
    /// This node has acquired the leader lock and is promoting PostgreSQL.
    PromotedByLock { timeline: Timeline },
    /// The new leader is reserving a unique timeline ID in the DCS before promotion.
    ReservingTimeline { timeline: Timeline },
    /// The primary is demoting itself after `retry_timeout` without the DCS, as configured by
    /// `dcs_outage_demote`.
    DemotedEarly,
    /// With `early_failover`, the primary is suspended or stopped because it can reach neither the
    /// DCS nor the required synchronous standbys.
    #[strum(serialize = "CutOff")]
    Isolated,
    /// The DCS is unreachable, and failsafe mode keeps the primary running.
    FailsafeActive {
        /// Members that have refused since the last acknowledgement by all members.
        refused_by: Vec<MemberName>,
        left_s: u64,
    },
    /// This node is the leader, and a switchover is scheduled.
    AwaitingSwitchover { me: MemberName },
    /// A switchover or manual failover is waiting for the candidate to start streaming.
    AwaitingCandidate { candidate: Option<MemberName> },
    /// A switchover is waiting for the candidate to become a voter in the `sync` key.
    AwaitingVoter,
    /// The leader is probing the other members for a candidate to take over.
    LookingForSuccessor,
    /// A switchover is waiting for the candidate to replay the WAL from before the request.
    AwaitingReplay,
    /// A switchover is waiting for the candidate's restartpoint, during which its PostgreSQL cannot
    /// enable synchronous replication.
    AwaitingRestartpoint,
    /// Before a switchover, the leader waits for the members to check their hosts.
    AwaitingHostCheck,
    /// The leader is demoting itself for a switchover, a manual failover, or a failover from a
    /// failed disk.
    HandingOver { kind: HandoverKind },
    /// This node remains the leader because no candidate is known to have received its shutdown
    /// checkpoint.
    HandoverGivenUp { cause: Error },
    /// WAL archiving has delayed a restart of the leader for 60 s and is being interrupted until
    /// PostgreSQL has started again.
    ArchivingCutShort,
    /// A switchover or failover request has completed or was rejected, and is being removed from
    /// the DCS.
    ManualRequestCleared {
        kind: HandoverKind,
        cause: Error,
        done: bool,
    },

    // Standby cluster
    /// This node is the leader of a standby cluster and holds the leader lock.
    StandbyLeaderWithLock { me: MemberName },
    /// This node holds the leader lock of a standby cluster and is switching replication to the
    /// remote primary or the archive.
    PromotedToStandbyLeader,
    /// PostgreSQL is being started as the leader of a standby cluster.
    StartingAsStandbyLeader,
    /// The primary is shutting down because the cluster has been configured as a standby cluster.
    DemotingToStandbyCluster,
    /// A primary that is becoming a standby leader is publishing the position of its shutdown
    /// checkpoint.
    PublishingShutdownCheckpoint,
    /// The new leader is stopping replication from the remote primary or from a cascading standby
    /// before promotion.
    LeavingRemotePrimary,
    /// A former primary in a standby cluster is running `pg_rewind` against the remote primary
    /// because it may have diverged.
    ComparingWithRemotePrimary,
    /// This node is waiting for the leader of the standby cluster to bootstrap.
    WaitingForStandbyLeader,
    /// This node is creating the first member of a standby cluster from the remote primary or a
    /// backup.
    BootstrappingStandbyLeader,

    // Maintenance mode
    /// The cluster is in maintenance mode, and this node takes no automatic action.
    Paused { what: Error, me: MemberName },
    /// In maintenance mode, the leader is releasing the leader lock because PostgreSQL is stopped.
    ReleasedBecauseStopped,
    /// In maintenance mode, the leader is releasing the leader lock because PostgreSQL is running
    /// as a standby.
    ReleasedBecauseStandby,
    /// In maintenance mode, the agent is exiting without stopping PostgreSQL or releasing the
    /// leader lock.
    LeftPaused,

    // Operator requests
    /// PostgreSQL is being restarted on request.
    Restarting,
    /// The primary is running a checkpoint to shorten a planned shutdown, and still serves clients.
    Checkpointing {
        progress: Option<CheckpointProgress>,
    },
    /// PgBouncer is being paused before a planned shutdown of the primary.
    PausingPoolers { awaits: String },
    /// A restart was cancelled because transactions in PgBouncer did not finish within
    /// `pause_timeout`.
    RestartCalledOff { cause: Error },
    /// A scheduled restart was cancelled because its conditions are not satisfied or PostgreSQL has
    /// already been restarted.
    ScheduledRestartNotNeeded,
    /// A scheduled restart was cancelled because PostgreSQL would not start with its current
    /// configuration.
    ScheduledRestartWouldFail { cause: Error },
    /// PostgreSQL is being stopped so that the replica can be reinitialized.
    Reinitializing,
    /// A reinitialization is not carried out because this node is the leader.
    LeaderIsNotReinitialized,
    /// A running operation is being cancelled because a reinitialization was forced or aborted.
    #[strum(serialize = "MakingRoom")]
    CancellingForRequest { name: &'static str },
    /// A rewind or base backup is being cancelled because its source is no longer the leader.
    SourceReplaced {
        name: &'static str,
        source: MemberName,
        leader: MemberName,
    },

    // Leader election
    /// The tag `nofailover` or `failover_priority` excludes this node from leader elections.
    NotAllowedToPromote,
    /// This node is verifying in the DCS that it owns the leader lock.
    AwaitingProof,
    /// The former leader is waiting for its successor to acquire the leader lock before it starts
    /// as a standby.
    AwaitingSuccessor,
    /// This node is determining its own WAL position for the leader election.
    AwaitingOwnPosition,
    /// This node is requesting the WAL positions of the other members for the leader election.
    AskingPeers,
    /// The leader election is waiting for a member to report a current WAL position.
    AwaitingPeerPosition { peer: MemberName },
    /// The leader election is delayed by an unusable response from a member, such as a TLS error.
    PeersUnreadable { peers: Vec<(MemberName, Error)> },
    /// This node does not run for leader because another member is still running as a primary.
    PrimaryStillAlive { peer: MemberName },
    /// This candidate streams the WAL that it lacks from a member that cannot be promoted.
    CatchingUp { peer: MemberName },
    /// This node defers to a member that has more WAL.
    PeerAhead {
        peer: MemberName,
        theirs: (Option<Timeline>, Lsn),
        ours: (Option<Timeline>, Lsn),
    },
    /// This node defers to an equally advanced member that has safe copies of logical slots that
    /// this node lacks.
    PeerHasSlots {
        peer: MemberName,
        slots: Vec<String>,
    },
    /// This node defers to an equally advanced member in the former leader's site, or in the
    /// requested one.
    PeerInPreferredSite { peer: MemberName },
    /// After a failover to another site, the leader requests a switchover to a member in the former
    /// primary's site.
    ReturningToSite { site: String, candidate: MemberName },
    /// The leader's Pod is being deleted, so it requests a switchover.
    PodTerminating { candidate: MemberName },
    /// This node defers to an equally advanced member with a higher `failover_priority`.
    PeerPreferred {
        peer: MemberName,
        theirs: i32,
        ours: i32,
    },
    /// This node defers to the candidate of a switchover or manual failover.
    #[strum(serialize = "CandidateGoesFirst")]
    DeferringToCandidate { candidate: MemberName },
    /// This node defers to another member after stepping down, or to the leader before a DCS outage.
    #[strum(serialize = "GivesWay")]
    DeferringToPeer { to: MemberName },
    /// This node is still receiving WAL, so it delays the leader election for up to
    /// `primary_race_backoff`.
    WalStillArrives { me: MemberName },
    /// This node is excluded from the leader election because a later timeline has superseded its
    /// own, or because its timeline is unknown with `check_timeline`.
    TimelineBehind {
        ours: Option<Timeline>,
        latest: Timeline,
    },
    /// This node cannot become the leader because the required watchdog device is not usable.
    WatchdogUnusable,
    /// This node is not promoted until `after_upgrade` has resumed its WAL archive.
    ArchiveSuspended,
    /// The leader is demoting itself because the required watchdog device has failed.
    WatchdogLostWhileLeading,
    /// The `pre_promote` script failed, and this node is releasing the leader lock.
    PromotionRefused,
    /// This node skips leader elections for `ttl` seconds after a failure of its `pre_promote`
    /// script.
    PromotionRefusedLately,
    /// The new leader is preparing its promotion, which includes any `pre_promote` script.
    RunningPrePromote,
    /// This node delays its next promotion because PostgreSQL failed during or after the previous
    /// one.
    PromotionBackoff { failures: u32 },
    /// This node is unfit for promotion because a disk of PostgreSQL is full, failing or
    /// unresponsive.
    DiskUnfitForPrimary,
    /// A member is not eligible for promotion, for a cause that its member key shows.
    Ineligible { cause: Error },
    /// The leader election is waiting until the former primary is certain to be fenced, to prevent
    /// split-brain.
    AwaitingFence {
        holder: Option<MemberName>,
        left_s: u64,
        /// The lock is known to have been neither released nor expired.
        is_unexpected: bool,
    },
    /// No member is promoted, because another one may be a primary that the leader lock does not
    /// fence: it was the primary in maintenance mode, or may still use another DCS.
    PrimaryMayBeRunning {
        members: Vec<MemberName>,
        /// The DCS is empty or different from the one that this member has used.
        is_new_dcs: bool,
    },
    /// This node does not run for leader because it has acknowledged a primary that is running in
    /// failsafe mode.
    #[strum(serialize = "FailsafePromised")]
    FailsafeAcknowledged { to: MemberName },
    /// This node does not run for leader because `failsafe_mode` is enabled and the `failsafe` key
    /// does not list it, or lists another address for it while a primary may be running.
    NotInFailsafeTopology,
    /// This node is not promoted because a member at a new address may be an outdated copy, and the
    /// other members cannot rule that out.
    AddressChanged { members: Vec<MemberName> },
    /// This node delays the leader election because it may have acknowledged a primary in failsafe
    /// mode before the agent was restarted.
    #[strum(serialize = "MayHavePromised")]
    FailsafeAckUnknown,
    /// This node cannot be promoted because the `sync` key does not list it as a synchronous
    /// standby, or is invalid.
    NotSynchronous { bar: Bar, members: Vec<MemberName> },
    /// Too few members of the `sync` key have confirmed that this node has every acknowledged
    /// commit.
    QuorumNotReached {
        votes: i64,
        needed: i64,
        missing: Vec<MemberName>,
    },
    /// The `sync` key and `synchronous_standby_names` must be updated before this node is promoted.
    PreparingSynchronous { step: &'static str },
    /// The primary stopped while commits were waiting for a standby. The standbys are removed from
    /// the `sync` key before it starts again.
    ClearingSyncKey,
    /// This node is releasing the leader lock because the `sync` key changed after the election.
    PostponingPromotion,
    /// This standby is waiting to be removed from the synchronous standbys before it shuts down.
    AwaitingSyncRelease,
    /// A major upgrade determines what this member does.
    Upgrading { step: &'static str },
    /// A point-in-time recovery of the cluster determines what this member does.
    PointInTimeRecovery { step: &'static str },
    /// This standby stays stopped with the data from before a restore, until that is finished or reverted.
    KeepsPreviousData,
    /// This member stays stopped, because its data is from before a restore that the `operation` key
    /// no longer describes.
    DataPrecedesRestore,
    /// This standby stays stopped on the old major version until the upgrade is confirmed or reverted.
    KeptOnOldVersion { version: u32 },
    /// This node cannot be promoted because its replication lag exceeds `maximum_lag_on_failover`.
    LagTooLarge { lag_bytes: u64, limit_bytes: u64 },
    /// This node is acquiring the leader lock.
    Acquiring,
    /// This node could not acquire the leader lock, usually because another member acquired it
    /// first.
    AcquireRefused {
        /// The error of the DCS, unless another member was faster.
        cause: Option<Error>,
    },
    /// The DCS has refused a write on which the next step depends.
    WriteRefused { key: &'static str, cause: Error },

    // Replica
    /// This node is a replica and follows the leader.
    Following {
        me: MemberName,
        leader: MemberName,
        standby: bool,
    },
    /// This replica is not receiving WAL from its upstream server.
    NotStreaming {
        me: MemberName,
        leader: MemberName,
        cause: Error,
    },
    /// With `early_failover`, this standby has suspended replication from an unresponsive leader so
    /// that another member can be promoted.
    #[strum(serialize = "StandingStill")]
    ReplicationSuspended { leader: MemberName },
    /// This standby is changing `primary_conninfo` or other recovery parameters.
    ChangingUpstream { to: MemberName },
    /// The member named by `replicatefrom` lacks required WAL, so this standby temporarily
    /// replicates from the leader.
    UpstreamLacksWal {
        upstream: MemberName,
        leader: MemberName,
    },
    /// This standby cannot stream from the member named by `replicatefrom`, so it temporarily
    /// replicates from the leader.
    UpstreamUnreachable {
        upstream: MemberName,
        leader: MemberName,
    },
    /// This standby cannot stream until it is restarted, because a package upgrade has replaced
    /// PostgreSQL's binaries.
    RestartingReplaced,
    /// The leader has removed WAL that this standby needs, and the standby will be reinitialized
    /// unless the archive supplies it.
    WalRemoved { leader: MemberName },
    /// WAL replay is paused because a parameter is lower than on the primary, and this standby is
    /// waiting for its turn to restart.
    ReplayHeldUp { cause: Error },
    /// This standby is restarting to resume WAL replay, which was paused because a parameter is
    /// lower than on the primary.
    RestartingToReplay { cause: Error },
    /// This standby is waiting for the primary to publish further logical slots, so that it can
    /// copy all of them in one restart.
    AwaitingOtherSlots { slots: Vec<String> },
    /// This standby waits while another one restarts to copy a consumer's slot.
    AwaitingSlotCopyTurn { member: MemberName },
    /// This standby is copying logical replication slots from the primary.
    CopyingSlots { slots: Vec<String> },
    /// The leader key names a member that does not exist.
    LeaderKeyWithoutMember { leader: MemberName },
    /// The leader key is not attached to a lease and will never expire.
    LeaderKeyWithoutLease { leader: MemberName },
    /// The leader key names this node but is attached to another lease, usually its own from before
    /// a reboot.
    LeaderKeyNamesUsButIsNotOurs { me: MemberName },
    /// The leader key names this node but has no lease, and is being removed to allow an election.
    RemovingKeyWithoutLease,
    /// This standby appears to have diverged from the leader, which is being verified before
    /// PostgreSQL is stopped.
    CheckingDivergence(Diverged),
    /// The data directory has diverged from the leader's timeline and must be rewound or
    /// reinitialized.
    Diverged(Diverged),
    /// A former primary is not started until it is known whether it has diverged from the leader.
    DivergenceUnknown { cause: &'static str },
    /// The local WAL is being compared with the leader's, to find a duplicate timeline ID or a
    /// timeline without commits.
    ComparingWal { leader: MemberName },
    /// `pg_rewind` is waiting for the new primary to complete a checkpoint.
    AwaitingCheckpoint { leader: MemberName },
    /// This node is running `pg_rewind` on its diverged data directory.
    Rewinding { leader: MemberName, found: Diverged },
    /// This node is reinitializing its diverged data directory.
    ReplacingDiverged { leader: MemberName, found: Diverged },

    // Bootstrap
    /// This node is waiting for a leader to bootstrap the cluster or to become available for
    /// cloning.
    WaitingForLeaderToBootstrap,
    /// The DCS describes a database that no running member has, so no new one is created.
    DatabaseMissing,
    /// A stopped standby is not started, because the DCS has no `initialize` key and its data may be outdated.
    UnregisteredStandby,
    /// This node is trying to acquire the `initialize` key in order to bootstrap a new cluster.
    BootstrapRace,
    /// This node is bootstrapping a new cluster.
    Bootstrapping,
    /// The bootstrap failed, and this node is removing the `initialize` key so that any node can
    /// retry.
    BootstrapFailed,
    /// The bootstrap succeeded, and this node is writing the system ID to the `initialize` key.
    FinishingBootstrap,
    /// This node is cloning its data directory from the leader or another replica.
    Cloning {
        from: MemberName,
        is_leader: bool,
        is_synchronous: bool,
    },
    /// This node is creating a replica with a method that needs no leader, such as restoring a
    /// backup.
    Restoring,
    /// This node has no data and waits for a leader instead of restoring a backup, because the
    /// `sync` key lists it and the backup may lack commits that it has acknowledged.
    RestoreWouldLoseCommits,
    /// This node has no data and does not join, because `max_wal_senders` or
    /// `max_replication_slots` is too low for another member.
    ReplicationLimitReached {
        needed: pgherd_types::ReplicationLimits,
        available: pgherd_types::ReplicationLimits,
    },
    /// This node is writing the system ID of its existing data directory to the missing
    /// `initialize` key.
    AdoptingData,
    /// The data directory is not accessible, for example because of a missing mount or wrong
    /// permissions.
    DataUnusable { cause: Error },
    /// The system ID of the data directory does not match the cluster's, so this node does not
    /// join.
    ForeignData { ours: SystemId, key: SystemId },
    /// The `initialize` key does not contain a valid system ID, which blocks leader elections.
    InitializeIsGarbage,
    /// The leader is releasing the leader lock because its data directory is empty.
    DataEmptyWhileLeading,

    // Recovery
    /// This node holds the leader lock and is starting PostgreSQL as the primary.
    StartingPrimary,
    /// The leader is restarting PostgreSQL as the primary after a crash.
    StartingPrimaryAfterFailure,
    /// Before it starts the primary, the leader is checking that no other member has WAL that is
    /// missing locally.
    VerifyingWal,
    /// This node cannot be the primary because it has lost flushed WAL, for example through a
    /// restore from a snapshot.
    WalLost { end: Lsn, flushed: Lsn },
    /// This node is excluded from the leader election because it lacks WAL that the primary wrote
    /// before its clean shutdown.
    BehindShutdown { end: Lsn, shutdown: Lsn },
    /// This node is excluded from the leader election because it was promoted outside pgherd, and
    /// may lack the commits of the last primary.
    ForeignTimeline {
        timeline: Timeline,
        primary: MemberName,
    },
    /// This node is excluded from the leader election because its host would compute other results
    /// than that of the primary.
    HostUnfit { defects: String },
    /// The DCS has gone back in time, so this node is promoted only after every other member has
    /// reported its WAL position.
    DcsRolledBack { missing: Vec<MemberName> },
    /// This node deletes a leader key that names it but may stem from an earlier term, as after a
    /// restore of the DCS from a backup.
    ReleasingOutdatedLock,
    /// This node postpones its promotion because a member is on a timeline that the DCS does not
    /// record.
    UnrecordedTimeline {
        peer: MemberName,
        timeline: Timeline,
    },
    /// This node holds the leader lock and is starting PostgreSQL as a standby in order to promote
    /// it.
    StartingReadOnlyWithLock,
    /// PostgreSQL is being started as a standby.
    StartingAsSecondary,
    /// This standby has crashed and is being restarted.
    RestartingAfterCrash { crashes: u32 },
    /// This standby keeps crashing, and its next restart is delayed by up to 10 s.
    CrashBackoff { crashes: u32, delay_s: u64 },
    /// The leader is releasing the leader lock because PostgreSQL could not be started or promoted.
    StartFailedReleasing { cause: Error },
    /// The leader is releasing the leader lock for a failover instead of restarting PostgreSQL
    /// after a failure.
    StoppedToFailOver,
    /// Crash recovery would take longer than a failover to a synchronous standby, so the primary is
    /// being stopped.
    RecoveryTooSlow,
    /// This node is releasing the leader lock, and the DCS has not confirmed the release yet.
    GivingUpKey,
    /// The primary has been unresponsive for `ttl` seconds and is being stopped for a failover.
    #[strum(serialize = "UnresponsiveMakesRoom")]
    SteppingDownUnresponsive,
    /// PostgreSQL has neither served nor made progress for `ttl` seconds, and is being restarted.
    RestartingStalled { state: &'static str },
    /// The leader's PostgreSQL has neither served nor made progress for `ttl` seconds, and is being
    /// stopped for a failover.
    SteppingDownStalled { state: &'static str },
    /// In strict mode, the leader's WAL has reached none of its standbys for half of `ttl`, and it
    /// is being stopped for a failover.
    SteppingDownFailedLink,
    /// The leader's disk has been unresponsive for `disk_stall_timeout`, and the leader lets its
    /// lease expire if another member can take over.
    DiskHangs { disk: DiskUse },
    /// The leader is stepping down because a full or failing disk prevents crash recovery.
    DiskPreventsStart { disk: DiskUse },
    /// The leader's disk is full, failing or unresponsive, but no other member can take over.
    DiskFailedAlone { disk: DiskUse, cause: Error },
    /// An operation has failed and will be retried after a delay of up to 30 s.
    WaitingBeforeRetry {
        what: &'static str,
        failures: u32,
        cause: Error,
    },
    /// PostgreSQL is starting and does not accept connections yet.
    StillStarting,
    /// PostgreSQL cannot finish starting, usually because the standby is waiting for WAL.
    StartHeldUp { cause: Error },
    /// PostgreSQL is shutting down.
    StillStopping,
    /// PostgreSQL is running but does not respond to health checks.
    Unresponsive { cause: Error },

    // Shutdown
    /// The agent is shutting down.
    ShuttingDown { step: &'static str },
}

impl Reason {
    /// The id in the REST API, events and the debug log. Monitoring matches it, so a variant that
    /// is renamed must keep its id.
    pub fn id(&self) -> &'static str {
        self.into()
    }
}
