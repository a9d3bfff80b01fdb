//! Finds pending parameter values that are valid, but with which PostgreSQL would fail to restore
//! its prepared transactions or replication origins. The trial start
//! (`config_files/settings_trial.rs`) cannot detect these, because it has no data. What the
//! replication slots need is raised at the start instead (`slots/demand.rs`).

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_types::{Error, RunningServer, err};

/// A standby shows no prepared transactions. It starts with at least the limit of its primary.
const PREPARED: &str = "SELECT count(*) FROM pg_prepared_xacts";
const ORIGINS: &str = "SELECT count(*) FROM pg_replication_origin_status";
/// From this version on, `max_replication_slots` no longer limits the replication origins.
const ORIGIN_LIMIT_SINCE: u32 = 180_000;

/// Why PostgreSQL would not start. It is queried only while such a change is pending.
pub(crate) async fn refusal(session: &Session, running: &RunningServer) -> Option<Error> {
    let (origin_limit, origin_limit_min) = match running.server_version < ORIGIN_LIMIT_SINCE {
        true => ("max_replication_slots", running.slots.len()),
        false => ("max_active_replication_origins", 0),
    };
    for (name, min, query, objects) in [
        (
            "max_prepared_transactions",
            0,
            PREPARED,
            "prepared transactions",
        ),
        (
            origin_limit,
            origin_limit_min,
            ORIGINS,
            "replication origins",
        ),
    ] {
        let pending = running
            .pending_restart_reason
            .iter()
            .find(|it| it.0 == name);
        if let Some(limit) = pending.and_then(|it| it.2.parse::<usize>().ok())
            && let Some(count) = count(session, query).await
            && limit.max(min) < count
        {
            return Some(err!(
                "{name} = {limit} is lower than the number of {objects} ({count})"
            ));
        }
    }
    None
}

/// After an error the restart is allowed: a failed start falls back to the previous values.
async fn count(session: &Session, query: &str) -> Option<usize> {
    let rows = session.rows(query, STATEMENT_TIMEOUT).await.ok()?;
    rows.first()?.get(0)?.parse().ok()
}
