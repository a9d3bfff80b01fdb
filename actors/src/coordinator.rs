//! The coordinator is the kernel's only driver in production.
//!
//! Each message is an observation. The coordinator steps the kernel with it and executes the
//! result. It never waits for disk I/O, SQL or HTTP: responses arrive as new observations.
//!
//! - Executing a step: `dispatch`, `lock`, `early`, `desired`, `publish`.
//! - Requests and configuration: `requests`, `lasting_requests`, `explain`, `config`.
//! - Conditions: `conditions`, `shared_addresses`, `slow_network`, `unguarded_consumers`.
//! - The log: `reason_log`, `failover_log`, `sync_log`, `slot_log`, `read_log`, `pooler_log`.

mod conditions;
mod config;
mod desired;
mod dispatch;
mod early;
mod explain;
mod failover_log;
mod lasting_requests;
mod lock;
mod pooler_log;
mod publish;
mod read_log;
mod reason_log;
mod requests;
mod shared_addresses;
mod slot_log;
mod slow_network;
mod sync_log;
mod unguarded_consumers;

pub use config::ConfigTree;
pub use dispatch::Links;

use crate::address_keeper::AddressHandle;
use crate::background_record::BackgroundRecord;
use crate::cluster_record::ClusterRecord;
use crate::failsafe_record::FailsafeRecord;
use crate::fence_keeper::FenceHandle;
use crate::mailbox;
use crate::metrics::Metrics;
use crate::peer_client::SharedPeers;
use crate::progress_record::ProgressRecord;
use crate::protected_record::ProtectedRecord;
use crate::request_records::{RecordedRequests, RequestRecords};
use crate::vote_record::{VoteKeeper, VoteRecord};
use actix::prelude::*;
use arc_swap::ArcSwap;
use desired::Sent;
use failover_log::FailoverLog;
use lasting_requests::LastingRequests;
use pgherd_clock::Stopwatch;
use pgherd_kernel::{DcsProgress, Exit, Node, Observation, Ready, Reason, Records, Unmanaged};
use pgherd_messages::coordinator::*;
use pgherd_messages::events::EventInput;
use pgherd_messages::postgres_monitor::MonitorCommand;
use pgherd_messages::postgres_operator::OperatorCommand;
use pgherd_types::{Error, Instant, KnownCluster, NodeStatus, Now, Operation};
use pooler_log::PoolerLog;
use reason_log::ReasonLog;
use serde_json::json;
use shared_addresses::SharedAddresses;
use slot_log::SlotLog;
use slow_network::SlowNetworkLog;
use std::hash::{BuildHasher, RandomState};
use std::iter::once;
use std::sync::Arc;
use std::time::Duration;
use sync_log::SyncLog;
use tokio::sync::{oneshot, watch};

pub struct Coordinator {
    kernel: Node,
    /// What the last step asked to persist.
    records: Records,
    scope: String,
    links: Links,
    fence: FenceHandle,
    addresses: AddressHandle,
    status: Arc<ArcSwap<NodeStatus>>,
    peers: SharedPeers,
    config: ConfigTree,
    failsafe_acks: FailsafeRecord,
    fencing_votes: VoteKeeper,
    dcs_progress: watch::Sender<Option<DcsProgress>>,
    known_cluster: watch::Sender<Option<Arc<KnownCluster>>>,
    protected: watch::Sender<Option<pgherd_kernel::Protected>>,
    vote_requests: early::VoteRequests,
    dcs_probe: early::DcsProbe,
    waiting: requests::Waiting,
    lasting: LastingRequests,
    /// The time of the next decision, and the task that waits for it.
    alarm: Option<(Instant, SpawnHandle)>,
    reason_log: ReasonLog,
    failover_log: FailoverLog,
    dcs_last_seen: pgherd_types::WallTime,
    dcs_survey: pgherd_types::DcsSurvey,
    done: Option<oneshot::Sender<()>>,
    unfit: Option<oneshot::Sender<Error>>,
    sent: Sent,
    /// The last command to the slot manager changes slots. Others only query them.
    changes_slots: bool,
    slot_log: SlotLog,
    sync_log: SyncLog,
    pooler_log: PoolerLog,
    shared_addresses: SharedAddresses,
    slow_network: SlowNetworkLog,
    metrics: Metrics,
}

pub struct CoordinatorParts {
    pub kernel: Node,
    /// What the previous agent persisted.
    pub records: Records,
    pub scope: String,
    pub links: Links,
    pub fence: FenceHandle,
    pub addresses: AddressHandle,
    pub status: Arc<ArcSwap<NodeStatus>>,
    /// Caches the members' certificate fingerprints.
    pub peers: SharedPeers,
    pub config: ConfigTree,
    /// Persists failsafe acknowledgements across agent restarts.
    pub failsafe_acks: FailsafeRecord,
    /// Persists the fencing vote across agent restarts.
    pub fencing_votes: VoteRecord,
    /// Persists how far the cluster's keys have advanced.
    pub dcs_progress: ProgressRecord,
    /// Persists the DCS in use and the other members.
    pub known_cluster: ClusterRecord,
    /// Persists how far synchronous standbys have confirmed the WAL.
    pub protected: ProtectedRecord,
    /// Persists operators' requests across agent restarts.
    pub requests: RequestRecords,
    pub recorded_requests: RecordedRequests,
    /// Notified when the shutdown is complete.
    pub done: oneshot::Sender<()>,
    /// Receives the reason if the agent must exit and leave PostgreSQL running.
    pub unfit: oneshot::Sender<Error>,
}

impl Coordinator {
    /// Needs a running actix system.
    pub fn new(mut parts: CoordinatorParts) -> Self {
        parts.kernel.reseed(random());
        let records = parts.records;
        Self {
            fencing_votes: VoteKeeper::start(parts.fencing_votes, records.fencing_vote.clone()),
            dcs_progress: parts.dcs_progress.keep(records.dcs_progress.clone()),
            known_cluster: parts.known_cluster.keep(records.known_cluster.clone()),
            protected: parts.protected.keep(records.protected),
            records,
            kernel: parts.kernel,
            scope: parts.scope,
            links: parts.links,
            fence: parts.fence,
            addresses: parts.addresses,
            status: parts.status,
            peers: parts.peers,
            config: parts.config,
            failsafe_acks: parts.failsafe_acks,
            vote_requests: early::VoteRequests::default(),
            dcs_probe: early::DcsProbe::default(),
            waiting: requests::Waiting::default(),
            lasting: LastingRequests::new(parts.requests, parts.recorded_requests),
            alarm: None,
            reason_log: ReasonLog::default(),
            failover_log: FailoverLog::default(),
            dcs_last_seen: pgherd_types::WallTime(0),
            dcs_survey: pgherd_types::DcsSurvey::default(),
            done: Some(parts.done),
            unfit: Some(parts.unfit),
            sent: Sent::default(),
            changes_slots: false,
            slot_log: SlotLog::default(),
            sync_log: SyncLog::default(),
            pooler_log: PoolerLog::default(),
            shared_addresses: SharedAddresses::default(),
            slow_network: SlowNetworkLog::default(),
            metrics: Metrics::default(),
        }
    }

    /// Steps the kernel with an observation.
    fn turn(&mut self, fact: Observation, ctx: &mut Context<Self>) {
        let (now, turn) = (pgherd_clock::now(), Stopwatch::start());
        self.before(&fact, now);
        // A changed `config` key applies to the decision that follows its read.
        let settings = match &fact {
            Observation::Cluster { cluster, read_at } if !self.kernel.is_outdated(*read_at) => {
                let me = self.kernel.me();
                self.config.observe(cluster, &me.name, &me.store)
            }
            _ => None,
        };
        let is_reconfigured = settings.is_some();
        let observations = once(fact).chain(settings.map(Observation::Settings));
        let ready = self.kernel.step(observations, now);
        if self.records.unmanaged.is_some() && ready.persist.unmanaged.is_none() {
            mailbox::send(&self.links.operator, OperatorCommand::ManageServer);
        }
        if is_reconfigured {
            self.links
                .configure(self.kernel.settings(), self.config.in_force().clone());
        }
        self.waiting.respond_when_published(&self.kernel);
        self.execute(ready, now, ctx);
        self.metrics.turned(turn.elapsed());
        self.resume_requests(ctx);
    }

    /// Steps the kernel without an observation.
    fn tick(&mut self, ctx: &mut Context<Self>) {
        let now = pgherd_clock::now();
        let ready = self.kernel.step(None, now);
        self.execute(ready, now, ctx);
    }

    fn execute(&mut self, ready: Ready, now: Now, ctx: &mut Context<Self>) {
        let Ready {
            persist,
            fence,
            desired,
            status,
            step_again_at,
            commands,
        } = ready;
        self.fencing_votes.keep(persist.fencing_vote.clone());
        if persist.dcs_progress != self.records.dcs_progress {
            self.dcs_progress.send_replace(persist.dcs_progress.clone());
        }
        if persist.known_cluster != self.records.known_cluster {
            self.known_cluster
                .send_replace(persist.known_cluster.clone());
        }
        if persist.protected != self.records.protected {
            self.protected.send_replace(persist.protected);
        }
        if persist.continues_without_standby != self.records.continues_without_standby {
            self.lasting
                .waiver_changed(persist.continues_without_standby);
        }
        self.fence.paused(persist.paused);
        self.fence
            .unmanaged(persist.unmanaged == Some(Unmanaged::Ever));
        self.fence.order(fence, persist.leader_grant);
        self.records = persist;
        self.maintain(desired);
        let was_handing_over = self.status.load().hands_over;
        self.publish(&status, now);
        if !was_handing_over
            && self.status.load().hands_over
            && let Some(warning) = self
                .kernel
                .me()
                .host
                .as_ref()
                .and_then(|it| it.unlogged_warning())
        {
            log::warn!("{warning}");
        }
        self.set_alarm(step_again_at, now.mono, ctx);
        for command in commands {
            self.dispatch(command, &status.reason, now, ctx);
        }
        self.respond_to_vote_requests();
        self.store_failover_summary(now.mono, ctx);
    }

    /// What an observation causes outside the kernel.
    fn before(&mut self, fact: &Observation, now: Now) {
        self.metrics.fact(fact, &self.kernel, now);
        if let Observation::Cluster { cluster, .. } = fact {
            self.peers.remember(cluster);
            crate::shared_settings::check(&self.kernel.me().name, cluster);
            crate::host_comparison::check(&self.kernel.me().name, cluster);
            if let Some(request) = cluster.manual().filter(|it| it.schedule.is_none()) {
                mailbox::send(
                    &self.links.monitor,
                    MonitorCommand::CheckHost(request.mod_revision),
                );
            }
            let order = crate::cache_keeper::order(cluster, &self.kernel.me().name, now.wall);
            mailbox::send(&self.links.monitor, MonitorCommand::Prewarm(order));
            self.shared_addresses.seen(cluster, &self.links.events);
        }
        match fact {
            Observation::Cluster { .. } | Observation::LeaseRenewed { .. } => {
                self.dcs_last_seen = now.wall
            }
            // Observe PostgreSQL again to pick up the change.
            Observation::SyncAligned { .. } => self.observe_postgres(),
            Observation::SlotsAligned {
                report: Some(_), ..
            } if self.changes_slots => self.observe_postgres(),
            Observation::OperationFinished { end, .. } => {
                self.lasting.operation_finished(&self.kernel, end);
                let Some(cause) = end.failure() else { return };
                let operation = self.kernel.operation();
                let what = match operation {
                    // Alerts on failed promotions must also fire when `pre_promote` fails.
                    Some(Operation::PrePromote) => "promote",
                    Some(operation) => operation.name(),
                    None => "operation",
                };
                let description = operation.map_or(what, Operation::description);
                log::error!("{description} failed: {cause}");
                self.links.events.send(EventInput::Happened(
                    "operation.failed",
                    json!({"operation": what, "why": cause}),
                ));
            }
            _ => {}
        }
    }

    fn observe_postgres(&self) {
        mailbox::send(&self.links.monitor, MonitorCommand::ObserveNow);
    }

    fn set_alarm(&mut self, at: Instant, now: Instant, ctx: &mut Context<Self>) {
        let at = at.max(now + Duration::from_millis(1));
        if let Some((set_for, task)) = self.alarm {
            if set_for == at {
                return;
            }
            ctx.cancel_future(task);
        }
        let alarm = pgherd_clock::sleep_until(at).into_actor(self);
        let task = ctx.spawn(alarm.map(|(), coordinator, ctx| {
            // actix still runs a cancelled future that is already due. If that forgot its
            // successor, both would keep setting alarms forever.
            coordinator.alarm.take_if(|(_, task)| *task == ctx.handle());
            coordinator.tick(ctx);
        }));
        self.alarm = Some((at, task));
    }

    fn exit(&mut self, exit: Exit, reason: &Reason) {
        match exit {
            Exit::Requested { bequeathed } => {
                self.fence.leave(bequeathed);
                if let Some(done) = self.done.take() {
                    let _ = done.send(());
                }
            }
            Exit::CannotManage => {
                if let Some(unfit) = self.unfit.take() {
                    let _ = unfit.send(self.kernel.message(reason));
                }
            }
        }
    }
}

/// Breaks ties between members. The kernel has no source of randomness.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}

impl Actor for Coordinator {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        self.watch_conditions(ctx);
        self.tick(ctx);
    }
}

/// Requests for a fresh WAL position arrive here.
impl Handler<ObserveNow> for Coordinator {
    type Result = ();
    fn handle(&mut self, _: ObserveNow, _: &mut Self::Context) {
        self.observe_postgres();
    }
}

impl Handler<PostgresObserved> for Coordinator {
    type Result = ();
    fn handle(&mut self, PostgresObserved(state): PostgresObserved, ctx: &mut Self::Context) {
        self.turn(Observation::Postgres(state), ctx);
        self.probe_dcs(ctx);
    }
}

/// The health of the DCS is only published. No decision depends on it.
impl Handler<DcsSurveyed> for Coordinator {
    type Result = ();
    fn handle(&mut self, DcsSurveyed(survey): DcsSurveyed, ctx: &mut Self::Context) {
        self.dcs_survey = survey;
        self.tick(ctx);
    }
}

impl Handler<LocalChanged> for Coordinator {
    type Result = ();
    fn handle(&mut self, changed: LocalChanged, ctx: &mut Self::Context) {
        self.turn(Observation::Tags(changed.tags), ctx);
        self.turn(Observation::SharedSettings(changed.shared_settings), ctx);
    }
}

macro_rules! facts {
    ($($message:ident => |$m:ident| $fact:expr;)*) => {$(
        impl Handler<$message> for Coordinator {
            type Result = ();
            fn handle(&mut self, $m: $message, ctx: &mut Self::Context) {
                self.turn($fact, ctx);
            }
        }
    )*};
}

facts! {
    ClusterObserved => |m| Observation::Cluster { cluster: m.cluster, read_at: m.read_at };
    DcsLost => |m| Observation::DcsLost { since: m.since };
    PostgresPromoted => |m| Observation::Promoted(m.0);
    HostChecked => |m| Observation::HostChecked(m.0);
    BackupReported => |m| Observation::BackupReported(m.0);
    UpgradeRecorded => |m| Observation::UpgradeRecorded(m.0);
    OperationFinished => |m| Observation::OperationFinished { id: m.id, end: m.end };
    PeersProbed => |m| Observation::Peers { round: m.round, reports: m.reports };
    SlotsAligned => |m| Observation::SlotsAligned { round: m.round, report: m.result.ok() };
    SyncAligned => |m| Observation::SyncAligned { round: m.round, ok: m.result.is_ok() };
    CertificatesChanged => |m| Observation::Certificates(m.0);
    PoolersChanged => |m| Observation::PoolerSettings(m.0);
    PoolersPaused => |m| Observation::PoolersPaused(m.0);
    PoolerProblemsChanged => |m| Observation::PoolerProblems(m.0);
    FailsafeAcksReceived => |m| Observation::FailsafeAcksReceived {
        round: m.round, requested_at: m.requested_at, refused: m.refused, positions: m.positions
    };
    WatchdogChecked => |m| Observation::WatchdogFailed(m.failed);
    VirtualIpsChanged => |m| Observation::VirtualIps(m.0);
    DisksChanged => |m| Observation::Disks(m.0);
    SettingsChanged => |m| Observation::Settings(m.0);
    ShutdownRequested => |_m| Observation::ShutdownRequested;
}
