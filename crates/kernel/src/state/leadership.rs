//! This node's term as the leader: how it began, how it is ending, and how the last one ended. The
//! deadline of the leader lock itself is in [`super::lease`].

use alloc::boxed::Box;
use pgherd_types::{FailoverKey, HandoverKind, Instant, StatusKey, Timeline};

/// A transfer of leadership after a clean shutdown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Handover {
    /// An operator has requested a switchover or a manual failover.
    Requested(FailoverKey),
    /// The leader's disk refuses writes.
    FailedDisk,
    /// PostgreSQL does not respond to new connections, but its sessions may still commit.
    Unresponsive,
}

impl Handover {
    pub fn kind(&self) -> HandoverKind {
        match self {
            Self::Requested(key) => key.kind(),
            Self::FailedDisk => HandoverKind::FailedDisk,
            Self::Unresponsive => HandoverKind::Unresponsive,
        }
    }

    pub fn request(&self) -> Option<&FailoverKey> {
        match self {
            Self::Requested(key) => Some(key),
            Self::FailedDisk | Self::Unresponsive => None,
        }
    }
}

/// Why the leader has stopped PostgreSQL, or is stopping it, in order to release the lock.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Departure {
    Handover(Handover),
    /// An immediate shutdown, because PostgreSQL cannot serve.
    Abort,
}

/// The progress of a release of the leader lock.
#[derive(Clone, PartialEq, Debug, Default)]
enum Release {
    #[default]
    NotSent,
    /// The outcome is unknown, so the lock authorizes no new action. Holds the status to publish
    /// with the release.
    Sent(Box<Option<StatusKey>>),
    Confirmed,
}

#[derive(Clone, Debug, Default)]
pub struct Leadership {
    acquire_unsure: bool,
    reservation: Option<Timeline>,
    took_over_on: Option<Timeline>,
    departure: Option<Departure>,
    release: Release,
    stepped_down_at: Option<Instant>,
    could_not_serve_at: Option<Instant>,
    promotion_vetoed_at: Option<Instant>,
    inherited_at: Option<Instant>,
    term_ended_at: Option<Instant>,
    last_primary_on: Option<Timeline>,
}

impl Leadership {
    /// The outcome of the last request for the leader lock is unknown.
    pub fn acquire_unsure(&self) -> bool {
        self.acquire_unsure
    }

    /// The timeline reserved for the promotion in this term.
    pub fn reservation(&self) -> Option<Timeline> {
        self.reservation
    }

    /// The timeline of the primary that this leader replaced by an early failover.
    pub fn took_over_on(&self) -> Option<Timeline> {
        self.took_over_on
    }

    pub fn handover(&self) -> Option<&Handover> {
        match &self.departure {
            Some(Departure::Handover(handover)) => Some(handover),
            Some(Departure::Abort) | None => None,
        }
    }

    /// PostgreSQL was shut down immediately so that another member can take over.
    pub fn is_aborting(&self) -> bool {
        self.departure == Some(Departure::Abort)
    }

    /// PostgreSQL was shut down, in any mode, so that another member can take over.
    pub fn is_departing(&self) -> bool {
        self.departure.is_some()
    }

    /// While the outcome of a release is unknown: the status that it publishes.
    pub fn releasing(&self) -> Option<&Option<StatusKey>> {
        match &self.release {
            Release::Sent(status) => Some(status),
            Release::NotSent | Release::Confirmed => None,
        }
    }

    pub fn has_released(&self) -> bool {
        self.release == Release::Confirmed
    }

    /// When this node stepped down, until another member has become the leader.
    pub fn stepped_down_at(&self) -> Option<Instant> {
        self.stepped_down_at
    }

    /// When this node released the lock because it could not serve.
    pub fn could_not_serve_at(&self) -> Option<Instant> {
        self.could_not_serve_at
    }

    /// When the `pre_promote` script last vetoed this node's promotion.
    pub fn promotion_vetoed_at(&self) -> Option<Instant> {
        self.promotion_vetoed_at
    }

    /// When this node found the lock on its lease without having requested it, after an agent
    /// restart or after its fence deadline. Cleared once PostgreSQL runs as the primary.
    pub fn inherited_at(&self) -> Option<Instant> {
        self.inherited_at
    }

    /// When this node released the lock or saw another member take it, unless it has requested the
    /// lock since.
    pub fn term_ended_at(&self) -> Option<Instant> {
        self.term_ended_at
    }

    /// The timeline on which this agent last saw PostgreSQL as the primary with the lock.
    pub fn last_primary_on(&self) -> Option<Timeline> {
        self.last_primary_on
    }

    pub fn inherited(&mut self, now: Instant) {
        self.inherited_at = Some(now);
    }

    pub fn term_ended(&mut self, now: Instant) {
        self.term_ended_at = Some(now);
    }

    pub fn lock_requested(&mut self) {
        (self.term_ended_at, self.inherited_at) = (None, None);
    }

    pub fn serves_as_primary(&mut self, timeline: Option<Timeline>) {
        self.inherited_at = None;
        self.last_primary_on = timeline.or(self.last_primary_on);
    }

    /// A term begins. A departure continues if the leader has only recreated its deleted key.
    pub fn acquired(&mut self) {
        *self = Self {
            departure: self.departure.take(),
            last_primary_on: self.last_primary_on,
            ..Self::default()
        };
    }

    pub fn acquire_failed(&mut self, outcome_is_unknown: bool) {
        self.acquire_unsure = outcome_is_unknown;
    }

    /// The term began with an early failover from a primary on this timeline.
    pub fn took_over(&mut self, timeline: Option<Timeline>) {
        self.took_over_on = timeline;
    }

    /// A renewal found the leader key attached to this node's lease.
    pub fn proven(&mut self) {
        self.term_ended_at = None;
        if self.has_released() {
            self.release = Release::NotSent;
        }
    }

    pub fn reserve(&mut self, timeline: Option<Timeline>) {
        self.reservation = timeline;
    }

    pub fn promotion_vetoed(&mut self, now: Instant) {
        self.promotion_vetoed_at = Some(now);
    }

    pub fn begin_handover(&mut self, handover: Handover) {
        self.departure = Some(Departure::Handover(handover));
    }

    /// Returns the handover, if one was in progress.
    pub fn abandon_handover(&mut self) -> Option<Handover> {
        let handover = self.handover().cloned()?;
        self.departure = None;
        Some(handover)
    }

    /// A handover in progress takes precedence, because it must not lose commits.
    pub fn begin_abort(&mut self) {
        self.departure.get_or_insert(Departure::Abort);
    }

    /// This node remains the leader and makes PostgreSQL writable again.
    pub fn abandon_abort(&mut self) {
        self.departure.take_if(|it| *it == Departure::Abort);
    }

    pub fn release_sent(&mut self, status: Option<StatusKey>) {
        self.release = Release::Sent(Box::new(status));
    }

    /// The release was rejected before anything was written.
    pub fn release_denied(&mut self) {
        if self.releasing().is_some() {
            self.release = Release::NotSent;
        }
    }

    pub fn release_confirmed(&mut self) {
        self.release = Release::Confirmed;
    }

    pub fn stepped_down(&mut self, now: Instant) {
        self.stepped_down_at = Some(now);
    }

    pub fn failed_to_serve(&mut self, now: Instant) {
        self.stepped_down(now);
        self.could_not_serve_at = Some(now);
    }

    /// The term has ended, by a release or otherwise.
    pub fn lost(&mut self) {
        self.reservation = None;
        self.departure = None;
        self.release_denied();
    }

    /// Another member has become the leader.
    pub fn succeeded(&mut self) {
        self.stepped_down_at = None;
    }
}
