//! Makes all actors and ties them together: the only file that names every one of them.

use crate::callbacks::{Announce, Callbacks};
use crate::cluster_requests::{ClusterRequests, DcsAccess, SharedDcs};
pub use crate::coordinator::LocalPolicy;
use crate::coordinator::{ConfigTree, Coordinator, CoordinatorParts, Links};
pub use crate::dcs_watcher::Refusal;
use crate::dcs_watcher::{DcsWatcher, WatcherOptions};
use crate::disk_keeper;
pub use crate::peer_client::{PeerAccess, PeerLogin, Peers, SharedPeers};
use crate::peer_prober::PeerProber;
use crate::pledge_record::{PledgeRecord, Pledged};
pub use crate::pooler_keeper::ChangePoolers;
use crate::pooler_keeper::{KeeperParts, PoolerKeeper};
use crate::postgres_monitor::PostgresMonitor;
use crate::postgres_operator::PostgresOperator;
use crate::promise_record::PromiseRecord;
use crate::slot_manager::SlotManager;
use crate::start_up::Inherited;
use crate::sync_manager::SyncManager;
use actix::prelude::*;
use arc_swap::ArcSwap;
use pgherd_clock::Cadence;
use pgherd_dcs::{EtcdOptions, Layout};
use pgherd_kernel::View;
use pgherd_kernel::poolers::PoolerMemory;
pub use pgherd_kernel::{Me, Unmanaged};
use pgherd_pgbouncer::PgbouncerOptions;
use pgherd_postgres::Postgres;
use pgherd_protocol::callbacks::FinishCallbacks;
use pgherd_protocol::cluster_requests::{
    AskWhetherPaused, RequestCancelSwitchover, RequestConfig, RequestFailover,
};
use pgherd_protocol::coordinator::{
    CertificatesChanged, LocalChanged, PoolersChanged, RequestFailsafe, RequestNodeOperation,
    RequestPledge, RequestReach, ShutdownRequested,
};
use pgherd_protocol::dcs_watcher::ChangeTimes;
use pgherd_protocol::events::EventSink;
use pgherd_protocol::explain::RequestExplanation;
use pgherd_protocol::pooler_keeper::{FinishPoolers, TendPoolers};
use pgherd_protocol::postgres_monitor::ObserveNow;
use pgherd_protocol::postgres_operator::ReloadConfig;
use pgherd_types::{LeaseId, NodeStatus, Settings};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

pub struct NodeParts {
    pub me: Me,
    pub scope: String,
    /// Where etcd is.
    pub etcd: EtcdOptions,
    pub postgres: Arc<Postgres>,
    pub pgbouncer: PgbouncerOptions,
    /// This program, which also runs beside the agent.
    pub program: PathBuf,
    pub inherited: Inherited,
    /// The lease of the leader key that an earlier agent left.
    pub led_under: Option<LeaseId>,
    /// The dynamic configuration until the key `config` is read, as JSON text: the cached one, or
    /// `bootstrap.dcs`.
    pub bootstrap_dcs: String,
    pub policy: LocalPolicy,
    pub peers: SharedPeers,
    pub status: Arc<ArcSwap<NodeStatus>>,
    pub events: EventSink,
}

/// A running node.
pub struct RunningNode {
    /// Receives changes of the local configuration.
    pub local: Recipient<LocalChanged>,
    /// Receives the fingerprints of the certificates that the REST API may show.
    pub certificates: Recipient<CertificatesChanged>,
    /// Receives the request to shut down.
    pub shutdown: Recipient<ShutdownRequested>,
    /// Resolves when the shutdown is complete.
    pub done: oneshot::Receiver<()>,
    /// Resolves with the reason if this agent must end because it cannot manage PostgreSQL.
    pub unfit: oneshot::Receiver<String>,
    /// Resolves with the reason if this agent must end.
    pub refused: oneshot::Receiver<Refusal>,
    /// Resolves with the receiver of requests to reload PostgreSQL's configuration.
    pub reload_config: oneshot::Receiver<Recipient<ReloadConfig>>,
    /// Receivers of requests from the REST API.
    pub requests: NodeRequests,
    /// Waits for the user's scripts after the shutdown.
    pub finish_callbacks: Recipient<FinishCallbacks>,
    /// Lets all PgBouncers go on after the shutdown.
    pub finish_poolers: Recipient<FinishPoolers>,
    pub pgbouncer: PgbouncerRecipients,
    pub threads: Vec<Arbiter>,
}

/// Receive changes of the section `pgbouncer`.
pub struct PgbouncerRecipients {
    pub keeper: Recipient<ChangePoolers>,
    pub coordinator: Recipient<PoolersChanged>,
}

/// The receiver of each kind of request.
pub struct NodeRequests {
    /// Switchover and failover.
    pub failover: Recipient<RequestFailover>,
    /// The end of a scheduled switchover.
    pub cancel_switchover: Recipient<RequestCancelSwitchover>,
    /// Is maintenance mode on?
    pub paused: Recipient<AskWhetherPaused>,
    pub config: Recipient<RequestConfig>,
    /// A look at PostgreSQL.
    pub observe: Recipient<ObserveNow>,
    /// Restart and new copy.
    pub node_request: Option<Recipient<RequestNodeOperation>>,
    pub explain: Recipient<RequestExplanation>,
    /// May a primary go on without the DCS?
    pub failsafe: Option<Recipient<RequestFailsafe>>,
    /// Does the leader answer this node?
    pub reach: Recipient<RequestReach>,
    /// May another member lead before the lease of the present leader expires?
    pub pledge: Recipient<RequestPledge>,
}

/// Each observation of PostgreSQL reads files on threads of their own. Started anew every `loop_wait`, they would cost an idle agent a good
/// part of its processor time.
const FILE_READERS_STAY: Duration = Duration::from_secs(60);

/// A thread for actors.
fn thread() -> Arbiter {
    Arbiter::with_tokio_rt(|| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_keep_alive(FILE_READERS_STAY)
            .build()
            .expect("the runtime of a thread can be made")
    })
}

/// Starts all actors. Needs a running actix system.
pub fn start(parts: NodeParts) -> RunningNode {
    let (brain, dcs, postgres) = (thread(), thread(), thread());
    let (dcs_thread, postgres_thread) = (dcs.handle(), postgres.handle());
    let (left, done) = oneshot::channel();
    let (gives_up, unfit) = oneshot::channel();
    let (operator_known, reload_config) = oneshot::channel();
    let (refuses, refused) = oneshot::channel();
    let (dcs_access, status) = (SharedDcs::default(), parts.status.clone());
    let shared_dcs = dcs_access.clone();
    let peers = parts.peers.clone();
    let cluster_requests = ClusterRequests::start_in_arbiter(&dcs_thread, move |_| {
        ClusterRequests::new(status, shared_dcs, peers)
    });
    let server = parts.postgres.clone();
    let callbacks = Callbacks::start_in_arbiter(&postgres_thread, move |_| Callbacks::new(server));
    let finish_callbacks = callbacks.clone().recipient();
    let coordinator_known = Arc::new(OnceLock::new());
    let keeper = KeeperParts {
        options: parts.pgbouncer.clone(),
        program: parts.program.clone(),
        state_dir: parts.postgres.state_dir().path().to_owned(),
        coordinator: coordinator_known.clone(),
    };
    let poolers = PoolerKeeper::start_in_arbiter(&postgres_thread, |_| PoolerKeeper::new(keeper));
    let (tend_poolers, finish_poolers) = (poolers.clone().recipient(), poolers.clone().recipient());
    let coordinator = Coordinator::start_in_arbiter(&brain.handle(), move |ctx| {
        let config = ConfigTree::new(&parts.bootstrap_dcs, parts.policy);
        let settings = config.settings();
        // maintenance mode stays as it was until the key `config` is read
        let settings = Settings {
            pause: settings.pause || parts.inherited.paused,
            ..settings
        };
        let threads = (&dcs_thread, &postgres_thread);
        let _ = coordinator_known.set(ctx.address().recipient());
        let links = links(
            &parts,
            &settings,
            ctx.address(),
            (operator_known, refuses),
            callbacks,
            tend_poolers,
            threads,
        );
        let _ = dcs_access.set(DcsAccess {
            write: links.write.clone(),
            read: links.read.clone(),
        });
        parts
            .inherited
            .fence
            .report_watchdog_to(ctx.address().recipient());
        parts
            .inherited
            .addresses
            .report_to(ctx.address().recipient());
        let fresh = View::new(
            parts.me,
            settings,
            parts.inherited.promise,
            pgherd_clock::boottime(),
        );
        let promises = PromiseRecord::new(parts.postgres.state_dir().path());
        let promised = promises.read().unwrap_or_else(|| fresh.promises.clone());
        // errors are logged there, and an old record has the same promise
        let _ = promises.write(&promised);
        let pledges = PledgeRecord::new(parts.postgres.state_dir().path());
        let pledged = match fresh.me.early_failover {
            true => pledges.read(),
            false => Pledged::Nothing, // nobody could take over by it, and it could not be taken back
        };
        Coordinator::new(CoordinatorParts {
            view: View {
                unmanaged: parts.inherited.unmanaged,
                promises: promised,
                poolers: PoolerMemory {
                    settings: parts.pgbouncer.settings,
                    ..PoolerMemory::default()
                },
                early: pledged.remembered(pgherd_clock::boottime()),
                ..fresh
            },
            promises,
            pledges,
            key_prefix: Layout::new(&parts.etcd.namespace, &parts.scope, parts.etcd.member)
                .prefix()
                .to_owned(),
            scope: parts.scope,
            links,
            fence: parts.inherited.fence,
            addresses: parts.inherited.addresses,
            status: parts.status,
            peers: parts.peers,
            config,
            done: left,
            unfit: gives_up,
        })
    });
    let requests = NodeRequests {
        failover: cluster_requests.clone().recipient(),
        cancel_switchover: cluster_requests.clone().recipient(),
        paused: cluster_requests.clone().recipient(),
        config: cluster_requests.recipient(),
        observe: coordinator.clone().recipient(),
        explain: coordinator.clone().recipient(),
        node_request: Some(coordinator.clone().recipient()),
        failsafe: Some(coordinator.clone().recipient()),
        reach: coordinator.clone().recipient(),
        pledge: coordinator.clone().recipient(),
    };
    let (local, threads) = (coordinator.clone().recipient(), vec![brain, dcs, postgres]);
    let certificates = coordinator.clone().recipient();
    let pgbouncer = PgbouncerRecipients {
        keeper: poolers.recipient(),
        coordinator: coordinator.clone().recipient(),
    };
    let shutdown = coordinator.recipient();
    RunningNode {
        local,
        certificates,
        shutdown,
        done,
        unfit,
        refused,
        reload_config,
        requests,
        finish_callbacks,
        finish_poolers,
        pgbouncer,
        threads,
    }
}

fn links(
    parts: &NodeParts,
    settings: &Settings,
    coordinator: Addr<Coordinator>,
    (operator_known, refuses): (
        oneshot::Sender<Recipient<ReloadConfig>>,
        oneshot::Sender<Refusal>,
    ),
    callbacks: Addr<Callbacks>,
    poolers: Recipient<TendPoolers>,
    (dcs_thread, postgres_thread): (&ArbiterHandle, &ArbiterHandle),
) -> Links {
    let Settings {
        ttl,
        loop_wait,
        retry_timeout,
        ..
    } = *settings;
    let options = WatcherOptions {
        etcd: parts.etcd.clone(),
        times: ChangeTimes {
            ttl,
            loop_wait,
            retry_timeout,
        },
        adopt_lease: parts.inherited.take_lease_over(parts.led_under),
    };
    let (observed, lost) = (
        coordinator.clone().recipient(),
        coordinator.clone().recipient(),
    );
    let (probed, agreed) = (
        coordinator.clone().recipient(),
        coordinator.clone().recipient(),
    );
    let (surveyed, early) = (
        coordinator.clone().recipient(),
        coordinator.clone().recipient(),
    );
    let cadence = Cadence::default();
    disk_keeper::start(
        &parts.postgres,
        parts.status.clone(),
        cadence.clone(),
        coordinator.clone().recipient(),
    );
    let (me, renewals) = (parts.me.clone(), cadence.clone());
    let watcher = DcsWatcher::start_in_arbiter(dcs_thread, move |_| {
        DcsWatcher::new(&options, observed, lost)
            .in_cadence(renewals)
            .telling(&me, surveyed, refuses)
    });
    let peers = parts.peers.clone();
    let prober = PeerProber::start_in_arbiter(dcs_thread, move |_| {
        PeerProber::new(probed, agreed, early, peers)
    });

    let server = || parts.postgres.clone();
    let (looked, looked_after) = (
        coordinator.clone().recipient(),
        coordinator.clone().recipient(),
    );
    let (finished, aligned) = (
        coordinator.clone().recipient(),
        coordinator.clone().recipient(),
    );
    let (promoted, sync_aligned) = (coordinator.clone().recipient(), coordinator.recipient());
    let (one, two, three, four) = (server(), server(), server(), server());
    let monitor = PostgresMonitor::start_in_arbiter(postgres_thread, move |_| {
        PostgresMonitor::new(one, looked, loop_wait).in_cadence(cadence)
    });
    let (guarded, watchdog) = (
        parts.inherited.fence.guarded(),
        parts.inherited.fence.watchdog_gate(),
    );
    let reloaded = callbacks.clone().recipient();
    let operator = PostgresOperator::start_in_arbiter(postgres_thread, move |_| {
        PostgresOperator::new(two, looked_after, finished)
            .guarded_by(guarded)
            .watched_by(watchdog)
            .telling_promotions(promoted)
            .telling_reloads(reloaded)
    });
    // Fails only if the node is already shutting down.
    let _ = operator_known.send(operator.clone().recipient());
    let slots =
        SlotManager::start_in_arbiter(postgres_thread, move |_| SlotManager::new(three, aligned));
    let sync = SyncManager::start_in_arbiter(postgres_thread, move |_| {
        SyncManager::new(four, sync_aligned)
    });
    Links {
        renew: watcher.clone().recipient(),
        acquire: watcher.clone().recipient(),
        release: watcher.clone().recipient(),
        write: watcher.clone().recipient(),
        read: watcher.clone().recipient(),
        times: watcher.clone().recipient(),
        take_over: watcher.clone().recipient(),
        repeat_sync: watcher.recipient(),
        probe: prober.clone().recipient(),
        failsafe: prober.clone().recipient(),
        contact: prober.clone().recipient(),
        ask_members: prober.clone().recipient(),
        ask_for_pledges: prober.recipient(),
        observe: monitor.clone().recipient(),
        schedule: monitor.recipient(),
        start: operator.clone().recipient(),
        cancel: operator.clone().recipient(),
        extend: operator.clone().recipient(),
        config: operator.clone().recipient(),
        manage: operator.clone().recipient(),
        lead_standby_cluster: operator.clone().recipient(),
        standby_feedback: operator.clone().recipient(),
        close: operator.clone().recipient(),
        synchronized_standby_slots: operator.clone().recipient(),
        prepare_restart: operator.clone().recipient(),
        prepare_stop: operator.clone().recipient(),
        connect: operator.recipient(),
        slots: slots.recipient(),
        sync: sync.recipient(),
        poolers,
        callbacks: Announce::new(callbacks.recipient()),
        events: parts.events.clone(),
    }
}
