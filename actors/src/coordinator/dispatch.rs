//! Executes the kernel's commands by sending messages to other actors. Every response, and every
//! timeout, becomes an observation.

use super::{Coordinator, sync_log};
use crate::callbacks::Announce;
use crate::mailbox;
use actix::prelude::*;
use futures_util::FutureExt;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_kernel::{CheckpointReport, Command, Observation, ProbePurpose, Reason};
use pgherd_messages::dcs_watcher::{Call, ChangeTimes, DcsCommand};
use pgherd_messages::events::EventSink;
use pgherd_messages::peer_prober::{ProbePeers, ProberCommand, RequestFailsafeAcks};
use pgherd_messages::pooler_keeper::TendPoolers;
use pgherd_messages::postgres_monitor::MonitorCommand;
use pgherd_messages::postgres_operator::{OperatorCommand, StartOperation};
use pgherd_messages::rotator::RotatorCommand;
use pgherd_messages::slot_manager::AlignSlots;
use pgherd_messages::sync_manager::AlignSync;
use pgherd_types::site_record::SiteQuery;
use pgherd_types::{
    DcsError, DcsResult, DcsWrite, Instant, MemberName, Now, OperationEnd, OperationTask, Settings,
    err,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Time allowed for a response after the receiver's own deadline.
pub(super) const ACTOR_RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Timeout for writing the lease record before moving to another lease or releasing the leader
/// lock, and for writing the fencing vote before continuing an early failover.
pub(super) const RECORD_TIMEOUT: Duration = Duration::from_millis(500);
const CHECKPOINT_REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub struct Links {
    pub dcs: Recipient<DcsCommand>,
    pub prober: Recipient<ProberCommand>,
    pub monitor: Recipient<MonitorCommand>,
    pub operator: Recipient<OperatorCommand>,
    pub slots: Recipient<AlignSlots>,
    pub sync: Recipient<AlignSync>,
    pub poolers: Recipient<TendPoolers>,
    pub rotator: Recipient<RotatorCommand>,
    pub callbacks: Announce,
    pub events: EventSink,
}

impl Links {
    /// Sends new settings to the actors that need them.
    pub(super) fn configure(&self, settings: &Settings, dynamic: Arc<DynamicConfig>) {
        let Settings {
            ttl,
            loop_wait,
            retry_timeout,
            ..
        } = *settings;
        mailbox::send(
            &self.dcs,
            DcsCommand::ChangeTimes(ChangeTimes {
                ttl,
                loop_wait,
                retry_timeout,
            }),
        );
        mailbox::send(
            &self.monitor,
            MonitorCommand::ChangeSchedule { every: loop_wait },
        );
        mailbox::send(&self.operator, OperatorCommand::ConfigChanged(dynamic));
    }
}

impl Coordinator {
    pub(super) fn dispatch(
        &mut self,
        command: Command,
        reason: &Reason,
        now: Now,
        ctx: &mut Context<Self>,
    ) {
        match command {
            Command::RenewLease { prove_leader } => self.renew(prove_leader, None, now.mono, ctx),
            Command::MoveLease { prove_leader, ttl } => self.move_lease(prove_leader, ttl, ctx),
            Command::ReadLeaderLease(lease) => self.read_leader_lease(lease, now.mono, ctx),
            Command::AcquireLock { sync, adopt_by } => match adopt_by {
                Some(deadline) => self.adopt(sync, deadline, ctx),
                None => self.acquire(sync, self.deadline(now.mono), ctx),
            },
            Command::ReleaseLock {
                status,
                block_start,
            } => self.release(status, block_start.is_some(), now.mono, ctx),
            Command::Write(write) => self.write(write, now, ctx),
            Command::ConfigureAndRegister(write) => self.configure_and_register(write, now, ctx),
            Command::RepairConfig => {
                let text = self.config.in_force().text.clone();
                self.write(DcsWrite::Config(text), now, ctx);
            }
            Command::StartOperation {
                id,
                operation,
                fence,
            } => {
                self.kernel.reseed(super::random());
                self.start_operation(
                    StartOperation {
                        id,
                        operation,
                        fence,
                    },
                    ctx,
                );
            }
            Command::ExtendFence(until) => self.operate(OperatorCommand::ExtendFence(until)),
            Command::CancelOperation(id) => self.operate(OperatorCommand::CancelOperation(id)),
            Command::ObservePostgres => self.observe_postgres(),
            Command::QueryStandby {
                member,
                server,
                sent_at,
                timeout,
            } => self.query_standby(member, server, sent_at, timeout, ctx),
            Command::QuerySites { query, sent_at } => self.query_sites(query, sent_at, ctx),
            Command::Checkpoint => self.checkpoint(ctx),
            Command::RunTask(task) => self.run_task(task, ctx),
            Command::Reconnect => self.operate(OperatorCommand::ConnectToUpstream),
            Command::AlignSync {
                round,
                apply,
                fence,
            } => mailbox::send(
                &self.links.sync,
                AlignSync {
                    round,
                    apply,
                    fence,
                },
            ),
            Command::AlignSlots {
                round,
                target,
                fence,
            } => {
                self.changes_slots = !(target.changes.is_empty() && target.claim.is_empty());
                mailbox::send(
                    &self.links.slots,
                    AlignSlots {
                        round,
                        target,
                        fence,
                    },
                );
            }
            Command::ProbePeers {
                round,
                peers,
                purpose,
            } => {
                let purpose = match purpose {
                    ProbePurpose::Leadership => "leader race",
                    ProbePurpose::Identity => "verifying a replication connection",
                };
                self.probe(ProberCommand::ProbePeers(ProbePeers {
                    round,
                    peers,
                    purpose,
                }));
            }
            Command::RequestFailsafeAcks {
                round,
                members,
                slots,
                timeout,
            } => {
                let me = self.kernel.me();
                self.probe(ProberCommand::RequestFailsafeAcks(RequestFailsafeAcks {
                    round,
                    members,
                    me: me.name.clone(),
                    conn_url: me.conn_url.clone(),
                    api_url: me.api_url.clone(),
                    slots,
                    timeout,
                }));
            }
            Command::ContactMember(contact) => self.probe(ProberCommand::ContactMember(contact)),
            Command::PollMembers(poll) => self.probe(ProberCommand::PollMembers(poll)),
            Command::RequestFencingVotes(request) => self.request_fencing_votes(request, ctx),
            Command::TakeOver(takeover) => self.take_over_when_durable(takeover, ctx),
            Command::RevokeVotes { write, cause } => self.revoke_votes(write, &cause, ctx),
            Command::Respond(id, result) => self.waiting.respond(id, result),
            Command::Exit(exit) => self.exit(exit, reason),
        }
    }

    pub(super) fn operate(&self, command: OperatorCommand) {
        mailbox::send(&self.links.operator, command);
    }

    pub(super) fn probe(&self, command: ProberCommand) {
        mailbox::send(&self.links.prober, command);
    }

    /// The deadline of a request to the DCS that is sent now.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        now + self.kernel.settings().retry_timeout
    }

    /// Writes a new cluster's dynamic configuration before registering the cluster, so that no
    /// client can see a leader and patch a configuration that does not exist yet. A configuration
    /// written concurrently takes precedence.
    fn configure_and_register(&self, register: DcsWrite, now: Now, ctx: &mut Context<Self>) {
        let deadline = self.deadline(now.mono);
        let config = DcsWrite::ReplaceConfig {
            text: self.config.in_force().text.clone(),
            seen: None,
        };
        let sent = move |call| DcsCommand::WriteKey(config, call);
        self.ask(
            sent,
            deadline,
            ctx,
            move |coordinator, result, ctx| match result {
                Ok(()) | Err(DcsError::Conflict) => {
                    coordinator.write(register, pgherd_clock::now(), ctx)
                }
                Err(cause) => {
                    log::warn!(
                        "could not write the config key to {}: {cause}; the new cluster is not \
                         registered yet; retrying",
                        coordinator.kernel.me().store
                    );
                    coordinator.turn(Observation::WriteRefused(register, cause), ctx);
                }
            },
        );
    }

    fn write(&self, write: DcsWrite, now: Now, ctx: &mut Context<Self>) {
        let deadline = self.deadline(now.mono);
        let stamped = stamped(write.clone(), now);
        let sent = move |call| DcsCommand::WriteKey(stamped, call);
        self.ask(sent, deadline, ctx, move |coordinator, result, ctx| {
            let store = &coordinator.kernel.me().store;
            match &result {
                Err(DcsError::Conflict) => {
                    log::info!(
                        "key {} was not updated in {store}: another member changed it first",
                        write.key()
                    )
                }
                Err(cause) => {
                    log::warn!("could not update key {} in {store}: {cause}", write.key())
                }
                Ok(()) => sync_log::written(&write, coordinator.kernel.settings().sync_mode()),
            }
            let fact = match result {
                Ok(()) => Observation::Written(write),
                Err(cause) => Observation::WriteRefused(write, cause),
            };
            coordinator.turn(fact, ctx);
        });
    }

    /// The operator abandons a checkpoint that makes no progress, so it always responds.
    fn checkpoint(&self, ctx: &mut Context<Self>) {
        let (sender, written) = watch::channel(0);
        let request = mailbox::request(&self.links.operator, |responder| {
            OperatorCommand::Checkpoint(sender, responder)
        });
        let reports = ctx.run_interval(CHECKPOINT_REPORT_INTERVAL, move |coordinator, ctx| {
            let report = CheckpointReport::Written(*written.borrow());
            coordinator.turn(Observation::Checkpoint(report), ctx);
        });
        mailbox::after(ctx, request, move |response, coordinator, ctx| {
            ctx.cancel_future(reports);
            let report = match response.unwrap_or_else(|cause| Err(err!("{cause}"))) {
                Ok(()) => CheckpointReport::Completed,
                Err(cause) => {
                    log::warn!("ending the preparation for the shutdown: {cause}");
                    CheckpointReport::Abandoned
                }
            };
            coordinator.turn(Observation::Checkpoint(report), ctx)
        });
    }

    /// Every command of a task has its own time limit.
    fn run_task(&self, task: OperationTask, ctx: &mut Context<Self>) {
        let Links {
            operator, rotator, ..
        } = &self.links;
        let (actor, request) = match task.clone() {
            OperationTask::Upgrade(task) => {
                let command = |responder| OperatorCommand::RunUpgradeTask(task, responder);
                (
                    "PostgreSQL operator",
                    mailbox::request(operator, command).boxed_local(),
                )
            }
            OperationTask::CheckRestore(id, query) => {
                let command = move |responder| OperatorCommand::CheckRestore(id, query, responder);
                (
                    "PostgreSQL operator",
                    mailbox::request(operator, command).boxed_local(),
                )
            }
            OperationTask::Rotation(attempt) => {
                let command = |responder| RotatorCommand::Attempt(attempt, responder);
                ("rotator", mailbox::request(rotator, command).boxed_local())
            }
        };
        mailbox::after(ctx, request, move |end, coordinator, ctx| {
            let end = end.unwrap_or_else(|_| task.failed(err!("the {actor} did not respond")));
            coordinator.turn(Observation::TaskEnded(end), ctx);
        });
    }

    fn start_operation(&self, start: StartOperation, ctx: &mut Context<Self>) {
        let id = start.id;
        let request = mailbox::request(&self.links.operator, |responder| {
            OperatorCommand::StartOperation(start, responder)
        });
        let request = tokio::time::timeout(ACTOR_RESPONSE_GRACE, request);
        mailbox::after(ctx, request, move |result, coordinator, ctx| {
            let refused = match result {
                Ok(Ok(Ok(()))) => return,
                Ok(Ok(Err(busy))) => err!("operation {} is still running", busy.0.0),
                Ok(Err(_)) | Err(_) => {
                    err!("the internal PostgreSQL operator did not respond")
                }
            };
            coordinator.turn(
                Observation::OperationFinished {
                    id,
                    end: OperationEnd::Failed(refused),
                },
                ctx,
            );
        });
    }

    /// The kernel repeats a query that gets no report.
    fn query_sites(&self, query: SiteQuery, sent_at: Instant, ctx: &mut Context<Self>) {
        let request = mailbox::request(&self.links.monitor, move |responder| {
            MonitorCommand::QuerySites { query, responder }
        });
        let request = tokio::time::timeout(SiteQuery::TIMEOUT, request);
        mailbox::after(ctx, request, move |result, coordinator, ctx| {
            if let Ok(Ok(report)) = result {
                coordinator.turn(Observation::SitesQueried { report, sent_at }, ctx);
            }
        });
    }

    fn query_standby(
        &self,
        member: MemberName,
        server: (String, u16),
        sent_at: Instant,
        timeout: Duration,
        ctx: &mut Context<Self>,
    ) {
        let request = mailbox::request(&self.links.monitor, move |responder| {
            MonitorCommand::QueryStandby {
                server,
                timeout,
                responder,
            }
        });
        let request = tokio::time::timeout(timeout + ACTOR_RESPONSE_GRACE, request);
        mailbox::after(ctx, request, move |result, coordinator, ctx| {
            let result = result.ok().and_then(Result::ok);
            let result = result.unwrap_or_else(|| Err(err!("the query timed out")));
            coordinator
                .sync_log
                .standby_queried(&member, result.as_ref().err(), sent_at);
            let fact = Observation::StandbyQueried {
                member,
                sent_at,
                wal: result.ok(),
            };
            coordinator.turn(fact, ctx);
        });
    }

    /// Sends a request to the DCS watcher. No response by the deadline becomes an error.
    pub(super) fn ask<T: 'static>(
        &self,
        command: impl FnOnce(Call<T>) -> DcsCommand + 'static,
        deadline: Instant,
        ctx: &mut Context<Self>,
        then: impl FnOnce(&mut Self, DcsResult<T>, &mut Context<Self>) + 'static,
    ) {
        let timeout = pgherd_clock::left_until(deadline) + ACTOR_RESPONSE_GRACE;
        let request = mailbox::request(&self.links.dcs, move |to| command((deadline, to)));
        let request = tokio::time::timeout(timeout, request);
        mailbox::after(ctx, request, move |result, coordinator, ctx| {
            let store = &coordinator.kernel.me().store;
            let result = match result {
                Ok(Ok(result)) => result,
                Ok(Err(e)) => Err(DcsError::OutcomeUnknown(err!(
                    "the {store} client of pgherd did not accept the request: {e}"
                ))),
                Err(_) => Err(DcsError::OutcomeUnknown(err!(
                    "the request to {store} timed out"
                ))),
            };
            then(coordinator, result, ctx);
        });
    }
}

/// Timestamps the newest history row, because the kernel cannot format dates.
fn stamped(write: DcsWrite, now: Now) -> DcsWrite {
    let DcsWrite::History(mut rows) = write else {
        return write;
    };
    for row in rows
        .iter_mut()
        .filter(|row| row.at.is_none() && row.new_leader.is_some())
    {
        row.at = jiff::Timestamp::from_millisecond(now.wall.0).ok().map(|t| {
            t.to_zoned_datetime(jiff::tz::TimeZone::system())
                .strftime("%Y-%m-%dT%H:%M:%S.%f%:z")
                .to_string()
        });
    }
    DcsWrite::History(rows)
}
