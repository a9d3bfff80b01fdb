//! Empty files in the directory of a logical slot. PostgreSQL removes them with the slot, so they
//! distinguish it from a later slot of the same name, however soon that one is created.

use crate::process::error::{Outcome, Tried};
use crate::server::entries::{AHEAD_MARK, UNCHECKED_MARK};
use crate::server::file_modes::file_mode;
use crate::server::reported_consumers::is_reported;
use crate::server::state_dir::set_owner;
use crate::server::{Postgres, files, slot_barrier};
use crate::slots::state_file;
use crate::sql::kept_changes::is_kept_copy;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug)]
pub(super) enum Mark {
    /// The slot predates the last promotion, and its consumer has not resumed since.
    Unchecked,
    /// The slot's consumer has been reported as ahead of this primary.
    Ahead,
}

impl Mark {
    fn path(self, server: &Postgres, slot: &str) -> PathBuf {
        directory(server).join(slot).join(match self {
            Self::Unchecked => UNCHECKED_MARK,
            Self::Ahead => AHEAD_MARK,
        })
    }

    pub fn is_set(self, server: &Postgres, slot: &str) -> Outcome<bool> {
        files::exists(&self.path(server, slot))
    }

    fn set(self, server: &Postgres, slot: &str) -> Outcome<()> {
        let path = self.path(server, slot);
        File::options()
            .create(true)
            .append(true)
            .mode(file_mode(&server.options.data_dir))
            .open(&path)
            .tried(|| format!("create {}", path.display()))?;
        set_owner(&path, server.options.run_as)
    }

    pub fn set_durably(self, server: &Postgres, slot: &str) -> Outcome<()> {
        self.set(server, slot)?;
        let path = directory(server).join(slot);
        File::open(&path)
            .and_then(|dir| dir.sync_all())
            .tried(|| format!("flush {}", path.display()))
    }

    pub fn remove(self, server: &Postgres, slot: &str) -> Outcome<()> {
        files::remove(&self.path(server, slot))
    }
}

pub(super) fn directory(server: &Postgres) -> PathBuf {
    server.options.data_dir.join("pg_replslot")
}

/// The names of the logical slots on disk.
pub(super) fn logical_slots(server: &Postgres) -> Vec<String> {
    files::readable_entries(directory(server))
        .filter_map(|slot| slot.file_name().into_string().ok())
        .filter(|name| !name.ends_with(".tmp") && is_logical(server, name) == Some(true))
        .collect()
}

/// `None` if there is no such slot.
pub(super) fn is_logical(server: &Postgres, slot: &str) -> Option<bool> {
    let state = fs::read(directory(server).join(slot).join("state")).ok()?;
    Some(state_file::is_logical(&state))
}

/// Marks the slots whose consumers must be checked, and raises their barriers. Call this before a
/// promotion, which must neither wait for a flush nor fail because of a mark.
///
/// With all WAL of the former primary, only a report from an earlier term can concern a consumer.
pub fn await_consumers(server: &Postgres, has_all_wal: bool) {
    let may_be_ahead =
        |slot: &&String| !is_kept_copy(slot) && (!has_all_wal || is_reported(server, slot));
    for slot in logical_slots(server).iter().filter(may_be_ahead) {
        slot_barrier::raise(server, slot);
        if let Err(cause) = Mark::Unchecked.set(server, slot) {
            log::warn!(
                "{cause}; pgherd may not detect whether the consumer of the slot {slot} is ahead of \
                 the new primary"
            );
        }
    }
}
