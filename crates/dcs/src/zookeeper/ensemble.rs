//! Selects a server, and replaces one that fails or does not respond.
//!
//! A session has only one connection, so requests cannot be hedged. Instead, the timeout is short,
//! and grows if all servers are slow. A failure moves all connections to the next server.

use super::connection::Connection;
use super::failure::{self, Failure};
use super::options::{SharedServer, ZooKeeperServer};
use super::wire::{Operation, Outcome, Request, Response, SessionKey};
use pgherd_clock::{boottime, left_until};
use pgherd_http_client::resolver::Resolver;
use pgherd_http_client::small_segments;
use pgherd_types::{DcsError, Error, HostPort, Instant};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, MutexGuard};

const TIMEOUT_MIN: Duration = Duration::from_millis(500);
const TIMEOUT_MAX: Duration = Duration::from_secs(4);
/// The TCP handshake does not depend on the load of the ensemble.
const TCP_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Every renewal opens a connection, and must not fail because DNS is slow.
const LOOKUP_GRACE: Duration = Duration::from_millis(50);
/// Requested for a session that is not a lease. Servers usually grant their maximum instead.
pub(super) const AUXILIARY_TIMEOUT_MS: u32 = 3_600_000;

/// A connection and the choice of its server.
pub(super) struct Link {
    pub connection: Connection,
    address: HostPort,
    turn: usize,
    options: Arc<ZooKeeperServer>,
}

impl Link {
    /// True if the server still serves this connection. That proves nothing about the session.
    pub async fn responds(&mut self, deadline: Instant) -> bool {
        let ping = self.connection.call_all(&[Request::Ping]);
        let timeout = TIMEOUT_MIN.min(left_until(deadline));
        matches!(tokio::time::timeout(timeout, ping).await, Ok(Ok(_)))
    }
}

/// Holds the connection of a session, which one task uses at a time.
#[derive(Default)]
pub(super) struct Slot(Mutex<Option<Link>>);

impl From<Option<Link>> for Slot {
    fn from(link: Option<Link>) -> Self {
        Self(Mutex::new(link))
    }
}

impl Slot {
    pub async fn lock(&self, deadline: Instant) -> Result<MutexGuard<'_, Option<Link>>, Failure> {
        let locked = tokio::time::timeout(left_until(deadline), self.0.lock()).await;
        locked.map_err(|_| Failure::not_sent("an earlier request to ZooKeeper is still pending"))
    }
}

pub(super) struct Ensemble {
    options: SharedServer,
    resolver: Resolver,
    /// The number of server changes so far, which determines the current server.
    turn: Cell<usize>,
    timeout: Cell<Duration>,
    /// Consecutive timeouts with the current value of `timeout`.
    timeouts: Cell<usize>,
    /// The longest session timeout that the current server grants; 0 if it is unknown.
    session_limit_ms: Cell<u32>,
    resumes_sessions: Cell<Option<bool>>,
    has_logged_in: Cell<bool>,
    login_error: RefCell<Option<Error>>,
}

impl Ensemble {
    pub fn new(options: SharedServer) -> Self {
        Self {
            options,
            resolver: Resolver::default(),
            turn: Cell::new(0),
            timeout: Cell::new(TIMEOUT_MIN),
            timeouts: Cell::new(0),
            session_limit_ms: Cell::new(0),
            resumes_sessions: Cell::new(None),
            has_logged_in: Cell::new(false),
            login_error: RefCell::new(None),
        }
    }

    /// Creates a node with the configured ACL.
    pub fn create(&self, is_ephemeral: bool) -> Operation {
        let acl = self.options.load().acl.clone();
        Operation::Create { acl, is_ephemeral }
    }

    pub const fn session_limit_ms(&self) -> u32 {
        self.session_limit_ms.get()
    }

    /// Whether any server has ever resumed a session. `None` until one has responded to an attempt.
    pub const fn resumes_sessions(&self) -> Option<bool> {
        self.resumes_sessions.get()
    }

    pub fn login_refused(&self) -> Option<Error> {
        let error = self.login_error.borrow().clone();
        error.filter(|_| !self.has_logged_in.get())
    }

    /// False if the server of this connection has failed, or the configuration has changed.
    pub fn is_current(&self, link: &Link) -> bool {
        link.turn == self.turn.get() && Arc::ptr_eq(&link.options, &self.options.load())
    }

    /// Connects with a new session that will own no nodes.
    pub async fn connect_auxiliary(&self, deadline: Instant) -> Result<Link, Failure> {
        let session = SessionKey {
            timeout_ms: AUXILIARY_TIMEOUT_MS,
            ..SessionKey::default()
        };
        let link = self.connect(session, deadline).await?;
        self.session_limit_ms
            .set(link.connection.session.timeout_ms);
        Ok(link)
    }

    /// Like `connect_auxiliary`, but fails on a server that could not renew a lease.
    pub async fn connect_verified(&self, deadline: Instant) -> Result<Link, Failure> {
        let mut first = self.connect_auxiliary(deadline).await?;
        if self.resumes_sessions() == Some(true) {
            return Ok(first);
        }
        match self.connect(first.connection.session, deadline).await {
            Ok(mut link) => {
                first.connection.closes_session = false;
                link.connection.closes_session = true;
                Ok(link)
            }
            // With `localSessionsEnabled`, only one server knows a session that owns no nodes.
            Err(Failure::Refused(it)) if it.error == DcsError::LeaseExpired => {
                self.connect_auxiliary(deadline).await
            }
            Err(failure) => Err(failure),
        }
    }

    /// Creates or resumes a session on the first server that responds. The servers are tried again
    /// only if one of them may merely be slow.
    pub async fn connect(&self, session: SessionKey, deadline: Instant) -> Result<Link, Failure> {
        let options = self.options.load_full();
        let servers = options.addresses.len();
        let mut errors = BTreeMap::new();
        let mut attempts_left = servers;
        while attempts_left > 0 && boottime() < deadline {
            let turn = self.turn.get();
            let address = &options.addresses[turn % servers];
            let opened = self.open(address, turn / servers, &options, session, deadline);
            match opened.await {
                Ok(connection) => {
                    return Ok(Link {
                        connection: connection.inspect_err(|_| self.leave(turn))?,
                        address: address.clone(),
                        turn,
                        options,
                    });
                }
                Err(error) => {
                    let is_timeout = error.kind() == ErrorKind::TimedOut;
                    attempts_left = if is_timeout {
                        servers
                    } else {
                        attempts_left - 1
                    };
                    errors.insert(address.to_string(), failure::explain(error));
                    self.leave(turn);
                }
            }
        }
        Err(failure::no_server(&errors))
    }

    /// The inner error is a refusal of the session or of the credentials.
    async fn open(
        &self,
        address: &HostPort,
        round: usize,
        options: &ZooKeeperServer,
        session: SessionKey,
        deadline: Instant,
    ) -> io::Result<Result<Connection, Failure>> {
        let socket = self.dial(address, round, deadline).await?;
        let handshake = async {
            let mut connection = Connection::open(socket, &address.host, options, session).await?;
            if connection.session.timeout_ms == 0 {
                return Ok(Err(Failure::rejected(DcsError::LeaseExpired)));
            }
            if session.id != 0 {
                let is_resumed = connection.session.id == session.id;
                self.resumes_sessions
                    .set(self.resumes_sessions().max(Some(is_resumed)));
                if !is_resumed {
                    let cause = failure::no_resumption();
                    return Ok(Err(Failure::rejected(DcsError::Denied(cause))));
                }
            }
            for credential in &options.credentials {
                let code = connection.authenticate(credential).await?;
                if code != 0 {
                    let subject = format!("the {} credentials", credential.scheme);
                    let refusal = failure::from_code(code, &subject);
                    if let Failure::Refused(it) = &refusal {
                        self.login_error.replace(Some(Error::from(&it.error)));
                    }
                    return Ok(Err(refusal));
                }
            }
            self.has_logged_in.set(true);
            Ok(Ok(connection))
        };
        self.limited(self.timeout.get(), deadline, handshake).await
    }

    /// A name may stand for several servers, so each round begins with another of its addresses.
    async fn dial(&self, to: &HostPort, round: usize, deadline: Instant) -> io::Result<TcpStream> {
        let timeout = self.timeout.get().min(left_until(deadline));
        let lookup = self.resolver.addresses(&to.host, LOOKUP_GRACE.min(timeout));
        let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out");
        let found = tokio::time::timeout(timeout, lookup)
            .await
            .map_err(timed_out)?;
        let mut addresses = found.map_err(io::Error::other)?;
        addresses.sort_unstable();
        let limit = (self.timeout.get() / 2).min(TCP_TIMEOUT_MAX);
        let mut result = Err(io::Error::other("the host name has no address"));
        for at in 0..addresses.len() {
            let address = addresses[(round + at) % addresses.len()];
            let connecting = small_segments::connect((address, to.port).into());
            result = self.limited(limit, deadline, connecting).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Sends the requests once, and returns the results of each `Multi` and `MultiRead` request
    /// among them, concatenated. After a failure or a cancellation, `slot` is empty.
    pub async fn call(
        &self,
        slot: &mut Option<Link>,
        requests: &[Request<'_>],
        deadline: Instant,
    ) -> Result<Vec<Outcome>, Failure> {
        let Some(mut link) = slot.take() else {
            return Err(Failure::not_sent("the connection to ZooKeeper was closed"));
        };
        let (sent_at, responses) = (boottime(), link.connection.call_all(requests));
        let responses = self.limited(self.timeout.get(), deadline, responses).await;
        let outcomes = match responses.and_then(|it| outcomes(requests, &it)) {
            Ok(outcomes) => outcomes?,
            Err(error) => return Err(self.broken(&link, &error)),
        };
        // Only a transaction shows how fast the ensemble is.
        if requests.iter().any(|it| matches!(it, Request::Multi(_))) {
            let timeout = (self.timeout.get() / 2).max(boottime().since(sent_at) * 4);
            self.timeout.set(timeout.clamp(TIMEOUT_MIN, TIMEOUT_MAX));
            self.timeouts.set(0);
        }
        *slot = Some(link);
        Ok(outcomes)
    }

    /// Records the failure of a connection.
    pub fn broken(&self, link: &Link, error: &io::Error) -> Failure {
        self.leave(link.turn);
        Failure::outcome_unknown(format!("{}: {error}", link.address))
    }

    /// Selects the next server, unless a concurrent request has already done so.
    fn leave(&self, turn: usize) {
        self.turn.set(self.turn.get().max(turn + 1));
    }

    async fn limited<T>(
        &self,
        limit: Duration,
        deadline: Instant,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        if let Ok(result) = tokio::time::timeout(limit.min(left_until(deadline)), work).await {
            return result;
        }
        self.timeouts.set(self.timeouts.get() + 1);
        if self.timeouts.get() >= self.options.load().addresses.len() {
            self.timeout.set((self.timeout.get() * 2).min(TIMEOUT_MAX));
            self.timeouts.set(0);
        }
        Err(io::Error::new(ErrorKind::TimedOut, "timed out"))
    }
}

/// The inner error is the refusal of a whole request, or a session that cannot be used.
fn outcomes(
    requests: &[Request],
    responses: &[Response],
) -> io::Result<Result<Vec<Outcome>, Failure>> {
    let mut all = Vec::new();
    for (request, response) in requests.iter().zip(responses) {
        if response.code != 0 {
            return Ok(Err(failure::from_code(response.code, "a request")));
        }
        if let Request::Multi(steps) | Request::MultiRead(steps) = request {
            let outcomes = response.outcomes().filter(|it| it.len() == steps.len());
            all.extend(outcomes.ok_or_else(failure::invalid_response)?);
        }
    }
    let temporary = all.iter().find_map(|outcome| match outcome {
        Outcome::Failed(code) => failure::temporary(*code),
        _ => None,
    });
    Ok(temporary.map_or(Ok(all), Err))
}
