//! Detects a postmaster that is restarting its processes after one of them has crashed.
//!
//! A fast shutdown never completes if it is requested between that restart and the beginning of WAL
//! replay: the postmaster waits for the checkpointer to exit, but does not signal it. Later in
//! crash recovery, a fast shutdown writes no shutdown checkpoint either, so it has no advantage
//! over an immediate one.

use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::queries;
use pgherd_postmaster::{PidFileStatus, find_postmaster};
use pgherd_sql_client::error::SqlError;

/// `postmaster.pid` still shows `ready` during the restart, while connections are refused as during
/// a startup. False if the server does not respond.
pub(crate) async fn is_in_progress(server: &Postgres) -> bool {
    let mut result = probe(server).await;
    // The postmaster terminates a connection that it accepted before it noticed the crash.
    if result
        .as_ref()
        .is_err_and(|e| !e.is_timeout() && !e.is_cannot_connect_now())
    {
        result = probe(server).await;
    }
    result.is_err_and(|e| e.is_cannot_connect_now())
        && find_postmaster(&server.options.data_dir)
            .is_some_and(|postmaster| postmaster.status == PidFileStatus::Ready)
}

/// Clients may be waiting for this stop, so an open connection is reused if there is one. No
/// connection survives a crash.
async fn probe(server: &Postgres) -> Result<(), SqlError> {
    match server.monitoring.session() {
        Some(open) => match open.rows("", STATEMENT_TIMEOUT).await {
            Err(e) if !e.is_timeout() => queries::open_new(server).await.map(drop),
            other => other.map(drop),
        },
        None => queries::open_new(server).await.map(drop),
    }
}
