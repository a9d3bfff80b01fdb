//! Tracks which of a standby's logical slot copies are safe. See `ready` for the safety argument.

use alloc::borrow::ToOwned;
use alloc::collections::BTreeSet;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{
    Error, Instant, LeaderSlots, Lsn, MemberName, RunningServer, SeenSlot, Timeline, Xid, err,
};

/// Valid for one promotion of one leader, and one run of the local postmaster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Readiness {
    leader: Option<MemberName>,
    /// The timeline on which that leader was last known to be the primary.
    timeline: Option<Timeline>,
    server: String,
    /// When this standby was last seen streaming.
    streamed_at: Option<Instant>,
    position: Option<Lsn>,
    receiver_pid: Option<u32>,
    /// H in the safety argument in `ready`.
    kept_since: Option<Xid>,
    safe: BTreeSet<String>,
    /// Copies whose decoding would become consistent too late, so that consumers would miss
    /// changes.
    pub(super) late: BTreeSet<String>,
    pub(super) requested_at: Option<Instant>,
    /// A problem that makes every copy unsafe.
    pub(super) obstacle: Option<Error>,
}

impl Readiness {
    /// Every copy must be verified again.
    pub(crate) fn forget(&mut self) {
        self.safe.clear();
        self.late.clear();
        self.kept_since = None;
        self.obstacle = None;
        self.requested_at = None;
    }

    /// Resets the state when the leader changes.
    pub(crate) fn set_leader(&mut self, leader: &MemberName) {
        if self.leader.as_ref() != Some(leader) {
            self.forget();
            (self.leader, self.timeline) = (Some(leader.clone()), None);
        }
    }

    /// Resets the state when the same leader has been promoted again. While it was a standby, it may
    /// have dropped the physical slot that retained catalog rows for this node.
    pub(crate) fn set_primary_timeline(&mut self, timeline: Timeline) {
        if self
            .timeline
            .replace(timeline)
            .is_some_and(|it| it != timeline)
        {
            self.forget();
        }
    }

    /// A slot that is missing or lost must be verified again. So must all if WAL arrives after a gap,
    /// in which the primary may have dropped the physical slot. Without new WAL they stay safe.
    pub(crate) fn observed(&mut self, running: &RunningServer, gap_max: Duration, at: Instant) {
        let has_advanced =
            core::mem::replace(&mut self.position, running.position()) < self.position;
        if (running.streaming || has_advanced)
            && self.streamed_at.is_some_and(|it| at > it + gap_max)
        {
            self.forget();
        }
        if running.streaming {
            self.streamed_at = Some(at);
        }
        self.safe.retain(|name| {
            running
                .slots
                .iter()
                .any(|slot| slot.name == *name && !slot.lost)
        });
    }

    /// Records the WAL receiver. Returns true if it has replaced another one.
    pub(crate) fn set_receiver(&mut self, pid: u32) -> bool {
        self.receiver_pid.replace(pid).is_some_and(|it| it != pid)
    }

    /// Records the postmaster's start time. Returns true if it has changed.
    pub(crate) fn set_start_time(&mut self, started: &str) -> bool {
        let is_another = self.server != started;
        if is_another {
            self.forget();
            started.clone_into(&mut self.server);
        }
        is_another
    }

    /// Records that the leader's slots are being queried.
    pub(crate) fn requested(&mut self, now: Instant) {
        self.requested_at = Some(now);
    }

    /// Applies the result of querying the leader's slots.
    pub(crate) fn apply_response(
        &mut self,
        response: &LeaderSlots,
        through: &str,
        ours: &[SeenSlot],
        in_time: &BTreeSet<String>,
    ) {
        if self.leader.as_ref() != Some(&response.leader) {
            return;
        }
        let logical = ours
            .iter()
            .filter(|slot| !slot.physical)
            .map(|slot| slot.name.clone());
        self.late = logical.filter(|name| !in_time.contains(name)).collect();
        self.obstacle = match response.through {
            None => Some(err!(
                "physical slot {through} does not exist on {}",
                response.leader
            )),
            Some(None) => Some(err!(
                "{} does not retain catalog rows through slot {through} yet",
                response.leader,
                hint = "if this persists, check that postgresql.auto.conf does not override \
                        hot_standby_feedback on this or any upstream standby"
            )),
            Some(Some(_)) => None,
        };
        let Some(Some(kept)) = response.through else {
            // The primary no longer retains catalog rows for this standby.
            self.kept_since = None;
            self.safe.clear();
            return;
        };
        self.kept_since = self.kept_since.or(response.oldest_logical);
        let Some(since) = self.kept_since else { return };
        let needs = |slot: &SeenSlot| slot.catalog_xmin.filter(|_| !slot.physical);
        let safe = |ours: Xid| since.not_after(ours) && kept.not_after(ours);
        let found = ours
            .iter()
            .filter(|slot| needs(slot).is_some_and(safe) && in_time.contains(&slot.name))
            .map(|slot| slot.name.clone());
        self.safe.extend(found);
    }

    /// Whether L < H in the safety argument in `ready`.
    pub(super) fn has_old_horizon(&self, slot: &SeenSlot) -> bool {
        self.kept_since
            .zip(slot.catalog_xmin)
            .is_some_and(|(since, ours)| !since.not_after(ours))
    }

    pub(super) fn is_safe(&self, slot: &str) -> bool {
        self.safe.contains(slot)
    }
}
