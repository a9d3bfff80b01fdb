//! Distinguishes a leader lock that expired from one that vanished early.
//!
//! A primary is fenced shortly before its lease expires, so a lock that expired is free at once. A
//! lock can also vanish earlier: an operator revokes the lease or deletes the key, or the DCS
//! revokes a live lease. If the primary's agent does not notice that, PostgreSQL accepts writes
//! until the original fence deadline.
//!
//! Few adapters can report why a key disappeared. So every other member reads the remaining time of
//! the leader's lease, and reads it again just before that time is over. This needs nothing from
//! the leader, which may run Patroni or an older release, and it writes nothing to the DCS. A
//! heartbeat key would also work, but would add a write to every renewal and make the primary
//! depend on free space in etcd.
//!
//! The start of the election depends on how the key disappears:
//!
//! - As predicted by a reading that is at most 3 s old, with no DCS outage since: immediately.
//! - Earlier than predicted: after `ttl`, or on evidence that the old primary has stopped
//!   (`election::former_primary`).
//! - Without a recent reading, as after a start or a DCS outage, or in the same read that shows a
//!   new timeline: likewise. The `status` key then names the last primary. If that key is outdated,
//!   every known member may be a primary.

use crate::state::fence_evidence::FenceEvidence;
use crate::state::requests::{REQUEST_RETRY_INTERVAL, TrackedRequest};
use core::time::Duration;
use pgherd_types::{Cluster, Instant, LeaseId, LockEnd, Member, MemberName, Role, Settings};

/// The lease is read again this long before it would expire.
const READ_AHEAD: Duration = Duration::from_secs(1);
/// The shortest interval between two readings.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// An older reading does not prove an expiry, because the lease may have been renewed since.
const READING_MAX_AGE: Duration = Duration::from_secs(3);
/// Allows for different clock rates of this machine and the DCS. It is less than the fence margin.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// What this node knows about the lease of another member's leader lock.
#[derive(Clone, Debug, Default)]
pub struct LeaderLease(State);

#[derive(Clone, Debug, Default)]
enum State {
    /// No other member has held the lock.
    #[default]
    Clear,
    /// No other member can be a primary, which has been known since this time.
    Fenced(FenceEvidence, Instant),
    /// The DCS has not been read yet.
    Unread,
    Held(Watched),
    Vanished(VanishedLock),
}

#[derive(Clone, Debug)]
struct Watched {
    holder: MemberName,
    lease: LeaseId,
    first_seen: Instant,
    reading: Option<Reading>,
    request: Option<TrackedRequest<LeaseId>>,
}

#[derive(Copy, Clone, Debug)]
struct Reading {
    requested_at: Instant,
    /// The lease does not expire before this time.
    expires_at: Instant,
    /// The DCS has been unreachable since, so a renewal may have gone unnoticed.
    precedes_outage: bool,
}

/// A leader lock that is gone, although its expiry was not observed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VanishedLock {
    /// `None` if this agent has never seen the lock.
    pub holder: Option<(MemberName, LeaseId)>,
    pub noticed_at: Instant,
    /// It certainly vanished before its lease could expire. Otherwise the cause is unknown.
    pub early: bool,
    /// A new timeline proves that an unknown member has held the lock.
    pub is_missed_term: bool,
}

impl LeaderLease {
    /// The state of an agent that has just started.
    pub fn unread() -> Self {
        Self(State::Unread)
    }

    /// The lock whose holder may still be a primary.
    pub fn vanished(&self) -> Option<&VanishedLock> {
        match &self.0 {
            State::Vanished(lock) => Some(lock),
            State::Clear | State::Fenced(..) | State::Unread | State::Held(_) => None,
        }
    }

    /// Why the former holder cannot be a primary, and since when that has been known.
    pub fn fence_evidence(&self) -> Option<(FenceEvidence, Instant)> {
        match self.0 {
            State::Fenced(evidence, since) => Some((evidence, since)),
            State::Clear | State::Unread | State::Held(_) | State::Vanished(_) => None,
        }
    }

    pub(crate) fn fenced(&mut self, evidence: FenceEvidence, now: Instant) {
        self.0 = State::Fenced(evidence, now);
    }

    /// Another member has reserved a timeline in a term that this node has not seen.
    pub(crate) fn term_missed(&mut self, now: Instant) {
        self.0 = State::Vanished(VanishedLock {
            holder: None,
            noticed_at: now,
            early: false,
            is_missed_term: true,
        });
    }

    /// Another member has reserved a timeline first. If it holds the lock, its term was not missed.
    pub(crate) fn reservation_refused(&mut self, now: Instant) {
        if !matches!(self.0, State::Held(_)) {
            self.0 = State::unknown_holder(now);
        }
    }

    /// A request for the lock may have been delayed, so its success does not show how the last term
    /// has ended.
    pub(crate) fn acquired(&mut self, now: Instant) {
        self.0 = match core::mem::take(&mut self.0) {
            State::Held(watched) => watched.ended(None, now),
            State::Unread => State::unknown_holder(now),
            state => state,
        };
    }

    pub(crate) fn cluster_read(&mut self, cluster: &Cluster, me: &MemberName, now: Instant) {
        // A key without a lease has no holder, and does not show that the last one has stopped.
        let lock = cluster.leader.as_ref();
        let lock = lock.and_then(|key| Some((&key.name, key.lease?)));
        let is_own = lock.is_some_and(|(holder, _)| holder == me);
        if is_own {
            self.acquired(now);
        }
        self.0 = match (core::mem::take(&mut self.0), lock) {
            (state, _) if is_own => state,
            (State::Held(watched), Some((holder, lease))) if watched.holder == *holder => {
                State::Held(Watched { lease, ..watched })
            }
            (_, Some((holder, lease))) => State::Held(Watched {
                holder: holder.clone(),
                lease,
                first_seen: now,
                reading: None,
                request: None,
            }),
            (State::Held(watched), None) => watched.ended(cluster.lock_end, now),
            (State::Unread, None) => State::unknown_holder(now),
            (state @ (State::Clear | State::Fenced(..) | State::Vanished(_)), None) => state,
        };
        // An expiry would have removed the primary's member key, too.
        if let State::Vanished(lock @ VanishedLock { early: false, .. }) = &mut self.0
            && let Some(primary) = apparent_primary(cluster, me)
        {
            (lock.holder, lock.early) = (Some(primary), true);
        }
    }

    pub(crate) fn dcs_lost(&mut self) {
        if let State::Held(watched) = &mut self.0
            && let Some(reading) = &mut watched.reading
        {
            reading.precedes_outage = true;
        }
    }

    /// Which lease to read, and the latest time for that.
    pub(crate) fn next_reading(
        &self,
        settings: &Settings,
        now: Instant,
    ) -> Option<(LeaseId, Instant)> {
        let State::Held(watched) = &self.0 else {
            return None;
        };
        let request = watched.request.as_ref();
        let Some(request) = request.filter(|request| request.what == watched.lease) else {
            return Some((watched.lease, now));
        };
        let due = match (request.response, watched.reading) {
            (None, _) => request.blocked_until(now, settings.retry_timeout),
            (Some((responded_at, true)), Some(reading)) => {
                let before_expiry = reading.expires_at.minus(READ_AHEAD);
                Some(before_expiry.max(responded_at + READ_INTERVAL_MIN))
            }
            (Some((failed_at, _)), Some(reading))
                if failed_at < reading.expires_at + READING_MAX_AGE =>
            {
                Some(failed_at + REQUEST_RETRY_INTERVAL)
            }
            (Some((failed_at, _)), _) => Some(failed_at + settings.loop_wait),
        };
        Some((watched.lease, due.unwrap_or(now)))
    }

    pub(crate) fn is_being_read(&self) -> bool {
        let State::Held(watched) = &self.0 else {
            return false;
        };
        watched
            .request
            .as_ref()
            .is_some_and(|it| it.response.is_none())
    }

    pub(crate) fn requested(&mut self, lease: LeaseId, now: Instant) {
        if let State::Held(watched) = &mut self.0 {
            watched.request = Some(TrackedRequest::new(lease, now));
        }
    }

    /// `remaining` is `None` if the request failed or the lease does not exist.
    pub(crate) fn read(
        &mut self,
        lease: LeaseId,
        requested_at: Instant,
        remaining: Option<Duration>,
        now: Instant,
    ) {
        let State::Held(watched) = &mut self.0 else {
            return;
        };
        let is_awaited =
            |it: &&mut TrackedRequest<LeaseId>| it.what == lease && it.at <= requested_at;
        let Some(request) = watched.request.as_mut().filter(is_awaited) else {
            return;
        };
        request.responded(now, remaining.is_some());
        if let Some(remaining) = remaining {
            watched.reading = Some(Reading {
                requested_at,
                expires_at: requested_at + remaining,
                precedes_outage: false,
            });
        }
    }
}

/// Another member whose key shows a primary or a standby leader that no promotion has replaced.
fn apparent_primary(cluster: &Cluster, me: &MemberName) -> Option<(MemberName, LeaseId)> {
    let is_latest = |timeline| Some(timeline) >= cluster.latest_timeline();
    let primary = cluster.other_members(me).find(|Member { doc, .. }| {
        let is_primary = matches!(doc.role, Some(Role::Primary | Role::Promoted))
            || (doc.role == Some(Role::StandbyLeader) && doc.may_be_leader);
        is_primary && !doc.is_down() && doc.timeline.is_none_or(is_latest)
    })?;
    Some((primary.name.clone(), primary.lease?))
}

impl State {
    fn unknown_holder(noticed_at: Instant) -> Self {
        Self::Vanished(VanishedLock {
            holder: None,
            noticed_at,
            early: false,
            is_missed_term: false,
        })
    }
}

impl Watched {
    fn ended(self, reported: Option<LockEnd>, now: Instant) -> State {
        let expired = State::Fenced(FenceEvidence::LeaseExpired, now);
        let early = match self.reading {
            _ if reported == Some(LockEnd::Expired) => return expired,
            _ if reported.is_some() => true,
            Some(reading) if now + CLOCK_TOLERANCE < reading.expires_at => true,
            Some(reading) if reading.precedes_outage => false,
            Some(reading) if now <= reading.requested_at + READING_MAX_AGE => return expired,
            Some(_) => false,
            // It vanished before the first reading was complete.
            None => now < self.first_seen + READ_AHEAD,
        };
        State::Vanished(VanishedLock {
            holder: Some((self.holder, self.lease)),
            noticed_at: now,
            early,
            is_missed_term: false,
        })
    }
}
