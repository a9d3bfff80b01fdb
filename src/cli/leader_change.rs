//! The warnings before a planned leader change.

use super::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_api_client::printable;
use pgherd_assessment::conditions;
use pgherd_conditions::member_key::PGBOUNCER_FAILING;
use pgherd_types::{Cluster, HostReport, Member};
use std::time::Duration;

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const UNLOGGED_BUFFERS: &str = "before PostgreSQL 19, only the shutdown writes the dirty buffers of \
    unlogged tables, so writes pause until it has done so";

pub async fn warn(session: &Session<'_>, scope: &str, cluster: &Cluster, action: &str) {
    let print = |text| {
        session
            .console
            .print_error(printable(format!("Warning: {text}")))
    };
    for reported in conditions::of_cluster(cluster) {
        let condition = &reported.condition;
        let consequence = if condition.id == PGBOUNCER_FAILING.id {
            format!("PgBouncer clients may get errors after the {action}")
        } else if condition.id == "slot_not_replicated" {
            "a consumer may miss changes".to_owned()
        } else if condition.impairs_primary && !cluster.is_led_by(reported.member) {
            "a standby would not work properly as the primary".to_owned()
        } else {
            continue;
        };
        print(format!("{consequence}: {}", reported.message()));
    }
    if let Some(published) = cluster
        .running_primary()
        .and_then(|it| it.doc.host.as_ref())
    {
        let mut report = local_report(session, scope).await;
        let missing = Vec::from_iter(
            published
                .unlogged_tables
                .iter()
                .filter(|it| !report.unlogged_tables.contains(it))
                .cloned(),
        );
        report.unlogged_tables.extend(missing);
        if let Some(warning) = report.unlogged_warning() {
            print(warning);
            print(UNLOGGED_BUFFERS.to_owned());
        }
    }
    for member in cluster.members.keys() {
        if let Some(count @ 1..) = cluster.host_of(member).map(|it| it.unchecked_databases) {
            print(format!(
                "{member} has not checked {count} databases yet; pgherd doctor there checks all"
            ));
        }
    }
}

/// The warning before a restart of the primary, which keeps its unlogged tables.
pub fn warn_of_restart(session: &Session<'_>, primary: &Member) {
    let host = primary.doc.host.as_ref();
    if host.is_some_and(|report| !report.unlogged_tables.is_empty()) {
        session
            .console
            .print_error(format!("Warning: {UNLOGGED_BUFFERS}"));
    }
}

/// The published report may be minutes old, and every member has the same catalogs.
async fn local_report(session: &Session<'_>, scope: &str) -> HostReport {
    let mut report = HostReport::default();
    if let Some(member) = session.local_member(scope) {
        let options = postgres_options(&member);
        let search = pgherd_postgres::find_unlogged_tables(&options, &mut report.unlogged_tables);
        // The published report makes up for an incomplete search.
        let _ = tokio::time::timeout(CHECK_TIMEOUT, search).await;
    }
    report
}
