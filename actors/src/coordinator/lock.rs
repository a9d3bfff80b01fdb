//! Executes the commands that concern the lease and the leader lock, each after the local steps
//! that make it safe if this agent crashes.

use super::Coordinator;
use super::dispatch::{ACTOR_RESPONSE_GRACE, RECORD_TIMEOUT};
use crate::mailbox;
use actix::fut::wrap_future;
use actix::prelude::*;
use pgherd_kernel::Observation;
use pgherd_messages::dcs_watcher::DcsCommand;
use pgherd_messages::postgres_operator::OperatorCommand;
use pgherd_types::{DcsError, Instant, LeaseId, Result, RevisionGuard, StatusKey, err};
use std::time::Duration;

/// How often to check whether the guard process is armed, before PostgreSQL is adopted.
const GUARD_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Coordinator {
    pub(super) fn read_leader_lease(
        &self,
        lease: LeaseId,
        requested_at: Instant,
        ctx: &mut Context<Self>,
    ) {
        let deadline = self.deadline(requested_at);
        let request = move |call| DcsCommand::ReadLeaderLease(lease, call);
        self.ask(request, deadline, ctx, move |coordinator, response, ctx| {
            let remaining = response.unwrap_or_else(|error| {
                log::debug!("could not read the remaining time of the leader's lease: {error}");
                None
            });
            coordinator.turn(
                Observation::LeaderLeaseRead {
                    lease,
                    requested_at,
                    remaining,
                },
                ctx,
            );
        });
    }

    /// Moves to a new lease with a different ttl. The shorter lease grant must be recorded before
    /// the request to the DCS: if this agent crashes, the next one must not rely on the longer
    /// grant.
    pub(super) fn move_lease(&self, prove_leader: bool, ttl: Duration, ctx: &mut Context<Self>) {
        let on_record = self
            .fence
            .when_recorded(self.records.leader_grant, RECORD_TIMEOUT);
        mailbox::after(ctx, on_record, move |recorded, coordinator, ctx| {
            if recorded {
                coordinator.renew(prove_leader, Some(ttl), pgherd_clock::boottime(), ctx);
            } else {
                let cause = "could not write the lease record".to_owned();
                coordinator.turn(
                    Observation::LeaseRefused {
                        cause: DcsError::OutcomeUnknown(cause.into()),
                    },
                    ctx,
                );
            }
        });
    }

    pub(super) fn renew(
        &self,
        prove_leader: bool,
        new_ttl: Option<Duration>,
        now: Instant,
        ctx: &mut Context<Self>,
    ) {
        let deadline = self.deadline(now);
        self.ask(
            move |call| DcsCommand::RenewLease {
                prove_leader,
                new_ttl,
                call,
            },
            deadline,
            ctx,
            |coordinator, result, ctx| match result {
                Ok(renewed) => {
                    let fact = Observation::LeaseRenewed {
                        grant: renewed.grant,
                        leader_proven: renewed.leader_proven,
                    };
                    coordinator.turn(fact, ctx);
                }
                Err(cause) => coordinator.turn(Observation::LeaseRefused { cause }, ctx),
            },
        );
    }

    /// Acquires the leader lock for a running primary that pgherd has not managed before. The guard
    /// process must be armed first.
    pub(super) fn adopt(&self, sync: RevisionGuard, until: Instant, ctx: &mut Context<Self>) {
        let guarded = self.fence.guarded();
        let armed = async move {
            let Some(guarded) = guarded else { return true };
            while !guarded.armed() && pgherd_clock::boottime() < until {
                tokio::time::sleep(GUARD_POLL_INTERVAL).await;
            }
            guarded.armed()
        };
        mailbox::after(ctx, armed, move |armed, coordinator, ctx| {
            if armed {
                return coordinator.acquire(sync, until, ctx);
            }
            log::warn!(
                "could not adopt PostgreSQL: the guard process is not ready; leaving it running and retrying"
            );
            let cause = err!("the guard process is not ready");
            coordinator.turn(Observation::AcquireRefused(DcsError::Denied(cause)), ctx);
        });
    }

    pub(super) fn acquire(&self, sync: RevisionGuard, deadline: Instant, ctx: &mut Context<Self>) {
        let acquire = move |call| DcsCommand::AcquireLease(sync, call);
        self.ask(acquire, deadline, ctx, |coordinator, result, ctx| {
            coordinator.turn(
                result.map_or_else(Observation::AcquireRefused, Observation::LeaderAcquired),
                ctx,
            );
        });
    }

    /// Releases the leader lock. The lease record is removed first: if this agent crashes now, the
    /// next one must not rely on a lease without the lock. Also ensures that PostgreSQL is neither
    /// running nor startable here, and that the leader's virtual IP addresses are removed.
    pub(super) fn release(
        &self,
        status: Option<StatusKey>,
        block_start: bool,
        now: Instant,
        ctx: &mut Context<Self>,
    ) {
        let (deadline, withdrawn) = (
            self.deadline(now),
            self.fence.when_recorded(None, RECORD_TIMEOUT),
        );
        let closed = self.block_server_start(block_start);
        let moved = self.addresses.when_removed(RECORD_TIMEOUT);
        let prepared = async move { (withdrawn.await, closed.await, moved.await) };
        let prepared = wrap_future::<_, Self>(prepared);
        ctx.spawn(
            prepared.map(move |(withdrawn, closed, moved), coordinator, ctx| {
                if let Err(cause) = closed {
                    log::warn!("not releasing the leader lock: {cause}");
                    coordinator.observe_postgres();
                    return coordinator
                        .turn(Observation::ReleaseRefused(DcsError::Denied(cause)), ctx);
                }
                for (is_removed, what) in
                    [(withdrawn, "lease record"), (moved, "virtual IP addresses")]
                {
                    if !is_removed {
                        log::warn!(
                            "timed out removing the {what}; releasing the leader lock anyway"
                        );
                    }
                }
                coordinator.send_release(status, deadline, ctx);
            }),
        );
    }

    fn send_release(&self, status: Option<StatusKey>, deadline: Instant, ctx: &mut Context<Self>) {
        let release = move |call| DcsCommand::ReleaseLease(status, call);
        self.ask(release, deadline, ctx, |coordinator, result, ctx| {
            let fact = result.map_or_else(Observation::ReleaseRefused, |()| {
                Observation::LeaderReleased
            });
            coordinator.turn(fact, ctx);
        });
    }

    /// Prevents other processes from starting PostgreSQL here. Fails if one already has.
    fn block_server_start(&self, is_needed: bool) -> impl Future<Output = Result<()>> + use<> {
        let close = is_needed
            .then(|| mailbox::request(&self.links.operator, OperatorCommand::CloseDirectory));
        async move {
            let Some(close) = close else { return Ok(()) };
            match tokio::time::timeout(ACTOR_RESPONSE_GRACE, close).await {
                Ok(Ok(result)) => result,
                // A hung disk must not prevent releasing the leader lock.
                Ok(Err(_)) | Err(_) => Ok(()),
            }
        }
    }
}
