//! The statements that stop a logical consumer which was ahead of a new primary, and that keep the
//! changes which it would skip.

use crate::server::session::{STATEMENT_TIMEOUT, Session, literal};
use pgherd_sql_client::error::SqlError;
use std::collections::BTreeMap;
use tokio_postgres::SimpleQueryRow;

pub(crate) const KEPT_COPY_PREFIX: &str = "pgherd_kept_";
const NAME_MAX: usize = 63;
/// The copies leave this many slots free: a new member needs its own, and one for its base backup.
const SPARE_SLOTS: u32 = 2;
const FREE_SLOTS: &str = "current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_get_replication_slots())";

/// The name of the copy that keeps this slot's changes since the promotion.
pub(crate) fn copy_of(slot: &str) -> String {
    let name = format!("{KEPT_COPY_PREFIX}{slot}");
    match name.len() <= NAME_MAX {
        true => name,
        false => format!("{name:.54}_{:08x}", crc32c::crc32c(slot.as_bytes())),
    }
}

pub(crate) fn is_kept_copy(slot: &str) -> bool {
    slot.starts_with(KEPT_COPY_PREFIX)
}

/// The database of each logical slot.
pub(crate) async fn databases(session: &Session) -> Result<BTreeMap<String, String>, SqlError> {
    let query = "SELECT slot_name, database FROM pg_replication_slots";
    let rows = session.rows(query, STATEMENT_TIMEOUT).await?;
    let pair = |row: &SimpleQueryRow| Some((row.get(0)?.to_owned(), row.get(1)?.to_owned()));
    Ok(rows.iter().filter_map(pair).collect())
}

/// The session must be connected to the slot's database. Returns false if too few slots are free.
pub(crate) async fn keep(session: &Session, slot: &str) -> Result<bool, SqlError> {
    let (source, copy) = (literal(slot), literal(&copy_of(slot)));
    let query = format!(
        "SELECT pg_copy_logical_replication_slot({source}, {copy}) WHERE {FREE_SLOTS} > {SPARE_SLOTS}"
    );
    Ok(!session.column(&query).await?.is_empty())
}

/// Drops the copy if other slots have taken the spare ones, and returns whether it has.
pub(crate) async fn drop_if_scarce(session: &Session, slot: &str) -> Result<bool, SqlError> {
    let copy = literal(&copy_of(slot));
    let query =
        format!("SELECT pg_drop_replication_slot({copy}) WHERE {FREE_SLOTS} < {SPARE_SLOTS}");
    Ok(!session.rows(&query, STATEMENT_TIMEOUT).await?.is_empty())
}

/// Returns whether the logical slot was in use.
pub(crate) async fn disconnect(session: &Session, slot: &str) -> Result<bool, SqlError> {
    let query = format!(
        "SELECT pg_terminate_backend(active_pid) FROM pg_get_replication_slots() \
         WHERE slot_name = {} AND slot_type = 'logical' AND active",
        literal(slot)
    );
    Ok(!session.column(&query).await?.is_empty())
}

/// Gives the name to a physical slot, which the consumer can neither read nor create again. Returns
/// false if the logical slot is in use; its consumer has then been disconnected.
pub(crate) async fn stop(session: &Session, slot: &str) -> Result<bool, SqlError> {
    if disconnect(session, slot).await? {
        return Ok(false);
    }
    let name = literal(slot);
    let slots = format!("FROM pg_replication_slots WHERE slot_name = {name}");
    let replace = format!(
        "SELECT pg_drop_replication_slot({name}) {slots} AND slot_type = 'logical'; \
         SELECT pg_create_physical_replication_slot({name}) WHERE NOT EXISTS (SELECT {slots})"
    );
    (session.rows(&replace, STATEMENT_TIMEOUT).await).map(|_| true)
}

/// For the operator. In one statement, so that nothing else creates the slot in between.
pub(crate) fn resume_statement(slot: &str) -> String {
    let copy = copy_of(slot);
    format!(
        "SELECT pg_drop_replication_slot('{slot}'), pg_copy_logical_replication_slot('{copy}', \
         '{slot}'), pg_drop_replication_slot('{copy}')"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_have_valid_and_distinct_copies() {
        let [a, b] = ["a", "b"].map(|end| copy_of(&format!("{}{end}", "x".repeat(62))));
        assert!(a.len() == NAME_MAX && a != b && is_kept_copy(&a));
    }
}
