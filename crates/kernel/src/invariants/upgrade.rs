//! The invariants of a major upgrade.

use crate::View;
use pgherd_types::{Initialize, Operation, Server, UpgradeStep};

/// Returns the identifier of the violated invariant, and what was about to happen.
pub(super) fn check(
    view: &View,
    operation: &Operation,
) -> Result<(), (&'static str, &'static str)> {
    let (Some(cluster), Some(postgres)) = (view.cluster.get(), view.postgres.get()) else {
        return Ok(());
    };
    let control = postgres.control();
    let is_in_force = |id| cluster.initialize == Some(Initialize::Done(id));
    let (old, new) = cluster.upgrade().map_or((None, None), |it| {
        (
            it.shutdown.map(|it| it.system_id),
            it.converted.as_ref().map(|it| it.system_id),
        )
    });
    let ours = control.map(|it| it.system_id);
    let has_other_version = [(old, new), (new, old)]
        .into_iter()
        .any(|(local, other)| local.is_some() && local == ours && other.is_some_and(is_in_force));
    let step = match operation {
        _ if operation.needs_lock() && has_other_version => {
            return Err((
                "S2",
                "becoming writable on the major version that is not in force",
            ));
        }
        Operation::Upgrade(step) => step,
        _ => return Ok(()),
    };
    match step {
        _ if postgres.server != Server::Stopped => {
            Err(("S6", "upgrading the data directory of a running server"))
        }
        UpgradeStep::Link { shutdown, .. } => {
            let found = control
                .filter(|it| it.state.is_shut_down())
                .map(|it| (it.system_id, it.checkpoint_timeline, it.checkpoint_lsn));
            let is_exact = found == Some((shutdown.system_id, shutdown.timeline, shutdown.lsn));
            is_exact.then_some(()).ok_or((
                "S5",
                "linking a standby that has not stopped at the shutdown checkpoint",
            ))
        }
        UpgradeStep::Switch => {
            let is_committed = view
                .me
                .upgrade
                .converted
                .as_ref()
                .is_some_and(|it| is_in_force(it.system_id));
            is_committed
                .then_some(())
                .ok_or(("S6", "replacing the old data directory before the commit"))
        }
        UpgradeStep::Convert { .. } | UpgradeStep::SuspendArchive { .. } => Ok(()),
    }
}
