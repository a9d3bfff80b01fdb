//! The warnings before a planned leader change.

use super::session::Session;
use pgherd_agent::wire::postgres_options;
use pgherd_api::assessment::conditions;
use pgherd_api_client::printable;
use pgherd_conditions::member_key::PGBOUNCER_FAILING;
use pgherd_types::{Cluster, HostReport};
use std::time::Duration;

const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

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
        let current = local_report(session, scope).await;
        if let Some(warning) = current.as_ref().unwrap_or(published).unlogged_warning() {
            print(warning);
        }
    }
}

/// The published report may be minutes old, and every member has the same catalogs.
async fn local_report(session: &Session<'_>, scope: &str) -> Option<HostReport> {
    let options = postgres_options(&session.local_member(scope)?);
    let check = pgherd_postgres::check_host(&options, CHECK_TIMEOUT);
    let result = tokio::time::timeout(CHECK_TIMEOUT, check)
        .await
        .ok()?
        .ok()?;
    let has_tables = !result.report.unlogged_tables.is_empty();
    (result.is_complete && result.failures.is_empty() && has_tables).then_some(result.report)
}
