//! The positions that the members are known to have flushed. The primary publishes them in the
//! `status` key, and [`super::lost_wal`] compares each member with its own.
//!
//! - A position belongs to one member, because a quorum voter may rightly lag behind the others.
//! - It is a flush position, so `remote_write` and a crash of the standby do not lower it.
//! - It is the end of a complete record, because a restart discards an incomplete one.
//! - A rewind, a restore and a manual failover lead to a later timeline, which exceeds every
//!   position on an earlier one. A new system identifier discards all positions.
//!
//! The positions are written together with the primary's own, once per `loop_wait`. They stop
//! changing when a standby fails, so its last one is written at once.

use super::lost_wal::{complete_records_end, is_record_end};
use crate::View;
use crate::state::lineage::{Position, Positions, raise};
use pgherd_types::{
    Cluster, Lsn, MemberDoc, MemberName, PostgresState, RunningServer, StatusKey, SyncName,
    WalSender,
};

impl View {
    /// Records what the standbys of this primary have confirmed.
    pub(crate) fn note_confirmations(&mut self, state: &PostgresState) {
        let active_slots = core::mem::take(&mut self.lineage.confirmations.active_slots);
        let primary = state.running().filter(|it| !it.in_recovery);
        let (Some(primary), Some(control)) = (primary, state.control()) else {
            return;
        };
        let Some(timeline) = primary.timeline else {
            return;
        };
        let mut confirmations = core::mem::take(&mut self.lineage.confirmations);
        confirmations.observed(control.system_id, (timeline, primary.flushed));
        // A slot shows what its standby confirmed between the last observation and its failure.
        for (member, slot) in active_slots {
            let slot = primary
                .slots
                .iter()
                .find(|it| it.name == slot && !it.active);
            let flushed = slot.and_then(|it| it.restart_lsn);
            if let Some(lsn) = flushed.filter(|it| is_record_end(*it) && *it <= primary.flushed) {
                confirmations.raise(member, (timeline, lsn));
            }
        }
        for sender in &primary.walsenders {
            let name = self
                .sync
                .as_member(&sender.application_name.as_str().into());
            let is_verified = self.sync.identities.is_verified(&name, sender.pid);
            let Some(lsn) = confirmed_by(primary, sender).filter(|_| is_verified) else {
                continue;
            };
            let mut slots = primary.slots.iter();
            if let Some(slot) = slots.find(|it| it.active_pid == Some(sender.pid)) {
                let held = (name.member().clone(), slot.name.clone());
                confirmations.active_slots.push(held);
            }
            confirmations.raise(name.member().clone(), (timeline, lsn));
        }
        self.lineage.confirmations = confirmations;
    }
}

/// A standby reports positions of a former timeline until it has replayed WAL of the current one.
fn confirmed_by(primary: &RunningServer, sender: &WalSender) -> Option<Lsn> {
    let (flushed, replayed) = (sender.flushed?, sender.replayed?);
    let switch_point = primary.history.last().map(|parent| parent.switch_lsn);
    let follows = switch_point < Some(replayed) && flushed <= sender.sent?.min(primary.flushed);
    follows.then(|| match is_record_end(flushed) {
        true => flushed,
        false => flushed.min(replayed),
    })
}

/// The primary verifies replication connections only in a synchronous mode, and has none to a
/// cascading replica. Such a standby reports its position itself.
fn reported_by(doc: &MemberDoc) -> Option<Position> {
    let lsn = doc.receive_lsn?.min(doc.replay_lsn?);
    (doc.is_streaming() && !doc.has_foreign_data).then_some((doc.timeline?, lsn))
}

/// What a running leader publishes. A position beyond its own is that of data which an operator has
/// replaced.
pub(crate) fn of_running(view: &View, cluster: &Cluster, running: &RunningServer) -> Positions {
    let Some(timeline) = running.timeline.filter(|_| !running.in_recovery) else {
        return Positions::new();
    };
    if view.system_id_changed(cluster) {
        return Positions::new();
    }
    let mut positions = known(view, &cluster.status);
    for member in cluster.members.values() {
        let is_current = |it: &Position| it.0 == timeline && it.1 <= running.flushed;
        if let Some(position) = reported_by(&member.doc).filter(is_current) {
            raise(&mut positions, member.name.clone(), position);
        }
    }
    let key = cluster.sync.active();
    let may_return = |name: &MemberName| {
        view.peers.api_url(name).is_some()
            || key.is_some_and(|key| key.has_member(&SyncName::from(name)))
    };
    positions.retain(|name, position| {
        *name != view.me.name && *position <= (timeline, running.flushed) && may_return(name)
    });
    positions
}

/// The published and the confirmed positions. They include that of another member that was the
/// last primary, because the next write of the key replaces `optime`.
pub(crate) fn known(view: &View, published: &StatusKey) -> Positions {
    let mut positions = published.flushed.clone();
    if let Some((name, timeline)) = &published.published_by
        && *name != view.me.name
        && published.system.is_some()
    {
        let lsn = complete_records_end(published.optime);
        raise(&mut positions, name.clone(), (*timeline, lsn));
    }
    for (name, position) in view.lineage.confirmations.of(published.system) {
        raise(&mut positions, name.clone(), *position);
    }
    positions
}

/// Whether `wanted` has the last position of a standby that has failed. Its machine may be reverted
/// to a snapshot, and the primary may fail before the next regular write.
pub(crate) fn is_urgent(view: &View, cluster: &Cluster, wanted: &StatusKey) -> bool {
    let (Some(primary), Some(at)) = (view.running(), view.postgres.when()) else {
        return false;
    };
    let mut confirmed = view.lineage.confirmations.of(wanted.system);
    confirmed.any(|(name, position)| {
        wanted.flushed.get(name) == Some(position)
            && cluster.status.flushed.get(name) < Some(position)
            && !(view.sync.responsive_standbys(primary, at)).contains(&name.into())
    })
}
