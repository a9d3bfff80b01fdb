//! Requests a comparison with the leader's WAL where the history does not suffice.
//!
//! - A timeline that the leader does not have may contain no commit, and so need no protection.
//! - A promotion outside pgherd reserves no ID, so the leader's timeline of the same ID may be
//!   another one. This must be known before the server streams, which overwrites its last segment.

use crate::lineage::Lineage;
use crate::lineage::divergence::{
    Origin, comparison, comparison_with, is_covered_by_policy, origin,
};
use crate::steps::start_unless_failing;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{Cluster, Instant, Member};

/// Starts the comparison or waits for the leader's promotion, unless the result is known or not
/// needed. `lineage` is the classification of the local data directory.
pub fn if_needed(
    view: &View,
    cluster: &Cluster,
    leader: &Member,
    lineage: &Lineage,
    now: Instant,
) -> Option<Verdict> {
    let ours = view.control()?.wal_timeline();
    let origin = origin(view, leader);
    let operation = comparison_with(view, leader);
    let has_given_up = (operation.as_ref()).is_some_and(|it| view.lineage.has_given_up(it));
    // Without a result, a suspect may follow the leader, but no policy may discard its data.
    let needs_result = origin == Origin::Suspect && matches!(lineage, Lineage::Diverged(_));
    if view.settings.standby_cluster.is_some()
        || view.rollback().is_some()
        || comparison(view, leader).is_some()
        || (has_given_up && !needs_result)
    {
        return None;
    }
    let rows = cluster.history_of(leader).unwrap_or_default();
    let was_primary = view.lineage.written() == Some(ours);
    let is_recorded = origin == Origin::Recorded;
    let reason = Reason::ComparingWal {
        leader: leader.name.clone(),
    };
    let is_needed = match lineage {
        _ if view.control()?.has_duplicate_timeline => true,
        // The leader may be about to declare the timeline abandoned.
        Lineage::Diverged(found) if !is_covered_by_policy(cluster, found) => {
            cluster.status_is_leaders || leader.doc.pgherd.is_none()
        }
        Lineage::Diverged(_) => !is_recorded && rows.iter().any(|row| row.timeline == ours),
        Lineage::Unknown(_) => {
            let has_position = view.serving().is_some_and(|it| it.position().is_some());
            return (was_primary && !is_recorded && has_position).then(|| Verdict::hold(reason));
        }
        _ => was_primary && !is_recorded,
    };
    let operation = operation.filter(|_| is_needed)?;
    Some(start_unless_failing(view, now, operation, reason))
}

#[cfg(test)]
mod tests;
