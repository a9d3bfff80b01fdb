//! Finds pending parameter values that are valid, but with which PostgreSQL would fail to restore
//! its prepared transactions, replication slots or replication origins. The trial start
//! (`config_files/settings_trial.rs`) cannot detect these, because it has no data.

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_types::RunningServer;

/// A standby shows no prepared transactions. It starts with at least the limit of its primary.
const PREPARED: &str = "SELECT count(*) FROM pg_prepared_xacts";
const ORIGINS: &str = "SELECT count(*) FROM pg_replication_origin_status";
/// From this version on, `max_replication_slots` no longer limits the replication origins.
const ORIGIN_LIMIT_SINCE: u32 = 180_000;
/// From this version on, logical slots work with `wal_level = replica`.
const LOGICAL_ON_DEMAND_SINCE: u32 = 190_000;

/// Why PostgreSQL would not start. It is queried only while such a change is pending.
pub(crate) async fn refusal(session: &Session, running: &RunningServer) -> Option<String> {
    let pending = |name: &str| {
        let mut reasons = running.pending_restart_reason.iter();
        reasons.find(|it| it.0 == name).map(|it| it.2.as_str())
    };
    let limit = |name: &str| pending(name)?.parse::<usize>().ok();
    let too_low = |name: &str, count: usize, objects: &str| {
        let limit = limit(name).filter(|limit| *limit < count)?;
        Some(format!(
            "{name} = {limit} is lower than the number of {objects} ({count})"
        ))
    };
    let origin_limit = match running.server_version < ORIGIN_LIMIT_SINCE {
        true => "max_replication_slots",
        false => "max_active_replication_origins",
    };
    for (name, query, objects) in [
        (
            "max_prepared_transactions",
            PREPARED,
            "prepared transactions",
        ),
        (origin_limit, ORIGINS, "replication origins"),
    ] {
        if limit(name).is_some()
            && let Some(count) = count(session, query).await
            && let Some(cause) = too_low(name, count, objects)
        {
            return Some(cause);
        }
    }
    let slots = &running.slots;
    too_low("max_replication_slots", slots.len(), "replication slots").or_else(|| {
        let level = pending("wal_level").filter(|it| !it.eq_ignore_ascii_case("logical"))?;
        let slot = &slots.iter().find(|slot| !slot.physical)?.name;
        (running.server_version < LOGICAL_ON_DEMAND_SINCE).then(|| {
            format!("wal_level = {level} is too low for the logical replication slot {slot}")
        })
    })
}

/// After an error the restart is allowed: a failed start falls back to the previous values.
async fn count(session: &Session, query: &str) -> Option<usize> {
    let rows = session.rows(query, STATEMENT_TIMEOUT).await.ok()?;
    rows.first()?.get(0)?.parse().ok()
}
