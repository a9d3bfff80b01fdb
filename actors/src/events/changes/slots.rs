//! Replication slot events: slots added or removed, warnings, and slots that became safe.

use super::{Happening, Phases};
use pgherd_types::{NodeStatus, RunningServer, SlotNote};
use serde_json::json;
use std::collections::BTreeSet;

pub fn changes(before: &RunningServer, after: &RunningServer, happened: &mut Vec<Happening>) {
    let names = |server: &RunningServer| {
        server
            .slots
            .iter()
            .map(|slot| slot.name.clone())
            .collect::<BTreeSet<_>>()
    };
    let (was, is) = (names(before), names(after));
    if was != is {
        let added: Vec<_> = is.difference(&was).collect();
        let removed: Vec<_> = was.difference(&is).collect();
        happened.push(Happening::new(
            "slots.changed",
            json!({"added": added, "removed": removed}),
        ));
    }
}

/// Reports notes that appear and clear. The slots are unknown while PostgreSQL is unresponsive, so
/// no note clears.
pub fn notes(status: &NodeStatus, phases: &mut Phases, happened: &mut Vec<Happening>) {
    if status.running().is_none() {
        return;
    }
    let key = |note: &SlotNote| (note.slot.clone(), note.state);
    for note in status
        .slot_notes
        .iter()
        .filter(|note| !phases.slot_notes.contains(&key(note)))
    {
        let data = json!({"slot": note.slot, "note": note.state, "text": note.text});
        happened.push(Happening::new("slot.noted", data));
    }
    let now: BTreeSet<_> = status.slot_notes.iter().map(key).collect();
    for (slot, note) in phases.slot_notes.difference(&now) {
        happened.push(Happening::new(
            "slot.note_over",
            json!({"slot": slot, "note": note}),
        ));
    }
    phases.slot_notes = now;
    let safe = status.safe_slot_copies();
    for slot in safe.difference(&phases.safe_slots) {
        happened.push(Happening::new("slot.safe", json!({"slot": slot})));
    }
    phases.safe_slots = safe;
}
