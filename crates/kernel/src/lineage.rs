//! Does a data directory belong to the cluster's current history?
//!
//! | [`Lineage`] | Election | Start | Repair |
//! | --- | --- | --- | --- |
//! | current | eligible | yes | none |
//! | lacks WAL | manual only | as a standby | streaming |
//! | diverged | ranks behind | not beside a leader | by the rewind policy |
//! | superseded by a recovery | manual only | as if diverged | as if diverged |
//! | superseded by a restore | never | no | reinitialization |
//! | unknown | by its position | a former primary waits | none |
//!
//! [`classify`] is the entry point. [`divergence`] compares the local WAL with the history of
//! a leader. [`timelines`] keeps the IDs unique on which all of this relies, and [`origin`] finds the
//! timelines whose IDs may not be. [`lost_wal`] compares a member with the positions that it had
//! [`flushed`], and [`protected`] keeps a former primary whose commits the leader lacks.
//!
//! `replica::diverged` applies the rewind policy, and `replica::compare_wal` covers the cases that
//! the history cannot decide. `crates/postgres/src/data_dir.rs` implements reinitialization.

pub mod divergence;
pub mod flushed;
pub mod lost_wal;
pub mod origin;
#[cfg(test)]
mod position_tests;
pub mod protected;
pub mod timelines;

use crate::View;
use crate::state::lineage::Diverged;
use divergence::{of_running, of_stopped};
use lost_wal::LostWal;
use pgherd_types::{
    Cluster, ControlData, Initialize, Lsn, Member, MemberName, RunningServer, Timeline,
    TimelineCause,
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Lineage {
    /// All WAL is part of the history, although the member may lag.
    Current,
    /// The WAL ends before a position that this member had flushed.
    LacksWal(LostWal),
    /// Some WAL is not part of the leader's history.
    Diverged(Diverged),
    /// An operator has continued the cluster on this timeline, with other data.
    Superseded(Timeline, TimelineCause),
    /// Undetermined so far. Holds the cause.
    Unknown(&'static str),
}

/// What is known about a data directory.
#[derive(Copy, Clone)]
pub enum Evidence<'a> {
    /// The position that a member reports.
    Reported(&'a MemberName, Option<Timeline>, Lsn),
    /// The local data directory, for an election.
    Local(&'a View),
    /// The running local server, and the leader with whose history it is compared.
    Running(&'a View, &'a RunningServer, &'a Member),
    /// The same for a stopped server.
    Stopped(&'a View, &'a ControlData, &'a Member),
}

pub fn classify(cluster: &Cluster, evidence: Evidence) -> Lineage {
    match evidence {
        Evidence::Reported(name, timeline, end) => {
            // While a leader publishes positions, a report may be older than the key.
            let as_standby = lost_wal::of_standby(cluster, name, timeline, end)
                .filter(|_| cluster.leader.is_none());
            let lost = lost_wal::of_member(cluster, name, timeline, end).or(as_standby);
            superseded(cluster, timeline, end)
                .or(lost.map(Lineage::LacksWal))
                .unwrap_or(Lineage::Current)
        }
        Evidence::Local(view) => of_local(view, cluster),
        Evidence::Running(view, running, leader) => of_running(view, cluster, leader, running),
        Evidence::Stopped(view, control, leader) => of_stopped(view, cluster, leader, control),
    }
}

/// Classifies the local data directory. A loss of WAL is remembered, because the next leader
/// overwrites the published position while the `sync` key may still list this node.
fn of_local(view: &View, cluster: &Cluster) -> Lineage {
    if let Some(restored) = cluster
        .restored_timeline()
        .filter(|_| precedes_restore(view))
    {
        return Lineage::Superseded(restored, TimelineCause::Restore);
    }
    let Some(running) = view.serving().filter(|_| !view.system_id_changed(cluster)) else {
        return Lineage::Unknown("the keys cannot be compared with the local WAL");
    };
    let lost = running.position().zip(view.lineage.lost_position());
    let lost = lost.map(|(end, (_, flushed))| LostWal { end, flushed });
    superseded(
        cluster,
        running.timeline,
        running.position().unwrap_or_default(),
    )
    .or(lost.map(Lineage::LacksWal))
    .unwrap_or(Lineage::Current)
}

/// After a recovery of the store, only the survivors' WAL leads to the new timeline.
fn superseded(cluster: &Cluster, timeline: Option<Timeline>, end: Lsn) -> Option<Lineage> {
    let (origin, timeline) = (cluster.origin(TimelineCause::StoreRecovery)?, timeline?);
    let (parent, switch_lsn) = origin.parent?;
    let is_continued = timeline >= origin.timeline || (timeline == parent && end <= switch_lsn);
    (!is_continued).then_some(Lineage::Superseded(origin.timeline, origin.cause))
}

/// Whether the local data directory has not reached the timeline that the last restore has
/// created. It then has commits that were discarded, or lacks ones that were restored.
pub fn precedes_restore(view: &View) -> bool {
    let (Some(cluster), Some(control)) = (view.cluster.get(), view.control()) else {
        return false;
    };
    let running = view.serving().and_then(|it| it.timeline);
    cluster.initialize == Some(Initialize::Done(control.system_id))
        && running.max(Some(control.wal_timeline())) < cluster.restored_timeline()
}

/// Whether queries on this standby can see, now or after replay, commits that the cluster has
/// abandoned. This is independent of any repair, which maintenance mode or the settings may prevent.
pub fn has_abandoned_data(view: &View) -> bool {
    let standby = view.serving().filter(|server| server.in_recovery);
    view.cluster
        .get()
        .zip(standby)
        .is_some_and(|(cluster, standby)| {
            precedes_restore(view)
                || divergence::from_source(standby).is_some()
                || divergence::is_past_fork(view, cluster, standby)
        })
}

/// Whether this standby is not streaming, and nothing proves that its WAL is part of the primary's
/// history. Its end may be unknown, its timeline pruned from `history`, or its system another one.
pub fn is_unverified(view: &View) -> bool {
    let unverified = || {
        let standby = view
            .serving()
            .filter(|server| server.in_recovery && !server.streaming)?;
        let (cluster, ours) = (view.cluster.get()?, standby.timeline?);
        let leader = cluster.running_primary();
        let published = cluster
            .status
            .published_by
            .as_ref()
            .map(|(_, timeline)| *timeline);
        let theirs = leader.map_or(published.max(Some(ours)), |leader| leader.doc.timeline)?;
        let rows = leader.map_or(cluster.history.as_deref(), |leader| {
            cluster.history_of(leader)
        });
        let is_continued = rows.into_iter().flatten().any(|row| row.timeline == ours);
        let is_verified = ours == theirs || (standby.position().is_some() && is_continued);
        let is_foreign = matches!(cluster.initialize, Some(Initialize::Done(id)) if Some(id) != view.system_id());
        Some(is_foreign || !is_verified)
    };
    unverified() == Some(true)
}

#[cfg(test)]
mod tests;
