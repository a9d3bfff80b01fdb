//! Finds out whether discarding some WAL would lose a transaction.

use crate::data_dir::wal::wal_files::field;
use crate::data_dir::wal::wal_reader::WalReader;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use pgherd_types::Lsn;
use std::ops::Range;

/// `RM_XACT_ID`, and its records whose loss a client could notice: commit, prepare, commit prepared
/// and rollback prepared.
const TRANSACTION_MANAGER: u8 = 1;
const DURABLE_OUTCOMES: [u8; 4] = [0x00, 0x10, 0x30, 0x40];
const OUTCOME_MASK: u8 = 0x70;

/// Reads to the end of the WAL. False as well if part of the range is missing or damaged.
pub(crate) fn has_no_commit(
    mut reader: WalReader<'_>,
    wal: Range<Lsn>,
    control: &OperationControl,
) -> Outcome<bool> {
    reader.seek_record(wal.start);
    while reader.next().is_some() {
        control.check_cancelled()?;
        let [info, manager] = field(reader.head(), 16);
        if manager == TRANSACTION_MANAGER && DURABLE_OUTCOMES.contains(&(info & OUTCOME_MASK)) {
            return Ok(false);
        }
    }
    Ok(reader.lsn() >= wal.end && reader.finish().is_ok())
}
