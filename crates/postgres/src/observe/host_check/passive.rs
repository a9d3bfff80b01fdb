//! The check of a host whose server pgherd does not manage. It needs only SQL, so the server can be
//! on another host. It loads no library, because a defective one would crash that server.

use super::{Extent, HostCheck, HostResult, profile};
use crate::server::session::{DATABASES, Session};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::SqlError;
use pgherd_types::err;
use tokio::time::{Instant, timeout_at};

/// The budget of `extent` counts from `start`. The databases that are not visited are among the
/// failures of the result.
pub(crate) async fn check(
    session: &Session,
    server: (&PostgresOptions, &Address),
    config: &ServerConfig,
    is_standby: bool,
    (extent, start): (Extent<'_>, Instant),
) -> Result<HostResult, SqlError> {
    let needs = include_str!("passive_needs.sql").replace("{needs}", include_str!("needs.sql"));
    let needs = format!("SET lock_timeout = 100;{needs}");
    let mut check = HostCheck::default();
    check.profile.parameters = profile::parameters(session).await?;
    let names = session.column(DATABASES).await?;
    let visits = check.visit(&names, &needs, session, server, extent, None);
    // Unlike the agent's, this budget also ends a visit that has begun.
    let outcome = match extent.budget() {
        Some(budget) => timeout_at(start + budget, visits).await,
        None => Ok(visits.await),
    };
    check.databases.retain(|_, visit| visit.at.is_some());
    let mut result = check.result(config, is_standby, None);
    let (omitted, total) = (names.len() - check.databases.len(), names.len());
    result.failures.extend(match outcome {
        Ok(Ok(())) => None,
        Ok(Err(cause)) => Some(err!(
            "{omitted} of {total} databases were not checked",
            source = cause
        )),
        Err(_) => Some(err!(
            "{omitted} of {total} databases exceeded the time limit"
        )),
    });
    Ok(result)
}
