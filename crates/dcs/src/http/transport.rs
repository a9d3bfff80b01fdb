//! Sends a request to the endpoints of a DCS until one responds or the deadline passes.
//!
//! The request goes first to the local endpoint, if there is one and it has not failed recently,
//! and otherwise to the one that responded last. If that endpoint refuses the connection, the next
//! one is tried immediately. If it does not respond, a hedged request goes to the next one after a
//! short delay, and the first usable response wins.
//!
//! If no endpoint responds, the request is sent to each again. A server that is waiting for a lost
//! DCS leader stalls a request for seconds, but responds to a new request immediately.
//!
//! The DCS may therefore receive duplicates of a request. The adapter must make them harmless.
//!
//! The hedging delay is 150 to 300 ms. Without any response, the request is resent every 500 ms and
//! later every second. Endpoints that failed within the last 10 s are tried last. A uniformly slow
//! three-member cluster receives up to three copies of a request in the first second.

use super::endpoint::Endpoint;
use super::endpoints::Endpoints;
use super::failure::{Failure, Refusal};
use super::pools::Pools;
use super::tls::ClientTls;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use pgherd_clock::{boottime, left_until};
use pgherd_types::{Error, Instant};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

pub(crate) const BODY_LIMIT_BYTES: usize = 64 << 20;
/// The bounds of the delay before a hedged request is sent to the next endpoint. The exact value
/// depends on the deadline and the number of endpoints.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(150);
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(300);
/// The interval between duplicates in the second and third round over all endpoints.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between duplicates after the third round.
const LATER_REPEAT_INTERVAL: Duration = Duration::from_secs(1);
const COPIES_MAX: usize = 12;

pub(crate) struct Reply<T = Vec<u8>> {
    pub body: T,
    /// Duplicates of the request were sent, and one may have been applied before this response.
    pub maybe_done_before: bool,
}

pub(crate) struct Transport {
    pub endpoints: Rc<Endpoints>,
    pub pools: RefCell<Rc<Pools>>,
    incidents: Cell<u64>,
    hedge_slowdown: u32,
}

impl Transport {
    pub fn new(configured: &[Endpoint], tls: Option<&ClientTls>) -> Self {
        let endpoints = Rc::new(Endpoints::default());
        endpoints.configure(configured);
        Self {
            endpoints,
            pools: RefCell::new(Rc::new(Pools::new(tls))),
            incidents: Cell::new(0),
            hedge_slowdown: 1,
        }
    }

    /// Multiplies the delays between the duplicates of a request.
    pub fn with_slower_hedging(self, hedge_slowdown: u32) -> Self {
        Self {
            hedge_slowdown,
            ..self
        }
    }

    /// Later requests use new connections. Requests in flight keep theirs.
    pub fn reconnect(&self, tls: Option<&ClientTls>) {
        self.pools.replace(Rc::new(Pools::new(tls)));
    }

    /// The number of failed requests and watches. After each failure, the DCS may have been
    /// restored from a backup, so cached keys may be stale even if the revision is plausible.
    pub fn incidents(&self) -> u64 {
        self.incidents.get()
    }
    pub fn count_incident(&self) {
        self.incidents.set(self.incidents.get() + 1);
    }

    /// Runs `attempt` against the endpoints, of which at least one must be known. `path` appears in
    /// error messages. `all_failed` is called if every endpoint fails before the deadline.
    pub async fn send_to_any<T, E: Refusal>(
        &self,
        path: &str,
        attempt: impl AsyncFn(&Rc<Endpoint>) -> Result<T, Failure<E>>,
        all_failed: impl FnOnce(),
        deadline: Instant,
    ) -> Result<Reply<T>, Failure<E>> {
        let budget = left_until(deadline);
        if budget.is_zero() {
            return Err(Failure::not_sent(format!(
                "the deadline passed before {path} could be sent"
            )));
        }
        let pending = PendingRequests {
            transport: self,
            requests: RefCell::default(),
        };
        let response = self.first_response(&attempt, budget, &pending);
        match tokio::time::timeout(budget, response).await {
            Ok(Err(failure @ Failure::NoResponse { .. })) => {
                all_failed();
                Err(failure)
            }
            Ok(result) => result,
            Err(_) => {
                let names = self.endpoints.names();
                Err(Failure::outcome_unknown(format!(
                    "no response to {path} within {budget:?} from {names}"
                )))
            }
        }
    }

    async fn first_response<T, E: Refusal>(
        &self,
        attempt: &impl AsyncFn(&Rc<Endpoint>) -> Result<T, Failure<E>>,
        budget: Duration,
        pending: &PendingRequests<'_>,
    ) -> Result<Reply<T>, Failure<E>> {
        let mut order = self.endpoints.order(boottime());
        if order.len() == 1 {
            order.push(order[0].clone());
        }
        let share = budget / u32::try_from(order.len()).unwrap_or(u32::MAX);
        let next_endpoint_after = share.clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX);
        let mut requests = FuturesUnordered::new();
        let (mut copies, mut failures) = (0, Failures::default());
        loop {
            let endpoint = &order[copies % order.len()];
            pending.add(endpoint);
            requests.push(async move { (endpoint, attempt(endpoint).await) });
            copies += 1;
            // This loop exits when the next duplicate is due.
            loop {
                let all_tried = copies >= order.len();
                let next_copy_after = match copies / order.len() {
                    0 => next_endpoint_after,
                    1 | 2 => REPEAT_INTERVAL,
                    _ => LATER_REPEAT_INTERVAL,
                } * self.hedge_slowdown;
                let response = tokio::select! {
                    response = requests.next() => response,
                    () = tokio::time::sleep(next_copy_after), if copies < COPIES_MAX => break,
                };
                let duplicates_sent = failures.maybe_done || copies > failures.reasons.len() + 1;
                match response {
                    Some((endpoint, Ok(body))) => {
                        pending.remove(endpoint);
                        return Ok(Reply {
                            body,
                            maybe_done_before: duplicates_sent,
                        });
                    }
                    Some((endpoint, Err(Failure::NoResponse { cause, maybe_done }))) => {
                        pending.failed(endpoint);
                        failures.add(endpoint, cause, maybe_done);
                        if !all_tried {
                            break;
                        }
                    }
                    Some((endpoint, Err(Failure::Refused(e)))) => {
                        pending.remove(endpoint);
                        return Err(Failure::Refused(e.with_duplicates_sent(duplicates_sent)));
                    }
                    None => {
                        return Err(failures.into_failure());
                    }
                }
            }
        }
    }
}

/// The failed attempts of one request.
#[derive(Default)]
struct Failures {
    reasons: Vec<(Rc<Endpoint>, Error)>,
    maybe_done: bool,
}

impl Failures {
    fn add(&mut self, endpoint: &Rc<Endpoint>, reason: Error, maybe_done: bool) {
        self.reasons.push((endpoint.clone(), reason));
        self.maybe_done |= maybe_done;
    }
    fn into_failure<E>(mut self) -> Failure<E> {
        let mut seen = std::collections::BTreeSet::new();
        self.reasons
            .retain(|(endpoint, _)| seen.insert(endpoint.clone()));
        let first_reasons: Vec<_> = self.reasons.into_iter().map(|(_, it)| it).collect();
        Failure::NoResponse {
            cause: Error::join(&first_reasons),
            maybe_done: self.maybe_done,
        }
    }
}

/// The attempts of one request that are still in flight, with the time at which each was sent.
///
/// When another endpoint responds first or the deadline passes, an endpoint whose attempt has been
/// pending for at least `HEDGE_DELAY_MIN` is marked as failed.
struct PendingRequests<'a> {
    transport: &'a Transport,
    requests: RefCell<Vec<(Rc<Endpoint>, Instant)>>,
}

impl PendingRequests<'_> {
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
        self.transport.endpoints.mark_failed(endpoint, now);
        self.transport.count_incident();
    }
}

impl Drop for PendingRequests<'_> {
    fn drop(&mut self) {
        let now = boottime();
        for (endpoint, sent_at) in self.requests.take() {
            if now.since(sent_at) >= HEDGE_DELAY_MIN {
                self.failed_at(&endpoint, now);
            }
        }
    }
}
