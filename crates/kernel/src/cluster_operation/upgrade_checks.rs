//! Collects the obstacles to a major upgrade: those of the cluster, and those that each member has
//! found on its host.

use super::upgrade_keep;
use super::upgrade_state::{record, report};
use crate::View;
use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, Instant, MemberName, RunningServer, ServerPhase, Stage, SyncName, Upgrade, millis,
};

/// A standby must replay this much within the pause.
const LAG_BYTES_MAX: u64 = 64 << 20;
/// A standby needs no rehearsal, so its check is short.
const STANDBY_CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// The time for the standbys to become ready after the checks, in addition to `loop_wait`.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// The upgrade with the results of all checks; `None` while a check is still running.
pub(super) fn results(
    view: &View,
    cluster: &Cluster,
    id: u64,
    upgrade: &Upgrade,
    now: Instant,
) -> Option<Upgrade> {
    let running = view.postgres.get()?.running()?;
    let own = record(view, id).filter(|it| it.stage == Stage::Checked)?;
    let (mut errors, mut notes) = (of_cluster(view, cluster), own.notes.clone());
    errors.extend(
        own.errors
            .iter()
            .map(|error| format!("{}: {error}", view.me.name)),
    );
    errors.extend(of_kept_standby(view, cluster, upgrade));
    let is_overdue = now >= view.cluster_operation.since() + STANDBY_CHECK_TIMEOUT;
    for name in upgrade.standbys.iter().chain(&upgrade.kept) {
        let mut found: Vec<_> = of_standby(cluster, running, name).into_iter().collect();
        let is_running = cluster
            .members
            .get(name)
            .is_some_and(|it| it.doc.state == ServerPhase::Running.as_str());
        match report(cluster, id, name)
            .filter(|it| it.stage == Stage::Checked || !it.errors.is_empty())
        {
            Some(report) => {
                found.extend(report.errors.iter().cloned());
                notes.extend(report.notes.iter().map(|note| format!("{name}: {note}")));
            }
            None if !is_running => {}
            None if is_overdue => found.push("its check has not finished in time".to_owned()),
            None => return None,
        }
        errors.extend(found.iter().map(|error| format!("{name}: {error}")));
    }
    notes.extend(foreign_standbys(cluster, running));
    notes.extend(own.estimate_ms.and_then(|it| pooler_note(view, it)));
    Some(Upgrade {
        from: own.from,
        errors,
        notes,
        estimate_ms: own.estimate_ms,
        ..upgrade.clone()
    })
}

/// The standbys that would cause a rollback after the pause has begun; `None` while they may still
/// become ready.
pub(super) fn unready_standbys(
    view: &View,
    cluster: &Cluster,
    id: u64,
    upgrade: &Upgrade,
    now: Instant,
) -> Option<Vec<String>> {
    let is_unready =
        |name: &&MemberName| report(cluster, id, name).is_some_and(|it| it.is_ready == Some(false));
    let unready = upgrade
        .standbys
        .iter()
        .chain(&upgrade.kept)
        .filter(is_unready);
    let mut errors: Vec<_> = unready
        .map(|name| format!("{name}: its replay is paused or does not keep up; hint: see pg_is_wal_replay_paused() and the queries that conflict with recovery"))
        .collect();
    let key = cluster.sync.active_in(view.settings.sync_mode());
    let is_listed = |name: &&MemberName| {
        !upgrade.check_only && key.is_some_and(|key| key.standbys.contains(&SyncName::from(*name)))
    };
    let listed = upgrade.kept.iter().filter(is_listed);
    errors.extend(listed.map(|name| format!("cannot keep {name}: no other standby has replaced it as a synchronous standby; hint: select another standby, or use --keep none")));
    let limit = READY_TIMEOUT + view.settings.loop_wait;
    (errors.is_empty() || now >= view.cluster_operation.since() + limit).then_some(errors)
}

fn of_cluster(view: &View, cluster: &Cluster) -> Vec<String> {
    let store = &view.me.store;
    let obstacles = [
        (!view.me.early_failover).then(|| format!("this DCS ({store}) cannot change several keys in one transaction, which the commit needs; hint: upgrade manually")),
        view.settings.pause.then(|| "maintenance mode is on; hint: run pgherd resume".to_owned()),
        view.settings.standby_cluster.as_ref().map(|_| "this is a standby cluster; hint: upgrade the primary cluster, and then clone this one again".to_owned()),
        cluster.manual().map(|_| "a switchover is requested or scheduled; hint: cancel it with pgherd flush".to_owned()),
    ];
    obstacles.into_iter().flatten().collect()
}

fn of_kept_standby(view: &View, cluster: &Cluster, upgrade: &Upgrade) -> Option<String> {
    if upgrade_keep::lacks_acknowledgements(upgrade, None) {
        return Some("commits wait for a standby that cannot be upgraded, because it is not connected or not a member; hint: change synchronous_standby_names for the upgrade".to_owned());
    }
    upgrade_keep::obstacle(cluster, &view.settings, upgrade, upgrade.kept.as_ref()?)
}

fn of_standby(cluster: &Cluster, primary: &RunningServer, name: &MemberName) -> Option<String> {
    let Some(member) = cluster.members.get(name) else {
        return Some("its agent is not running".to_owned());
    };
    if member.doc.state != ServerPhase::Running.as_str()
        || member.doc.replication_state.as_deref() != Some("streaming")
    {
        return Some("PostgreSQL is not streaming; hint: repair the member, or stop its agent to leave it out".to_owned());
    }
    let sender = primary
        .walsenders
        .iter()
        .find(|it| it.application_name == name.application_name())?;
    let lag = primary.flushed.0.saturating_sub(sender.replayed?.0);
    (lag > LAG_BYTES_MAX).then(|| {
        format!(
            "its replay lags by {} MB; hint: wait until it has caught up",
            lag >> 20
        )
    })
}

fn foreign_standbys<'a>(
    cluster: &'a Cluster,
    primary: &'a RunningServer,
) -> impl Iterator<Item = String> + 'a {
    let is_member = |name: &str| {
        cluster
            .members
            .keys()
            .any(|it| it.application_name() == name)
    };
    let foreign = primary
        .walsenders
        .iter()
        .filter(move |it| !is_member(&it.application_name));
    foreign.map(|it| {
        let address = it.client_addr.as_deref().unwrap_or("local");
        format!("the replication client {} ({address}) is not a member; a physical standby must be cloned again", it.application_name)
    })
}

fn pooler_note(view: &View, estimate_ms: u64) -> Option<String> {
    let limit = crate::poolers::pause_limit(view);
    if !crate::poolers::exist(view) {
        Some(
            "no PgBouncer is configured, so clients get connection errors during the pause"
                .to_owned(),
        )
    } else if estimate_ms > millis(limit) {
        Some(format!(
            "PgBouncer is paused for at most {} s, and for no longer than its query_wait_timeout; clients get errors after that",
            limit.as_secs()
        ))
    } else {
        None
    }
}
