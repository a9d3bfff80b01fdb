//! Starts a node: converts the configuration into each package's options and starts the components.
//!
//! The order matters: PostgreSQL must never accept writes on this node without a fence.

mod binaries;
mod bootstrap_source;
mod file_checks;
mod mounts;
mod owed_restart;
mod pod;
mod prepared;
mod rehearsal;
mod signals;
mod store;
mod witness;

pub use crate::options::postgres as postgres_options;
pub use crate::tls::api_fingerprint;
pub use mounts::check as check_mounts;
pub use rehearsal::{check_etcd_binary, check_listen_address, dry_run, dry_run_witness};

use crate::settings_owner::{ApiRecipients, PublishedCertificates, SettingsOwner};
use crate::stand_in_link::{self, StandInSettings};
use crate::tls::Certificates;
use crate::{options, reaper, service_manager, tls};
use actix::Actor;
use arc_swap::ArcSwap;
use pgherd_actors::events::run_webhook;
use pgherd_actors::fence_keeper::Watch;
use pgherd_actors::last_lease::LastLease;
use pgherd_actors::name_check::{Admitted, Newcomer};
use pgherd_actors::wiring::{self, NodeParts, Peers, Refusal, RunningNode, SharedPeers, Unmanaged};
use pgherd_actors::{peer_access, start_up, store_manager};
use pgherd_dcs::DcsOptions;
use pgherd_managed_store::{Link, Supervisor};
use pgherd_messages::backup_keeper::FinishBackups;
use pgherd_messages::callbacks::FinishCallbacks;
use pgherd_messages::coordinator::ShutdownRequested;
use pgherd_messages::events::EventFeed;
use pgherd_messages::node::ReloadRequested;
use pgherd_messages::pooler_keeper::FinishPoolers;
use pgherd_messages::rotator::RotatorCommand;
use pgherd_node_config::dcs::Dcs;
use pgherd_node_config::{NodeSettings, Source, WitnessSettings};
use pgherd_postgres::{Postgres, PostgresOptions, cached_dynamic, open_directory_at_exit};
use pgherd_postmaster::find_postmaster;
use pgherd_process::task;
use pgherd_types::{NodeStatus, Result, ResultExt, StoreDescription};
use pgherd_watchdog::Watchdog;
use pgherd_web::{ApiServer, Requests, SharedRequests, StopServing};
use prepared::{Prepared, PreparedWebhook};
use signals::Signals;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Helper processes run the same binary as the agent, even if the file has since been replaced.
const THIS_PROGRAM: &str = "/proc/self/exe";
/// Time allowed for the guard process to exit after a graceful shutdown.
const GUARD_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for resuming PgBouncer after PostgreSQL has stopped and the leader lock is
/// released.
const POOLERS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the removal of virtual IP addresses may delay shutdown.
const ADDRESS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long callback scripts may continue after PostgreSQL has stopped and the leader lock is
/// released.
const SCRIPTS_TIMEOUT: Duration = Duration::from_secs(30);

/// After a graceful shutdown of the leader, its API keeps reporting for this long that it is no
/// longer the primary. Many load balancers check once per second.
const API_LINGER_TIME: Duration = Duration::from_millis(1200);

/// Returns when the node has shut down.
pub fn run(source: Source, settings: NodeSettings) -> ExitCode {
    exit_code(prepare_and_serve(source, settings))
}

/// Returns when the witness has shut down.
pub fn run_witness(source: &Source, settings: WitnessSettings) -> Result<()> {
    let member = &settings.member;
    mounts::check_witness(member)?;
    pgherd_managed_store::relocate(member, store::default_witness_directory(member).as_deref())
        .context("store")?;
    witness::run(source, settings)
}

/// Logs the error of an agent that has exited.
pub fn exit_code(result: Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            log::error!(target: crate::logging::CRITICAL, "{cause}");
            ExitCode::FAILURE
        }
    }
}

fn prepare_and_serve(source: Source, settings: NodeSettings) -> Result<()> {
    // Detect an unusable configuration before anything is modified.
    mounts::check_member(&settings)?;
    let Prepared {
        dcs,
        certificates,
        webhooks,
    } = Prepared::read(&settings)?;
    pgherd_node_config::exposure::log_warnings(&settings);
    let store = dcs.description();
    let postgres = with_cached_dynamic_config(options::postgres(&settings));
    let bootstrap_dcs = postgres.bootstrap_dcs.clone();
    let mut server = Postgres::open(postgres)?;
    server.bootstrap_check = Some(Box::new(bootstrap_source::UnchangedSource {
        file: source.clone(),
        at_start: settings.clone(),
    }));
    let upgrade = pgherd_upgrade::recover_upgrade(&server)?;
    let status = Arc::new(ArcSwap::from_pointee(initial_status(&settings, &store)));
    let watch = Watch {
        watchdog: Watchdog::new(settings.watchdog.clone()),
        status: status.clone(),
    };
    let virtual_ips = settings.virtual_ips.clone();
    let inherited =
        start_up::inherit(&server, Path::new(THIS_PROGRAM), watch, virtual_ips, &store)?;
    let fence = inherited.fence.clone();
    // A clone needs the CA certificate before any configuration file is written.
    server.renew_certificate();
    // Backups must not keep the agent from starting. The backup keeper reports the same error.
    if let Some(Err(e)) = settings
        .backup
        .as_ref()
        .map(|_| pgherd_backup::prepare_backups(&server))
    {
        log::error!("could not prepare backups: {e}");
    }
    let (events, feed) = pgherd_actors::events::start(
        server.state_dir().path(),
        &settings.scope,
        settings.name.as_str(),
    )
    .context("could not start the event recorder thread")?;
    let peers = SharedPeers::new(Peers::new(&settings.scope, certificates.peers(&settings)));
    tls::report(&certificates.refusals(&settings), &events);
    let managed_store = store::open(&settings, &dcs, status.clone())?;
    let server = Arc::new(server);
    let parts = NodeParts {
        me: options::me(&settings, certificates.fingerprint(), upgrade),
        scope: settings.scope.clone(),
        source: source.clone(),
        store: managed_store.as_ref().map(|(_, link)| link.clone()),
        dcs: DcsOptions {
            state_dir: Some(server.state_dir().path().to_owned()),
            ..dcs
        },
        postgres: server.clone(),
        pgbouncer: settings.pgbouncer.clone(),
        program: THIS_PROGRAM.into(),
        inherited,
        led_under: None,
        may_inherit_lock: false,
        last_lease: LastLease::take(server.state_dir().path()),
        bootstrap_dcs,
        policy: settings.postgresql.policy,
        peers: peers.clone(),
        status: status.clone(),
        events,
    };
    let api = ApiParts {
        status: status.clone(),
        feed,
        peers,
        certificates,
        webhooks,
    };
    actix::System::new()
        .block_on(serve(parts, managed_store, source, settings, api))
        .inspect_err(|_| open_directory_at_exit(&server))?;
    if !fence.wait_for_guard(GUARD_TIMEOUT) {
        log::warn!(
            "the guard process is still running; it will exit when it no longer needs to fence PostgreSQL"
        );
    }
    LastLease::record(server.state_dir().path(), &status.load());
    log::info!("shutdown complete");
    Ok(())
}

/// What the REST API needs.
struct ApiParts {
    status: pgherd_web::PublishedStatus,
    feed: EventFeed,
    peers: SharedPeers,
    certificates: Certificates,
    webhooks: Vec<PreparedWebhook>,
}

async fn serve(
    mut parts: NodeParts,
    managed_store: Option<(Supervisor, Link)>,
    source: Source,
    settings: NodeSettings,
    ApiParts {
        status,
        feed,
        peers,
        certificates,
        webhooks,
    }: ApiParts,
) -> Result<()> {
    let Signals {
        mut stop,
        mut hangup,
    } = Signals::install()?;
    let (managed_store, store_link) = managed_store
        .map(|(supervisor, link)| (store_manager::start(supervisor, &link), link))
        .unzip();
    if let Some(link) = &store_link {
        link.started().await;
    }
    let Admitted {
        slot,
        predecessor,
        led,
        former_name,
        former_api_url,
        dcs_responds,
    } = check_name(&parts, &peers).await?;
    parts.me.former_api_url = former_api_url;
    parts.postgres.stream_by(slot.clone());
    (parts.me.slot, parts.me.predecessor, parts.me.former_name) =
        (Some(slot), predecessor, former_name);
    if parts.inherited.unmanaged == Some(Unmanaged::Recently) && !dcs_responds {
        start_up::fence_without_dcs(&parts.postgres, &parts.dcs.description())?;
        parts.inherited.unmanaged = None;
    }
    parts.led_under = predecessor.filter(|_| led);
    // With a running server, the name check has verified that no agent responds at this address.
    parts.may_inherit_lock = !dcs_responds
        && parts.inherited.paused
        && parts.inherited.leader_grant.is_none()
        && find_postmaster(&parts.postgres.options().data_dir).is_some();
    let (published_status, shared_requests, events) = (
        status.clone(),
        SharedRequests::default(),
        parts.events.clone(),
    );
    let state_dir = parts.postgres.state_dir().path().to_owned();
    for (webhook, tls) in webhooks {
        task::spawn(run_webhook(webhook, tls, feed.clone(), state_dir.clone()));
    }
    let api = options::api(&settings.restapi, certificates.listener());
    let bind = || ApiServer::bind(&api, status.clone(), feed.clone(), shared_requests.clone());
    let api = stand_in_link::take_port_over(&parts.inherited, bind).await?;
    let stand_in = StandInSettings::new(
        parts.inherited.fence.clone(),
        status.clone(),
        &settings,
        &certificates,
    );
    let adopts_primary = parts.inherited.fence.is_armed() && dcs_responds;
    if reaper::is_needed() {
        task::spawn(reaper::run());
    }
    let postgres = parts.postgres.clone();
    let addresses = parts.inherited.addresses.clone();
    let dcs = parts.dcs.clone();
    let node = wiring::start(parts);
    if adopts_primary {
        stand_in_link::await_adoption(&status).await;
    }
    let api = api.start();
    binaries::watch(postgres.options().data_dir.clone());
    file_checks::watch(&postgres);
    task::spawn(peer_access::watch(peers.clone(), status.clone()));
    let published_certificates = PublishedCertificates {
        recipient: node.certificates,
        status: published_status.clone(),
    };
    let RunningNode {
        shutdown,
        mut done,
        unfit,
        refused,
        reload_config,
        requests,
        finish_callbacks,
        finish_poolers,
        finish_backups,
        pgbouncer,
        rotator,
        threads,
        local,
        ..
    } = node;
    let reload_config = reload_config
        .await
        .map_err(|_| "could not start the agent's components".to_owned())?;
    let is_pod = matches!(settings.dcs, Dcs::Kubernetes(_));
    let owner = SettingsOwner::new(
        source,
        (settings, certificates),
        postgres.clone(),
        reload_config,
        local,
        stand_in,
    );
    let owner = owner
        .with_published_certificates(published_certificates, events.clone())
        .with_peers(peers)
        .with_dcs(dcs, store_link.clone())
        .with_pgbouncer(pgbouncer)
        .with_api(ApiRecipients::of(&api))
        .start();
    let reload = owner.clone().recipient();
    rotator.do_send(RotatorCommand::AcceptPhases(reload.clone()));
    if let Some(node) = &requests.node_request {
        owed_restart::spawn(&state_dir, &status, node);
    }
    let _ = shared_requests.set(Requests {
        store: managed_store,
        reload: Some(reload),
        events: Some(events),
        ..requests
    });
    let systemd_notifier = task::spawn(service_manager::notify_systemd(published_status.clone()));
    let reload_on_hangup = async {
        while hangup.recv().await.is_some() {
            let _ = owner.send(ReloadRequested).await;
        }
    };
    let mut name_taken = None;
    tokio::select! {
        () = stop.recv() => {}
        _ = &mut done => {}
        Ok(refusal) = refused => match refusal {
            // PostgreSQL continues to run. If it accepts writes, the guard process stops it when
            // the lease expires.
            Refusal::Login(cause) => return Err(cause),
            // PostgreSQL must stop, because the cluster would treat it as the other agent's server.
            Refusal::Name(cause) => name_taken = Some(cause),
        },
        // Nothing was changed, and PostgreSQL continues to run.
        Ok(cause) = unfit => return Err(cause),
        () = reload_on_hangup => {}
    }
    match &name_taken {
        Some(cause) => log::error!("shutting down: {cause}"),
        None => log::info!("stop requested: shutting down"),
    }
    service_manager::stopping();
    if reaper::is_needed() {
        owed_restart::container_stops(&state_dir, &published_status.load());
    }
    if is_pod && name_taken.is_none() {
        pod::await_switchover(&published_status).await;
    }
    let (requested_at, status) = (Instant::now(), published_status.load_full());
    shutdown.do_send(ShutdownRequested);
    tokio::select! {
        _ = &mut done => {}
        // A second signal skips the remaining checkpoints.
        () = stop.recv() => {
            shutdown.do_send(ShutdownRequested);
            let _ = done.await;
        }
    }
    let server_remains = status.settings.pause && !reaper::is_needed();
    if !server_remains {
        addresses.when_removed(ADDRESS_TIMEOUT).await;
    }
    open_directory_at_exit(&postgres);
    let timeout = POOLERS_TIMEOUT;
    let _ = finish_poolers.send(FinishPoolers { timeout }).await;
    let _ = finish_callbacks
        .send(FinishCallbacks {
            timeout: SCRIPTS_TIMEOUT,
        })
        .await;
    if let Some(backups) = finish_backups {
        let _ = backups.send(FinishBackups).await;
    }
    if status.leader_until.is_some() && !server_remains {
        tokio::time::sleep(API_LINGER_TIME.saturating_sub(requested_at.elapsed())).await;
    }
    if let Some(link) = &store_link {
        link.stop(Some(server_remains)).await;
    }
    let _ = api.send(StopServing).await;
    systemd_notifier.abort();
    for thread in &threads {
        thread.stop();
    }
    name_taken.map_or(Ok(()), Err)
}

/// Must run before this node serves its REST API or writes its member key, so that any agent
/// responding under this name is known to be a different one.
async fn check_name(parts: &NodeParts, peers: &SharedPeers) -> Result<Admitted> {
    let newcomer = Newcomer {
        me: &parts.me,
        scope: &parts.scope,
        peers,
        state_dir: parts.postgres.state_dir().path(),
        led_under: parts
            .inherited
            .leader_grant
            .map(|leader_grant| leader_grant.lease),
        server_runs: find_postmaster(&parts.postgres.options().data_dir).is_some(),
    };
    newcomer.check(&*parts.dcs.open()).await
}

/// Until the `config` key is read, the cached dynamic configuration overrides `bootstrap.dcs`.
fn with_cached_dynamic_config(options: PostgresOptions) -> PostgresOptions {
    match cached_dynamic(&options.data_dir) {
        Some(text) => PostgresOptions {
            bootstrap_dcs: text,
            ..options
        },
        None => options,
    }
}

/// The status until the coordinator publishes the first one.
fn initial_status(settings: &NodeSettings, store: &StoreDescription) -> NodeStatus {
    NodeStatus {
        name: settings.name.clone(),
        scope: settings.scope.clone(),
        tags: settings.tags.clone(),
        store: store.clone(),
        turned_at: pgherd_clock::boottime(),
        ..NodeStatus::default()
    }
}
