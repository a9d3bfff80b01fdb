//! Ranking of candidates by WAL position. Positions are compared by timeline first, then by LSN: a
//! standby on an older timeline is behind, however much WAL it has on that timeline.
//!
//! A standby's position is the end of the WAL on its disk, not its replay position. For a standby
//! that accepts no sessions, it is read from the files
//! (`crates/postgres/src/observe/warm_standby.rs`). Candidates request positions with
//! `GET /patroni?look=now`, because a published position can be `loop_wait` seconds old, and
//! trusting it could lose commits.
//!
//! After a standby leader has handed over, all members that have reached its position count as
//! equal, and they briefly wait for a candidate that is still catching up.

use crate::{Reason, View, slots};
use alloc::collections::BTreeSet;
use alloc::{string::String, vec::Vec};
use core::cmp::Ordering;
use pgherd_types::{
    Candidacy, Instant, Lsn, MemberName, PeerReport, PeerResponse, PeerStatus, RunningServer,
    Timeline,
};

/// This node's rank among the members that responded.
#[derive(Clone, PartialEq, Debug)]
pub enum Rank {
    /// No member is ahead of this node.
    First,
    /// Another member is ahead or is still a primary.
    NotFirst(Reason),
    /// This peer's position is not final, for example because it was sampled before the leader was
    /// lost.
    Undecided(MemberName),
}

/// Ranks this node by WAL position. Positions sampled before `stale_before` are inconclusive. Ties
/// are broken by [`super::preference`].
pub fn rank(
    view: &View,
    running: &RunningServer,
    reports: &[PeerReport],
    stale_before: Instant,
    now: Instant,
) -> Rank {
    let ours = (running.timeline, running.position().unwrap_or_default());
    let last_resort = recent_candidacy(view, now) == Candidacy::LastResort;
    let rejects_stale = stale_before > Instant::default();
    let mut undecided = None;
    let order = Order::of(ours, reports);
    for PeerReport { name, response } in reports {
        let PeerResponse::Status(status) = response else {
            continue;
        };
        if status.is_primary {
            return Rank::NotFirst(Reason::PrimaryStillAlive { peer: name.clone() });
        }
        if awaits_position(status, stale_before) {
            undecided = Some(name.clone());
        }
        let defers = status.candidacy == Candidacy::LastResort && !last_resort;
        if !counts(status) || defers {
            continue;
        }
        let theirs = (status.timeline, status.position);
        let ahead = order.compare(theirs, ours) == Ordering::Greater;
        match status.candidacy {
            // Losing the WAL that only a barred member has is better than having no leader, but the
            // member may become eligible again shortly.
            Candidacy::Barred if ahead && rejects_stale => undecided = Some(name.clone()),
            Candidacy::Barred => {}
            _ if ahead => {
                return Rank::NotFirst(Reason::PeerAhead {
                    peer: name.clone(),
                    theirs,
                    ours,
                });
            }
            _ if status.observed_at < stale_before => undecided = Some(name.clone()),
            _ => {}
        }
    }
    undecided.map_or(Rank::First, Rank::Undecided)
}

/// This node's candidacy. It defers to others if it has recently stepped down, its PostgreSQL is
/// broken, or its disk is not writable.
pub fn recent_candidacy(view: &View, now: Instant) -> Candidacy {
    let recent = |then: Option<Instant>| then.is_some_and(|then| now < then + view.settings.ttl);
    match () {
        () if recent(view.leadership.could_not_serve_at()) => Candidacy::LastResort,
        () if view.serving().is_some_and(|it| it.is_broken) => Candidacy::LastResort,
        () if view.disks.is_unfit(&view.settings, now) => Candidacy::LastResort,
        // Disks of the same size fill up together, and the leader may have noticed it first.
        () if view.settings.fails_over_on_full_disk() && view.disks.is_full() => {
            Candidacy::LastResort
        }
        () if recent(view.leadership.stepped_down_at()) => Candidacy::SteppedDown,
        () => Candidacy::Runs,
    }
}

/// A peer that may not be promoted, or whose position is unknown, does not block a candidate.
pub(crate) fn counts(status: &PeerStatus) -> bool {
    allows_promotion(status) && !status.position.is_zero()
}

fn allows_promotion(status: &PeerStatus) -> bool {
    status.priority > 0 && !status.watchdog_failed
}

/// A standby that has just started may need a moment to find the end of its WAL. The election waits
/// for it as long as stale responses are rejected (`stale_before` is set).
pub(crate) fn awaits_position(status: &PeerStatus, stale_before: Instant) -> bool {
    allows_promotion(status) && status.position.is_zero() && stale_before > Instant::default()
}

/// The permanent logical slots, and which of them are safe on this node.
pub(crate) struct Slots {
    needed: BTreeSet<String>,
    safe_here: BTreeSet<String>,
}

impl Slots {
    pub fn of(view: &View, now: Instant) -> Self {
        let needed = view
            .cluster
            .get()
            .map(|cluster| slots::needed(view, cluster))
            .unwrap_or_default();
        let safe_here = if needed.is_empty() {
            BTreeSet::new()
        } else {
            slots::safe(view, now)
        };
        Self { needed, safe_here }
    }

    /// The number of required slots that are not safe on this node.
    pub fn unsafe_here(&self) -> usize {
        self.needed.difference(&self.safe_here).count()
    }

    /// The same for a peer; `None` if it does not report its slots.
    pub fn unsafe_on(&self, peer: &PeerStatus) -> Option<usize> {
        Some(self.needed.difference(peer.safe_slots.as_ref()?).count())
    }

    /// Whether any required slot is not safe on this node.
    pub fn lacks_any(&self) -> bool {
        !self.needed.is_subset(&self.safe_here)
    }

    /// The required slots that are safe on the peer but not on this node.
    pub fn lacking(&self, peer: &PeerStatus) -> Vec<String> {
        let theirs = |slot: &&String| {
            peer.safe_slots
                .as_ref()
                .is_some_and(|safe| safe.contains(*slot))
        };
        self.needed
            .iter()
            .filter(|slot| !self.safe_here.contains(*slot))
            .filter(theirs)
            .cloned()
            .collect()
    }
}

/// Orders positions by timeline first. An unknown timeline counts as the newest one that any member
/// reports, which makes the order total and the same on every member.
pub(crate) struct Order {
    newest: Option<Timeline>,
}

impl Order {
    /// The order over this node and the members that responded.
    pub fn of(ours: (Option<Timeline>, Lsn), reports: &[PeerReport]) -> Self {
        let timeline = |report: &PeerReport| match &report.response {
            PeerResponse::Status(status) if counts(status) => status.timeline,
            PeerResponse::Status(_) | PeerResponse::Silent(_) | PeerResponse::Unreadable(_) => None,
        };
        Self {
            newest: reports.iter().map(timeline).fold(ours.0, Option::max),
        }
    }
    /// The timeline to use in comparisons.
    pub fn timeline(&self, known: Option<Timeline>) -> Option<Timeline> {
        known.or(self.newest)
    }
    fn compare(&self, a: (Option<Timeline>, Lsn), b: (Option<Timeline>, Lsn)) -> Ordering {
        (self.timeline(a.0), a.1).cmp(&(self.timeline(b.0), b.1))
    }
}
