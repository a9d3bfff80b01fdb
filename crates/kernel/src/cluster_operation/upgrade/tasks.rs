//! The work of a major upgrade that runs beside PostgreSQL.

use super::state::is_in_force;
use crate::View;
use core::time::Duration;
use pgherd_types::{
    Cluster, DataDirectory, Initialize, Instant, Operation, Server, Stage, SystemId, UpgradePhase,
    UpgradeTask,
};

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) fn due_task(view: &View, cluster: &Cluster, now: Instant) -> Option<UpgradeTask> {
    let (memory, record) = (&view.cluster_operation, &view.me.upgrade);
    let has_just_failed = memory
        .failure
        .as_ref()
        .is_some_and(|it| now < it.at + RETRY_INTERVAL);
    if memory.task.is_some() || view.shutdown.is_some() || has_just_failed {
        return None;
    }
    let active = cluster.active_operation();
    let active = active.and_then(|it| Some((it.id, it.upgrade()?)));
    let phase = active
        .filter(|(id, _)| *id == record.id)
        .map(|(_, upgrade)| upgrade.phase);
    let is_committed = record
        .converted
        .as_ref()
        .is_some_and(|it| is_in_force(cluster, it.system_id));
    let awaits_archive = record
        .archive_pending
        .is_some_and(|it| is_in_force(cluster, it) || is_restored(view, cluster, it));
    let running = view.running();
    let operation = view.operation.as_ref().map(|it| &it.operation);
    // The start of a standby may be waiting for WAL from the suspended archive.
    let may_finish = matches!(operation, None | Some(Operation::StartReplica { .. }));
    match record.stage {
        Stage::Linked if is_committed => None,
        stage if awaits_archive || (stage == Stage::Switched && is_committed) => {
            finish(view, cluster, phase, now).filter(|_| may_finish)
        }
        _ if operation.is_some() => None,
        _ if record.id != 0 => phase.is_none().then_some(UpgradeTask::Discard),
        _ => {
            let (id, upgrade) = active.filter(|(_, it)| it.phase == UpgradePhase::Checking)?;
            let (to, accepted, is_leader) =
                (upgrade.to, upgrade.accepted, upgrade.leader == view.me.name);
            // A leader that reports no readiness runs a release without the test download.
            let source = match is_leader {
                true => None,
                false => cluster
                    .progress_of(&upgrade.leader)?
                    .is_ready
                    .and_then(|_| {
                        let api_url = cluster.members.get(&upgrade.leader)?.doc.api_url.clone()?;
                        Some((upgrade.leader.clone(), api_url))
                    }),
            };
            running.map(|_| UpgradeTask::Check {
                source,
                id,
                to,
                is_leader,
                accepted,
            })
        }
    }
}

/// A copy of an upgraded cluster must prepare its archive even if the DCS has no system ID yet.
fn is_restored(view: &View, cluster: &Cluster, system_id: SystemId) -> bool {
    let is_replaced = view.postgres.get().is_some_and(|it| match &it.data {
        DataDirectory::Present(control) => control.system_id != system_id,
        DataDirectory::Empty => true,
        DataDirectory::Unusable(_) => false,
    });
    // A data directory that has not been read may still be that copy.
    let is_copy = view.me.upgrade.to == 0 && !is_replaced;
    is_copy && !matches!(cluster.initialize, Some(Initialize::Done(_)))
}

/// The primary goes first, because its `after_upgrade` prepares the archive for the standbys. A
/// standby may need the archive to complete its start.
fn finish(
    view: &View,
    cluster: &Cluster,
    phase: Option<UpgradePhase>,
    now: Instant,
) -> Option<UpgradeTask> {
    let postgres = view.postgres.get()?;
    let control = postgres.control().filter(|it| {
        is_in_force(cluster, it.system_id) || is_restored(view, cluster, it.system_id)
    })?;
    let is_primary = match &postgres.server {
        Server::Running(running) => !running.in_recovery,
        Server::Starting | Server::WarmStandby(_) if control.standby_signal => false,
        _ => return None,
    };
    let awaits_promotion = view.leads(now) && view.settings.standby_cluster.is_none();
    let has_to_wait = match phase {
        Some(UpgradePhase::Switching | UpgradePhase::Reverting) => true,
        Some(UpgradePhase::Finishing) => !is_primary,
        _ => !is_primary && awaits_promotion,
    };
    (!has_to_wait).then_some(UpgradeTask::Finish { is_primary })
}
