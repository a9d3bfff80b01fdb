//! Sends a request to the endpoints of etcd until one answers or the deadline passes.
//!
//! The request first goes to the endpoint that answered last. If that one refuses the connection,
//! the next one gets the request at once. If it is silent, the next one gets it after a short time,
//! and the first usable answer counts.
//!
//! When all endpoints are silent, they get the request again. A member that waits for a lost leader
//! of etcd is silent for seconds, but answers a new request at once.
//!
//! So etcd may receive several copies of a request. `settle` makes sure that they do no harm.

use super::dns::Resolver;
use super::endpoint::Endpoint;
use super::endpoints::Endpoints;
use super::etcd_error::EtcdError;
use super::failure::Failure;
use super::pools::Pools;
use super::session::Session;
use super::wire::Header;
use crate::options::{EtcdServer, SharedServer};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pgherd_clock::{boottime, left_until};
use pgherd_types::Instant;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// The request also goes to the next endpoint when the previous one has been silent for this time.
/// The exact value depends on the deadline and the number of endpoints.
const NEXT_ENDPOINT_AFTER_MIN: Duration = Duration::from_millis(150);
const NEXT_ENDPOINT_AFTER_MAX: Duration = Duration::from_millis(300);
/// The interval between further copies in the second and third round over all endpoints.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between further copies after the third round.
const LATER_REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const COPIES_MAX: usize = 12;

pub(crate) struct Reply<T = Vec<u8>> {
    pub body: T,
    /// Other copies of the request were sent, and one may have been applied before this answer.
    pub maybe_done_before: bool,
}

pub(crate) struct Client {
    server: SharedServer,
    pub in_force: RefCell<Arc<EtcdServer>>,
    pub endpoints: Rc<Endpoints>,
    pub pools: RefCell<Rc<Pools>>,
    pub session: Session,
    pub api: Cell<&'static str>,
    pub resolver: RefCell<Option<Rc<Resolver>>>,
    revision: Cell<i64>,
    /// The id of the etcd cluster that answers. 0 before the first answer.
    cluster: Cell<u64>,
    /// The id of another cluster that has answered since the known one did. 0 if there is none.
    other_cluster: Cell<u64>,
    answered_once: Cell<bool>,
    incidents: Cell<u64>,
}

impl Client {
    pub fn new(server: SharedServer) -> Self {
        let in_force = server.load_full();
        let endpoints = Rc::new(Endpoints::default());
        endpoints.configure(&in_force.endpoints);
        Self {
            pools: RefCell::new(Rc::new(Pools::new(&in_force))),
            server,
            in_force: RefCell::new(in_force),
            endpoints,
            session: Session::default(),
            api: Cell::new("/v3"),
            resolver: RefCell::default(),
            revision: Cell::new(0),
            cluster: Cell::new(0),
            other_cluster: Cell::new(0),
            answered_once: Cell::new(false),
            incidents: Cell::new(0),
        }
    }

    /// The number of broken requests and watches. After each one, etcd may have been restored from
    /// a backup, so cached keys may be wrong even if the revision looks right.
    pub fn incidents(&self) -> u64 {
        self.incidents.get()
    }
    pub fn count_incident(&self) {
        self.incidents.set(self.incidents.get() + 1);
    }

    pub fn revision_seen(&self) -> i64 {
        self.revision.get()
    }
    /// The reason if etcd refuses the user or password, and has never accepted a request.
    pub fn login_refused(&self) -> Option<String> {
        if self.answered_once.get() {
            return None;
        }
        self.session.refusal()
    }

    /// The settings in force. Applies the new ones first if they were replaced.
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
            self.endpoints.configure(&new.endpoints);
        }
        if new.login != before.login {
            self.session.reset();
        }
        self.pools.replace(Rc::new(Pools::new(&new)));
        self.in_force.replace(new.clone());
        new
    }

    /// Sends a request to the JSON gateway of any endpoint. A single endpoint gets the second copy
    /// on another connection.
    pub async fn call(&self, path: &str, body: &str, deadline: Instant) -> Result<Reply, Failure> {
        self.send_to_any(
            path,
            async |at| self.attempt(at, path, body).await,
            deadline,
        )
        .await
    }

    /// The same for any kind of request. `path` appears in error messages.
    pub async fn send_to_any<T>(
        &self,
        path: &str,
        attempt: impl AsyncFn(&Rc<Endpoint>) -> Result<T, Failure>,
        deadline: Instant,
    ) -> Result<Reply<T>, Failure> {
        self.ready(deadline).await.map_err(Failure::not_sent)?;
        let budget = left_until(deadline);
        if budget.is_zero() {
            return Err(Failure::not_sent(format!("no time was left for {path}")));
        }
        let unanswered = Unanswered {
            client: self,
            requests: RefCell::default(),
        };
        let answer = self.first_answer(&attempt, budget, &unanswered);
        match tokio::time::timeout(budget, answer).await {
            Ok(result) => result,
            Err(_) => {
                let names = self.endpoints.names();
                Err(Failure::outcome_unknown(format!(
                    "no answer to {path} within {budget:?} from {names}"
                )))
            }
        }
    }

    /// Applies new settings and makes sure that an endpoint is known.
    pub async fn ready(&self, deadline: Instant) -> Result<(), String> {
        self.settings();
        if self.endpoints.is_empty() {
            self.look_up(deadline).await?;
        }
        if self.endpoints.is_empty() {
            return Err("no etcd endpoint is configured; set etcd3.hosts".to_owned());
        }
        Ok(())
    }

    /// Uses the addresses that the members of etcd report for their clients.
    pub async fn use_advertised<'a>(
        &self,
        urls: impl Iterator<Item = &'a String>,
        deadline: Instant,
    ) {
        let settings = self.settings();
        if !settings.discover {
            return;
        }
        // A member of etcd may advertise a loopback address. It leads to this machine, and not to
        // that member, unless the settings name such an address, too.
        let loopback_allowed = settings.endpoints.iter().any(Endpoint::is_loopback);
        let may_be_used = |endpoint: &Endpoint| {
            (settings.tls.is_some() || !endpoint.is_tls())
                && (loopback_allowed || !endpoint.is_loopback())
        };
        let advertised = urls.filter_map(|url| Endpoint::advertised(url));
        let usable = advertised.filter(may_be_used).collect();
        let usable = self.without_grpc_only(usable, deadline).await;
        if self.endpoints.set_discovered(usable) {
            log::info!("connected to etcd at {}", self.endpoints.names());
        }
    }

    /// Sends the request only to this endpoint.
    pub async fn call_at(
        &self,
        at: &Rc<Endpoint>,
        path: &str,
        body: &str,
        deadline: Instant,
    ) -> Result<Vec<u8>, Failure> {
        let answer = tokio::time::timeout(left_until(deadline), self.attempt(at, path, body)).await;
        answer.unwrap_or_else(|_| {
            Err(Failure::outcome_unknown(format!(
                "no answer to {path} from {at}"
            )))
        })
    }

    async fn first_answer<T>(
        &self,
        attempt: &impl AsyncFn(&Rc<Endpoint>) -> Result<T, Failure>,
        budget: Duration,
        unanswered: &Unanswered<'_>,
    ) -> Result<Reply<T>, Failure> {
        let mut order = self.endpoints.order(boottime());
        if order.len() == 1 {
            order.push(order[0].clone());
        }
        let share = budget / u32::try_from(order.len()).unwrap_or(u32::MAX);
        let next_endpoint_after = share.clamp(NEXT_ENDPOINT_AFTER_MIN, NEXT_ENDPOINT_AFTER_MAX);
        let mut requests = FuturesUnordered::new();
        let (mut copies, mut failures) = (0, Failures::default());
        loop {
            let endpoint = &order[copies % order.len()];
            unanswered.add(endpoint);
            requests.push(async move { (endpoint, attempt(endpoint).await) });
            copies += 1;
            // this loop ends when the next copy is due
            loop {
                let all_were_asked = copies >= order.len();
                let next_copy_after = match copies / order.len() {
                    0 => next_endpoint_after,
                    1 | 2 => REPEAT_INTERVAL,
                    _ => LATER_REPEAT_INTERVAL,
                };
                let answer = tokio::select! {
                    answer = requests.next() => answer,
                    () = tokio::time::sleep(next_copy_after), if copies < COPIES_MAX => break,
                };
                let other_copies = failures.maybe_done || copies > failures.reasons.len() + 1;
                match answer {
                    Some((endpoint, Ok(body))) => {
                        unanswered.remove(endpoint);
                        return Ok(Reply {
                            body,
                            maybe_done_before: other_copies,
                        });
                    }
                    Some((endpoint, Err(Failure::NoAnswer { why, maybe_done }))) => {
                        unanswered.failed(endpoint);
                        failures.add(why, maybe_done);
                        if !all_were_asked {
                            break;
                        }
                    }
                    Some((endpoint, Err(Failure::Refused(e)))) => {
                        unanswered.remove(endpoint);
                        return Err(Failure::Refused(EtcdError { other_copies, ..e }));
                    }
                    None => {
                        self.accept_other_cluster();
                        return Err(failures.into_failure());
                    }
                }
            }
        }
    }

    /// Fails if the answer comes from another etcd cluster than the earlier ones. Their answers
    /// must not be mixed.
    pub fn record_header(&self, at: &Rc<Endpoint>, header: &Header) -> Result<(), Failure> {
        match (self.cluster.get(), header.cluster_id) {
            (_, 0) => {}
            (0, cluster) => self.cluster.set(cluster),
            (known, cluster) if known != cluster => {
                self.other_cluster.set(cluster);
                return Err(Failure::outcome_unknown(format!(
                    "{at} belongs to another cluster of etcd ({cluster:x}) than the one that answered before ({known:x})"
                )));
            }
            _ => self.other_cluster.set(0),
        }
        self.answered_once.set(true);
        if header.revision > 0 {
            self.revision.set(header.revision);
        }
        self.endpoints.mark_answered(at, header.member_id);
        Ok(())
    }

    /// Called when all endpoints have failed. If another cluster answered in the place of the known
    /// one, etcd was replaced, for example from a backup.
    fn accept_other_cluster(&self) {
        let other = self.other_cluster.take();
        if other != 0 {
            let known = self.cluster.replace(other);
            self.count_incident();
            log::warn!(
                "etcd cluster {known:x} no longer answers, and cluster {other:x} answers in its place: using the \
                 new one. Was etcd created anew or restored from a backup?"
            );
        }
    }
}

/// The copies of one request that brought no usable answer.
#[derive(Default)]
struct Failures {
    reasons: Vec<String>,
    maybe_done: bool,
}

impl Failures {
    fn add(&mut self, reason: String, maybe_done: bool) {
        self.reasons.push(reason);
        self.maybe_done |= maybe_done;
    }
    fn into_failure(mut self) -> Failure {
        self.reasons.dedup();
        Failure::NoAnswer {
            why: self.reasons.join("; "),
            maybe_done: self.maybe_done,
        }
    }
}

/// The copies of one request that have no answer yet, with the time at which each was sent.
///
/// Another endpoint may answer first, or the deadline may pass. An endpoint that was silent for
/// long enough until then counts as failed.
struct Unanswered<'a> {
    client: &'a Client,
    requests: RefCell<Vec<(Rc<Endpoint>, Instant)>>,
}

impl Unanswered<'_> {
    fn add(&self, endpoint: &Rc<Endpoint>) {
        self.requests
            .borrow_mut()
            .push((endpoint.clone(), boottime()));
    }
    fn remove(&self, endpoint: &Rc<Endpoint>) {
        self.requests.borrow_mut().retain(|(e, _)| e != endpoint);
    }
    fn failed(&self, endpoint: &Rc<Endpoint>) {
        self.remove(endpoint);
        self.failed_at(endpoint, boottime());
    }
    fn failed_at(&self, endpoint: &Rc<Endpoint>, now: Instant) {
        self.client.endpoints.mark_failed(endpoint, now);
        self.client.count_incident();
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let now = boottime();
        for (endpoint, sent_at) in self.requests.take() {
            if now.since(sent_at) >= NEXT_ENDPOINT_AFTER_MIN {
                self.failed_at(&endpoint, now);
            }
        }
    }
}
