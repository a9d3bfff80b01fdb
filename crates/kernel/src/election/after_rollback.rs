//! The election after the DCS has gone back in time ([`crate::state::dcs_rollback`]). Its keys no
//! longer show who has every commit, so only the members' own timelines and positions apply.
//!
//! Two rules protect a member that has not noticed the rollback. It deletes a leader key that
//! reappears on its lease after it has released the lock or seen another leader. And once a member
//! has responded from a timeline that neither the cluster's keys nor that member's own key show, it
//! postpones its promotion until they do. A member that finds the lock on its lease after an
//! interruption probes the others first, and releases the lock in that case.

use crate::election::ranking::Rank;
use crate::lineage::timelines::{follows_source, left_to_source};
use crate::state::dcs_rollback::{self, Rollback};
use crate::{Reason, View};
use alloc::collections::BTreeSet;
use core::time::Duration;
use pgherd_types::{Cluster, Instant, PeerReport, PeerResponse, RunningServer, SyncName, Timeline};

/// A member that regains the DCS may write its key before it has read the others and noticed a
/// rollback. Its report follows within this time.
const REPORT_TIME: Duration = Duration::from_secs(2);

/// No member may be ahead, whether it can be promoted or not. Every member must have reported its
/// position, unless this node was the last primary and therefore has all WAL.
pub(super) fn rank(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    rollback: &Rollback,
    reports: &[PeerReport],
    lost_at: Instant,
) -> Rank {
    let ours = (running.timeline, running.position().unwrap_or_default());
    let mut missing = members(view, cluster, rollback, reports);
    for PeerReport { name, response } in reports {
        let PeerResponse::Status(status) = response else {
            continue;
        };
        let (peer, theirs) = (name.clone(), (status.timeline, status.position));
        if status.is_primary {
            return Rank::NotFirst(Reason::PrimaryStillAlive { peer });
        }
        if theirs > ours {
            return Rank::NotFirst(Reason::PeerAhead { peer, theirs, ours });
        }
        if status.timeline.is_some() && !status.position.is_zero() && status.observed_at >= lost_at
        {
            missing.remove(&SyncName::from(name));
        }
    }
    let primary_on = view.leadership.last_primary_on();
    // After a recovery, the members that know of a later timeline may all be unreachable.
    let was_last_primary = rollback.recovery.is_none()
        && primary_on >= Some(rollback.timeline)
        && primary_on == running.timeline;
    if was_last_primary || missing.is_empty() {
        return Rank::First;
    }
    Rank::NotFirst(Reason::DcsRolledBack {
        missing: missing.iter().map(|name| name.member().clone()).collect(),
    })
}

/// The other members: those that were probed, and those that the keys named before the rollback or
/// name now. A recovery lists them instead.
fn members(
    view: &View,
    cluster: &Cluster,
    rollback: &Rollback,
    reports: &[PeerReport],
) -> BTreeSet<SyncName> {
    let mut names = dcs_rollback::members(cluster);
    if let Some(recovery) = &rollback.recovery {
        names.extend(recovery.databases.iter().map(SyncName::from));
        names.retain(|name| {
            !recovery
                .lost
                .iter()
                .any(|lost| SyncName::from(lost) == *name)
        });
    } else {
        let before = view.dcs_rollback.progress().map(|it| &it.members);
        names.extend(before.into_iter().flatten().cloned());
        names.extend(reports.iter().map(|it| SyncName::from(&it.name)));
    }
    let own = [
        Some(SyncName::from(&view.me.name)),
        view.former_name(cluster),
    ];
    names.retain(|name| !own.iter().flatten().any(|own| own == name));
    names
}

/// A member has responded from a timeline that neither the cluster's keys nor its own member key
/// show. It may be about to report a rollback that this node cannot see, so no promotion begins
/// until it has written its key, even if it no longer responds. The timeline alone proves nothing,
/// because an operator may have promoted that server.
pub(crate) fn unrecorded_timeline(view: &View, cluster: &Cluster, now: Instant) -> Option<Reason> {
    if view.settings.standby_cluster.is_some() || view.system_id_changed(cluster) {
        return None;
    }
    let mine = view
        .serving()
        .and_then(|it| it.timeline)
        .filter(|_| follows_source(view));
    let skipped = mine.map(|it| left_to_source(view, it));
    let latest = view
        .history
        .highest_timeline()
        .max(skipped)
        .unwrap_or(Timeline(1));
    let mut timelines = view.peers.unpublished_timelines(now.minus(REPORT_TIME));
    let (peer, timeline) = timelines.find(|(_, timeline)| *timeline > latest)?;
    let peer = peer.clone();
    Some(Reason::UnrecordedTimeline { peer, timeline })
}
