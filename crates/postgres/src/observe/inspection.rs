//! Reads the state of a server that pgherd does not manage, for `status` and `doctor`. It changes
//! nothing, and needs no access to the server's files.

use super::host_check::{Extent, HostResult, passive};
use super::{local_commits, monitoring_row};
use crate::conditions::ARCHIVE_COMMAND_FAILING;
use crate::config_files::cache_file::cached_config;
use crate::server::session::{self, STATEMENT_TIMEOUT, Session};
use crate::settings::options::PostgresOptions;
use crate::sql::queries;
use crate::sql::server_facts::ARCHIVE_BACKLOG;
use pgherd_conditions::Finding;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::{RunningServer, err};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// For a server that stops responding after the connection was made.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Connects with the superuser of `options`, to `endpoint` or else to the local server.
pub async fn inspect(
    options: &PostgresOptions,
    endpoint: Option<(String, u16)>,
    extent: Extent<'_>,
) -> Result<(RunningServer, HostResult), SqlError> {
    let (config, start) = (cached_config(options), Instant::now());
    let address = match endpoint {
        Some((host, port)) => Address::Tcp(host, port),
        None => session::address(options, &config, options.use_unix_socket),
    };
    let work = async {
        let session = Session::open(options, &address, STATEMENT_TIMEOUT).await?;
        let server = running_server(&session).await?;
        let archiver = stuck_archiver(&session).await?;
        let (target, limit) = ((options, &address), (extent, start));
        let mut host = passive::check(&session, target, &config, server.in_recovery, limit).await?;
        host.findings.extend(archiver);
        Ok((server, host))
    };
    match extent.budget() {
        Some(budget) => within(budget + GRACE_PERIOD, "response", work).await,
        None => work.await,
    }
}

/// A single failure that the next attempt corrects is not reported.
async fn stuck_archiver(session: &Session) -> Result<Option<Finding>, SqlError> {
    let query = format!(
        "SELECT COALESCE('failing at file ' || failed_file, 'stalled') \
         FROM ({ARCHIVE_BACKLOG}) AS backlog WHERE is_stuck AND age_s >= {}",
        ARCHIVE_COMMAND_FAILING.delay_s
    );
    let state = session.column(&query).await?.pop();
    let error = state.map(|state| err!("WAL archiving is {state}"));
    Ok(error.map(|error| Finding::new(&ARCHIVE_COMMAND_FAILING, "", error)))
}

async fn running_server(session: &Session) -> Result<RunningServer, SqlError> {
    let unreadable = || SqlError::Unreachable(err!("the server's response could not be read"));
    let version = session.column("SHOW server_version_num").await?.pop();
    let version: u32 = version
        .and_then(|it| it.parse().ok())
        .ok_or_else(unreadable)?;
    let row = queries::monitoring_row(session, version / 10_000, &BTreeMap::new()).await?;
    let mut server = monitoring_row::running(&row).ok_or_else(unreadable)?;
    server.sync.local_commits = local_commits::of_running(session).await?;
    Ok(server)
}
