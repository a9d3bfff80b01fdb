//! The connection to an etcd cluster, shared by both APIs: the current configuration, the known
//! members, and the identity of the cluster that responds.

use super::error::EtcdError;
use super::failure::Failure;
use super::options::{EtcdServer, SharedServer, advertised};
use super::session::Session;
use super::wire::Header;
use crate::http::endpoint::Endpoint;
use crate::http::srv::SrvResolver;
use crate::http::transport::{Reply, Transport};
use crate::port::WatchEnded;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{ChangeIndex, Error, Instant, Result, bail, err, log_warning};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How long one endpoint may take to confirm a watch.
pub(crate) const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Client {
    server: SharedServer,
    pub in_force: RefCell<Arc<EtcdServer>>,
    pub transport: Transport,
    pub session: Session,
    pub api: Cell<&'static str>,
    pub resolver: SrvResolver,
    revision: Cell<i64>,
    /// The ID of the etcd cluster in use. 0 before the first response.
    cluster: Cell<u64>,
    /// The ID of a different cluster that has responded more recently than the known one, or 0.
    other_cluster: Cell<u64>,
    responded_once: Cell<bool>,
}

impl Client {
    pub fn new(server: SharedServer) -> Self {
        let in_force = server.load_full();
        let transport = Transport::new(&in_force.endpoints, in_force.tls.as_ref());
        transport
            .endpoints
            .set_first_is_local(in_force.first_is_local);
        Self {
            transport,
            server,
            in_force: RefCell::new(in_force),
            session: Session::default(),
            api: Cell::new("/v3"),
            resolver: SrvResolver::default(),
            revision: Cell::new(0),
            cluster: Cell::new(0),
            other_cluster: Cell::new(0),
            responded_once: Cell::new(false),
        }
    }

    pub fn index_seen(&self) -> ChangeIndex {
        ChangeIndex(self.revision.get())
    }
    /// The error if etcd rejects the credentials and has never accepted a request.
    pub fn login_refused(&self) -> Option<Error> {
        if self.responded_once.get() {
            return None;
        }
        self.session.refusal()
    }

    /// Returns the current configuration, after applying any pending change.
    pub fn settings(&self) -> Arc<EtcdServer> {
        let new = self.server.load_full();
        let before = self.in_force.borrow().clone();
        if Arc::ptr_eq(&new, &before) {
            return new;
        }
        let endpoints_changed = new.endpoints != before.endpoints
            || new.srv != before.srv
            || new.discover != before.discover;
        if endpoints_changed {
            self.transport.endpoints.configure(&new.endpoints);
        }
        let endpoints = &self.transport.endpoints;
        endpoints.set_first_is_local(new.first_is_local);
        if new.login != before.login {
            self.session.reset();
        }
        self.transport.reconnect(new.tls.as_ref());
        self.in_force.replace(new.clone());
        new
    }

    /// Sends a request to any endpoint. `path` appears in error messages.
    pub async fn send_to_any<T>(
        &self,
        path: &str,
        attempt: impl AsyncFn(&Rc<Endpoint>) -> Result<T, Failure>,
        deadline: Instant,
    ) -> Result<Reply<T>, Failure> {
        self.ready(deadline).await.map_err(Failure::not_sent)?;
        let all_failed = || self.accept_other_cluster();
        self.transport
            .send_to_any(path, attempt, all_failed, deadline)
            .await
    }

    /// Tries the endpoints one after the other. Each gets an equal share of the remaining time.
    pub async fn first_watch<W>(
        &self,
        open: impl AsyncFn(&Rc<Endpoint>) -> Result<W, WatchEnded>,
        deadline: Instant,
    ) -> Result<W, WatchEnded> {
        self.ready(deadline).await.map_err(WatchEnded::Broken)?;
        let endpoints = self.transport.endpoints.order(boottime());
        let mut ended =
            WatchEnded::Broken("the deadline passed before a watch could be opened".into());
        for (done, endpoint) in endpoints.iter().enumerate() {
            let share =
                left_until(deadline) / u32::try_from(endpoints.len() - done).unwrap_or(u32::MAX);
            let share = share.min(OPEN_TIMEOUT);
            ended = match tokio::time::timeout(share, open(endpoint)).await {
                Ok(Ok(watch)) => return Ok(watch),
                Ok(Err(WatchEnded::Broken(cause))) => {
                    WatchEnded::Broken(err!("{endpoint}", source = cause))
                }
                Ok(Err(WatchEnded::Canceled(cause)))
                    if EtcdError::new(2, cause.cause()).concerns_only_this_member() =>
                {
                    WatchEnded::Broken(err!("{endpoint}", source = cause))
                }
                Ok(Err(other)) => return Err(other),
                Err(_) => {
                    WatchEnded::Broken(err!("{endpoint}: could not open a watch within {share:?}"))
                }
            };
        }
        Err(ended)
    }

    /// Applies a changed configuration and ensures that an endpoint is known.
    pub async fn ready(&self, deadline: Instant) -> Result<()> {
        self.settings();
        if self.transport.endpoints.is_empty() {
            self.look_up(deadline).await?;
        }
        // The configuration of an external etcd always has an endpoint.
        if self.transport.endpoints.is_empty() {
            bail!(
                "no etcd endpoint is known yet",
                hint = "see pgherd store status"
            );
        }
        Ok(())
    }

    /// Adds the client URLs that the etcd members advertise.
    pub async fn use_advertised<'a>(
        &self,
        urls: impl Iterator<Item = &'a String>,
        deadline: Instant,
    ) {
        let settings = self.settings();
        if !settings.discover {
            return;
        }
        // An advertised loopback address would refer to this machine instead of that member, so it
        // is used only if a configured endpoint is also a loopback address.
        let loopback_allowed = settings.endpoints.iter().any(Endpoint::is_loopback);
        let may_be_used = |endpoint: &Endpoint| {
            (settings.tls.is_some() || !endpoint.is_tls())
                && (loopback_allowed || !endpoint.is_loopback())
        };
        let advertised = urls.filter_map(|url| advertised(url));
        let usable = advertised.filter(may_be_used).collect();
        let usable = self.without_grpc_only(usable, deadline).await;
        if self.transport.endpoints.set_discovered(usable) {
            log::info!("connected to etcd at {}", self.transport.endpoints.names());
        }
    }

    /// Fails if the response comes from a different etcd cluster than earlier responses. Data from
    /// two clusters must not be mixed.
    pub fn record_header(&self, at: &Rc<Endpoint>, header: &Header) -> Result<(), Failure> {
        match (self.cluster.get(), header.cluster_id) {
            (_, 0) => {}
            (0, cluster) => self.cluster.set(cluster),
            (known, cluster) if known != cluster => {
                self.other_cluster.set(cluster);
                return Err(Failure::outcome_unknown(format!(
                    "{at} belongs to etcd cluster {cluster:x}, expected {known:x}"
                )));
            }
            _ => self.other_cluster.set(0),
        }
        self.responded_once.set(true);
        if header.revision > 0 {
            self.revision.set(header.revision);
        }
        self.transport
            .endpoints
            .mark_responded(at, header.member_id);
        Ok(())
    }

    /// Called when all endpoints have failed. If a different cluster responded instead of the known
    /// one, etcd has been replaced, for example by a restore from a backup.
    fn accept_other_cluster(&self) {
        let other = self.other_cluster.take();
        if other != 0 {
            let known = self.cluster.replace(other);
            self.transport.count_incident();
            log_warning!(
                "etcd cluster {known:x} has been replaced by cluster {other:x}; using the new \
                 cluster",
                hint = "if etcd was recreated or restored from a backup, check with `pgherd list` \
                        that the PostgreSQL cluster has one leader"
            );
        }
    }
}
