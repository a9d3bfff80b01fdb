//! The document of `/upgrade`.

use pgherd_api::cluster_operation::{UpgradeMember, UpgradeStatus};
use pgherd_types::{Cluster, MemberName, Upgrade};

/// `None` unless the last operation is an upgrade.
pub fn document(cluster: &Cluster) -> Option<UpgradeStatus> {
    let operation = cluster.operation.as_ref()?;
    let upgrade = operation.upgrade()?;
    Some(UpgradeStatus {
        id: operation.id,
        phase: upgrade.phase,
        from: Some(upgrade.from).filter(|it| *it > 0),
        to: upgrade.to,
        check: upgrade.check_only,
        leader: upgrade.leader.clone(),
        kept: upgrade.kept.clone(),
        estimate_ms: upgrade.estimate_ms,
        paused_ms: upgrade.paused_ms,
        errors: upgrade.errors.clone(),
        notes: upgrade.notes.clone(),
        warnings: upgrade.warnings.clone(),
        members: members(cluster, upgrade),
    })
}

/// Members report nothing once the upgrade has ended.
fn members(cluster: &Cluster, upgrade: &Upgrade) -> Vec<UpgradeMember> {
    let describe = |name: &MemberName| {
        let report = cluster.progress_of(name);
        UpgradeMember {
            name: name.clone(),
            stage: report.map(|it| it.stage),
            errors: report.map(|it| it.errors.clone()).unwrap_or_default(),
        }
    };
    [&upgrade.leader]
        .into_iter()
        .chain(&upgrade.standbys)
        .chain(&upgrade.kept)
        .map(describe)
        .collect()
}
