//! How long commits wait for a standby that no other one can replace.
//!
//! Continuing without it gives up both durability and automatic failover, so that needs far stronger
//! evidence than an exchange ([`super::silence`]). The first matching row applies:
//!
//! | The standby | Deadline | Cause |
//! | --- | --- | --- |
//! | has requested its removal, and keeps up while the checkpointer is busy or [about to be](crate::checkpoint) | the end of the checkpoint | `Checkpoint` |
//! | has requested its removal, and a replacement is expected | 6 s after the request | `Replacement` |
//! | may not be synchronous, or keeps up | none | |
//! | has never connected, and is not in the `sync` key | 3 s after the promotion | `NotConnected` |
//! | would not catch up within 60 s at its speed | 10 s after it began to delay commits | `TooFarBehind` |
//! | is catching up | 60 s after it began to delay commits | `CatchingUp` |
//! | any other | 10 s after it last advanced | `NoProgress` |
//!
//! The last row also limits the two before it. A standby keeps up if it streams, responds, and is
//! within `maximum_lag_on_syncnode`. Commits then wait for it without a deadline.

use super::view::{Presence, SyncMember, SyncView, may_be_chosen};
use crate::View;
use core::time::Duration;
use pgherd_types::{Instant, SyncName};

/// A shorter `ttl` or a longer `early_failover_timeout` replaces it, because each states how long a
/// member may be unresponsive.
const NO_PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
/// A standby that takes longer to connect after a promotion probably needs a rewind.
pub(super) const NEW_STANDBY_TIMEOUT: Duration = Duration::from_secs(3);
/// A walsender in state `catchup` releases no commit, so this limits the write downtime.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// The standby's own wait for its removal is bounded ([`super::duty`]).
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(6);

/// When commits stop waiting for a standby, unless its state changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandbyDeadline {
    pub standby: SyncName,
    pub at: Instant,
    pub cause: DeadlineCause,
}

/// The row of the table that sets a [`StandbyDeadline`].
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum DeadlineCause {
    Checkpoint,
    Replacement,
    NotConnected,
    TooFarBehind,
    CatchingUp,
    NoProgress,
}

impl DeadlineCause {
    /// The identifier in `GET /explain`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Checkpoint => "awaiting_checkpoint",
            Self::Replacement => "awaiting_replacement",
            Self::NotConnected => "not_connected",
            Self::TooFarBehind => "too_far_behind",
            Self::CatchingUp => "catch_up_limit",
            Self::NoProgress => "no_progress",
        }
    }
}

/// The latest deadline of a synchronous standby, unless all have passed.
pub(super) fn awaited(view: &View, planned: &SyncView, now: Instant) -> Option<StandbyDeadline> {
    let deadlines = planned.chosen().into_iter().filter_map(|standby| {
        let (at, cause) = deadline(view, planned, &standby, now)?;
        (now < at).then_some(StandbyDeadline { standby, at, cause })
    });
    deadlines.max_by_key(|deadline| deadline.at)
}

fn deadline(
    view: &View,
    planned: &SyncView,
    name: &SyncName,
    now: Instant,
) -> Option<(Instant, DeadlineCause)> {
    let (memory, settings) = (&view.sync, &view.settings);
    let mut rows = planned.rows.iter().filter(|row| row.name == *name);
    let keeps_up = rows.any(|row| row.keeps_up(planned.position, &planned.settings));
    if let Some(requested_at) = memory.excluded_since.get(name) {
        // An empty list releases commits only once the checkpointer has reloaded it, which it does
        // not do while it is busy.
        let is_busy = view
            .running()
            .is_some_and(|it| it.sync.checkpointer_is_busy);
        if keeps_up && (is_busy || view.checkpoints.is_running() || view.checkpoints.is_awaited) {
            return Some((now + REPLACEMENT_TIMEOUT, DeadlineCause::Checkpoint));
        }
        let at = *requested_at + REPLACEMENT_TIMEOUT;
        return expects_replacement(view, planned, now).then_some((at, DeadlineCause::Replacement));
    }
    if keeps_up {
        return None;
    }
    let timeout = NO_PROGRESS_TIMEOUT
        .min(settings.ttl)
        .max(settings.early_failover_timeout);
    let after = |since, timeout, cause| (after_own_outage(view, since, timeout), cause);
    let Some(progress) = memory.progress.of(name) else {
        let is_in_key = (planned.key.active()).is_some_and(|key| key.standbys.contains(name));
        let since = memory.primary_since?;
        return Some(match is_in_key || memory.retained.contains(name) {
            true => after(since, timeout, DeadlineCause::NoProgress),
            false => after(since, NEW_STANDBY_TIMEOUT, DeadlineCause::NotConnected),
        });
    };
    let stalled = after(progress.advanced_at(), timeout, DeadlineCause::NoProgress);
    let limit = CATCH_UP_TIMEOUT.max(timeout);
    let behind = progress
        .catch_up()
        .map(|catch_up| match catch_up.ends_within(limit) {
            true => after(catch_up.since, limit, DeadlineCause::CatchingUp),
            false => after(catch_up.since, timeout, DeadlineCause::TooFarBehind),
        });
    Some(behind.filter(|(at, _)| *at < stalled.0).unwrap_or(stalled))
}

/// The time begins again after this node's own outage, unless such outages keep recurring.
fn after_own_outage(view: &View, since: Instant, timeout: Duration) -> Instant {
    let resumed_at = view.outages.ended_at().unwrap_or(since);
    let outage = resumed_at.since(since).min(view.settings.ttl);
    // TCP doubles its retransmission timeout, so a connection can stay silent for as long again.
    since + outage + timeout.max(outage * 3 / 2)
}

/// A replacement is expected soon if a member has just restarted, or has not reported its position
/// yet. Waiting for it never blocks commits, because all listed standbys must still stream.
fn expects_replacement(view: &View, planned: &SyncView, now: Instant) -> bool {
    let streams = |name: &SyncName| {
        let mut rows = planned.rows.iter();
        rows.any(|row| row.name == *name && !row.unresponsive)
    };
    let chosen = planned.chosen();
    let was_released = |name: &SyncName| {
        let requested_at = view.sync.excluded_since.get(name);
        requested_at.is_some_and(|at| now < *at + REPLACEMENT_TIMEOUT) && !chosen.contains(name)
    };
    let is_expected = |(name, member): (&SyncName, &SyncMember)| match member.presence {
        Presence::Running | Presence::NotRunning => {
            *name != planned.me && (may_be_chosen(member) || was_released(name))
        }
        Presence::SeenRecently | Presence::Gone => false,
    };
    let all_stream = planned.names.as_ref().is_some_and(|names| {
        names.number as usize <= names.names.len() && names.names.iter().all(streams)
    });
    all_stream && planned.members.iter().any(is_expected)
}

#[cfg(test)]
mod tests;
