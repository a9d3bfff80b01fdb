//! The replication slots that pgherd manages: those that it created, and existing ones that it
//! uses. pgherd drops only these when they are not needed.
//!
//! The list is kept in the state directory, so that it survives a restart of pgherd. A name is
//! saved before its slot is created. It is removed if the slot was dropped outside pgherd.

use crate::process::error::Outcome;
use crate::server::state_dir::StateDir;
use parking_lot::{Mutex, MutexGuard};
use pgherd_state_file::names;
use pgherd_types::log_warning;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;

/// The list and the file that holds it.
#[derive(Debug)]
pub struct ManagedSlots {
    path: PathBuf,
    names: Mutex<BTreeSet<String>>,
    /// Held during a change, because the slot manager and the PostgreSQL operator both change the
    /// list.
    changing: Mutex<()>,
}

impl ManagedSlots {
    /// Reads the saved list. If it cannot be read, pgherd treats every slot as the user's and drops
    /// none.
    pub fn open(state: &StateDir) -> Self {
        let path = state.path().join(names::MANAGED_SLOTS);
        let text = fs::read_to_string(&path).unwrap_or_else(|e| {
            if e.kind() != ErrorKind::NotFound {
                log_warning!(
                    "could not read {}: {e}; pgherd will not drop the slots that it created \
                     earlier",
                    path.display(),
                    hint = "drop unused slots manually"
                );
            }
            String::new()
        });
        let names = text
            .lines()
            .filter(|line| !line.is_empty())
            .map(str::to_owned)
            .collect();
        Self {
            path,
            names: Mutex::new(names),
            changing: Mutex::default(),
        }
    }

    fn names(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.names.lock()
    }

    pub fn has(&self, name: &str) -> bool {
        self.names().contains(name)
    }

    /// The managed slots that are not among `existing`.
    pub fn missing_in<'a>(&self, existing: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
        let mut missing = self.names().clone();
        for name in existing {
            missing.remove(name);
        }
        missing
    }

    /// Adds slots to the list and saves it. Blocks on disk I/O.
    pub fn add<'a>(
        &self,
        state: &StateDir,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Outcome<()> {
        self.change(state, |all| all.extend(names.into_iter().cloned()))
    }

    /// Removes slots from the list and saves it.
    pub fn remove<'a>(
        &self,
        state: &StateDir,
        names: impl IntoIterator<Item = &'a String>,
    ) -> Outcome<()> {
        self.change(state, |all| {
            for name in names {
                all.remove(name);
            }
        })
    }

    fn change(&self, state: &StateDir, change: impl FnOnce(&mut BTreeSet<String>)) -> Outcome<()> {
        let _exclusive = self.changing.lock();
        let mut all = self.names().clone();
        let before = all.len();
        change(&mut all);
        if all.len() == before {
            Ok(())
        } else {
            self.replace(state, all)
        }
    }

    fn replace(&self, state: &StateDir, all: BTreeSet<String>) -> Outcome<()> {
        let text: String = all.iter().map(|name| format!("{name}\n")).collect();
        state.write(&self.path, &text)?;
        *self.names() = all;
        Ok(())
    }
}
