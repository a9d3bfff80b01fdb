//! The positions of the consumers of logical slots.

use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::queries;
use pgherd_sql_client::error::SqlError;
use pgherd_types::Lsn;
use std::collections::BTreeMap;
use tokio_postgres::SimpleQueryRow;

/// Returns no row on a standby, and at least one on a primary. The flush position is read after the
/// slots. The functions take no lock on a catalog, unlike their views.
const QUERY: &str =
    "SELECT slot.slot_name, slot.confirmed_flush_lsn, pg_current_wal_flush_lsn(), sender.query
FROM (SELECT) AS server
LEFT JOIN pg_get_replication_slots() AS slot ON slot.slot_type = 'logical' AND NOT slot.temporary
LEFT JOIN pg_stat_get_activity(NULL) AS sender ON sender.pid = slot.active_pid
WHERE NOT pg_is_in_recovery()";

#[derive(Debug)]
pub(crate) struct ConsumerPosition {
    /// Where a connected consumer has asked to resume, unless it leaves that to the slot.
    pub requested: Option<Lsn>,
    pub is_connected: bool,
    pub confirmed: Lsn,
    /// The end of the primary's WAL.
    pub flushed: Lsn,
}

/// The positions by slot name. `None` on a standby.
pub(crate) async fn of_primary(
    server: &Postgres,
) -> Result<Option<BTreeMap<String, ConsumerPosition>>, SqlError> {
    let session = queries::reuse_or_open(server).await?;
    let rows = session.rows(QUERY, STATEMENT_TIMEOUT).await?;
    let parse = |row: &SimpleQueryRow| {
        let position = ConsumerPosition {
            confirmed: row.get(1)?.parse().ok()?,
            flushed: row.get(2)?.parse().ok()?,
            requested: row.get(3).and_then(requested),
            is_connected: row.get(3).is_some(),
        };
        Some((row.get(0)?.to_owned(), position))
    };
    Ok((!rows.is_empty()).then(|| rows.iter().filter_map(parse).collect()))
}

fn requested(command: &str) -> Option<Lsn> {
    let mut words = command.split(|letter: char| letter.is_whitespace() || "(;".contains(letter));
    let mut next = || words.find(|word| !word.is_empty());
    if !next()?.eq_ignore_ascii_case("START_REPLICATION") {
        return None;
    }
    let [_slot, _name, _logical, position] = [next()?, next()?, next()?, next()?];
    position.parse().ok().filter(|lsn: &Lsn| !lsn.is_zero())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_requested_position_is_read_from_the_command_of_the_walsender() {
        for (command, position) in [
            (
                r#"START_REPLICATION SLOT "a" LOGICAL 0/3A (proto_version '3')"#,
                Some(0x3A),
            ),
            (
                "START_REPLICATION  SLOT a LOGICAL 1/00000000(x 'y');",
                Some(1 << 32),
            ),
            ("START_REPLICATION SLOT a LOGICAL 0/0", None),
            ("SELECT pg_replication_slot_advance('a', '0/3A')", None),
            ("", None),
        ] {
            assert_eq!(requested(command), position.map(Lsn), "{command}");
        }
    }
}
