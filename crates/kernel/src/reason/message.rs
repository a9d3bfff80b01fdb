//! The message of each reason. Messages that Patroni also logs keep its wording, because users'
//! tools match them.

use super::Reason;
use crate::state::lineage::Diverged;
use crate::sync::Bar;
use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use pgherd_types::{Error, Lsn, MemberName, StoreDescription, Timeline, err};

fn position((timeline, lsn): &(Option<Timeline>, Lsn)) -> String {
    match timeline {
        Some(timeline) => format!("{lsn} on timeline {timeline}"),
        None => lsn.to_string(),
    }
}

impl Reason {
    /// The `state` of a server that is broken.
    pub(crate) const BROKEN: &str = "rejects logins with a system error";

    /// The message, with hints for this kind of DCS.
    pub fn message(&self, store: &StoreDescription) -> Error {
        self.message_with(store, "pgherd failover --candidate NAME")
    }

    /// Like [`Self::message`], with the command for a manual failover to the member concerned.
    pub(crate) fn message_with(&self, store: &StoreDescription, failover: &str) -> Error {
        match self {
            Self::NothingKnown => err!("waiting for the first health check of PostgreSQL"),
            Self::WaitingForDcs => err!(
                "waiting for the first response from the DCS",
                hint = "if this persists, check the {store} addresses, the network and the TLS \
                        certificates"
            ),
            Self::CheckingRemoteSite => err!("checking whether the other site has been promoted"),
            Self::BlockedByRemoteSite { cause } => cause.clone(),
            Self::MemberRemoved => err!(
                "this member has been removed from the cluster, so PostgreSQL stays stopped",
                hint = "disable pgherd on this machine, or readmit it with pgherd member undrain"
            ),
            Self::NameTaken { me, api_url } => err!(
                "Can't start; there is already a node named '{me}' running at {api_url}",
                hint = "set a unique name in the configuration file"
            ),
            Self::DcsNotAccessible => err!("DCS is not accessible"),
            Self::OperationInProgress {
                name,
                renewed: true,
            } => err!("updated leader lock during {name}"),
            Self::OperationInProgress {
                name,
                renewed: false,
            } => err!("{name} in progress"),
            Self::LockLostDuring { name } => err!("lost leader lock during {name}"),
            Self::StartupNotNeeded { name } => {
                err!("cancelling {name}: it is no longer needed")
            }
            Self::StartTimedOut => err!(
                "stopped PostgreSQL because of startup timeout",
                hint = "see the PostgreSQL log, and raise primary_start_timeout if crash recovery \
                        needs more time"
            ),
            Self::StartTimedOutAlone => err!(
                "primary start has timed out, but continuing to wait because failover is not \
                 possible",
            ),
            Self::StartingUntil { left_s } => {
                err!("PostgreSQL is still starting up, {left_s} seconds until timeout")
            }
            Self::ServingUnmanaged => err!(
                "could not adopt the running PostgreSQL server: the DCS is not accessible; leaving \
                 the server unmanaged and retrying",
                hint = "check the {store} addresses in the configuration"
            ),
            Self::AdoptingServer => err!(
                "PostgreSQL is running as a primary and the cluster has no leader; acquiring the \
                 leader lock to adopt the server",
            ),
            Self::AwaitingRegistration { by: Some(leader) } => err!(
                "leaving PostgreSQL unmanaged until the leader {leader} has written its system ID \
                 to the initialize key"
            ),
            Self::AwaitingRegistration { by: None } => err!(
                "leaving PostgreSQL unmanaged: the initialize key shows that a bootstrap is in \
                 progress in this scope",
                hint = "if no node is bootstrapping, remove the key: {command}",
                command = store.delete_command("initialize")
            ),
            Self::NotAdopted { leader } => err!(
                "could not adopt the running primary: {leader} is already the leader of a cluster \
                 with the same system ID; exiting without stopping PostgreSQL",
                hint = "check scope, and decide which data to keep; to join as a replica, stop \
                        this PostgreSQL server and start pgherd again"
            ),
            Self::PrimaryHasNoAgent => err!(
                "no initialize key in DCS, and PostgreSQL is running as a standby; leaving it \
                 unmanaged",
                hint = "start pgherd on its primary first"
            ),
            Self::LeftUnmanaged => {
                err!("exiting without stopping PostgreSQL, which pgherd has not adopted yet")
            }
            Self::FencedLeaseRanOut => err!(
                "demoting self because DCS is not accessible and I was a leader: could not renew \
                 the lease in time",
                hint = "restore access to {store}; failsafe_mode keeps the primary running during \
                        a DCS outage"
            ),
            Self::FencedLockLost => err!(
                "demoted self because failed to update leader lock in DCS",
                hint = "check whether this host or {store} stalled, or whether the leader key was \
                        modified"
            ),
            Self::FencedWithoutLock {
                leader: Some(leader),
            } => err!(
                "demoting self because I do not have the lock and I was a leader; the lock is held \
                 by {leader}"
            ),
            Self::FencedWithoutLock { leader: None } => {
                err!("demoting self because I do not have the lock and I was a leader")
            }
            Self::OrphanedBackends => err!(
                "the postmaster has exited but backends are still running; terminating them",
                hint = "check the kernel log for the OOM killer"
            ),
            Self::ReacquiringDeletedLock => err!(
                "the leader key was deleted although its lease is still valid; reacquiring the \
                 leader lock",
                hint = "use pgherd switchover to change the leader"
            ),
            Self::ReacquiringExpiredLock => err!(
                "the leader lock expired during a DCS outage while failsafe mode kept this node \
                 primary; reacquiring the lock",
            ),
            Self::LeaderWithLock { me } => {
                err!("no action. I am ({me}), the leader with the lock")
            }
            Self::LeaderHoldsWithoutDcs { me, left_s } => err!(
                "DCS is not accessible; I am ({me}), the leader, and will demote in {left_s} s \
                 unless access is restored"
            ),
            Self::LeaderWithForeignInitialize { ours, key } => err!(
                "system ID {key} in the initialize key does not match system ID {ours} of this \
                 cluster; continuing as the leader, but failover is not possible",
                hint = "correct the initialize key"
            ),
            Self::PromotedByLock { timeline } => {
                err!("acquired the leader lock; promoting PostgreSQL to timeline {timeline}")
            }
            Self::ReservingTimeline { timeline } => {
                err!("reserving timeline {timeline} before promotion")
            }
            Self::DemotedEarly => {
                err!("demoting self because DCS is not accessible and I was a leader")
            }
            Self::Isolated => err!(
                "could not reach the DCS or the required synchronous standbys, so another member \
                 may have been promoted; PostgreSQL serves no clients until that is ruled out",
                hint = "check the network of this host"
            ),
            // Patroni's wording, which monitoring tools match.
            Self::FailsafeActive { refused_by, .. } if refused_by.is_empty() => err!(
                "continue to run as a leader because failsafe mode is enabled and all members are \
                 accessible",
            ),
            Self::FailsafeActive { refused_by, left_s } => err!(
                "continue to run as a leader because failsafe mode is enabled and the last \
                 acknowledgement by all members is still valid; no new acknowledgement from {}; \
                 PostgreSQL will be stopped in {left_s} s",
                list(refused_by),
                hint = "restore access to {store} or to all members"
            ),
            Self::AwaitingSwitchover { me } => {
                err!("no action. I am ({me}), the leader with the lock; a switchover is scheduled")
            }
            Self::AwaitingHostCheck => {
                err!("waiting for the members to check their hosts before the switchover")
            }
            Self::AwaitingReplay => {
                err!("waiting for the candidate to replay its WAL before the switchover")
            }
            Self::LookingForSuccessor => {
                err!("probing the other members for a candidate to take over as the leader")
            }
            Self::HandingOver { kind } => err!("{kind}: demoting myself"),
            Self::HandoverGivenUp { cause } => err!(
                "could not confirm that a candidate has received the shutdown checkpoint, so this \
                 node remains the leader",
                source = cause
            ),
            Self::ArchivingCutShort => err!(
                "WAL archiving is delaying the restart of the leader; terminating PostgreSQL, \
                 which will archive the remaining files after startup",
                hint = "check why archive_command is slow"
            ),
            Self::ManualRequestCleared {
                kind,
                cause,
                done: _,
            } => cause.reword(|cause| format!("{kind}: {cause}. Cleaning up failover key")),
            Self::Paused { what, me } => what.reword(|what| format!("PAUSE: {what}. I am ({me})")),
            Self::ReleasedBecauseStopped => err!(
                "PAUSE: removed leader lock because postgres is not running",
                hint = "use pgherd restart to start it as the leader again"
            ),
            Self::ReleasedBecauseStandby => err!(
                "PAUSE: removed leader lock because postgres is not running as primary",
                hint = "choose a new leader with pgherd failover --candidate NAME"
            ),
            Self::LeftPaused => err!(
                "Leader key is not deleted and Postgresql is not stopped due paused state",
                hint = "start pgherd again before ending maintenance mode"
            ),
            Self::Restarting => err!("restart initiated"),
            Self::Checkpointing { progress: None } => {
                err!("running a checkpoint before the shutdown, while clients stay connected")
            }
            Self::Checkpointing {
                progress: Some(progress),
            } => err!("clients are still connected: {progress}"),
            Self::PausingPoolers { awaits } => {
                err!("pausing PgBouncer before PostgreSQL stops: waiting for {awaits}")
            }
            Self::RestartCalledOff { cause } => err!(
                "restart cancelled, PostgreSQL is still running",
                source = cause
            ),
            Self::ScheduledRestartNotNeeded => err!(
                "scheduled restart cancelled: its conditions are not satisfied, or PostgreSQL has \
                 been restarted since it was scheduled",
            ),
            Self::Reinitializing => {
                err!("reinitialize: stopping PostgreSQL to replace its data directory")
            }
            Self::LeaderIsNotReinitialized => err!(
                "I am the leader, can not reinitialize",
                hint = "switch over to another member first"
            ),
            Self::SourceReplaced {
                name,
                source,
                leader,
            } => err!(
                "cancelling {name}: its source {source} has been replaced by {leader} as the leader"
            ),
            Self::CancellingForRequest { name } => {
                err!("cancelling {name}: a reinitialization was requested or aborted")
            }
            Self::DeferringToCandidate { candidate } => err!(
                "following a different leader because i am not the healthiest node: {candidate} is \
                 the requested candidate"
            ),
            Self::DeferringToPeer { to } => err!(
                "following a different leader because i am not the healthiest node: this node \
                 defers to {to}"
            ),
            Self::WalStillArrives { me } => err!(
                "My ({me}) wal position moved since last heart beat loop, waiting before the \
                 leader race"
            ),
            Self::TimelineBehind {
                ours: Some(ours),
                latest,
            } => err!(
                "My timeline {ours} is behind last known cluster timeline {latest}",
                hint = "start a member that is on the latest timeline, or accept the data loss \
                        with {failover}"
            ),
            Self::TimelineBehind { ours: None, .. } => {
                err!("Can not figure out my timeline")
            }
            Self::WatchdogLostWhileLeading => {
                err!("Demoting self because watchdog could not be activated")
            }
            Self::PromotionRefused => err!(
                "Promotion cancelled because the pre-promote script failed",
                hint = "see the output of the script in the log"
            ),
            Self::PromotionRefusedLately => err!(
                "backoff: skip leader race after pre_promote script failure and releasing the lock \
                 voluntarily",
            ),
            Self::RunningPrePromote => err!("preparing for promotion"),
            Self::PromotionBackoff { failures } => err!(
                "delaying the next promotion because PostgreSQL failed as the primary (failure \
                 {failures})",
                hint = "see the PostgreSQL log"
            ),
            Self::DiskUnfitForPrimary => {
                err!("a disk of PostgreSQL is full, failing or unresponsive")
            }
            Self::Ineligible { cause } => err!("not eligible for promotion", source = cause),
            Self::AwaitingFence {
                holder: Some(holder),
                left_s,
                is_unexpected: false,
            } => err!(
                "{holder} no longer holds the leader lock; waiting up to {left_s} s for \
                 confirmation that it has stopped accepting writes"
            ),
            Self::AwaitingFence {
                holder: Some(holder),
                left_s,
                is_unexpected: true,
            } => err!(
                "the leader lock of {holder} vanished without expiring or being released; waiting \
                 up to {left_s} s until {holder} is fenced, to prevent split-brain",
                hint = "if no operator deleted the key or revoked the lease, check the {store} \
                        logs, and upgrade {store} if it ended the lease early"
            ),
            Self::AwaitingFence {
                holder: None,
                left_s,
                ..
            } => err!(
                "the cluster has no leader, and its last primary is not known to have stopped; \
                 waiting up to {left_s} s until that primary is fenced, to prevent split-brain"
            ),
            Self::PrimaryMayBeRunning {
                members,
                is_new_dcs: false,
            } => err!(
                "{} may still be a primary, because fencing was disabled by maintenance mode or a \
                 change of the DCS; no member is promoted, to prevent split-brain",
                list(members),
                hint = "start its agent and restore its access to {store}; if its PostgreSQL is \
                        certainly down, run {failover}"
            ),
            Self::PrimaryMayBeRunning {
                members,
                is_new_dcs: true,
            } => err!(
                "{store} has lost the cluster's keys, or the DCS, scope or namespace has changed; \
                 no member is promoted without the WAL position of {}, to prevent split-brain",
                list(members),
                hint = "start every member with the same DCS, scope and namespace; if the missing \
                        members are certainly down, run {failover}"
            ),
            Self::VerifyingWal => err!(
                "comparing the local WAL with the positions of the other members before starting \
                 as the primary",
            ),
            Self::DcsRolledBack { missing } => err!(
                "{store} has gone back in time and no longer shows which member has every commit; \
                 waiting for the WAL position of {}",
                list(missing),
                hint = "start every member, or accept possible data loss with {failover}"
            ),
            Self::ReleasingOutdatedLock => err!(
                "the leader key names this member, but may stem from an earlier term; {store} may \
                 have been restored from a backup; releasing the lock for an election"
            ),
            Self::UnrecordedTimeline { peer, timeline } => err!(
                "{peer} is on timeline {timeline}, which {store} does not record; {store} may have \
                 been restored from a backup; postponing the promotion until {peer} has updated \
                 its member key"
            ),
            Self::WalLost { end, flushed } => err!(
                "the local WAL ends at {end}, but this member had flushed up to {flushed}; the \
                 data directory may have been restored from a snapshot",
                hint = "start a member that has this WAL, or accept the data loss with {failover}"
            ),
            Self::BehindShutdown { end, shutdown } => err!(
                "the local WAL ends at {end}, but the former primary was shut down at {shutdown}",
                hint = "start a member that has this WAL, or accept the data loss with {failover}"
            ),
            Self::ForeignTimeline { timeline, primary } => err!(
                "the cluster has no record of this member's promotion to timeline {timeline}, so it \
                 may lack the commits of the last primary {primary}",
                hint = "start {primary} or one of its standbys, or accept the data loss with \
                        {failover}"
            ),
            Self::HostUnfit { defects } => err!(
                "this host would compute other results than the primary ({defects})",
                hint = "install what pgherd doctor names there, or accept that with {failover}"
            ),
            Self::ArchiveSuspended => err!(
                "the archive may have more WAL, but is suspended until after_upgrade has succeeded",
                hint = "see the agent's log, or accept the data loss with {failover}"
            ),
            Self::WatchdogUnusable => err!("Watchdog device is not usable"),
            Self::FailsafeAcknowledged { to } => err!(
                "no leader race: {to} is running as the leader in failsafe mode, and this node has \
                 acknowledged it",
                hint = "restore the leader's access to {store}"
            ),
            Self::NotInFailsafeTopology => err!(
                "no leader race: failsafe mode is enabled and I am not in the failsafe topology at \
                 this address",
                hint = "check that no other node has my name, and start a member that is in the \
                        topology; if the last primary is certainly down, accept possible data loss \
                        with {failover}"
            ),
            Self::AddressChanged { members } => err!(
                "no leader race: no leader has registered the new address of {}, which may be an \
                 outdated copy of that member",
                list(members),
                hint = "start any member that is down; if the data is current and no two nodes \
                        have the same name, run {failover}"
            ),
            Self::FailsafeAckUnknown => err!(
                "no leader race yet: this agent may have acknowledged a leader in failsafe mode \
                 before it was restarted; waiting until ttl has elapsed",
            ),
            Self::AwaitingCheckpoint { leader } => {
                err!("Waiting for checkpoint on {leader} before rewind")
            }
            Self::Rewinding { leader, found } => {
                err!("running pg_rewind from {leader}; {}", found.text)
            }
            Self::ReplacingDiverged { found, .. } => {
                err!("reinitializing due to diverged timelines; {}", found.text)
            }
            Self::GivingUpKey => {
                err!("releasing the leader lock; the DCS has not confirmed the release yet")
            }
            Self::StoppedToFailOver => err!(
                "stopped PostgreSQL to fail over after a crash or a hang",
                hint = "see the PostgreSQL log"
            ),
            Self::RecoveryTooSlow => err!(
                "crash recovery is expected to take longer than a failover; stopping PostgreSQL to \
                 fail over",
                hint = "set primary_start_timeout to wait for the recovery instead"
            ),
            Self::SteppingDownStalled { state } => err!(
                "PostgreSQL {state}, and another member is eligible for promotion; stopping \
                 PostgreSQL to fail over",
                hint = "see the PostgreSQL log"
            ),
            Self::RestartingStalled { state } => err!(
                "PostgreSQL {state}; restarting it",
                hint = "see the PostgreSQL log"
            ),
            Self::SteppingDownFailedLink => err!(
                "commits are blocked because no standby receives this primary's WAL, although \
                 the standbys respond; stopping PostgreSQL to fail over",
                hint = "check the MTU of this node's network link"
            ),
            Self::SteppingDownUnresponsive => err!(
                "PostgreSQL is not responding and another member is eligible for promotion; \
                 stopping PostgreSQL to fail over",
                hint = "check for hung storage and for memory or CPU exhaustion"
            ),
            Self::DiskHangs { disk } => err!(
                "the disk of {} is unresponsive and another member is eligible for promotion; \
                 letting the lease expire unless the disk recovers",
                disk.directory(),
                hint = "check the storage"
            ),
            Self::DiskPreventsStart { disk } => err!(
                "could not start PostgreSQL: the disk of {} is full or failing; failing over to \
                 another member",
                disk.directory(),
                hint = "free disk space or repair the disk"
            ),
            Self::DiskFailedAlone { disk, cause } => err!(
                "could not write to the disk of {}, and failover is not possible",
                disk.directory(),
                source = cause,
                hint = "free disk space or repair the disk"
            ),
            Self::NotAllowedToPromote => err!(
                "following a different leader because I am not allowed to promote",
                hint =
                    "see the tags nofailover and failover_priority, or run pgherd member undrain"
            ),
            Self::StandbyLeaderWithLock { me } => {
                err!("no action. I am ({me}), the standby leader with the lock")
            }
            Self::PromotedToStandbyLeader => {
                err!("promoted self to a standby leader because i had the session lock")
            }
            Self::StartingAsStandbyLeader => {
                err!("starting as a standby leader because i had the session lock")
            }
            Self::DemotingToStandbyCluster => {
                err!("demoting to a standby cluster: cannot be a real primary in a standby cluster",)
            }
            Self::PublishingShutdownCheckpoint => {
                err!("publishing the position of the shutdown checkpoint")
            }
            Self::LeavingRemotePrimary => err!("stopping replication before promotion"),
            Self::ComparingWithRemotePrimary => err!(
                "running pg_rewind from the remote primary: this node was a primary and may have \
                 diverged",
            ),
            Self::WaitingForStandbyLeader => err!(
                "waiting for standby_leader to bootstrap",
                hint = "if this persists, check that the remote primary accepts replication \
                        connections"
            ),
            Self::BootstrappingStandbyLeader => {
                err!("trying to bootstrap a new standby leader")
            }
            Self::AwaitingProof => err!("verifying ownership of the leader lock in {store}"),
            Self::AwaitingSuccessor => err!(
                "waiting for a successor to acquire the leader lock before starting as a secondary",
            ),
            Self::AwaitingOwnPosition => {
                err!("leader race: determining the local WAL position")
            }
            Self::AskingPeers => {
                err!("leader race: requesting the WAL positions of the other members")
            }
            Self::AwaitingPeerPosition { peer } => err!(
                "leader race: {peer} has not reported a current WAL position since the leader was \
                 lost; retrying"
            ),
            Self::PeersUnreadable { peers } => {
                let peers: Vec<String> = peers
                    .iter()
                    .map(|(name, cause)| format!("{name} ({})", cause.cause()))
                    .collect();
                err!(
                    "leader race: could not get the WAL position of {}; retrying for 2 s, then \
                     using the positions in the member keys",
                    peers.join(", "),
                    hint = "check restapi.certfile, ctl.cacert and restapi.connect_address"
                )
            }
            Self::PrimaryStillAlive { peer } => err!(
                "Primary ({peer}) is still alive",
                hint = "check whether it has lost access to {store} or was started manually"
            ),
            Self::CatchingUp { peer } => err!(
                "leader race: streaming the missing WAL from {peer}, which cannot be promoted",
                hint =
                    "if this does not end, make {peer} eligible, as by removing its tag nofailover"
            ),
            Self::PeerAhead { peer, theirs, ours } => err!(
                "following a different leader because i am not the healthiest node: Wal position \
                 of {peer} ({}) is ahead of my wal position ({})",
                position(theirs),
                position(ours)
            ),
            Self::PeerHasSlots { peer, slots } => err!(
                "following a different leader because i am not the healthiest node: {peer} has an \
                 equally tolerable WAL position and safe logical slots that this node lacks: {}",
                slots.join(", ")
            ),
            Self::PeerInPreferredSite { peer } => err!(
                "following a different leader because i am not the healthiest node: {peer} has \
                 equally tolerable WAL position and is in the preferred site"
            ),
            Self::PodTerminating { candidate } => {
                err!("this Pod is being deleted; requesting a switchover to {candidate}")
            }
            Self::ReturningToSite { site, candidate } => err!(
                "requesting a switchover to {candidate}, so that the primary stays in site {site}"
            ),
            Self::PeerPreferred { peer, theirs, ours } => err!(
                "following a different leader because i am not the healthiest node: {peer} has \
                 equally tolerable WAL position and priority {theirs}, while this node has \
                 priority {ours}"
            ),
            Self::NotSynchronous {
                bar: Bar::NotListed,
                members,
            } => err!(
                "not healthy enough for leader race: I am not in the sync key",
                hint = "start a member that is listed there ({}), or accept the data loss with \
                        {failover}",
                list(members)
            ),
            Self::NotSynchronous {
                bar: Bar::NotInLastKey,
                members,
            } => err!(
                "not healthy enough for leader race: the sync key was deleted, and I was not in it",
                hint = "start a member that was listed there ({}), or accept the data loss with \
                        {failover}",
                list(members)
            ),
            Self::NotSynchronous {
                bar: Bar::KeyUnreadable,
                members,
            } => err!(
                "not healthy enough for leader race: could not parse the sync key",
                hint = "start a member of the last valid key ({}), which will repair it",
                list(members)
            ),
            Self::QuorumNotReached {
                votes,
                needed,
                missing,
            } => err!(
                "not healthy enough for leader race: quorum not reached (votes: {}, required: {}, \
                 unreachable: {})",
                // Both count the votes beyond the first, as the `sync` key does.
                votes + 1,
                needed + 1,
                list(missing),
                hint = "start more of the members that are listed in the sync key"
            ),
            Self::PreparingSynchronous { step } => {
                err!("preparing synchronous replication before promotion: {step}")
            }
            Self::ClearingSyncKey => err!(
                "commits were waiting for a standby when PostgreSQL stopped; removing the standbys \
                 from the sync key until they have caught up",
            ),
            Self::PostponingPromotion => err!(
                "Postponing promotion because synchronous replication state was updated by \
                 somebody else",
            ),
            Self::Upgrading { step } => err!("major upgrade: {step}"),
            Self::PointInTimeRecovery { step } => err!("restore: {step}"),
            Self::DataPrecedesRestore => err!(
                "the data directory is from before a restore, and may be the only copy of commits \
                 that are still needed",
                hint = "save any data you need, then run pgherd reinit"
            ),
            Self::KeepsPreviousData => {
                err!("keeping the previous data until pgherd restore --finish or --revert")
            }
            Self::KeptOnOldVersion { version } => {
                err!("kept on PostgreSQL {version} until pgherd upgrade --confirm or --revert")
            }
            Self::AwaitingSyncRelease => {
                err!("Waiting for primary to release us from synchronous standby")
            }
            Self::LagTooLarge {
                lag_bytes,
                limit_bytes,
            } => err!(
                "My wal position exceeds maximum replication lag: {lag_bytes} bytes, \
                 maximum_lag_on_failover is {limit_bytes}",
                hint = "start a more advanced member or make it eligible, or accept the data loss \
                        with {failover}"
            ),
            Self::Acquiring => {
                err!("leader race: I am the healthiest node, acquiring the lock")
            }
            Self::AcquireRefused { cause: Some(cause) } => err!(
                "could not acquire the leader lock in {store}; retrying",
                source = cause
            ),
            Self::WriteRefused { key, cause } => err!(
                "could not write the key {key} to {store}, and cannot continue without it; retrying",
                source = cause
            ),
            Self::AcquireRefused { cause: None } => {
                err!("following new leader after trying and failing to obtain lock")
            }
            Self::ScheduledRestartWouldFail { cause } => err!(
                "scheduled restart cancelled because PostgreSQL would not start with its current \
                 configuration",
                source = cause,
                hint = "correct the configuration and schedule the restart again"
            ),
            Self::AwaitingCandidate {
                candidate: Some(name),
            } => {
                err!("waiting for {name} to start streaming before transferring leadership")
            }
            Self::AwaitingCandidate { candidate: None } => {
                err!("waiting for a candidate to start streaming before transferring leadership",)
            }
            Self::AwaitingRestartpoint => {
                err!("waiting for the candidate's restartpoint before transferring leadership")
            }
            Self::AwaitingVoter => {
                err!("adding the candidate to the quorum before transferring leadership")
            }
            Self::NotStreaming { me, leader, cause } => err!(
                "I am ({me}), a secondary of the leader ({leader}), but not receiving WAL",
                source = cause
            ),
            Self::Following {
                me,
                leader,
                standby,
            } => {
                let what = if *standby {
                    "a standby leader"
                } else {
                    "a leader"
                };
                err!("no action. I am ({me}), a secondary, and following {what} ({leader})")
            }
            Self::AwaitingSlotCopyTurn { member } => {
                err!("waiting for {member} to copy the logical slots first")
            }
            Self::AwaitingOtherSlots { slots } => err!(
                "waiting for the primary to publish logical slots {}, so that all slots are copied \
                 in one restart",
                quoted(slots)
            ),
            Self::CopyingSlots { slots } => {
                err!("Copying logical slots {} from the primary", quoted(slots))
            }
            Self::ReplicationSuspended { leader } => err!(
                "the leader {leader} is unresponsive or has resigned; suspending replication from \
                 it so that another member can be promoted"
            ),
            Self::ChangingUpstream { to } => {
                err!("changing primary_conninfo to follow {to}")
            }
            Self::UpstreamLacksWal { upstream, leader } => err!(
                "{upstream} does not have the WAL that this standby needs; replicating from \
                 {leader} until this standby has caught up"
            ),
            Self::UpstreamUnreachable { upstream, leader } => {
                err!(
                    "could not stream from {upstream}; using {leader} as the upstream for some minutes"
                )
            }
            Self::RestartingReplaced => {
                err!("restarting PostgreSQL, which cannot stream since its binaries were replaced")
            }
            Self::WalRemoved { leader } => err!(
                "the leader {leader} has removed WAL that this standby needs; the standby will be \
                 reinitialized unless restore_command supplies the WAL"
            ),
            Self::ReplayHeldUp { cause } => cause.reword(|cause| {
                format!("{cause}; PostgreSQL will be restarted once the other standbys are running")
            }),
            Self::RestartingToReplay { cause } => {
                cause.reword(|cause| format!("{cause}; restarting PostgreSQL"))
            }
            Self::LeaderKeyWithoutMember { leader } => err!(
                "the leader key names {leader}, which has no member key; waiting until {leader} \
                 publishes one or the lock expires"
            ),
            Self::LeaderKeyWithoutLease { leader } => err!(
                "the leader key names {leader} but has no lease, so it will never expire",
                hint = "if {leader} is not running, remove the key: {command}",
                command = store.delete_command("leader")
            ),
            Self::LeaderKeyNamesUsButIsNotOurs { me } => err!(
                "the leader key names {me} but is attached to another lease, as after a reboot; \
                 waiting up to ttl for that lease to expire"
            ),
            Self::RemovingKeyWithoutLease => err!(
                "the leader key names this node but has no lease, which blocks leader elections; \
                 removing the key",
                hint = "do not write the leader key manually"
            ),
            Self::CheckingDivergence(found) => err!(
                "the data directory appears to have diverged; checking again before stopping \
                 PostgreSQL: {}",
                found.text
            ),
            Self::Diverged(Diverged {
                text, remark: None, ..
            }) => text.into(),
            Self::Diverged(Diverged {
                text,
                remark: Some(remark),
                ..
            }) => remark.reword(|remark| format!("{text} ({remark})")),
            Self::DivergenceUnknown { cause } => {
                err!("not starting the former primary yet: {cause}")
            }
            Self::ComparingWal { leader } => {
                err!("comparing the local WAL with that of the leader {leader} before following it")
            }
            Self::UnregisteredStandby => err!(
                "not starting this standby: the DCS has no initialize key, and another member may \
                 have newer data",
                hint = "start pgherd on the primary or, if no member has newer data, start this \
                        standby with pg_ctl so that it can be promoted"
            ),
            Self::DatabaseMissing => err!(
                "waiting for leader to bootstrap: {store} still describes a database, but the data \
                 directories of all running members are empty",
                hint = "start a member that has the data; if all volumes are lost, run pgherd \
                        remove with the cluster's name (on Kubernetes, delete its ConfigMaps), \
                        after which the members create an empty database, unless their \
                        configuration has bootstrap.from_backup; with Helm, install a new release \
                        with fromBackup instead"
            ),
            Self::WaitingForLeaderToBootstrap => err!(
                "waiting for leader to bootstrap",
                hint = "if this persists, start a member that has data or, for a new cluster, add \
                        a bootstrap section on one node"
            ),
            Self::BootstrapRace => {
                err!("trying to acquire the initialize key to bootstrap a new cluster")
            }
            Self::Bootstrapping => err!("trying to bootstrap a new cluster"),
            Self::BootstrapFailed => err!(
                "removing initialize key after failed attempt to bootstrap the cluster",
                hint = "see the preceding errors in the log"
            ),
            Self::FinishingBootstrap => err!("initialized a new cluster"),
            Self::Cloning {
                from,
                is_synchronous: true,
                ..
            } => err!(
                "trying to bootstrap from leader '{from}' with pg_basebackup, because other \
                 sources may lack commits that this member has acknowledged"
            ),
            Self::Cloning {
                from,
                is_leader: true,
                ..
            } => err!("trying to bootstrap from leader '{from}'"),
            Self::Cloning {
                from,
                is_leader: false,
                ..
            } => err!("trying to bootstrap from replica '{from}'"),
            Self::Restoring => err!("trying to bootstrap (without leader)"),
            Self::ReplicationLimitReached { needed, available } => err!(
                "not joining the cluster: another member needs max_wal_senders = {} and \
                 max_replication_slots = {}, but the members run with {} and {}",
                needed.senders,
                needed.slots,
                available.senders,
                available.slots
            )
            .with_hint(format!(
                "run pgherd edit-config -p max_wal_senders={} -p max_replication_slots={}, and \
                 then pgherd restart --rolling --pending",
                available.senders.max(2 * needed.senders),
                available.slots.max(2 * needed.slots)
            )),
            Self::RestoreWouldLoseCommits => err!(
                "not restoring a backup: the sync key lists this member, and the backup may lack \
                 commits that it has acknowledged; waiting for a leader",
                hint = "start a member that has the data, or accept the data loss with pgherd \
                        failover --candidate NAME; if no member has data, set synchronous_mode to \
                        off until there is a leader"
            ),
            Self::AdoptingData => err!(
                "no initialize key in DCS: registering the system ID of the existing data \
                 directory",
            ),
            Self::DataUnusable { cause } => err!(
                "data directory is not accessible",
                source = cause,
                hint = "check its mount, owner and permissions"
            ),
            Self::ForeignData { ours, key } => err!(
                "system ID mismatch, this node belongs to a different cluster: {key} (initialize \
                 key) != {ours} (data directory); leaving the data directory unchanged",
                hint = "check scope and postgresql.data_dir, or move the data directory away to \
                        clone the leader"
            ),
            Self::InitializeIsGarbage => err!(
                "the initialize key does not contain a valid system ID",
                hint = "correct the key, or remove it if this node has the right data directory"
            ),
            Self::DataEmptyWhileLeading => {
                err!("released leader key voluntarily as data dir empty and currently leader",)
            }
            Self::StartingPrimary => {
                err!("starting primary because i have the session lock")
            }
            Self::StartingPrimaryAfterFailure => err!("starting primary after failure"),
            Self::StartingReadOnlyWithLock => {
                err!("starting as readonly because i had the session lock")
            }
            Self::StartingAsSecondary => err!("starting as a secondary"),
            Self::RestartingAfterCrash { crashes } => err!(
                "PostgreSQL has crashed {}; starting as a secondary",
                times(*crashes),
                hint = "see the PostgreSQL log, and check the kernel log for the OOM killer"
            ),
            Self::CrashBackoff { crashes, delay_s } => err!(
                "PostgreSQL has crashed {crashes} times in a row; delaying the restart by \
                 {delay_s} s",
                hint = "see the PostgreSQL log, and check the kernel log for the OOM killer"
            ),
            Self::StartFailedReleasing { cause } => err!(
                "removed leader key after trying and failing to start postgres",
                source = cause
            ),
            Self::WaitingBeforeRetry {
                what,
                failures,
                cause,
            } => err!(
                "{what} failed {}; waiting before the next attempt",
                times(*failures),
                source = cause
            ),
            Self::StillStarting => err!("PostgreSQL is still starting up"),
            Self::StartHeldUp { cause } => err!("PostgreSQL is still starting up", source = cause),
            Self::StillStopping => err!("PostgreSQL is still stopping"),
            Self::Unresponsive { cause } => err!(
                "PostgreSQL is not responding",
                source = cause,
                hint = "check for hung storage and for memory or CPU exhaustion"
            ),
            Self::ShuttingDown { step } => err!("shutting down: {step}"),
        }
    }
}

fn list(names: &[MemberName]) -> String {
    let names: Vec<&str> = names.iter().map(MemberName::as_str).collect();
    if names.is_empty() {
        "none".to_owned()
    } else {
        names.join(", ")
    }
}

/// "once" or "N times".
fn times(count: u32) -> String {
    match count {
        1 => "once".to_owned(),
        _ => format!("{count} times"),
    }
}

fn quoted(names: &[String]) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("'{name}'")).collect();
    format!("[{}]", quoted.join(", "))
}

#[cfg(test)]
impl core::fmt::Display for Reason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.message(&StoreDescription::default()).fmt(f)
    }
}
