//! The databases that a recovery of the managed store has left behind. One may return with a higher
//! WAL position or timeline than any other member, and still lack every later commit. It is not
//! elected until it has streamed from a leader, and no promotion reuses its timeline IDs.
//!
//! A primary may run through a recovery in maintenance mode, so neither rule can rely on a
//! promotion. The leaders keep both facts in the `status` key instead.

use crate::View;
use alloc::{boxed::Box, vec::Vec};
use pgherd_types::{Cluster, LostDatabases, Lsn, MemberName, StoreRecovery, Timeline};

/// More promotions than a survivor is likely to have missed. PostgreSQL may run `restore_command`
/// once for each.
const SKIPPED_TIMELINES: u32 = 32;

/// The ID for the promotion of this node, which is on the timeline `mine`. If a lost database
/// returned on the same timeline, its divergence would go unnoticed.
pub(crate) fn unused_timeline(view: &View, cluster: &Cluster, mine: Timeline) -> Timeline {
    let accepts_loss = |it: &&StoreRecovery| !it.lost.is_empty() || cluster.manual().is_some();
    let lost = match cluster.status.recovery.as_deref().filter(accepts_loss) {
        Some(recovery) => Some(last_skipped(view, recovery, mine)),
        None => cluster.status.lost.as_ref().map(|it| it.timeline),
    };
    let used = lost.max(view.history.highest_timeline());
    used.unwrap_or(mine).max(mine).next()
}

/// Each database skips a different number of IDs, because two survivors may each be recovered
/// without the other.
fn last_skipped(view: &View, recovery: &StoreRecovery, mine: Timeline) -> Timeline {
    let before = recovery.databases.iter().filter(|it| **it < view.me.name);
    let skipped = before.fold(SKIPPED_TIMELINES, |sum, _| sum + SKIPPED_TIMELINES);
    let highest = view.history.highest_timeline().unwrap_or(mine).max(mine);
    Timeline(highest.0.saturating_add(skipped))
}

/// What a primary on this timeline publishes.
pub(crate) fn of_primary(
    view: &View,
    cluster: &Cluster,
    timeline: Timeline,
) -> Option<Box<LostDatabases>> {
    let mut lost = match &cluster.status.recovery {
        _ if view.system_id_changed(cluster) => return None,
        Some(recovery) => Box::new(left_behind(view, cluster, recovery, timeline)),
        None => cluster.status.lost.clone()?,
    };
    let streams = |name: &MemberName| {
        cluster.members.get(name).is_some_and(|it| {
            it.doc.timeline == Some(timeline)
                && it.doc.replication_state.as_deref() == Some("streaming")
        })
    };
    lost.members
        .retain(|name| *name != view.me.name && !streams(name));
    let was_needed = cluster.status.recovery.is_none() && timeline < lost.timeline;
    (was_needed || !lost.members.is_empty()).then_some(lost)
}

/// An election has compared the databases that are present. A primary that has not been promoted
/// has compared none.
fn left_behind(
    view: &View,
    cluster: &Cluster,
    recovery: &StoreRecovery,
    timeline: Timeline,
) -> LostDatabases {
    let was_promoted = view.leadership.reservation().is_some();
    let was_compared = |name: &MemberName| {
        // The member keys that the recovery has restored have no role.
        was_promoted && (cluster.members.get(name)).is_some_and(|it| it.doc.role.is_some())
    };
    let absent = recovery.databases.iter().filter(|it| !was_compared(it));
    let mut members: Vec<_> = absent.chain(&recovery.lost).cloned().collect();
    members.sort_unstable();
    members.dedup();
    LostDatabases {
        members,
        timeline: match was_promoted {
            true => timeline,
            false => last_skipped(view, recovery, timeline),
        },
    }
}

/// If this WAL position was abandoned by a recovery, the timeline that the cluster continued on. A
/// gap in the timeline IDs identifies the recovery. This also covers a database that no survivor
/// knew by name.
pub(super) fn abandoned_for(
    cluster: &Cluster,
    timeline: Timeline,
    position: Lsn,
) -> Option<Timeline> {
    let rows = cluster.history.as_ref()?;
    let current = cluster.status.published_by.as_ref().map(|(_, it)| *it);
    let successors = rows.iter().skip(1).map(|row| row.timeline).chain(current);
    rows.iter().zip(successors).find_map(|(row, next)| {
        let is_recovery = next.0.saturating_sub(row.timeline.0) > SKIPPED_TIMELINES;
        let has_diverged = (timeline, position) > (row.timeline, row.switch_lsn) && timeline < next;
        (is_recovery && has_diverged).then_some(next)
    })
}
