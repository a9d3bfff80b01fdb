//! Keeps a standby that is ahead on a former timeline from acknowledging commits.
//!
//! **The hazard.** A WAL receiver begins by reporting its replay position as flushed, and a reply
//! has no timeline. The primary accepts a request for a former timeline if it starts before the
//! switch point, and a receiver always requests the start of a segment. A standby that has diverged
//! within the segment of the promotion is therefore accepted, and its walsender reaches the state
//! `streaming`. If that standby is listed, PostgreSQL releases every commit below its position, and
//! remembers that position until the next restart. The standby repeats this until it is rewound.
//!
//! **The rule.** `synchronous_standby_names` contains a standby's real name only once the standby
//! is known not to have diverged. Until then, the name is *pending*: it is written as a placeholder
//! ([`StandbyNames::pending`]), such as `__pgherd_pending__pg3`. For the planner this is a listed
//! standby that has not connected, so the quorum guarantee needs no further argument.
//!
//! **The evidence** is `switch point < replay_lsn <= sent_lsn` in one row of `pg_stat_replication`.
//! The standby has then replayed a record after the switch point that this server could send. On a
//! former timeline a walsender has no such record; before the promotion it may have sent an
//! incomplete one, which cannot be replayed. The flush position alone proves nothing, because it is
//! the false acknowledgement. After a handover no standby can be ahead on the timeline that has just
//! ended, so the members on that timeline are admitted before the promotion.
//!
//! **Why this is complete.** Every value passes through [`restricted`], in strict mode too, and the
//! first one is in effect before the promotion. A standby that has replayed a record of the new
//! timeline requests only that timeline after a reconnection or a restart, so an admission stays
//! valid. The parameter itself records who is admitted, so a restart of the agent or of the primary
//! loses nothing.
//!
//! **Without `synchronous_mode`** the parameter belongs to the user, and may list `*` or receivers
//! that are not members. The promotion then switches to a new WAL segment ([`must_switch_wal`]),
//! which is beyond every false position. That is not complete, because a client that connects
//! directly can commit before the switch.

use super::SyncStep;
use super::timeline_proof::follows_timeline;
use crate::View;
use crate::state::leader_change::Outage;
use core::time::Duration;
use pgherd_types::{Instant, RunningServer, StandbyNames, SyncMode, SyncName, Timeline};

/// How often a new primary is polled while its commits wait for an admission.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// A standby that takes longer is admitted at the next regular poll.
const POLL_PERIOD: Duration = Duration::from_secs(5);

/// The handover whose shutdown checkpoint this standby has, so that no member of its timeline is ahead.
pub(crate) fn received_handover<'v>(view: &'v View, standby: &RunningServer) -> Option<&'v Outage> {
    let outage = view.leader_change.outage.as_ref()?;
    let (timeline, checkpoint) = outage.wal_end?;
    (standby.timeline == Some(timeline) && standby.position() > Some(checkpoint)).then_some(outage)
}

/// Was this member on the timeline whose shutdown checkpoint this standby has?
fn ended_with_handover(view: &View, standby: &RunningServer, name: &SyncName) -> bool {
    let Some((outage, cluster)) = received_handover(view, standby).zip(view.cluster.get()) else {
        return false;
    };
    let members = cluster.members.values();
    members
        .filter(|member| member.doc.timeline == standby.timeline && !member.doc.has_foreign_data)
        .map(|member| &member.name)
        .chain([&outage.loss.leader])
        .any(|member| SyncName::from(member) == *name)
}

/// Whether the promotion must protect a `synchronous_standby_names` that the user has set.
pub(crate) fn must_switch_wal(view: &View, standby: &RunningServer) -> bool {
    view.settings.sync_mode() == SyncMode::Off
        && !standby.sync.names.is_empty()
        && received_handover(view, standby).is_none()
}

/// `names`, with every standby pending that may have diverged.
fn restricted(view: &View, server: &RunningServer, names: StandbyNames) -> StandbyNames {
    let current = StandbyNames::read(&server.sync.names);
    let is_safe = |name: &SyncName| {
        let senders = server.walsenders.iter();
        let mut own = senders.filter(|it| SyncName::from(it.application_name.as_str()) == *name);
        match server.in_recovery {
            true => ended_with_handover(view, server, name),
            false if server.timeline == Some(Timeline(1)) => true,
            false => current.admits(name) || own.any(|sender| follows_timeline(server, sender)),
        }
    };
    let mut pending = names.known();
    pending.retain(|name| !is_safe(name));
    StandbyNames { pending, ..names }
}

/// The step that changes only which of the listed standbys are pending. It needs no DCS.
pub(super) fn due(view: &View, server: &RunningServer) -> Option<SyncStep> {
    let current = StandbyNames::read(&server.sync.names);
    let wanted = restricted(view, server, current.clone());
    (view.settings.sync_mode() != SyncMode::Off && wanted != current)
        .then_some(SyncStep::SetNames(wanted))
}

/// Applies the rule to a step of the planner.
pub(super) fn applied(view: &View, server: &RunningServer, step: SyncStep) -> SyncStep {
    match step {
        SyncStep::SetNames(names) => SyncStep::SetNames(restricted(view, server, names)),
        other => due(view, server).unwrap_or(other),
    }
}

/// The shorter poll interval of a new primary whose commits wait for an admission.
pub(crate) fn poll_interval(view: &View, now: Instant) -> Option<Duration> {
    let primary = view.running().filter(|server| !server.in_recovery)?;
    let names = StandbyNames::read(&primary.sync.names);
    let admitted = names.names.len() - names.pending.len();
    let is_blocked = !names.pending.is_empty() && admitted < names.number as usize;
    let is_new = (view.sync.primary_since).is_none_or(|since| now < since + POLL_PERIOD);
    (is_blocked && is_new).then_some(POLL_INTERVAL)
}

#[cfg(test)]
mod tests;
