//! The part of the summary that concerns a cluster operation.

use super::observed::Observed;
use crate::cluster_operation::upgrade_document;
use pgherd_api::events::CloudEvent;
use pgherd_api::summary::{Level, OperationSummary, Problem};
use pgherd_messages::events::EventFeed;
use pgherd_messages::operation_progress::{
    active_upgrade, describe, pausing_upgrade, upgrade_errors,
};
use pgherd_types::{Cluster, RestorePhase, UpgradePhase, WallTime, err};
use std::time::Duration;

/// No phase of the pause takes this long, apart from `pg_upgrade` itself.
const PAUSED_PHASE_MAX: Duration = Duration::from_secs(300);
/// `pg_upgrade` can be much slower than its rehearsal on a busy host.
const ESTIMATE_FACTOR: u32 = 5;
const UNCONFIRMED_MAX: Duration = Duration::from_secs(24 * 3600);

/// How long the upgrade has been in its phase. The DCS has no timestamp, so it is taken from the
/// event log; `None` if this agent did not see the phase begin.
pub fn phase_age(feed: &EventFeed, cluster: &Cluster, now: WallTime) -> Option<Duration> {
    let (id, phase) = (
        cluster.operation.as_ref()?.id,
        active_upgrade(cluster)?.phase,
    );
    let newest = feed.newest(1, |event| event.kind == "pgherd.upgrade.phase");
    let event: CloudEvent = serde_json::from_str(&newest.first()?.text).ok()?;
    let began = event.time.parse::<jiff::Timestamp>().ok()?;
    let age = u64::try_from(now.0 - began.as_millisecond()).ok()?;
    (event.data["id"] == id && event.data["phase"] == phase.as_str())
        .then(|| Duration::from_millis(age))
}

pub fn summary(cluster: &Cluster) -> Option<OperationSummary> {
    Some(OperationSummary {
        text: describe(cluster)?.into(),
        upgrade: upgrade_document(cluster).map(Into::into),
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
