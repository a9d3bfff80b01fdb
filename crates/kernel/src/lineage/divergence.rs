//! Detects whether the local WAL has diverged from the leader's history. The check uses the
//! `history` key, never timeline numbers alone: a timeline that ended at position S is part of the
//! leader's history exactly up to S (PostgreSQL manual, "Timelines").
//!
//! A standby is judged by the timeline that it has replayed. One that has replayed past a switch
//! point still streams the next timeline, so `crates/postgres/src/observe/replay_past_fork.rs`
//! queries the replayed timeline until it matches the received one.

use super::Lineage;
use super::origin::comparison;
use crate::View;
use crate::state::lineage::Diverged;
use alloc::string::String;
use pgherd_types::{
    Cluster, ControlData, Lsn, Member, Role, RunningServer, StandbyCluster, Timeline, TimelineCause,
};

/// Checks a running standby. The leader sends only WAL of its own history, so a standby that streams
/// from it has not diverged, unless replay has missed a timeline switch. The timeline must be that of
/// the WAL position; the control file may still show an older one.
pub(super) fn of_running(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    running: &RunningServer,
) -> Lineage {
    if let Some(found) = duplicate_timeline(view, leader) {
        return Lineage::Diverged(found);
    }
    // A WAL receiver that has requested a position beyond the leader's may wait for it.
    let streams_from_leader = running.streaming
        && running.latest_end.is_some()
        && running.upstream.is_some()
        && running.upstream == leader.doc.endpoint()
        && from_source(running).is_none();
    match (running.timeline, running.position()) {
        _ if streams_from_leader => Lineage::Current,
        (Some(timeline), Some(end)) => compare_history(view, cluster, leader, timeline, end, false),
        (None, _) => Lineage::Unknown("the local timeline is not known yet"),
        (_, None) => Lineage::Unknown("the end of the local WAL is not known yet"),
    }
}

/// Like `of_running`, but if that gives no result, the recorded end of the standby's timeline is
/// enough. Replay may be paused, so that the end of the WAL is never found.
pub(super) fn is_past_fork(view: &View, cluster: &Cluster, standby: &RunningServer) -> bool {
    let leader = cluster.leader_member();
    match leader.map(|leader| of_running(view, cluster, leader, standby)) {
        _ if view.system_id_changed(cluster) => false,
        Some(Lineage::Diverged(_)) => true,
        Some(Lineage::Current) => false,
        _ => {
            let end = standby.position().unwrap_or(standby.replayed);
            let mut rows = cluster.history.iter().flatten();
            rows.any(|row| Some(row.timeline) == standby.timeline && row.switch_lsn < end)
        }
    }
}

/// A suspected divergence stands while the server was observed more recently than the cluster was
/// read. Only the next cluster read can confirm or refute it.
pub fn still_suspected<'a>(
    view: &'a View,
    leader: &Member,
    running: &RunningServer,
) -> Option<&'a Diverged> {
    let (found, _) = view.lineage.suspected()?;
    let same = (running.timeline, leader.doc.timeline)
        == (Some(found.timeline), Some(found.leader_timeline));
    (same && cluster_state_is_stale(view)).then_some(found)
}

/// Whether the cluster state predates the observation of the server, and so may lack a timeline
/// that the server has just reached.
fn cluster_state_is_stale(view: &View) -> bool {
    view.cluster.when() < view.postgres.when()
}

/// Checks a stopped server: a former primary by the end of its WAL, a standby by its minimum
/// recovery point.
pub(super) fn of_stopped(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    control: &ControlData,
) -> Lineage {
    let known = || known_divergence(view, cluster, leader, control);
    if let Some(found) = duplicate_timeline(view, leader).or_else(known) {
        return Lineage::Diverged(found);
    }
    if control.standby_signal {
        let timeline = control
            .min_recovery_timeline
            .max(control.checkpoint_timeline);
        return compare_history(
            view,
            cluster,
            leader,
            timeline,
            control.min_recovery_lsn,
            false,
        );
    }
    // A base backup need not contain any WAL.
    let backup_begin = (!control.was_primary).then_some(control.checkpoint_lsn);
    let (timeline, was_primary) = (control.wal_timeline(), control.was_primary);
    match control.wal_end.or(backup_begin) {
        Some(end) => compare_history(view, cluster, leader, timeline, end, was_primary),
        None => Lineage::Unknown("the end of the local WAL is not known yet"),
    }
}

/// A divergence that was detected while the server ran remains valid as long as the leader is on
/// the same timeline, because the control file of a stopped standby shows less WAL than it
/// received. The result is discarded if the control file shows a newer timeline, or if the history
/// now contains all of that WAL.
fn known_divergence(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    control: &ControlData,
) -> Option<Diverged> {
    if view.rollback().is_some() {
        return None;
    }
    // A new leader publishes its timeline only after its history, but has reserved it before.
    let same_leader = |found: &Diverged| match leader.doc.timeline {
        Some(timeline) => timeline == found.leader_timeline,
        None => cluster.timeline_reserved <= Some(found.leader_timeline),
    };
    let on_history = |found: &Diverged, end| {
        compare_history(view, cluster, leader, found.timeline, end, false) == Lineage::Current
    };
    let holds = |found: &Diverged| !found.end.is_some_and(|end| on_history(found, end));
    let same = |found: &Diverged| same_leader(found) && control.wal_timeline() <= found.timeline;
    view.lineage
        .diverged()
        .cloned()
        .filter(|found| same(found) && holds(found))
}

fn duplicate_timeline(view: &View, leader: &Member) -> Option<Diverged> {
    let control = view.control()?;
    let compared = comparison(view, leader).map(|it| it.has_duplicate_id);
    let timeline = control.wal_timeline();
    compared.unwrap_or(control.has_duplicate_timeline).then_some(Diverged {
        timeline,
        leader_timeline: leader.doc.timeline?,
        end: None,
        text: format!(
            "diverged: the WAL of this node on timeline {timeline} is not known to be that of the \
             leader {}, which has a timeline with the same ID",
            leader.name
        ),
        remark: None,
    })
}

/// Whether the DCS once recorded this timeline and no longer does. The leader may then be outdated,
/// and this data directory may hold the only copy of later commits. It must not be rewound or
/// reinitialized automatically.
fn is_missing_from_dcs(view: &View, cluster: &Cluster, ours: Timeline) -> bool {
    view.history.highest_timeline() >= Some(ours) && cluster.latest_timeline() < Some(ours)
}

fn compare_history(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    ours: Timeline,
    end: Lsn,
    was_primary: bool,
) -> Lineage {
    let (Some(Role::Primary), Some(theirs)) = (leader.doc.role, leader.doc.timeline) else {
        return Lineage::Unknown("the leader has not finished its promotion");
    };
    if view.rollback().is_some() {
        return Lineage::Unknown(
            "the DCS has gone back in time, and may name the wrong leader and history",
        );
    }
    let diverged = |text: String| {
        Lineage::Diverged(Diverged {
            timeline: ours,
            leader_timeline: theirs,
            end: Some(end),
            text,
            remark: None,
        })
    };
    let promotion_pending = cluster
        .timeline_reserved
        .is_some_and(|reserved| theirs < reserved);
    if promotion_pending && leader.doc.pgherd.is_some() {
        return Lineage::Unknown("the leader has not finished its promotion");
    }
    if ours > theirs {
        if cluster_state_is_stale(view) {
            return Lineage::Unknown(
                "the cluster state is older than the last observation of this server",
            );
        }
        if is_missing_from_dcs(view, cluster, ours) {
            return Lineage::Unknown(
                "the DCS no longer records the local timeline and names a leader on an older one, as after a restore from a backup",
            );
        }
        return diverged(format!(
            "diverged: {} is on timeline {ours}, but the leader {} is on the older timeline {theirs}",
            view.me.name, leader.name
        ));
    }
    if ours == theirs {
        let known = leader.doc.xlog_location;
        // The published position may be older than a copy of the leader's data directory.
        return match was_primary && comparison(view, leader).is_none() {
            // pgherd never gives two primaries the same timeline, but a Patroni member may have.
            true if known.is_none_or(|lsn| end > lsn) => diverged(format!(
                "diverged: timeline {ours} was written both by this node, up to {end}, and by the leader {}",
                leader.name
            )),
            _ => Lineage::Current,
        };
    }
    let Some(rows) = cluster.history_of(leader) else {
        return Lineage::Unknown("the leader has not written its history yet");
    };
    let recovery = cluster.origin(TimelineCause::StoreRecovery);
    let is_left_behind =
        recovery.is_some_and(|it| ours < it.timeline && Some((ours, end)) > it.parent);
    match rows.iter().find(|row| row.timeline == ours) {
        Some(row) if end <= row.switch_lsn => Lineage::Current,
        Some(row) => diverged(format!(
            "diverged: timeline {ours} ended at {} in the leader's history, but this node has WAL up to {end}",
            row.switch_lsn
        )),
        None if is_left_behind => diverged(format!(
            "diverged: the cluster has left timeline {ours} in a recovery of the store"
        )),
        // `max_timelines_history` has removed the row. PostgreSQL has the whole history, and
        // refuses to stream if the WAL has diverged.
        None if rows.first().is_some_and(|oldest| ours < oldest.timeline) => Lineage::Current,
        // A pgherd leader publishes its timeline only after `history` is complete. Patroni may not
        // have written the key yet.
        None if leader.doc.pgherd.is_none()
            && rows.last().is_none_or(|row| row.timeline < ours) =>
        {
            Lineage::Unknown("the leader has not written its history yet")
        }
        None => diverged(format!(
            "diverged: timeline {ours} is not in the history of the leader {}",
            leader.name
        )),
    }
}

/// Detects a server that has replayed its timeline beyond the switch point in a history file from
/// its source, which is the remote primary in a standby cluster.
pub fn from_source(running: &RunningServer) -> Option<Diverged> {
    let (newest, ended) = running.forked_at?;
    let timeline = running.timeline?;
    let text = format!(
        "diverged: timeline {timeline} ended at {ended} in the history of {}, but this node has \
         replayed up to {}",
        StandbyCluster::REMOTE,
        running.replayed
    );
    (running.replayed > ended).then_some(Diverged {
        timeline,
        leader_timeline: newest,
        end: None,
        text,
        remark: None,
    })
}

/// The rewind policy applies to the tail of a timeline that the leader continued, and to a timeline
/// without acknowledged commits. Any other holds all the commits of another primary's term.
pub fn is_covered_by_policy(cluster: &Cluster, found: &Diverged) -> bool {
    let mut ancestors = cluster.current_history().iter();
    ancestors.any(|row| row.timeline == found.timeline)
        || cluster.status.abandoned_timelines.contains(&found.timeline)
}

/// Whether a leader has proven that no commit in the diverged WAL that waited for a standby was
/// acknowledged.
pub fn has_no_acknowledged_commit(cluster: &Cluster, found: &Diverged) -> bool {
    cluster.status.early_failovers.contains(&found.timeline)
        || cluster.status.abandoned_timelines.contains(&found.timeline)
}
