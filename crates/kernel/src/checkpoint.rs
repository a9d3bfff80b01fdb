//! The first phase of a planned shutdown of the primary: the checkpoints that make the shutdown
//! itself short ([`crate::state::checkpoints`]).
//!
//! They can take many minutes, and are no downtime. The node remains an ordinary leader throughout:
//! it passes its health checks, manages its standbys and reacts to failures. A restart or a shutdown
//! of the agent therefore takes effect only afterwards, and until then a request can be canceled.
//! The phase has no time limit, because the driver abandons a checkpoint that makes no progress.
//! Only the [demotion of a cluster](crate::standby_cluster::demote) ends it early.

use crate::state::operator_requests::PendingRequest;
use crate::state::update::ViewUpdate;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{CheckpointProgress, Instant, Operation};

/// The next step before a shutdown that was requested at this time. `None` once it may begin.
pub fn first(view: &View, requested_at: Instant, now: Instant) -> Option<Verdict> {
    is_needed(view, requested_at, now)
        .then(|| wait(view, now).with_update(ViewUpdate::AwaitsCheckpoint))
}

pub fn wait(view: &View, now: Instant) -> Verdict {
    let progress = progress(view, now);
    Verdict::hold(Reason::Checkpointing { progress })
}

/// Whether a pending restart waits for a checkpoint.
pub fn postpones_restart(view: &View, now: Instant) -> bool {
    let Some(PendingRequest::Restart { at, .. }) = view.operator.pending() else {
        return false;
    };
    view.must_stop_to_restart() && view.shutdown.is_none() && is_needed(view, *at, now)
}

/// Whether the requested shutdown of the agent waits for a checkpoint.
pub fn postpones_shutdown(view: &View, now: Instant) -> bool {
    let stops_server = view.shutdown.is_none() && !view.server_outlives_agent();
    stops_server && (view.shutdown_requested_at).is_some_and(|at| is_needed(view, at, now))
}

/// Whether a decision with this update waits for a checkpoint.
pub fn is_awaited(view: &View, update: Option<&ViewUpdate>, now: Instant) -> bool {
    update == Some(&ViewUpdate::AwaitsCheckpoint)
        || postpones_restart(view, now)
        || postpones_shutdown(view, now)
}

/// A busy disk can delay a health check, which must not end the series.
fn is_needed(view: &View, requested_at: Instant, now: Instant) -> bool {
    let checkpoints = &view.checkpoints;
    let can_run = view.running().is_some_and(|server| !server.in_recovery)
        || (checkpoints.are_in_progress_for(requested_at) && view.may_be_writable());
    can_run
        && view.leads(now)
        && view.operation.is_none()
        && checkpoints.completed_for(requested_at).is_none()
}

/// The progress to publish. A phase that takes less than a second is not worth a write to the DCS.
pub fn progress(view: &View, now: Instant) -> Option<CheckpointProgress> {
    let progress = match &view.operation {
        Some(stop) if stop.operation == Operation::FAST_STOP => {
            Some(view.checkpoints.shutdown_progress(stop.since, now))
        }
        _ => view.checkpoints.progress(now),
    };
    progress.filter(|progress| progress.elapsed_s > 0)
}

#[cfg(test)]
mod tests;
