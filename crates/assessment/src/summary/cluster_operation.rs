//! The part of the summary that concerns a cluster operation.

use super::observed::Observed;
use crate::documents::upgrade;
use crate::operation_progress::{active_upgrade, describe, pausing_upgrade, upgrade_errors};
use pgherd_api::summary::{Level, OperationSummary, Problem};
use pgherd_types::{Cluster, RestorePhase, UpgradePhase, err};
use std::time::Duration;

/// No phase of the pause takes this long, apart from `pg_upgrade` itself.
const PAUSED_PHASE_MAX: Duration = Duration::from_secs(300);
/// `pg_upgrade` can be much slower than its rehearsal on a busy host.
const ESTIMATE_FACTOR: u32 = 5;
const UNCONFIRMED_MAX: Duration = Duration::from_secs(24 * 3600);

pub fn summary(cluster: &Cluster) -> Option<OperationSummary> {
    Some(OperationSummary {
        text: describe(cluster)?.into(),
        upgrade: upgrade::document(cluster).map(Into::into),
    })
}

pub fn problems(observed: &Observed) -> impl Iterator<Item = Problem> {
    let cluster = observed.cluster;
    let failing = cluster.members.keys().filter_map(|name| {
        let error = upgrade_errors(cluster, name).first()?;
        let text = err!("{name} cannot complete the major upgrade", source = error);
        Some(Problem::new("upgrade_failing", Level::Warning, text).of(name.as_str()))
    });
    let restore = cluster
        .restore()
        .filter(|it| it.phase == RestorePhase::Reverting);
    let error = restore.and_then(|it| cluster.progress_of(&it.leader)?.errors.first());
    let stuck = error.map(|it| {
        Problem::new(
            "restore_failing",
            Level::Critical,
            err!("the restore cannot be reverted", source = it),
        )
    });
    failing.chain(overdue(observed)).chain(stuck)
}

fn overdue(observed: &Observed) -> Option<Problem> {
    let (upgrade, age) = (active_upgrade(observed.cluster)?, observed.phase_age?);
    if upgrade.phase == UpgradePhase::Unconfirmed && age > UNCONFIRMED_MAX {
        let text = err!(
            "the major upgrade has been unconfirmed for {} hours, and the kept standby's slot retains WAL",
            age.as_secs() / 3600,
            hint = "run pgherd upgrade --confirm"
        );
        return Some(Problem::new("upgrade_unconfirmed", Level::Warning, text));
    }
    let estimate_ms = upgrade
        .estimate_ms
        .filter(|_| upgrade.phase == UpgradePhase::Converting);
    let conversion =
        Duration::from_millis(estimate_ms.unwrap_or(0)).saturating_mul(ESTIMATE_FACTOR);
    pausing_upgrade(observed.cluster)?;
    (age > PAUSED_PHASE_MAX.max(conversion)).then(|| {
        let text = err!(
            "writes are blocked: the major upgrade has been in phase {} for {} minutes",
            upgrade.phase.as_str(),
            age.as_secs() / 60,
            hint = "see pgherd explain"
        );
        Problem::new("upgrade_stalled", Level::Critical, text)
    })
}
