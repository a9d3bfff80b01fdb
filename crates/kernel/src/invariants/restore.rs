//! The invariants of a restore.

use crate::View;
use pgherd_types::{Initialize, Operation, RestorePhase, RestoreStep, Server};

/// Returns the identifier of the violated invariant, and what was about to happen.
pub(super) fn check(
    view: &View,
    operation: &Operation,
) -> Result<(), (&'static str, &'static str)> {
    let (Some(cluster), Some(postgres)) = (view.cluster.get(), view.postgres.get()) else {
        return Ok(());
    };
    let restore = cluster.restore();
    let is_replacing = restore
        .is_some_and(|it| matches!(it.phase, RestorePhase::Restoring | RestorePhase::Reverting));
    let is_outdated = postgres.control().is_some_and(|control| {
        let running = postgres.serving().and_then(|it| it.timeline);
        cluster.initialize == Some(Initialize::Done(control.system_id))
            && running.max(Some(control.wal_timeline())) < cluster.restored_timeline()
    });
    let is_expendable = restore.is_some_and(|it| {
        is_replacing && it.leader == view.me.name && it.kept.as_ref() != Some(&view.me.name)
    });
    match operation {
        _ if operation.needs_lock() && (is_replacing || is_outdated) => {
            Err(("S2", "becoming writable with data that a restore replaces"))
        }
        Operation::PointInTime(_) if postgres.server != Server::Stopped => {
            Err(("S6", "restoring the data directory of a running server"))
        }
        Operation::PointInTime(RestoreStep::Recover { .. } | RestoreStep::Replace { .. })
            if !is_expendable =>
        {
            Err((
                "S6",
                "overwriting a data directory that the restore must keep",
            ))
        }
        _ => Ok(()),
    }
}
