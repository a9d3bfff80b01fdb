//! Requests a comparison with the leader's WAL where the history does not suffice.
//!
//! - A timeline that the leader does not have may contain no commit, and so need no protection.
//! - A timeline may have the ID of another one ([`crate::lineage::origin`]).
//!
//! A failed comparison is retried until it succeeds. Meanwhile the member neither follows the leader
//! nor is repaired.

use crate::lineage::Lineage;
use crate::lineage::divergence::is_covered_by_policy;
use crate::lineage::origin::{
    Origin, comparison, comparison_with, has_reliable_history, is_unverified_primary, origin,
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
    let control = view.control().filter(|_| has_reliable_history(view))?;
    let reason = || Reason::ComparingWal {
        leader: leader.name.clone(),
    };
    let is_needed = match lineage {
        _ if control.has_duplicate_timeline => true,
        // The leader may be about to declare the timeline abandoned.
        Lineage::Diverged(found) if !is_covered_by_policy(cluster, found) => {
            cluster.status_is_leaders || leader.doc.pgherd.is_none()
        }
        Lineage::Diverged(_) => {
            let mut rows = cluster.current_history().iter();
            rows.any(|row| row.timeline == control.wal_timeline())
                && origin(view) != Origin::Recorded
        }
        Lineage::Unknown(_) => {
            let waits = control.standby_signal && is_unverified_primary(view);
            return waits.then(|| Verdict::hold(reason()));
        }
        _ => is_unverified_primary(view),
    };
    if !is_needed || comparison(view, leader).is_some() {
        return None;
    }
    let operation = comparison_with(view, leader)?;
    Some(start_unless_failing(view, now, operation, reason()))
}

#[cfg(test)]
mod tests;
