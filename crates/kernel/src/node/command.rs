//! The requests that the driver sends. Each one carries its preconditions, so that the driver needs
//! no knowledge of the view. Every response, and every timeout, becomes an observation.

use crate::decision::{Action, Upkeep};
use crate::early::{self, EarlyStep};
use crate::leader::failsafe::FAILSAFE_ACK_TIMEOUT;
use crate::slots;
use crate::state::lease::LeaderLock;
use crate::state::view::View;
use crate::sync::identity::SERVER_QUERY_TIMEOUT;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::early::{ContactMember, PollMembers, RequestFencingVotes};
use pgherd_types::site_record::SiteQuery;
use pgherd_types::{
    DcsWrite, Instant, LeaseGrant, LeaseId, Lsn, MemberName, NodeRequestResult, Operation,
    OperationId, OperationTask, PeerTarget, Reach, RequestId, RevisionGuard, Server, SlotTarget,
    StatusKey, SyncApply, SyncWrite, TakeOver,
};

#[derive(Clone, PartialEq, Debug)]
pub enum Command {
    /// Renew the lease, or obtain one. With `prove_leader`, also verify the leader lock.
    RenewLease {
        prove_leader: bool,
    },
    /// Move this node's keys to a new lease. The shorter lease grant must be durable first.
    MoveLease {
        prove_leader: bool,
        ttl: Duration,
    },
    /// Read the remaining time of the lease of another member's leader lock.
    ReadLeaderLease(LeaseId),
    /// Acquire the leader lock if it is free.
    AcquireLock {
        /// The state of the `sync` key on which the election was based.
        sync: RevisionGuard,
        /// Set for a running primary that is not managed yet. The guard process must be armed
        /// first, and the request must be complete by this time.
        adopt_by: Option<Instant>,
    },
    /// Release the leader lock, after the record of the lease grant and the leader's virtual IP
    /// addresses have been removed.
    ReleaseLock {
        /// The last position, for the next election.
        status: Option<StatusKey>,
        /// If set, first prevent a manual start of a primary, and refuse the release if one is
        /// running already.
        block_start: Option<Quiescent>,
    },
    Write(DcsWrite),
    /// Write the `config` key if it is absent, and then register the cluster with this write. No
    /// client can then see a leader and patch a configuration that does not exist yet.
    ConfigureAndRegister(DcsWrite),
    /// The `config` key is missing or invalid: write the last good configuration.
    RepairConfig,

    StartOperation {
        id: OperationId,
        operation: Operation,
        /// For operations that require the lock: until when they may make PostgreSQL writable.
        fence: Option<Instant>,
    },
    /// The running operation, which requires the lock, may continue until this time.
    ExtendFence(Instant),
    CancelOperation(OperationId),
    ObservePostgres,
    /// Read the end of WAL from a member's PostgreSQL, over a replication connection.
    QueryStandby {
        member: MemberName,
        server: (String, u16),
        sent_at: Instant,
        timeout: Duration,
    },
    /// Query the servers of other sites.
    QuerySites {
        query: SiteQuery,
        sent_at: Instant,
    },
    /// Run a checkpoint in preparation for a shutdown. The driver must report its end, and abandon
    /// it if it makes no progress.
    Checkpoint,
    /// Make this standby reconnect immediately, because its upstream has just started.
    Reconnect,
    AlignSync {
        round: u64,
        apply: SyncApply,
        fence: Option<Instant>,
    },
    AlignSlots {
        round: u64,
        target: SlotTarget,
        fence: Option<Instant>,
    },

    ProbePeers {
        round: u64,
        peers: Vec<PeerTarget>,
        purpose: ProbePurpose,
    },
    RequestFailsafeAcks {
        round: u64,
        /// The API URL of each member.
        members: BTreeMap<MemberName, String>,
        /// The positions of this primary's slots.
        slots: BTreeMap<String, Lsn>,
        timeout: Duration,
    },

    /// Probe a member's agent, and its PostgreSQL port if the agent does not respond.
    ContactMember(ContactMember),
    /// Poll the members on whether they can reach the leader.
    PollMembers(PollMembers),
    /// This node's own fencing vote must be durable first.
    RequestFencingVotes(RequestFencingVotes),
    /// Take the leader key and the `sync` key in one transaction. This node's own fencing vote must
    /// be durable first.
    TakeOver(TakeOver),
    /// Rewrite the `sync` key unchanged, which invalidates the fencing votes for its revision.
    RevokeVotes {
        write: SyncWrite,
        cause: String,
    },

    RunTask(OperationTask),
    /// An operator's request has completed.
    Respond(RequestId, NodeRequestResult),
    Exit(Exit),
}

/// The last observed state of a server that accepts no commits.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Quiescent {
    Stopped,
    /// The shutdown checkpoint is written, but the postmaster is still running.
    Archiving,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ProbePurpose {
    /// An election, or the search for a successor.
    Leadership,
    /// To verify that a replication connection belongs to the member.
    Identity,
}

/// Why the agent exits.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Exit {
    /// The requested shutdown is complete. In maintenance mode the next agent inherits the lease.
    Requested { bequeathed: Option<LeaseGrant> },
    /// The agent cannot manage this server. The reason of the step explains why.
    CannotManage,
}

/// The renewal comes first, because the leader lock depends on it.
pub(super) fn list(view: &View, action: Action, upkeep: Upkeep, now: Instant) -> Vec<Command> {
    let Upkeep {
        renew,
        new_ttl,
        read_lease,
        writes,
        repair_config,
        observe,
        checkpoint,
        reconnect,
        slots,
        sync,
        verify_standbys,
        query_standbys,
        query_sites,
        commits_wait: _,
        failsafe,
        early,
        tasks,
        responses,
    } = upkeep;
    let fence = fence_deadline(view, now);
    let mut commands = Vec::new();
    commands.extend(renew.map(|prove_leader| match new_ttl {
        Some(ttl) => Command::MoveLease { prove_leader, ttl },
        None => Command::RenewLease { prove_leader },
    }));
    commands.extend(of_action(view, action, now));
    commands.extend(read_lease.map(Command::ReadLeaderLease));
    commands.extend(verify_standbys.map(|(round, peers)| Command::ProbePeers {
        round,
        peers,
        purpose: ProbePurpose::Identity,
    }));
    commands.extend(
        query_standbys
            .into_iter()
            .map(|(member, server)| Command::QueryStandby {
                member,
                server,
                sent_at: now,
                timeout: SERVER_QUERY_TIMEOUT,
            }),
    );
    commands.extend(query_sites.map(|query| Command::QuerySites {
        query,
        sent_at: now,
    }));
    commands.extend(writes.into_iter().map(|write| of_write(view, write)));
    commands.extend(repair_config.then_some(Command::RepairConfig));
    commands.extend(observe.then_some(Command::ObservePostgres));
    commands.extend(checkpoint.then_some(Command::Checkpoint));
    commands.extend(tasks.into_iter().map(Command::RunTask));
    commands.extend(reconnect.then_some(Command::Reconnect));
    commands.extend(sync.map(|(round, apply)| Command::AlignSync {
        round,
        apply,
        fence,
    }));
    commands.extend(
        failsafe.map(|(round, members)| Command::RequestFailsafeAcks {
            round,
            members,
            slots: slots::positions_for_failsafe(view, now),
            timeout: FAILSAFE_ACK_TIMEOUT,
        }),
    );
    commands.extend(early.into_iter().map(|step| of_early_step(view, step, now)));
    commands.extend(
        responses
            .into_iter()
            .map(|(id, result)| Command::Respond(id, result)),
    );
    commands.extend(slots.map(|(round, target)| Command::AlignSlots {
        round,
        target,
        fence,
    }));
    commands
}

/// After a renewal, a running start or promotion may continue until the new deadline.
pub(super) fn extend_fence(view: &View, now: Instant) -> Option<Command> {
    let until = fence_deadline(view, now).filter(|_| view.becomes_writable())?;
    Some(Command::ExtendFence(until))
}

fn fence_deadline(view: &View, now: Instant) -> Option<Instant> {
    match view.lock(now) {
        LeaderLock::Held { until } => Some(until),
        LeaderLock::KeyMissing { .. } | LeaderLock::NotHeld => None,
    }
}

fn of_action(view: &View, action: Action, now: Instant) -> Option<Command> {
    Some(match action {
        Action::Hold => return None,
        Action::Acquire => Command::AcquireLock {
            sync: view.sync_guard(now),
            adopt_by: view
                .unmanaged
                .map(|_| view.adoption_deadline(now).unwrap_or(now)),
        },
        Action::Release(status) => Command::ReleaseLock {
            status,
            block_start: quiescent(view),
        },
        Action::Start {
            id,
            operation,
            fence,
        } => Command::StartOperation {
            id,
            operation,
            fence,
        },
        Action::Cancel(id) => Command::CancelOperation(id),
        Action::Probe { round, peers } => Command::ProbePeers {
            round,
            peers,
            purpose: ProbePurpose::Leadership,
        },
        Action::Write(write) => of_write(view, write),
        Action::Exit if view.shutdown.is_some() => Command::Exit(Exit::Requested {
            bequeathed: view.leader_grant().filter(|_| view.server_outlives_agent()),
        }),
        Action::Exit => Command::Exit(Exit::CannotManage),
    })
}

/// In maintenance mode the operator controls the data directory, so no start is blocked.
fn quiescent(view: &View) -> Option<Quiescent> {
    match view.postgres.get().filter(|_| !view.settings.pause)?.server {
        Server::Stopped if view.operation.is_none() => Some(Quiescent::Stopped),
        Server::Archiving => Some(Quiescent::Archiving),
        _ => None,
    }
}

fn of_write(view: &View, write: DcsWrite) -> Command {
    let registers = matches!(
        write,
        DcsWrite::FinishInitialize(_) | DcsWrite::AdoptInitialize(_)
    );
    if registers && view.cluster.get().is_some_and(|it| it.config.is_none()) {
        Command::ConfigureAndRegister(write)
    } else {
        Command::Write(write)
    }
}

fn of_early_step(view: &View, step: EarlyStep, now: Instant) -> Command {
    match step {
        EarlyStep::ProbeLeader { leader: member } | EarlyStep::ProbeVoter { voter: member } => {
            Command::ContactMember(ContactMember {
                api_url: view.peers.api_url(&member).cloned(),
                server: view.peers.endpoint(&member).cloned(),
                member,
            })
        }
        EarlyStep::PollMembers(poll) => Command::PollMembers(poll),
        EarlyStep::RequestFencingVotes(request) => Command::RequestFencingVotes(request),
        EarlyStep::TakeOver(takeover) => Command::TakeOver(takeover),
        EarlyStep::RevokeVote(write) => {
            let is_reachable = early::reach(view, &write.leader, now) == Reach::Yes;
            let cause = early::obstacle(view)
                .filter(|_| !is_reachable)
                .unwrap_or_else(|| format!("{} is responding again", write.leader));
            Command::RevokeVotes { write, cause }
        }
    }
}
