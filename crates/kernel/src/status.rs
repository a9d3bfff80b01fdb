//! The parts of the `status` key that describe the leader's WAL.
//!
//! In a manual major upgrade, `pg_upgrade` assigns a new system identifier, and the operator
//! deletes the `initialize` key. The other keys still describe the old cluster. Because `status`
//! records the system identifier that its position belongs to, obsolete timelines, positions and
//! synchronous standbys do not block the first election.

use crate::View;
use crate::lineage::{flushed, protected, timelines};
use alloc::vec::Vec;
use pgherd_types::postgres::ControlState;
use pgherd_types::{Cluster, ControlData, RunningServer, StatusKey, Timeline};

/// How many timelines each list in the key holds.
const TIMELINES_MAX: usize = 8;

/// The status of a running leader, without its slots.
pub(crate) fn of_running(view: &View, cluster: &Cluster, running: &RunningServer) -> StatusKey {
    let timeline = running.timeline.filter(|_| !running.in_recovery);
    StatusKey {
        optime: running.position().unwrap_or(cluster.status.optime),
        site: view.me.site.clone(),
        system: view.system_id(),
        published_by: timeline.map(|timeline| (view.me.name.clone(), timeline)),
        is_unfenced: view.settings.pause && !running.in_recovery,
        flushed: flushed::of_running(view, cluster, running),
        accepted_losses: extended(
            view,
            cluster,
            &cluster.status.accepted_losses,
            &protected::accepted_losses(view, running),
        ),
        padding: view.server.wal_padding(),
        early_failovers: extended(
            view,
            cluster,
            &cluster.status.early_failovers,
            view.leadership.took_over_on().as_slice(),
        ),
        abandoned_timelines: extended(
            view,
            cluster,
            &cluster.status.abandoned_timelines,
            view.lineage.abandoned(),
        ),
        origins: timelines::origins(view, cluster, running),
        // If this leader fails before its promotion, the next election is the first one again.
        recovery: cluster
            .status
            .recovery
            .clone()
            .filter(|_| running.in_recovery && view.settings.standby_cluster.is_none()),
        ..StatusKey::default()
    }
}

/// The status of a primary that rejects the agent's queries. Its slots are unknown, but its position
/// must stay current, because `maximum_lag_on_failover` is measured against it.
pub(crate) fn of_refusing(
    view: &View,
    cluster: &Cluster,
    primary: &RunningServer,
) -> Option<StatusKey> {
    let published = &cluster.status;
    let author = (view.me.name.clone(), primary.timeline?);
    let optime = primary.position()?.max(published.optime);
    (cluster.status_is_leaders && published.published_by == Some(author)).then(|| StatusKey {
        optime,
        is_unfenced: view.settings.pause,
        ..published.clone()
    })
}

/// The status of a stopped leader: the other members measure their lag against its last checkpoint.
pub(crate) fn of_stopped(view: &View, published: &StatusKey, control: &ControlData) -> StatusKey {
    let timeline = (!control.standby_signal).then(|| control.wal_timeline());
    let published_by = timeline.map(|timeline| (view.me.name.clone(), timeline));
    // After a crash the last checkpoint is older than the published position.
    let is_outdated = published_by.is_some()
        && published_by == published.published_by
        && control.checkpoint_lsn < published.optime;
    let flushed = flushed::known(view, published);
    if is_outdated {
        return StatusKey {
            flushed,
            ended_on: None,
            shut_down_on: None,
            ..published.clone()
        };
    }
    StatusKey {
        optime: control.checkpoint_lsn,
        ended_on: None,
        shut_down_on: None,
        published_by,
        flushed,
        // A leader that was not promoted has written no WAL.
        padding: match control.standby_signal {
            true => published.padding,
            false => view.server.wal_padding(),
        },
        ..published.clone()
    }
}

/// The status that is written when the lock is released. After a clean shutdown of the primary, it
/// states that no WAL follows its position.
pub(crate) fn of_release(view: &View, published: &StatusKey, control: &ControlData) -> StatusKey {
    let status = of_stopped(view, published, control);
    let is_final = control.state == ControlState::ShutDown;
    StatusKey {
        ended_on: is_final.then(|| control.wal_timeline()),
        blocked_ms: pgherd_types::millis(view.checkpoints.blocked),
        is_unfenced: false,
        ..status
    }
}

/// Every leader carries the list on, because a former primary may return after several failovers.
fn extended(
    view: &View,
    cluster: &Cluster,
    published: &[Timeline],
    own: &[Timeline],
) -> Vec<Timeline> {
    let published = published
        .iter()
        .filter(|_| !view.system_id_changed(cluster));
    let mut timelines: Vec<Timeline> = published.chain(own).copied().collect();
    timelines.sort_unstable();
    timelines.dedup();
    timelines.drain(..timelines.len().saturating_sub(TIMELINES_MAX));
    timelines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use pgherd_types::{Lsn, WalPadding};

    #[test]
    fn a_leader_that_was_not_promoted_keeps_the_published_padding() {
        let padding = Some(WalPadding {
            start: Lsn(100),
            end: Lsn(900),
        });
        let (view, _) = replica().stopped().build();
        let published = StatusKey {
            padding,
            ..StatusKey::default()
        };
        assert_eq!(
            of_release(&view, &published, view.control().unwrap()).padding,
            padding
        );
    }
}
