//! Early failover: executes the kernel's probes of an unresponsive leader and responds to other
//! voters (`crates/kernel/src/early.rs`).
//!
//! A fencing vote is durable before any other member learns of it: before this voter responds,
//! requests other votes, or takes over.

use super::Coordinator;
use super::dispatch::RECORD_TIMEOUT;
use crate::mailbox;
use actix::prelude::*;
use pgherd_kernel::{EarlyFact, Observation};
use pgherd_messages::coordinator::{EarlyResponse, RequestFencingVote, RequestReach, VoteRefusal};
use pgherd_messages::dcs_watcher::{DcsCommand, FreshCluster, TookOver};
use pgherd_messages::peer_prober::ProberCommand;
use pgherd_types::early::RequestFencingVotes;
use pgherd_types::{DcsError, FencingVote, Revision, SyncWrite, TakeOver, err};
use std::future::ready;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a vote request waits for the fencing vote. The requester retries.
const FENCING_VOTE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Only voters request votes, each one request at a time.
const PENDING_VOTE_REQUESTS_MAX: usize = 64;

/// Timeout for the DCS probe of a primary that cannot acknowledge commits.
const DCS_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of the last DCS probe.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum DcsProbe {
    #[default]
    Succeeded,
    Pending,
    Failed,
}

/// Pending requests for this node's fencing vote, each with a revision of the `sync` key.
#[derive(Default)]
pub(super) struct VoteRequests(Vec<(Revision, oneshot::Sender<FencingVote>)>);

impl Coordinator {
    pub(super) fn request_fencing_votes(
        &self,
        request: RequestFencingVotes,
        ctx: &mut Context<Self>,
    ) {
        self.after_vote_is_durable(ctx, move |coordinator, is_on_disk, ctx| {
            if is_on_disk {
                return coordinator.probe(ProberCommand::RequestFencingVotes(request));
            }
            let no_votes = EarlyFact::FencingVotesReceived {
                round: request.round,
                fencing_votes: Vec::new(),
            };
            coordinator.turn(Observation::Early(no_votes), ctx);
        });
    }

    pub(super) fn take_over_when_durable(&self, takeover: TakeOver, ctx: &mut Context<Self>) {
        self.after_vote_is_durable(ctx, move |coordinator, is_on_disk, ctx| {
            if is_on_disk {
                return coordinator.take_over(takeover, ctx);
            }
            let cause = err!("this node's fencing vote is not yet durable");
            coordinator.turn(Observation::AcquireRefused(DcsError::Denied(cause)), ctx);
        });
    }

    /// Calls `then` once this node's fencing vote is durable or the write has timed out.
    fn after_vote_is_durable(
        &self,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, bool, &mut Context<Self>) + 'static,
    ) {
        let on_disk = self.fencing_votes.when_on_disk(RECORD_TIMEOUT);
        mailbox::after(ctx, on_disk, move |is_on_disk, coordinator, ctx| {
            then(coordinator, is_on_disk, ctx)
        });
    }

    fn take_over(&self, takeover: TakeOver, ctx: &mut Context<Self>) {
        let deadline = self.deadline(pgherd_clock::boottime());
        let (former, write) = (takeover.from.name.clone(), takeover.sync.clone());
        log::info!("taking over from {former} before its lease expires");
        self.ask(
            move |call| DcsCommand::TakeOverLeadership(takeover, call),
            deadline,
            ctx,
            move |coordinator, response, ctx| {
                let fact = match response {
                    Ok(TookOver {
                        grant,
                        sync_revision,
                    }) => {
                        log::info!("took over from {former} before its lease expired");
                        Observation::Early(EarlyFact::TookOver {
                            grant,
                            write,
                            revision: sync_revision,
                        })
                    }
                    Err(cause) => {
                        log::info!("did not take over from {former}: {cause}");
                        Observation::AcquireRefused(cause)
                    }
                };
                coordinator.turn(fact, ctx);
            },
        );
    }

    pub(super) fn revoke_votes(&self, write: SyncWrite, cause: &str, ctx: &mut Context<Self>) {
        let deadline = self.deadline(pgherd_clock::boottime());
        log::info!("early failover cancelled: {cause}; resuming replication from the leader");
        self.ask(
            move |call| DcsCommand::RepeatSync(write, call),
            deadline,
            ctx,
            |coordinator, response, ctx| {
                let fact = EarlyFact::VoteRevoked(response.is_ok());
                coordinator.turn(Observation::Early(fact), ctx);
            },
        );
    }

    /// Called after each observation of PostgreSQL (once a second) and when voters become
    /// unreachable. If too few standbys respond and the DCS is unreachable too, another member may
    /// take over. Load balancers must learn that quickly, and the next regular read may be many
    /// seconds away.
    pub(super) fn probe_dcs(&mut self, ctx: &mut Context<Self>) {
        let matters = self.kernel.needs_dcs_probe() || self.dcs_probe == DcsProbe::Failed;
        if self.dcs_probe == DcsProbe::Pending || !matters {
            return;
        }
        self.dcs_probe = DcsProbe::Pending;
        let requested_at = pgherd_clock::boottime();
        let deadline = requested_at + DCS_PROBE_TIMEOUT;
        self.ask(
            DcsCommand::ReadCluster,
            deadline,
            ctx,
            move |coordinator, response, ctx| {
                let (probe_state, fact) = match response {
                    Ok(FreshCluster { cluster, read_at }) => (
                        DcsProbe::Succeeded,
                        Observation::Cluster { cluster, read_at },
                    ),
                    Err(_) => (
                        DcsProbe::Failed,
                        Observation::DcsLost {
                            since: requested_at,
                        },
                    ),
                };
                coordinator.dcs_probe = probe_state;
                coordinator.turn(fact, ctx);
            },
        );
    }

    /// Responds to pending vote requests once replication is suspended and the fencing vote is
    /// durable.
    pub(super) fn respond_to_vote_requests(&mut self) {
        if self.vote_requests.0.is_empty() {
            return;
        }
        self.vote_requests
            .0
            .retain(|(_, requester)| !requester.is_closed());
        let Some(fencing_vote) = self
            .kernel
            .fencing_vote()
            .filter(|_| self.fencing_votes.is_on_disk())
        else {
            return;
        };
        let is_answered = |(revision, _): &mut (Revision, _)| *revision == fencing_vote.revision;
        for (_, requester) in self.vote_requests.0.extract_if(.., is_answered) {
            let _ = requester.send(fencing_vote.clone());
        }
    }
}

impl Handler<EarlyResponse> for Coordinator {
    type Result = ();
    fn handle(&mut self, response: EarlyResponse, ctx: &mut Self::Context) {
        let fact = match response {
            EarlyResponse::Contact { member, contact } => EarlyFact::Contacted { member, contact },
            EarlyResponse::Members { round, responses } => {
                EarlyFact::MembersPolled { round, responses }
            }
            EarlyResponse::FencingVotes {
                round,
                fencing_votes,
            } => EarlyFact::FencingVotesReceived {
                round,
                fencing_votes,
            },
        };
        let was_needed = self.kernel.needs_dcs_probe();
        self.turn(Observation::Early(fact), ctx);
        // Do not wait for an observation of PostgreSQL, which may be suspended.
        if !was_needed || self.dcs_probe == DcsProbe::Failed {
            self.probe_dcs(ctx);
        }
    }
}

impl Handler<RequestReach> for Coordinator {
    type Result = MessageResult<RequestReach>;
    fn handle(
        &mut self,
        RequestReach { leader }: RequestReach,
        _: &mut Self::Context,
    ) -> Self::Result {
        MessageResult(self.kernel.reach(&leader, pgherd_clock::boottime()))
    }
}

impl Handler<RequestFencingVote> for Coordinator {
    type Result = ResponseFuture<Result<FencingVote, VoteRefusal>>;

    fn handle(
        &mut self,
        RequestFencingVote { revision, leader }: RequestFencingVote,
        ctx: &mut Self::Context,
    ) -> Self::Result {
        let has_voted = self.kernel.has_voted(revision);
        let now = pgherd_clock::boottime();
        let may_vote = has_voted || self.kernel.may_vote(revision, &leader, now);
        if !may_vote || self.vote_requests.0.len() >= PENDING_VOTE_REQUESTS_MAX {
            return Box::pin(ready(Err(VoteRefusal::Refused)));
        }
        if !has_voted {
            let fact = EarlyFact::Voted { revision, leader };
            self.turn(Observation::Early(fact), ctx);
        }
        let (requester, response) = oneshot::channel();
        self.vote_requests.0.push((revision, requester));
        // PostgreSQL may have suspended replication long before the vote is durable.
        self.after_vote_is_durable(ctx, |coordinator, _, _| {
            coordinator.respond_to_vote_requests()
        });
        Box::pin(async move {
            match tokio::time::timeout(FENCING_VOTE_TIMEOUT, response).await {
                Ok(Ok(fencing_vote)) => Ok(fencing_vote),
                Ok(Err(_)) | Err(_) => Err(VoteRefusal::NotYet),
            }
        })
    }
}
