//! Handles operator requests that concern the whole cluster. The actor validates a request against
//! the current state in the DCS and the members' responses, writes the key that triggers the
//! change, and waits for the result. It makes no decisions: the leader and the candidates act on
//! the key. `failover` (with `await_leader`) handles switchover and failover, `config` (with
//! `merge`) the dynamic configuration, and `operation` rolling restarts and major upgrades.
//! `history` and `growth` are the leader's own work on the dynamic configuration, and `identity`
//! records the cluster's ID.

mod await_leader;
mod config;
mod failover;
mod growth;
mod history;
mod identity;
mod merge;
mod operation;

use crate::mailbox::{self, MAILBOX_CAPACITY};
use crate::peer_client::{PeerClient, SharedPeers};
use actix::prelude::*;
use arc_swap::ArcSwap;
use pgherd_clock::boottime;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_messages::cluster_requests::{
    OpenBundle, QueryOverrides, QueryPaused, Reply, RequestCancelSwitchover,
    RequestClusterOperation, RequestConfig, RequestFailover,
};
use pgherd_messages::dcs_watcher::{DcsCommand, FreshCluster};
use pgherd_postgres::Postgres;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{Cluster, DcsError, DcsResult, DcsWrite, Instant, NodeStatus, Settings, err};
use pgherd_upgrade::open_bundle;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Each request takes seconds. Requests beyond this limit are rejected.
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// How often the published status is checked while a request waits for its result.
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Time allowed for the DCS watcher to respond after its own deadline.
const DCS_RESPONSE_GRACE: Duration = Duration::from_secs(1);

/// Set once the DCS watcher is running.
pub type SharedDcs = Arc<OnceLock<Recipient<DcsCommand>>>;

pub struct ClusterRequests {
    access: Rc<Access>,
    /// Validates changes of the configuration, and has the bundle of a major upgrade.
    server: Option<Arc<Postgres>>,
}

impl ClusterRequests {
    /// Must be created on the thread that it runs on.
    pub fn new(status: Arc<ArcSwap<NodeStatus>>, dcs: SharedDcs, peers: SharedPeers) -> Self {
        let permits = Semaphore::new(CONCURRENT_REQUESTS_MAX);
        Self {
            access: Rc::new(Access {
                status,
                dcs,
                client: Rc::new(PeerClient::new(peers)),
                permits,
            }),

            server: None,
        }
    }

    pub fn with_server(mut self, server: Arc<Postgres>) -> Self {
        self.server = Some(server);
        self
    }
}

impl Actor for ClusterRequests {
    type Context = Context<Self>;
    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        pgherd_process::task::spawn(history::watch(self.access.clone()));
        pgherd_process::task::spawn(growth::watch(self.access.clone()));
        if let Some(server) = self.server.clone() {
            pgherd_process::task::spawn(identity::watch(self.access.clone(), server));
        }
    }
}

impl Handler<RequestFailover> for ClusterRequests {
    type Result = ResponseFuture<Reply>;
    fn handle(&mut self, request: RequestFailover, _: &mut Self::Context) -> Self::Result {
        let access = self.access.clone();
        Box::pin(async move { access.limited(failover::perform(&access, request)).await })
    }
}

impl Handler<RequestCancelSwitchover> for ClusterRequests {
    type Result = ResponseFuture<Reply>;
    fn handle(&mut self, _: RequestCancelSwitchover, _: &mut Self::Context) -> Self::Result {
        let access = self.access.clone();
        Box::pin(async move { access.limited(failover::cancel(&access)).await })
    }
}

impl Handler<QueryPaused> for ClusterRequests {
    type Result = ResponseFuture<Option<bool>>;
    fn handle(&mut self, _: QueryPaused, _: &mut Self::Context) -> Self::Result {
        let access = self.access.clone();
        Box::pin(async move { access.cluster().await.ok().map(|now| now.settings.pause) })
    }
}

impl Handler<RequestConfig> for ClusterRequests {
    type Result = ResponseFuture<Reply>;
    fn handle(&mut self, request: RequestConfig, _: &mut Self::Context) -> Self::Result {
        let (access, binaries) = (
            self.access.clone(),
            self.server.as_ref().map(|it| it.current()),
        );
        Box::pin(async move {
            access
                .limited(config::perform(&access, binaries, request))
                .await
        })
    }
}

impl Handler<RequestClusterOperation> for ClusterRequests {
    type Result = ResponseFuture<Reply>;
    fn handle(&mut self, request: RequestClusterOperation, _: &mut Self::Context) -> Self::Result {
        let access = self.access.clone();
        Box::pin(async move { access.limited(operation::perform(&access, request.0)).await })
    }
}

impl Handler<QueryOverrides> for ClusterRequests {
    type Result = ResponseFuture<BTreeMap<String, &'static str>>;

    fn handle(&mut self, _: QueryOverrides, _: &mut Self::Context) -> Self::Result {
        let server = self.server.clone();
        let read = move || server.map(|it| pgherd_postgres::overrides(&it.current(), &it.config()));
        Box::pin(async move {
            spawn_blocking(read)
                .await
                .ok()
                .flatten()
                .unwrap_or_default()
        })
    }
}

impl Handler<OpenBundle> for ClusterRequests {
    type Result = ResponseFuture<Option<std::fs::File>>;
    fn handle(&mut self, OpenBundle { proof }: OpenBundle, _: &mut Self::Context) -> Self::Result {
        let server = self.server.clone();
        let open = move || open_bundle(&*server?, &proof);
        Box::pin(async move { spawn_blocking(open).await.ok()? })
    }
}

/// The cluster at the time of a request.
struct Now {
    cluster: Arc<Cluster>,
    /// When the read started.
    read_at: Instant,
    /// The settings from the `config` key.
    settings: Settings,
}

struct Access {
    status: Arc<ArcSwap<NodeStatus>>,
    dcs: SharedDcs,
    client: Rc<PeerClient>,
    permits: Semaphore,
}

impl Access {
    /// The name of the DCS, for messages.
    fn store(&self) -> &'static str {
        self.status.load().store.name()
    }

    async fn limited(&self, work: impl Future<Output = Result<Reply, Reply>>) -> Reply {
        match self.permits.try_acquire() {
            Ok(_permit) => work.await.unwrap_or_else(|refused| refused),
            Err(_) => Reply::new(
                503,
                err!(
                    "{CONCURRENT_REQUESTS_MAX} requests are already in progress",
                    hint = "try again later"
                ),
            ),
        }
    }

    /// Reads the cluster from the DCS. The published status may be older than what the client has
    /// just received from another member.
    async fn cluster(&self) -> Result<Now, Reply> {
        let Some(dcs) = self.dcs.get() else {
            return Err(Reply::new(
                503,
                err!(
                    "the node is still starting",
                    hint = "try again in a few seconds"
                ),
            ));
        };
        let known = self.status.load_full().settings.clone();
        let timeout = known.retry_timeout;
        let read = mailbox::request(dcs, |responder| {
            DcsCommand::ReadCluster((boottime() + timeout, responder))
        });
        let Ok(Ok(Ok(FreshCluster { cluster, read_at }))) =
            tokio::time::timeout(timeout + DCS_RESPONSE_GRACE, read).await
        else {
            return Err(Reply::new(
                503,
                format!("{} is not responding; nothing was changed", self.store()),
            ));
        };
        let before = DynamicConfig {
            settings: known,
            ..DynamicConfig::default()
        };
        let config = cluster.config.as_ref().filter(|key| key.valid);
        let read = config.and_then(|key| {
            pgherd_dynamic_config::read(&key.text, &before, cluster.all_members_run_pgherd()).ok()
        });
        let settings = read.map_or(before, |checked| checked.config).settings;
        Ok(Now {
            cluster,
            read_at,
            settings,
        })
    }

    async fn write(&self, write: DcsWrite) -> DcsResult<()> {
        let unreachable = |cause: &str| DcsError::OutcomeUnknown(cause.into());
        let dcs = self
            .dcs
            .get()
            .ok_or_else(|| unreachable("pgherd is still starting"))?;
        let timeout = self.status.load().settings.retry_timeout;
        let written = mailbox::request(dcs, |responder| {
            DcsCommand::WriteKey(write, (boottime() + timeout, responder))
        });
        match tokio::time::timeout(timeout + DCS_RESPONSE_GRACE, written).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(unreachable(&format!(
                "the {} client of pgherd has stopped",
                self.store()
            ))),
            Err(_) => Err(unreachable(&format!(
                "the request to {} timed out",
                self.store()
            ))),
        }
    }
}
