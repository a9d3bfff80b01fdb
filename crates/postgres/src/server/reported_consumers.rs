//! Which consumers of logical slots would skip changes. `slots/consumer_reports.rs` writes a file for
//! each.

use crate::server::Postgres;
use pgherd_state_file::names;
use pgherd_types::SeenSlot;
use std::path::PathBuf;

pub(crate) fn report_dir(server: &Postgres) -> PathBuf {
    server.state.path().join(names::CONSUMERS_AHEAD_DIR)
}

/// True after an I/O error, so that a stopped consumer stays stopped.
pub(crate) fn is_reported(server: &Postgres, slot: &str) -> bool {
    report_dir(server).join(slot).try_exists().unwrap_or(true)
}

/// Whether pgherd has given this physical slot the name of a logical one.
pub(crate) fn stops_consumer(server: &Postgres, slot: &SeenSlot) -> bool {
    slot.physical && slot.restart_lsn.is_none() && is_reported(server, &slot.name)
}
