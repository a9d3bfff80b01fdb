//! Makes PostgreSQL refuse to decode a logical slot, for the moments in which the gate of a new
//! primary is not in place (`slots/consumer_gate.rs`). The consumer gets an error, as it does from a
//! standby, and connects again.
//!
//! Before it decodes, PostgreSQL removes the slot's spill files, whose names begin with `xid`. It fails
//! on a directory with such a name. It does the same when decoding ends and when the server starts, so
//! a slot that is in use must have no barrier, and every start removes all of them.

use crate::server::entries::SLOT_BARRIER;
use crate::server::state_dir::set_owner;
use crate::server::{Postgres, files};
use std::fs;
use std::path::PathBuf;

fn directory(server: &Postgres) -> PathBuf {
    server.options.data_dir.join("pg_replslot")
}

/// A failure is ignored: the slot may have been dropped, and a promotion must proceed.
pub(crate) fn raise(server: &Postgres, slot: &str) {
    let path = directory(server).join(slot).join(SLOT_BARRIER);
    if server.dynamic().settings.stops_consumers() && fs::create_dir(&path).is_ok() {
        let _ = set_owner(&path, server.options.run_as);
    }
}

pub(crate) fn lower(server: &Postgres, slot: &str) {
    let path = directory(server).join(slot).join(SLOT_BARRIER);
    if let Err(cause) = fs::remove_dir(&path)
        && !files::is_missing(&cause)
    {
        log::error!(
            "could not remove {}: {cause}; PostgreSQL can neither decode that slot nor start while it exists",
            path.display()
        );
    }
}

pub fn lower_all(server: &Postgres) {
    for slot in files::readable_entries(directory(server)) {
        lower(server, &slot.file_name().to_string_lossy());
    }
}
