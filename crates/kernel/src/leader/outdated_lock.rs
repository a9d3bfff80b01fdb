//! A leader key on this node's lease is not always this node's lock. A DCS that is restored from a
//! backup brings back the key of a former leader, whose lease may have survived or been restored.

use crate::election::{after_rollback, race};
use crate::steps::{probe_once, release_once};
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use core::time::Duration;
use pgherd_types::{Cluster, Instant};

/// How long before the proof the keys may have been read.
const READ_MAX_AGE: Duration = Duration::from_secs(1);

/// Deletes the key, so that an election follows.
pub fn release(view: &View, now: Instant) -> Verdict {
    release_once(view, now, None, Reason::ReleasingOutdatedLock)
}

/// Postpones a start as the primary until an inherited lock has been verified.
pub fn before_start(view: &View, cluster: &Cluster, next: Verdict, now: Instant) -> Verdict {
    let starts = matches!(&next.role, Action::Start { operation, .. } if operation.needs_lock())
        || next.reason == Reason::ClearingSyncKey;
    let check = starts.then(|| verify_inherited(view, cluster, now));
    check.flatten().unwrap_or(next)
}

/// A node that has found the lock on its lease after an interruption may have missed another
/// leader's whole term. It probes the members before it makes PostgreSQL writable. `None`: it may
/// proceed.
pub fn verify_inherited(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    let inherited_at = view.leadership.inherited_at()?;
    let peers = race::peers_to_probe(view, cluster, now);
    if peers.is_empty() || view.settings.pause {
        return None;
    }
    // The lock may have been proven before the first read that shows the members' reports.
    if view.cluster.when() < Some(inherited_at.minus(READ_MAX_AGE)) {
        return Some(Verdict::hold(Reason::VerifyingWal));
    }
    let round = view.peers.round();
    if round.is_none_or(|round| round.requested_at < inherited_at) {
        return Some(probe_once(view, peers, now, Reason::VerifyingWal));
    }
    after_rollback::unrecorded_timeline(view, cluster, now).map(|_| release(view, now))
}
