//! A leader whose data directory has lost WAL ([`crate::lineage::lost_wal`]) does not serve as the
//! primary. It releases the leader lock, so that a member with that WAL is promoted.

use crate::lineage::lost_wal::{self, LostWal};
use crate::state::peers::{FRESHNESS_TIMEOUT, PROBE_INTERVAL, PROBE_TIMEOUT_MS, PeerRound};
use crate::state::server_history::TimedState;
use crate::state::update::ViewUpdate;
use crate::steps::{probe_once, release_once, start_unless_failing};
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, ControlData, Instant, Operation, PeerResponse, PeerTarget, Role, RunningServer,
    StatusKey, Timeline,
};

/// If the end of the local WAL is still unknown after this time, PostgreSQL is started. Its
/// position is compared with the published one when it runs.
const WAL_SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks a stopped primary that this agent has not seen running. `None`: it may be started.
pub fn before_start(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    now: Instant,
) -> Option<Verdict> {
    if view.lineage.primary_verified() || view.settings.pause || view.system_id_changed(cluster) {
        return None;
    }
    let stopped_since = view.server.since(TimedState::Stopped).unwrap_or(now);
    let standbys = standbys(view, cluster);
    let round = view.peers.round();
    let reports = match round.filter(|round| round.requested_at >= stopped_since) {
        Some(round)
            if now < stopped_since + FRESHNESS_TIMEOUT && is_stale(round, stopped_since) =>
        {
            let again_at = round.requested_at + PROBE_INTERVAL;
            return Some(if now < again_at {
                Verdict::hold_until(Reason::VerifyingWal, again_at)
            } else {
                probe_once(view, standbys, now, Reason::VerifyingWal)
            });
        }
        Some(round) => round.reports.as_slice(),
        None if standbys.is_empty() => &[],
        None => return Some(probe_once(view, standbys, now, Reason::VerifyingWal)),
    };
    let timeline = control.wal_timeline();
    let flushed = lost_wal::highest_flushed(view, cluster, timeline, reports);
    if flushed <= control.checkpoint_lsn {
        return None;
    }
    let Some(end) = control.wal_extent else {
        let until = stopped_since + WAL_SCAN_TIMEOUT;
        return (now < until).then(|| Verdict::hold_until(Reason::VerifyingWal, until));
    };
    (end < flushed).then(|| release(view, cluster, LostWal { end, flushed }, Some(timeline), now))
}

/// A position that was sampled before the primary stopped may be older than the snapshot.
fn is_stale(round: &PeerRound, stopped_since: Instant) -> bool {
    let mut responses = round.reports.iter().map(|report| &report.response);
    responses.any(|it| matches!(it, PeerResponse::Status(peer) if peer.observed_at < stopped_since))
}

/// Checks a running server of the leader, before or after its promotion.
pub fn running(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Option<Verdict> {
    let lost = lost_wal::of_leader(view, cluster, running)?;
    if running.in_recovery {
        return Some(release(view, cluster, lost, None, now));
    }
    let stop = Operation::IMMEDIATE_STOP;
    Some(start_unless_failing(view, now, stop, lost.reason()).with_update(ViewUpdate::WalLost))
}

/// With a `timeline`, the position is published, so that it also applies in the election and after
/// the standby that reported it is gone.
fn release(
    view: &View,
    cluster: &Cluster,
    lost: LostWal,
    timeline: Option<Timeline>,
    now: Instant,
) -> Verdict {
    let status = timeline.map(|timeline| StatusKey {
        optime: lost.flushed,
        published_by: Some((view.me.name.clone(), timeline)),
        ended_on: None,
        ..cluster.status.clone()
    });
    release_once(view, now, status, lost.reason()).with_update_on_release(ViewUpdate::CannotServe)
}

/// After a DCS outage, only the `failsafe` key may have the address of a standby.
fn standbys(view: &View, cluster: &Cluster) -> Vec<PeerTarget> {
    let members = cluster.members.values();
    let registered = members
        .filter(|member| member.doc.role == Some(Role::Replica))
        .filter_map(|member| Some((&member.name, member.doc.api_url.as_ref()?)));
    let listed = cluster.listed_members(&view.settings).into_iter().flatten();
    registered
        .chain(listed.filter(|(name, _)| !cluster.members.contains_key(name)))
        .filter(|(name, _)| **name != view.me.name)
        .map(|(name, api_url)| PeerTarget {
            name: name.clone(),
            api_url: api_url.clone(),
            timeout_ms: PROBE_TIMEOUT_MS,
        })
        .collect()
}

#[cfg(test)]
mod tests;
