//! Queries the server that is about to be cloned.

use crate::server::Postgres;
use crate::server::session::Session;
use pgherd_sql_client::connection::Address;
use pgherd_sql_client::error::SqlError;
use pgherd_types::Upstream;
use std::time::Duration;

/// PostgreSQL reads the size of each file, which takes long for many relations.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs these queries on the source with each of this node's roles, and returns the first value.
pub(crate) async fn query_source(
    server: &Postgres,
    from: &Upstream,
    texts: &[&str],
) -> Option<String> {
    let options = server.options_for_source();
    let address = Address::Tcp(from.host.clone(), from.port);
    let roles = [
        Some(&options.superuser),
        options.rewind.as_ref(),
        Some(&options.replication),
    ];
    for credentials in roles.into_iter().flatten() {
        let is_superuser = credentials == &options.superuser;
        let opened = if is_superuser {
            Session::open(&options, &address, SOURCE_TIMEOUT).await
        } else {
            Session::open_as(&options, credentials, &address, SOURCE_TIMEOUT).await
        };
        let session = match opened {
            Ok(session) => session,
            // The server may accept another role. If it is unreachable, other roles do not help.
            Err(SqlError::Server { .. }) => continue,
            Err(SqlError::Timeout(_) | SqlError::Unreachable(_)) => return None,
        };
        for text in texts {
            let rows = session.rows(text, SOURCE_TIMEOUT).await.unwrap_or_default();
            if let Some(value) = rows.first().and_then(|row| row.get(0)) {
                return Some(value.to_owned());
            }
        }
    }
    None
}
