//! Queries the recovery parameters that pgherd manages. `current_setting` is used because a scan of
//! `pg_settings` would make each observation noticeably more expensive.

use crate::server::session::{STATEMENT_TIMEOUT, Session};
use pgherd_sql_client::error::SqlError;

/// `recovery_target_action` and `recovery_target_inclusive` have no effect without a target.
const NAMES: [&str; 13] = [
    "archive_cleanup_command",
    "primary_conninfo",
    "primary_slot_name",
    "promote_trigger_file",
    "recovery_end_command",
    "recovery_min_apply_delay",
    "recovery_target",
    "recovery_target_lsn",
    "recovery_target_name",
    "recovery_target_time",
    "recovery_target_timeline",
    "recovery_target_xid",
    "restore_command",
];

/// An SQL expression for a JSON object with the current values. A parameter that this version does
/// not have is null. The result may contain passwords.
pub(crate) fn column() -> String {
    let pairs = NAMES.map(|name| format!("'{name}', current_setting('{name}', true)"));
    format!("json_build_object({})", pairs.join(", "))
}

/// The value of [`column()`].
pub(crate) async fn in_force(session: &Session) -> Result<String, SqlError> {
    let query = format!("SELECT {}", column());
    let rows = session.rows(&query, STATEMENT_TIMEOUT).await?;
    let json = rows.first().and_then(|row| row.get(0));
    Ok(json.unwrap_or_default().to_owned())
}
