//! The check of a host whose server pgherd does not manage. It needs only SQL, so the server can be
//! on another host. It loads no library, because a defective one would crash that server.

use super::{HostCheck, HostResult, database, profile};
use crate::server::session::{DATABASES, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;
use tokio::time::{Instant, timeout_at};

/// The databases that are not visited by the deadline are among the failures of the result.
pub(crate) async fn check(
    session: &Session,
    server: (&PostgresOptions, &Address),
    config: &ServerConfig,
    (is_standby, deadline): (bool, Instant),
) -> Result<HostResult, SqlError> {
    let needs = include_str!("passive_needs.sql").replace("{needs}", include_str!("needs.sql"));
    let needs = format!("SET lock_timeout = 100;{needs}");
    let mut check = HostCheck::default();
    check.profile.parameters = profile::parameters(session).await?;
    let names = session.column(DATABASES).await?;
    for name in &names {
        let scan = database::scan(name, &needs, server, &check.crashes);
        let Ok(result) = timeout_at(deadline, scan).await else {
            break;
        };
        let visit = check.databases.entry(name.clone()).or_default();
        visit.record(result).await;
    }
    let mut result = check.result(config, is_standby, None);
    if let omitted @ 1.. = names.len() - check.databases.len() {
        let cause = err!(
            "{omitted} of {} databases exceeded the time limit",
            names.len()
        );
        result.failures.push(cause);
    }
    Ok(result)
}
