//! The coordinator owns the kernel's view of the cluster, and is the only caller of the kernel in
//! production.
//!
//! Each message is a new observation. The coordinator adds it to the view, lets the kernel decide,
//! and checks the decision against the guarantees. Then it gives the fence its new deadline,
//! publishes the status and sends the commands that follow from the decision. It never waits for a
//! disk, for SQL or for HTTP: answers come back as new observations.

mod config;
mod dispatch;
mod early;
mod explain;
mod pooler_log;
mod publish;
mod requests;
mod shared_addresses;
mod slot_log;
mod slow_network;
mod sync_log;

pub use config::{ConfigTree, LocalPolicy};
pub use dispatch::Links;

use crate::address_keeper::AddressHandle;
use crate::fence_keeper::FenceHandle;
use crate::metrics::Metrics;
use crate::peer_client::SharedPeers;
use crate::pledge_record::{PledgeKeeper, PledgeRecord, Pledged};
use crate::promise_record::PromiseRecord;
use actix::prelude::*;
use arc_swap::ArcSwap;
use pgherd_clock::Stopwatch;
use pgherd_kernel::{Decision, Observation, Reason, Unmanaged, View, decide, invariants};
use pgherd_protocol::coordinator::*;
use pgherd_protocol::events::EventInput;
use pgherd_protocol::postgres_monitor::ObserveNow;
use pgherd_protocol::postgres_operator::{
    CloseDirectory, ManageServer, SetStandbyFeedback, SetSynchronizedStandbySlots,
};
use pgherd_types::{Instant, NodeStatus, Now};
use pooler_log::PoolerLog;
use serde_json::json;
use shared_addresses::SharedAddresses;
use slot_log::SlotLog;
use slow_network::SlowNetworkLog;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use sync_log::SyncLog;
use tokio::sync::oneshot;

/// Prefix of every status line in maintenance mode. Patroni's tools know it.
const PAUSE: &str = "PAUSE: ";

pub struct Coordinator {
    view: View,
    scope: String,
    key_prefix: String,
    links: Links,
    fence: FenceHandle,
    addresses: AddressHandle,
    status: Arc<ArcSwap<NodeStatus>>,
    peers: SharedPeers,
    config: ConfigTree,
    promises: PromiseRecord,
    pledges: PledgeKeeper,
    askers: early::Askers,
    etcd_look: early::EtcdLook,
    waiting: requests::Waiting,
    /// The time of the next decision, and the task that waits for it.
    alarm: Option<(Instant, SpawnHandle)>,
    last_logged: Option<(String, Instant)>,
    dcs_last_seen: pgherd_types::WallTime,
    dcs_survey: pgherd_types::DcsSurvey,
    done: Option<oneshot::Sender<()>>,
    unfit: Option<oneshot::Sender<String>>,
    forbids_primary: bool,
    leads_standbys: bool,
    standby_feedback: Option<SetStandbyFeedback>,
    synchronized_standby_slots: Option<SetSynchronizedStandbySlots>,
    slot_log: SlotLog,
    sync_log: SyncLog,
    pooler_log: PoolerLog,
    shared_addresses: SharedAddresses,
    slow_network: SlowNetworkLog,
    metrics: Metrics,
}

pub struct CoordinatorParts {
    pub view: View,
    pub scope: String,
    /// Prefix of the cluster's keys in etcd, for commands in messages: `/service/demo/`.
    pub key_prefix: String,
    pub links: Links,
    pub fence: FenceHandle,
    pub addresses: AddressHandle,
    pub status: Arc<ArcSwap<NodeStatus>>,
    /// Remembers the fingerprints of the members' certificates.
    pub peers: SharedPeers,
    pub config: ConfigTree,
    /// Keeps promises of the failsafe mode for the next agent.
    pub promises: PromiseRecord,
    /// Keeps the pledge of an early failover for the next agent.
    pub pledges: PledgeRecord,
    /// Notified when the shutdown is complete.
    pub done: oneshot::Sender<()>,
    /// Notified with the reason if this agent must end and leave PostgreSQL running.
    pub unfit: oneshot::Sender<String>,
}

impl Coordinator {
    /// Needs a running actix system.
    pub fn new(parts: CoordinatorParts) -> Self {
        let CoordinatorParts {
            view,
            scope,
            key_prefix,
            links,
            fence,
            addresses,
            status,
            peers,
            config,
            promises,
            pledges,
            done,
            unfit,
        } = parts;
        let pledges = PledgeKeeper::start(pledges, Pledged::of(&view.early));
        let dcs_last_seen = pgherd_types::WallTime(0);
        Self {
            view: View {
                random: random(),
                ..view
            },
            scope,
            key_prefix,
            links,
            fence,
            addresses,
            status,
            peers,
            config,
            promises,
            pledges,
            askers: early::Askers::default(),
            etcd_look: early::EtcdLook::default(),
            waiting: requests::Waiting::default(),
            alarm: None,
            last_logged: None,
            dcs_last_seen,
            dcs_survey: pgherd_types::DcsSurvey::default(),
            done: Some(done),
            unfit: Some(unfit),
            forbids_primary: false,
            leads_standbys: false,
            standby_feedback: None,
            synchronized_standby_slots: None,
            slot_log: SlotLog::default(),
            sync_log: SyncLog::default(),
            pooler_log: PoolerLog::default(),
            shared_addresses: SharedAddresses::default(),
            slow_network: SlowNetworkLog::default(),
            metrics: Metrics::default(),
        }
    }

    /// Adds an observation to the view, then decides.
    fn turn(&mut self, fact: Observation, ctx: &mut Context<Self>) {
        let (now, turn) = (pgherd_clock::now(), Stopwatch::start());
        self.before(&fact, now);
        // the next observation shows what has changed
        if matches!(fact, Observation::SyncAligned { .. }) || self.changed_slots(&fact) {
            crate::mailbox::send(&self.links.observe, ObserveNow);
        }
        let was_unmanaged = self.view.unmanaged.is_some();
        self.view.apply(fact, now);
        if was_unmanaged && self.view.unmanaged.is_none() {
            crate::mailbox::send(&self.links.manage, ManageServer);
        }
        self.waiting.answer_shown(&self.view);
        self.configure();
        self.act(now, ctx);
        self.metrics.turned(turn.elapsed());
    }

    /// True if this answer is about changed slots. The kernel also sends empty orders, only to
    /// learn the state of slots.
    fn changed_slots(&self, fact: &Observation) -> bool {
        let asked = self.view.asked.slots.as_ref().map(|(_, ask)| &ask.what);
        let changes =
            asked.is_some_and(|target| !(target.changes.is_empty() && target.claim.is_empty()));
        changes
            && matches!(
                fact,
                Observation::SlotsAligned {
                    report: Some(_),
                    ..
                }
            )
    }

    fn before(&mut self, fact: &Observation, now: Now) {
        self.metrics.fact(fact, &self.view, now);
        if let Observation::Cluster { cluster, .. } = fact {
            self.peers.remember(cluster);
            self.shared_addresses.seen(cluster, &self.links.events);
        }
        match fact {
            Observation::Cluster { .. } | Observation::LeaseRenewed { .. } => {
                self.dcs_last_seen = now.wall
            }
            Observation::OperationFinished { end, .. } => {
                let Some(why) = end.failure() else { return };
                let what = self
                    .view
                    .operation
                    .as_ref()
                    .map_or("operation", |running| running.operation.name());
                log::error!("{what} failed: {why}");
                self.links.events.send(EventInput::Happened(
                    "operation.failed",
                    json!({"operation": what, "why": why}),
                ));
            }
            _ => {}
        }
    }

    /// Applies a changed key `config` before the next decision.
    fn configure(&mut self) {
        let Some(cluster) = self.view.cluster.get().cloned() else {
            return;
        };
        if let Some(settings) = self.config.observe(&cluster) {
            self.links
                .configure(&settings, self.config.in_force().clone());
            self.view
                .apply(Observation::Settings(settings), pgherd_clock::now());
        }
    }

    fn act(&mut self, now: Now, ctx: &mut Context<Self>) {
        let decision = self.judged(decide(&self.view, now), now);
        self.metrics.decided(&decision);
        self.view.dispatched(&decision, now);
        self.pledges.keep(Pledged::of(&self.view.early));
        self.fence.paused(self.view.settings.pause);
        self.fence
            .unmanaged(self.view.unmanaged == Some(Unmanaged::Ever));
        self.fence
            .order(self.view.fence_order(now.mono), self.view.promise());
        self.addresses
            .order(self.view.address_claims(now.mono), self.view.settings.ttl);
        self.keep_out_primaries(now.mono);
        self.log_reason(&decision.reason, now.mono);
        self.publish(&decision, now);
        self.tend_poolers(now.mono);
        self.set_alarm(decision.decide_again_at, now.mono, ctx);
        self.dispatch(decision, now, ctx);
        self.answer_askers();
    }

    fn judged(&mut self, decision: Decision, now: Now) -> Decision {
        match invariants::check(&self.view, &decision, now) {
            Ok(()) => decision,
            Err(breach) => {
                self.metrics.breach();
                let (id, what) = (breach.id, &breach.what);
                log::error!(target: "critical", "a decision would break the guarantee {id} ({what}): pgherd does the safe thing instead");
                debug_assert!(false, "invariant {}: {}", breach.id, breach.what);
                invariants::safe_instead(&self.view, decision, &breach)
            }
        }
    }

    /// Without the leader key, no program may start a server here that takes writes.
    fn keep_out_primaries(&mut self, now: Instant) {
        let forbids = self.view.forbids_primary(now);
        if forbids && !self.forbids_primary {
            crate::mailbox::send(&self.links.close, CloseDirectory);
        }
        self.forbids_primary = forbids;
    }

    /// Logs the reason of the decision when it changes, and at least every `loop_wait`.
    fn log_reason(&mut self, reason: &Reason, now: Instant) {
        let text = self.message(reason);
        let subject = match reason {
            Reason::ShuttingDown { .. } => text.clone(), // each step is said
            _ => reason.id(),
        };
        let loop_wait = self.view.settings.loop_wait;
        if self
            .last_logged
            .as_ref()
            .is_some_and(|(last_logged, at)| *last_logged == subject && now.since(*at) < loop_wait)
        {
            return;
        }
        log::log!(severity(reason), "{text}");
        self.last_logged = Some((subject, now));
    }

    /// The text of a reason. The kernel does not know the prefix of the keys in etcd, so it is
    /// inserted here.
    fn message(&self, reason: &Reason) -> String {
        let text = reason
            .to_string()
            .replace("<namespace>/<scope>/", &self.key_prefix);
        let prefix = if self.view.settings.pause && !text.starts_with(PAUSE) {
            PAUSE
        } else {
            ""
        };
        format!("{prefix}{text}")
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
            coordinator.alarm = None;
            coordinator.act(pgherd_clock::now(), ctx);
        }));
        self.alarm = Some((at, task));
    }

    /// Ends the process: either the shutdown is complete, or this agent cannot manage the server.
    fn exit(&mut self, reason: &Reason) {
        if self.view.shutdown.is_some() {
            return self.finish();
        }
        if let Some(unfit) = self.unfit.take() {
            let _ = unfit.send(self.message(reason));
        }
    }

    fn finish(&mut self) {
        self.fence
            .leave(self.view.promise().filter(|_| self.view.settings.pause));
        if let Some(done) = self.done.take() {
            let _ = done.send(());
        }
    }
}

/// For choices between equal members. The kernel has no source of randomness.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}

fn severity(reason: &Reason) -> log::Level {
    match reason {
        Reason::Diverged(_)
        | Reason::ForeignData { .. }
        | Reason::NotAdopted { .. }
        | Reason::NameTaken { .. }
        | Reason::PeersUnreadable { .. }
        | Reason::DataUnusable { .. }
        | Reason::InitializeIsGarbage => log::Level::Error,
        Reason::FencedLeaseRanOut
        | Reason::FencedLockLost
        | Reason::FencedWithoutLock { .. }
        | Reason::OrphanedBackends
        | Reason::LeaderWithForeignInitialize { .. }
        | Reason::LeaderKeyWithoutMember { .. }
        | Reason::LeaderKeyWithoutLease { .. }
        | Reason::RemovingKeyWithoutLease
        | Reason::DcsNotAccessible
        | Reason::ServingUnmanaged
        | Reason::PrimaryHasNoAgent
        | Reason::LeaderHoldsWithoutDcs { .. }
        | Reason::TakingVanishedKeyAgain
        | Reason::TakingLapsedKeyAgain
        | Reason::ManualRequestCleared { done: false, .. }
        | Reason::HandoverGivenUp { .. }
        | Reason::RestartCalledOff { .. }
        | Reason::WatchdogUnusable
        | Reason::UnresponsiveMakesRoom
        | Reason::DiskHangs { .. }
        | Reason::DiskPreventsStart { .. }
        | Reason::DiskFailedAlone { .. }
        | Reason::NotStreaming { .. }
        | Reason::StartTimedOut
        | Reason::StartTimedOutAlone
        | Reason::StartFailedReleasing { .. }
        | Reason::WaitingBeforeRetry { .. }
        | Reason::TimelineBehind { .. } => log::Level::Warn,
        _ => log::Level::Info,
    }
}

impl Actor for Coordinator {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(crate::mailbox::MAILBOX_CAPACITY);
        self.act(pgherd_clock::now(), ctx);
    }
}

/// Requests for a fresh WAL position arrive here.
impl Handler<ObserveNow> for Coordinator {
    type Result = ();
    fn handle(&mut self, observe: ObserveNow, _: &mut Self::Context) {
        crate::mailbox::send(&self.links.observe, observe);
    }
}

impl Handler<PostgresObserved> for Coordinator {
    type Result = ();
    fn handle(&mut self, PostgresObserved(state): PostgresObserved, ctx: &mut Self::Context) {
        self.turn(Observation::Postgres(state), ctx);
        self.look_for_etcd(ctx);
    }
}

/// No decision depends on the state of etcd itself. It is only published.
impl Handler<DcsSurveyed> for Coordinator {
    type Result = ();
    fn handle(&mut self, DcsSurveyed(survey): DcsSurveyed, ctx: &mut Self::Context) {
        self.dcs_survey = survey;
        self.act(pgherd_clock::now(), ctx);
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
    OperationFinished => |m| Observation::OperationFinished { id: m.id, end: m.end };
    PeersProbed => |m| Observation::Peers { round: m.round, reports: m.reports };
    SlotsAligned => |m| Observation::SlotsAligned { round: m.round, report: m.result.ok() };
    SyncAligned => |m| Observation::SyncAligned { round: m.round, ok: m.result.is_ok() };
    LocalChanged => |m| Observation::Tags(m.tags);
    CertificatesChanged => |m| Observation::Certificates(m.0);
    PoolersChanged => |m| Observation::PoolerSettings(m.0);
    PoolersPaused => |m| Observation::PoolersPaused(m.0);
    FailsafeAsked => |m| Observation::FailsafeAsked {
        round: m.round, asked_at: m.asked_at, refused: m.refused, positions: m.positions
    };
    WatchdogChecked => |m| Observation::WatchdogFailed(m.failed);
    VirtualIpsChanged => |m| Observation::VirtualIps(m.0);
    DisksChanged => |m| Observation::Disks(m.0);
    SettingsChanged => |m| Observation::Settings(m.0);
    ShutdownRequested => |_m| Observation::ShutdownRequested;
}
