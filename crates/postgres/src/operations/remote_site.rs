//! Checks whether the standby cluster at the other site has been promoted.

use crate::server::Postgres;
use crate::server::session::Session;
use futures_util::future::join_all;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::{SqlError, within};
use pgherd_types::{Result, SystemId, Timeline, Upstream, bail};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3);
const QUERY: &str = "SELECT system_identifier, CASE WHEN NOT pg_catalog.pg_is_in_recovery() \
    THEN pg_catalog.left(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 8) END \
    FROM pg_catalog.pg_control_system()";

/// The arguments are those of [`pgherd_types::Operation::CheckRemoteSite`].
pub async fn check_remote_site(
    server: &Postgres,
    site: &Upstream,
    (system_id, timeline): (SystemId, Timeline),
    was_promoted: bool,
) -> Result<()> {
    let hosts = site.host.split(',').map(str::trim);
    let query = |host| {
        within(
            TIMEOUT,
            "response",
            primary_timeline(server, (host, site.port), system_id),
        )
    };
    let responses = hosts.clone().zip(join_all(hosts.map(query)).await);
    let findings = responses.filter_map(|(host, response)| match response {
        // This site may have reserved a later timeline while it was failing.
        Ok(Some(theirs)) => Some((
            format!("{host} is a primary on timeline {theirs}"),
            theirs > timeline,
        )),
        // Either site may have changed the password.
        Err(error) if error.is_wrong_password() => {
            Some((format!("{host} has another superuser password"), false))
        }
        Err(_) if was_promoted => Some((
            format!("the last check has failed, and {host} is unreachable now"),
            false,
        )),
        Err(error) => {
            log::info!(
                "could not check whether {host} at the other site has been promoted: {error}"
            );
            None
        }
        Ok(None) => None,
    });
    match findings.min_by_key(|(_, is_certain)| !is_certain) {
        Some((evidence, true)) => bail!(
            "the other site has taken over, so this site starts no primary: {evidence}",
            hint = "run pgherd demote-cluster; if this site must be the primary, remove remote_site with pgherd edit-config"
        ),
        Some((evidence, false)) => bail!(
            "the other site may have taken over, so this site starts no primary: {evidence}",
            hint = "find out which site has the latest commits, and run pgherd demote-cluster at the other one; to skip this check, remove remote_site with pgherd edit-config"
        ),
        None => Ok(()),
    }
}

/// `None` for a standby, and for a server of another system.
async fn primary_timeline(
    server: &Postgres,
    (host, port): (&str, u16),
    system_id: SystemId,
) -> Result<Option<Timeline>, SqlError> {
    let session = Session::open(
        &server.current(),
        &Address::Tcp(host.to_owned(), port),
        TIMEOUT,
    )
    .await?;
    let rows = session.rows(QUERY, TIMEOUT).await?;
    let row = rows
        .first()
        .filter(|it| it.get(0) == Some(&system_id.0.cast_signed().to_string()));
    Ok(row
        .and_then(|it| u32::from_str_radix(it.get(1)?, 16).ok())
        .map(Timeline))
}
