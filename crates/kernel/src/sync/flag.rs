//! Keeps the checkpointer off the path of a promotion.
//!
//! Only the checkpointer changes the flag that makes commits wait for standbys, and it reloads nothing
//! while it flushes, runs a fast checkpoint or is behind schedule. A standby therefore has the flag in
//! the position that its promotion would need:
//!
//! | The standby | Flag |
//! | --- | --- |
//! | is in strict mode, or could replicate to another standby | on |
//! | is the only one, and a switchover is requested, so the former primary will follow it | on |
//! | is the only one, so a failover would leave it alone | off |
//!
//! A switchover waits for the flag while the old primary still serves. A promotion outside strict mode
//! never does: it begins with a `sync` key that guarantees nothing ([`super::promotion`]).

use super::grace::DeadlineCause;
use crate::View;
use pgherd_types::{Cluster, Instant, Member, MemberName, SyncFlag, SyncMode, millis};

/// How often a member's key shows that the wait for its checkpointer continues.
const HEARTBEAT_MS: u64 = 5000;

/// The position for a standby of another leader. `None` leaves it unchanged.
pub(crate) fn wanted(view: &View) -> Option<bool> {
    let (cluster, settings) = (view.cluster.get()?, &view.settings);
    let leader = cluster.other_leader(&view.me.name)?;
    view.serving().filter(|it| it.in_recovery)?;
    let could_follow =
        |it: &Member| it.name != leader.name && it.doc.is_running() && it.doc.tags.allows_sync();
    let has_follower =
        is_requested(cluster) || cluster.other_members(&view.me.name).any(could_follow);
    let is_managed = settings.sync_mode() != SyncMode::Off && !settings.pause;
    Some(settings.is_strict() || (is_managed && has_follower))
}

fn is_requested(cluster: &Cluster) -> bool {
    cluster.manual().is_some_and(|it| it.schedule.is_none())
}

fn is_on(view: &View) -> bool {
    let report = view.running().map(|it| &it.sync);
    report.is_some_and(|it| !it.names.is_empty() && it.flag == SyncFlag::Proven)
}

/// Whether only further observations can show that this standby's flag is on.
pub(crate) fn awaits_proof(view: &View) -> bool {
    wanted(view) == Some(true) && view.running().is_some() && !is_on(view)
}

/// For the member key. The leader reports it while it postpones the release of its last standby. A
/// standby reports it before a switchover is requested, because the leader may decide first.
pub(crate) fn awaits_checkpointer(view: &View, now: Instant) -> Option<u64> {
    let running = view.running().filter(|it| it.sync.checkpointer_is_busy)?;
    let heartbeat = 1 + millis(now.since(view.began)) / HEARTBEAT_MS;
    if !running.in_recovery {
        let deadline = view.last_standby_deadline(now)?;
        return (deadline.cause == DeadlineCause::Checkpoint).then_some(heartbeat);
    }
    let is_unready = view.settings.sync_mode() != SyncMode::Off && !is_on(view);
    let is_awaited = is_requested(view.cluster.get()?);
    is_unready.then_some(if is_awaited { heartbeat } else { 0 })
}

/// Whether the first commits of each of these successors would not wait for a standby.
pub(crate) fn postpones_switchover(view: &View, cluster: &Cluster, able: &[MemberName]) -> bool {
    let is_unready = |it| (cluster.doc_of(it)).is_some_and(|doc| doc.awaits_checkpointer.is_some());
    !view.settings.pause && able.iter().all(is_unready)
}

#[cfg(test)]
mod tests;
