//! Creates the actors and connects them. No other file names all of them.
//!
//! Threads are assigned so that a blocked disk or query cannot delay a lease renewal or the fence:
//!
//! ```text
//! brain          coordinator, disk stall detection; never blocks
//! dcs            DCS watcher, peer prober, member survey, cluster requests; no disk I/O or SQL
//! postgres       monitor, operator, slot manager, sync manager, pooler and backup keepers
//! main           rotator
//! api            REST API
//! store          manager of the managed store, if there is one; started before the other actors
//! fence          stops PostgreSQL at the fence deadline
//! fence-target   finds the postmaster to fence in the data directory; may block forever
//! fence-record   writes the lease grant to disk for the next agent
//! virtual-ip     adds and removes virtual IP addresses, if any are configured
//! events         event log
//! disk-data      writes a probe file to the data volume; may block forever
//! disk-wal       the same for a separate WAL volume
//! backup         one for each access to the backup repository; may block forever
//! file-checks    checks the scripts that the configuration names; may block forever
//! outside        records the locations of WAL and tablespaces; may block forever
//! ```
//!
//! The periodic checks of the DCS, PostgreSQL and the disks are aligned with the lease renewal,
//! because wakeups account for most of the CPU time of an idle agent.

use crate::backup_keeper::BackupKeeper;
use crate::callbacks::{Announce, Callbacks};
use crate::cluster_record::ClusterRecord;
use crate::cluster_requests::{ClusterRequests, SharedDcs};
use crate::coordinator::{ConfigTree, Coordinator, CoordinatorParts, Links};
pub use crate::dcs_watcher::Refusal;
use crate::dcs_watcher::{DcsWatcher, WatcherOptions};
use crate::disk_keeper;
use crate::failsafe_record::FailsafeRecord;
use crate::last_lease::LastLease;
use crate::member_survey::MemberSurveyor;
pub use crate::peer_client::{PeerAccess, PeerLogin, Peers, SharedPeers};
use crate::peer_prober::PeerProber;
pub use crate::pooler_keeper::ChangePoolers;
use crate::pooler_keeper::{KeeperParts, PoolerKeeper};
use crate::postgres_monitor::PostgresMonitor;
use crate::postgres_operator::PostgresOperator;
use crate::progress_record::ProgressRecord;
use crate::protected_record::ProtectedRecord;
use crate::request_records::RequestRecords;
use crate::rotator::Rotator;
use crate::slot_manager::SlotManager;
use crate::start_up::Inherited;
use crate::sync_manager::SyncManager;
use crate::vote_record::VoteRecord;
use actix::prelude::*;
use actix::{Context, Handler, Message};
use arc_swap::ArcSwap;
use pgherd_clock::Cadence;
use pgherd_dcs::DcsOptions;
pub use pgherd_kernel::{Me, Unmanaged};
use pgherd_kernel::{Node, RecordedVote, Records, Startup};
use pgherd_managed_store::Link;
use pgherd_messages::api_requests::Requests;
use pgherd_messages::backup_keeper::FinishBackups;
use pgherd_messages::callbacks::FinishCallbacks;
use pgherd_messages::coordinator::{
    CertificatesChanged, LocalChanged, PoolersChanged, ShutdownRequested,
};
use pgherd_messages::dcs_watcher::ChangeTimes;
use pgherd_messages::events::EventSink;
use pgherd_messages::pooler_keeper::{FinishPoolers, TendPoolers};
use pgherd_messages::postgres_operator::OperatorCommand;
use pgherd_messages::rotator::RotatorCommand;
use pgherd_node_config::Source;
use pgherd_pgbouncer::PgbouncerOptions;
use pgherd_postgres::{Observer, Postgres};
use pgherd_types::{Error, LeaseId, LocalPolicy, NodeStatus, Settings};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

pub struct NodeParts {
    pub me: Me,
    pub scope: String,
    /// The configuration file, which a rotation rewrites.
    pub source: Source,
    /// `None` with an external DCS.
    pub store: Option<Link>,
    pub dcs: DcsOptions,
    pub postgres: Arc<Postgres>,
    pub pgbouncer: PgbouncerOptions,
    /// The pgherd binary, for helper processes.
    pub program: PathBuf,
    pub inherited: Inherited,
    /// The lease of the leader key that an earlier agent left.
    pub led_under: Option<LeaseId>,
    /// That lease is unknown, because the DCS was unreachable at startup.
    pub may_inherit_lock: bool,
    pub last_lease: Option<LastLease>,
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
    /// Receives the fingerprints of the certificates that the REST API may present.
    pub certificates: Recipient<CertificatesChanged>,
    /// Receives the request to shut down.
    pub shutdown: Recipient<ShutdownRequested>,
    /// Resolves when the shutdown is complete.
    pub done: oneshot::Receiver<()>,
    /// Resolves with the reason if the agent must exit because it cannot manage PostgreSQL.
    pub unfit: oneshot::Receiver<Error>,
    /// Resolves if the agent must exit because of rejected DCS credentials or a duplicate name.
    pub refused: oneshot::Receiver<Refusal>,
    /// Resolves with the receiver of requests to reload PostgreSQL's configuration.
    pub reload_config: oneshot::Receiver<Recipient<OperatorCommand>>,
    /// Receivers of requests from the REST API.
    pub requests: Requests,
    /// Waits for the user's scripts after the shutdown.
    pub finish_callbacks: Recipient<FinishCallbacks>,
    /// Resumes all PgBouncers after the shutdown.
    pub finish_poolers: Recipient<FinishPoolers>,
    pub finish_backups: Option<Recipient<FinishBackups>>,
    pub pgbouncer: PgbouncerRecipients,
    pub rotator: Recipient<RotatorCommand>,
    pub threads: Vec<Arbiter>,
}

/// Receive changes of the section `pgbouncer`.
pub struct PgbouncerRecipients {
    pub keeper: Recipient<ChangePoolers>,
    pub coordinator: Recipient<PoolersChanged>,
}

/// Each observation of PostgreSQL reads files on blocking threads. Respawning them every
/// `loop_wait` would account for much of an idle agent's CPU time.
const FILE_READER_KEEP_ALIVE: Duration = Duration::from_secs(60);

/// The actor as the recipient of one of its messages.
fn to<A, M>(actor: &Addr<A>) -> Recipient<M>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: Message<Result: Send> + Send + 'static,
{
    actor.clone().recipient()
}

/// A thread for actors.
fn thread() -> Arbiter {
    Arbiter::with_tokio_rt(|| {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_keep_alive(FILE_READER_KEEP_ALIVE)
            .build()
            .expect("could not create a Tokio runtime")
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
    let server = parts.postgres.clone();
    let cluster_requests = ClusterRequests::start_in_arbiter(&dcs_thread, move |_| {
        ClusterRequests::new(status, shared_dcs, peers).with_server(server)
    });
    let peers = parts.peers.clone();
    let surveyor = MemberSurveyor::start_in_arbiter(&dcs_thread, |_| MemberSurveyor::new(peers));
    let server = parts.postgres.clone();
    let callbacks = Callbacks::start_in_arbiter(&postgres_thread, move |_| Callbacks::new(server));
    let finish_callbacks = to(&callbacks);
    let coordinator_known = Arc::new(OnceLock::new());
    let keeper = KeeperParts {
        options: parts.pgbouncer.clone(),
        program: parts.program.clone(),
        state_dir: parts.postgres.state_dir().path().to_owned(),
        coordinator: coordinator_known.clone(),
    };
    let poolers = PoolerKeeper::start_in_arbiter(&postgres_thread, |_| PoolerKeeper::new(keeper));
    let rotator = Rotator::new(
        parts.source.clone(),
        parts.status.clone(),
        parts.postgres.clone(),
        parts.store.clone(),
    )
    .start();
    let rotate = to(&rotator);
    let (tend_poolers, finish_poolers) = (to(&poolers), to(&poolers));
    let (server, status, events) = (
        parts.postgres.clone(),
        parts.status.clone(),
        parts.events.clone(),
    );
    let coordinator = Coordinator::start_in_arbiter(&brain.handle(), move |ctx| {
        let config = ConfigTree::new(&parts.bootstrap_dcs, parts.policy);
        let settings = config.settings();
        let threads = (&dcs_thread, &postgres_thread);
        let _ = coordinator_known.set((ctx.address().recipient(), ctx.address().recipient()));
        let links = links(
            &parts,
            &settings,
            ctx.address(),
            (operator_known, refuses),
            callbacks,
            (tend_poolers, rotate),
            threads,
        );
        let _ = dcs_access.set(links.dcs.clone());
        parts
            .inherited
            .fence
            .report_watchdog_to(ctx.address().recipient());
        parts
            .inherited
            .addresses
            .report_to(ctx.address().recipient());
        let state_dir = parts.postgres.state_dir().path();
        let (failsafe_acks, fencing_votes) =
            (FailsafeRecord::new(state_dir), VoteRecord::new(state_dir));
        let dcs_progress = ProgressRecord::new(state_dir);
        let known_cluster = ClusterRecord::new(state_dir);
        let (progress, dcs_location) = (dcs_progress.read(), parts.dcs.location());
        let protected = ProtectedRecord::new(state_dir);
        let requests = RequestRecords::new(state_dir, &parts.postgres.options().data_dir);
        let records = Records {
            leader_grant: parts.inherited.leader_grant,
            paused: parts.inherited.paused,
            unmanaged: parts.inherited.unmanaged,
            continues_without_standby: requests.continues_without_standby(),
            fencing_vote: match parts.me.early_failover {
                true => fencing_votes.read(),
                false => RecordedVote::Nothing, // the vote could be neither used nor withdrawn
            },
            failsafe_acks: failsafe_acks.read(),
            known_cluster: known_cluster.read(progress.as_ref(), &dcs_location),
            dcs_progress: progress,
            protected: protected.read(),
        };
        let startup = Startup {
            me: Me {
                store: parts.dcs.description(),
                dcs_location,
                ..parts.me
            },
            settings,
            poolers: parts.pgbouncer.settings,
            records: records.clone(),
            ..Startup::default()
        };
        let kernel = Node::new(startup, pgherd_clock::boottime());
        // `write` logs its errors, and a remaining old record holds the same acknowledgement.
        let _ = failsafe_acks.write(kernel.failsafe_acks());
        Coordinator::new(CoordinatorParts {
            kernel,
            records,
            failsafe_acks,
            fencing_votes,
            dcs_progress,
            known_cluster,
            protected,
            recorded_requests: requests.read(),
            requests,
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
    if server.options().backup.is_none() {
        crate::backlog_keeper::start(&server, &status);
    }
    let backups = server.options().backup.is_some().then(|| {
        let reported = to(&coordinator);
        BackupKeeper::start_in_arbiter(&postgres.handle(), |_| {
            BackupKeeper::new(server, status, reported, events)
        })
    });
    let requests = Requests {
        backups: backups.as_ref().map(to),
        backup: backups.as_ref().map(to),
        failover: Some(to(&cluster_requests)),
        cancel_switchover: Some(to(&cluster_requests)),
        paused: Some(to(&cluster_requests)),
        cluster_operation: Some(to(&cluster_requests)),
        bundle: Some(to(&cluster_requests)),
        config: Some(to(&cluster_requests)),
        overrides: Some(to(&cluster_requests)),
        survey: Some(to(&surveyor)),
        observe: Some(to(&coordinator)),
        explain: Some(to(&coordinator)),
        node_request: Some(to(&coordinator)),
        failsafe: Some(to(&coordinator)),
        reach: Some(to(&coordinator)),
        fencing_vote: Some(to(&coordinator)),
        ..Requests::default()
    };
    let (local, threads) = (to(&coordinator), vec![brain, dcs, postgres]);
    let certificates = to(&coordinator);
    let pgbouncer = PgbouncerRecipients {
        keeper: poolers.recipient(),
        coordinator: to(&coordinator),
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
        finish_backups: backups.as_ref().map(to),
        pgbouncer,
        rotator: rotator.recipient(),
        threads,
    }
}

fn links(
    parts: &NodeParts,
    settings: &Settings,
    coordinator: Addr<Coordinator>,
    (operator_known, refuses): (
        oneshot::Sender<Recipient<OperatorCommand>>,
        oneshot::Sender<Refusal>,
    ),
    callbacks: Addr<Callbacks>,
    (poolers, rotator): (Recipient<TendPoolers>, Recipient<RotatorCommand>),
    (dcs_thread, postgres_thread): (&ArbiterHandle, &ArbiterHandle),
) -> Links {
    let Settings {
        ttl,
        loop_wait,
        retry_timeout,
        ..
    } = *settings;
    let options = WatcherOptions {
        dcs: parts.dcs.clone(),
        times: ChangeTimes {
            ttl,
            loop_wait,
            retry_timeout,
        },
        adopt_lease: parts.inherited.take_lease_over(parts.led_under),
        last_lease: parts.last_lease.clone(),
        adopt_lock_at: parts.may_inherit_lock.then(|| parts.me.api_url.clone()),
    };
    let (observed, lost) = (to(&coordinator), to(&coordinator));
    let (probed, agreed) = (to(&coordinator), to(&coordinator));
    let (surveyed, early) = (to(&coordinator), to(&coordinator));
    let cadence = Cadence::default();
    disk_keeper::start(
        &parts.postgres,
        parts.status.clone(),
        cadence.clone(),
        to(&coordinator),
    );
    let (me, renewals) = (parts.me.clone(), cadence.clone());
    let watcher = DcsWatcher::start_in_arbiter(dcs_thread, move |_| {
        DcsWatcher::new(&options, observed, lost)
            .in_cadence(renewals)
            .with_listeners(&me, surveyed, refuses)
    });
    let (peers, store) = (parts.peers.clone(), parts.dcs.description());
    let prober = PeerProber::start_in_arbiter(dcs_thread, move |_| {
        PeerProber::new(probed, agreed, early, peers, store)
    });

    let server = || parts.postgres.clone();
    let (observed_by_monitor, observed_by_operator) = (to(&coordinator), to(&coordinator));
    let (finished, aligned) = (to(&coordinator), to(&coordinator));
    let (recorded, peers) = (to(&coordinator), parts.peers.clone());
    let host_checked = to(&coordinator);
    let (promoted, sync_aligned) = (to(&coordinator), coordinator.recipient());
    let observer = Arc::new(Observer::new(server()));
    let (one, two, three, four) = (observer.clone(), observer, server(), server());
    let monitor = PostgresMonitor::start_in_arbiter(postgres_thread, move |_| {
        PostgresMonitor::new(one, observed_by_monitor, loop_wait)
            .in_cadence(cadence)
            .with_host_check(host_checked)
    });
    let (guarded, watchdog) = (
        parts.inherited.fence.guarded(),
        parts.inherited.fence.watchdog_gate(),
    );
    let reloaded = to(&callbacks);
    let operator = PostgresOperator::start_in_arbiter(postgres_thread, move |_| {
        PostgresOperator::new(two, observed_by_operator, finished)
            .guarded_by(guarded)
            .watched_by(watchdog)
            .report_promotions_to(promoted)
            .report_reloads_to(reloaded)
            .report_upgrades_to(recorded, peers)
    });
    // Fails only if the node is already shutting down.
    let _ = operator_known.send(to(&operator));
    let slots =
        SlotManager::start_in_arbiter(postgres_thread, move |_| SlotManager::new(three, aligned));
    let sync = SyncManager::start_in_arbiter(postgres_thread, move |_| {
        SyncManager::new(four, sync_aligned)
    });
    Links {
        dcs: watcher.recipient(),
        prober: prober.recipient(),
        monitor: monitor.recipient(),
        operator: operator.recipient(),
        slots: slots.recipient(),
        sync: sync.recipient(),
        poolers,
        rotator,
        callbacks: Announce::new(callbacks.recipient()),
        events: parts.events.clone(),
    }
}
