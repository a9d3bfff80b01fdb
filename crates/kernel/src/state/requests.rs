//! Outstanding requests and their responses. This state keeps decisions from repeating a request.

use alloc::collections::{BTreeMap, VecDeque};
use core::time::Duration;
use pgherd_types::{DcsError, DcsWrite, Error, Instant, MemberDoc, SlotTarget, SyncApply};

/// The delay before a failed request is retried.
pub const REQUEST_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// A response that is this much later than the request's timeout is considered lost.
pub const RESPONSE_GRACE: Duration = Duration::from_secs(2);

/// A refusal is no longer reported if the request has not been repeated for this long.
const REFUSAL_MAX_AGE: Duration = Duration::from_secs(30);
/// The names under which refusals of the leader lock, of its release and of the lease are recorded.
pub const LOCK: &str = "leader";
pub const RELEASE: &str = "release";
pub const LEASE: &str = "lease";

/// The limit on writes of the member key within [`MEMBER_WRITE_WINDOW`]: 2.5 per second on average.
const MEMBER_WRITES_MAX: usize = 25;
const MEMBER_WRITE_WINDOW: Duration = Duration::from_secs(10);

/// The times of the most recent writes of the member key.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct MemberWrites(VecDeque<Instant>);

impl MemberWrites {
    /// Records a write.
    pub fn note(&mut self, at: Instant) {
        self.0.push_back(at);
        if self.0.len() > MEMBER_WRITES_MAX {
            self.0.pop_front();
        }
    }
    /// When the next write is allowed; `None` if it is allowed now.
    pub fn blocked_until(&self, now: Instant) -> Option<Instant> {
        let oldest = self
            .0
            .front()
            .filter(|_| self.0.len() >= MEMBER_WRITES_MAX)?;
        Some(*oldest + MEMBER_WRITE_WINDOW).filter(|until| now < *until)
    }
}

/// One request.
#[derive(Clone, PartialEq, Debug)]
pub struct TrackedRequest<T> {
    pub what: T,
    pub at: Instant,
    /// The time of the response, and whether the request succeeded.
    pub response: Option<(Instant, bool)>,
}

impl<T: PartialEq> TrackedRequest<T> {
    pub fn new(what: T, at: Instant) -> Self {
        Self {
            what,
            at,
            response: None,
        }
    }
    /// Whether a response is still expected.
    pub fn pending(&self, now: Instant, timeout: Duration) -> bool {
        self.response.is_none() && now < self.at + timeout + RESPONSE_GRACE
    }
    /// Until when the request must not be repeated, because a response is pending or it failed
    /// recently.
    pub fn blocked_until(&self, now: Instant, timeout: Duration) -> Option<Instant> {
        let until = match self.response {
            None => self.at + timeout + RESPONSE_GRACE,
            Some((at, false)) => at + REQUEST_RETRY_INTERVAL,
            Some((_, true)) => return None,
        };
        (now < until).then_some(until)
    }
    /// When the request succeeded, if it was for exactly `what`.
    pub fn granted(&self, what: &T) -> Option<Instant> {
        match self.response {
            Some((at, true)) if self.what == *what => Some(at),
            _ => None,
        }
    }
    /// Records the response.
    pub fn responded(&mut self, at: Instant, succeeded: bool) {
        self.response = Some((at, succeeded));
    }
}

/// The last request of each kind.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct TrackedRequests {
    /// A lease renewal. The value is whether it also verifies the leader lock.
    pub renew: Option<TrackedRequest<bool>>,
    /// A move of this node's keys to a new lease with this TTL, which also counts as a renewal.
    pub moved: Option<TrackedRequest<Duration>>,
    /// The acquisition of the leader lock.
    pub acquire: Option<TrackedRequest<()>>,
    pub release: Option<TrackedRequest<()>>,
    /// Writes by key.
    pub writes: BTreeMap<&'static str, TrackedRequest<DcsWrite>>,
    /// By key, when and why the DCS refused the last request. A conflict is not a refusal.
    pub refusals: BTreeMap<&'static str, (Instant, Error)>,
    /// The last writes of the member key.
    pub member_writes: MemberWrites,
    /// The repair of `config`.
    pub config: Option<TrackedRequest<()>>,
    /// A probe of the peers, by round.
    pub probe: Option<TrackedRequest<u64>>,
    /// A probe that verifies replication connections, by round.
    pub verification: Option<TrackedRequest<u64>>,
    /// When a query of a standby's PostgreSQL last completed.
    pub standby_queried_at: Option<Instant>,
    /// A request for failsafe acknowledgements, by round.
    pub failsafe: Option<TrackedRequest<u64>>,
    /// An observation of PostgreSQL.
    pub observe: Option<Instant>,
    /// A change to PostgreSQL for synchronous replication, with its round.
    pub sync: Option<(u64, TrackedRequest<SyncApply>)>,
    /// A change to replication slots, with its round.
    pub slots: Option<(u64, TrackedRequest<SlotTarget>)>,
    /// This process has written its member key at least once.
    pub has_written_member_key: bool,
    /// The DCS has refused a write of the `history` key.
    pub history_was_refused: bool,
    /// A write of that key has failed in any way. A rejecting proxy or webhook is not a refusal.
    pub history_write_failed: bool,
    /// The last operation ID assigned.
    pub last_operation: u64,
    /// The last round number assigned.
    pub last_round: u64,
}

impl TrackedRequests {
    /// Whether a request about the leader lock is outstanding. Responses to concurrent requests
    /// could arrive in either order.
    pub fn lock_request_pending(&self, now: Instant, timeout: Duration) -> bool {
        self.acquire
            .as_ref()
            .is_some_and(|a| a.pending(now, timeout))
            || self
                .release
                .as_ref()
                .is_some_and(|a| a.pending(now, timeout))
            || self
                .renew
                .as_ref()
                .is_some_and(|a| a.what && a.pending(now, timeout))
    }
    /// The member key that this node wrote last, if that write has succeeded.
    pub fn published_member(&self) -> Option<&MemberDoc> {
        let request = self.writes.get("members")?;
        match (&request.what, request.response) {
            (DcsWrite::Member(doc), Some((_, true))) => Some(doc),
            _ => None,
        }
    }
    /// Records the outcome of a request for this key. The lock also counts as refused without a
    /// response, because a rejecting proxy or webhook looks the same.
    pub fn note_outcome(&mut self, key: &'static str, error: Option<&DcsError>, at: Instant) {
        match error {
            Some(DcsError::Denied(cause)) => self.refusals.insert(key, (at, cause.clone())),
            Some(DcsError::OutcomeUnknown(cause)) if key == LOCK => {
                self.refusals.insert(key, (at, cause.clone()))
            }
            _ => self.refusals.remove(key),
        };
    }
    /// The keys whose last request was refused, with the causes.
    pub fn refusals(&self, now: Instant) -> impl Iterator<Item = (&'static str, &Error)> {
        let current = self
            .refusals
            .iter()
            .filter(move |(_, (at, _))| now < *at + REFUSAL_MAX_AGE);
        current.map(|(key, (_, cause))| (*key, cause))
    }
    pub fn refusal(&self, key: &str, now: Instant) -> Option<&Error> {
        let mut refusals = self.refusals(now);
        refusals.find(|(it, _)| *it == key).map(|(_, cause)| cause)
    }
    /// Why the DCS has refused the leader lock, or the lease that it needs.
    pub fn lock_refusal(&self, now: Instant) -> Option<&Error> {
        self.refusal(LOCK, now).or(self.refusal(LEASE, now))
    }
    pub fn round_begins(&mut self, round: u64) {
        self.last_round = self.last_round.max(round);
    }
    /// Records the response to a write.
    pub fn write_completed(&mut self, write: &DcsWrite, at: Instant, succeeded: bool) {
        let request = match write {
            DcsWrite::Config(_) => {
                return if let Some(request) = &mut self.config {
                    request.responded(at, succeeded)
                };
            }
            _ => self.writes.get_mut(write.key()),
        };
        if let Some(request) = request.filter(|request| request.what == *write) {
            request.responded(at, succeeded);
        }
    }
}
