//! The reports of consumers that were ahead of a new primary, and the condition that shows them.
//!
//! The consumer's data stays wrong after the evidence has gone. A file in the state directory
//! therefore keeps the condition until the slot is dropped or an operator deletes the file.

use crate::conditions::CONSUMER_AHEAD;
use crate::process::error::Outcome;
use crate::server::control_data::has_signal_file;
use crate::server::reported_consumers::report_dir;
use crate::server::state_dir::make_parents;
use crate::server::{Postgres, files};
use crate::slots::marks::{self, Mark};
use crate::sql::kept_changes::{copy_of, is_kept_copy, resume_statement};
use pgherd_conditions::Finding;
use pgherd_types::err;
use std::collections::{BTreeMap, BTreeSet};

/// The text of the condition for each slot.
pub(super) type Reports = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Stored {
    pub reports: Reports,
    pub unchecked: BTreeSet<String>,
    pub ahead: BTreeSet<String>,
    /// The reported slots that a physical one has replaced.
    stopped: BTreeSet<String>,
    /// The names of the copies that keep changes.
    pub copies: BTreeSet<String>,
}

impl Stored {
    pub fn read(server: &Postgres) -> Outcome<Self> {
        let mut stored = Self::default();
        for file in files::entries(&report_dir(server))? {
            let slot = file.file_name().to_string_lossy().into_owned();
            // A temporary file has an extension, and a slot's name has no dot.
            if let Some(text) = files::read(&file.path())?.filter(|_| !slot.contains('.')) {
                let text = String::from_utf8_lossy(&text).trim().to_owned();
                stored.reports.insert(slot, text);
            }
        }
        let reported = stored.reports.keys().cloned();
        for slot in marks::logical_slots(server).into_iter().chain(reported) {
            if is_kept_copy(&slot) {
                stored.copies.insert(slot);
            } else if marks::is_logical(server, &slot) == Some(false) {
                stored.stopped.insert(slot);
            } else if Mark::Unchecked.is_set(server, &slot)? {
                stored.unchecked.insert(slot);
            } else if Mark::Ahead.is_set(server, &slot)? {
                stored.ahead.insert(slot);
            }
        }
        Ok(stored)
    }

    pub fn has_copy(&self, slot: &str) -> bool {
        self.copies.contains(&copy_of(slot))
    }

    /// Whether anything remains of the slot of a report.
    pub fn applies(&self, slot: &str) -> bool {
        let sets = [&self.unchecked, &self.ahead, &self.stopped];
        sets.iter().any(|it| it.contains(slot)) || self.has_copy(slot)
    }
}

pub(super) fn save(
    server: &Postgres,
    dropped: &[String],
    checked: &[String],
    found: &Reports,
) -> Outcome<()> {
    for slot in dropped {
        remove_report(server, slot)?;
    }
    for slot in checked {
        Mark::Ahead.remove(server, slot)?;
        Mark::Unchecked.remove(server, slot)?;
    }
    for (slot, text) in found {
        // A report without a mark would be taken for that of a dropped slot.
        Mark::Ahead.set_durably(server, slot)?;
        write_report(server, slot, text)?;
        Mark::Unchecked.remove(server, slot)?;
    }
    Ok(())
}

/// Call this once a physical slot has taken the name.
pub(super) fn report_lost(server: &Postgres, slot: &str) -> Outcome<()> {
    let text = format!(
        "the logical slot {slot} was lost in a failover, or its consumer was stopped on a former \
         primary, so that consumer would skip changes"
    );
    write_report(server, slot, &text)
}

pub(super) fn remove_report(server: &Postgres, slot: &str) -> Outcome<()> {
    files::remove(&report_dir(server).join(slot))
}

fn write_report(server: &Postgres, slot: &str, text: &str) -> Outcome<()> {
    let path = report_dir(server).join(slot);
    make_parents(&path, server.options.run_as)?;
    server.state.write(&path, &format!("{text}\n"))
}

pub(super) fn publish(server: &Postgres, reports: &Reports, stored: &Stored) {
    let finding = |(slot, text): (&String, &String)| {
        let (copy, file) = (copy_of(slot), report_dir(server).join(slot));
        let error = match (stored.stopped.contains(slot), stored.has_copy(slot)) {
            (true, true) => err!(
                "{text}; it is stopped, and the slot {copy} keeps those changes",
                hint = "to resume, delete those rows from the consumer, set its position back to that \
                        end of WAL, and run in the slot's database: {}; or drop both slots, and \
                        reinitialize it",
                resume_statement(slot)
            ),
            (true, false) => err!(
                "{text}; it is stopped",
                hint = "drop the slot, and reinitialize its consumer"
            ),
            (false, true) => err!(
                "{text}; the slot {copy} keeps those changes",
                hint = "drop that slot once the consumer is reinitialized"
            ),
            (false, false) => err!(
                "{text}",
                hint = "drop the slot and reinitialize its consumer; if you repair the data \
                        instead, or this member is no longer the primary, delete {} there",
                file.display()
            ),
        };
        Finding::new(&CONSUMER_AHEAD, slot, error)
    };
    // The primary reports a stopped consumer, and has the remedy.
    let is_standby = has_signal_file(&server.options.data_dir);
    let own = (reports.iter()).filter(|(slot, _)| !is_standby || !stored.stopped.contains(*slot));
    let found = Vec::from_iter(own.map(finding));
    (server.conditions).replace(&|known| *known.kind == CONSUMER_AHEAD, &found);
}
