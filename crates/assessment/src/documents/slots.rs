//! Replication slots in the status document, under `pgherd`: the WAL that each slot retains, and
//! which logical slots are safe to use after this node is promoted.

use indexmap::IndexMap;
use pgherd_api::status::Slot;
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{RunningServer, SeenSlot, SlotNote};

/// `None` if no logical slots fail over, and while the server is unresponsive.
pub fn safe(status: &NodeStatus) -> Option<Vec<String>> {
    status.running()?;
    let slots = &status.settings.slots;
    let has_listed = (status.cluster()).is_some_and(|it| !it.status.consumer_slots.is_empty());
    (slots.adopts || has_listed || slots.logical().next().is_some())
        .then(|| status.safe_slots.iter().cloned().collect())
}

/// Empty while the server is unresponsive.
pub fn shown(status: &NodeStatus) -> IndexMap<String, Slot> {
    let Some(running) = status.running() else {
        return IndexMap::new();
    };
    let mut slots = of_server(running);
    for SlotNote { slot, state, text } in &status.slot_notes {
        // A missing slot can have notes too.
        let notes = &mut slots.entry(slot.clone()).or_default().notes;
        notes.insert((*state).to_owned(), text.to_string());
    }
    slots
}

pub fn of_server(server: &RunningServer) -> IndexMap<String, Slot> {
    let slots = server.slots.iter();
    slots.map(|slot| (slot.name.clone(), of(slot))).collect()
}

fn of(slot: &SeenSlot) -> Slot {
    let (database, plugin) = slot.database.clone().zip(slot.plugin.clone()).unzip();
    Slot {
        kind: Some(if slot.physical { "physical" } else { "logical" }.to_owned()),
        database,
        plugin,
        active: Some(slot.active),
        managed: Some(slot.managed),
        position: slot.position(),
        held_bytes: slot.held_bytes,
        notes: IndexMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::status::{primary, server_of};
    use pgherd_types::{Decoding, Lsn, PermanentSlot, SlotKind};
    use serde_json::json;

    #[test]
    fn slots_are_shown_with_retained_wal_and_notes() {
        let mut status = primary();
        let (name, at) = ("b".to_owned(), Some(Lsn(900)));
        let slot = SeenSlot {
            name,
            physical: true,
            restart_lsn: at,
            held_bytes: Some(100),
            ..SeenSlot::default()
        };
        server_of(&mut status).slots = vec![slot];
        let note = |slot: &str, text: &str| SlotNote {
            slot: slot.into(),
            state: "unknown",
            text: text.into(),
        };
        status.slot_notes = vec![note("b", "whose?"), note("gone", "not here")];
        assert_eq!(safe(&status), None, "omitted without logical slots");
        let decoding = Decoding {
            database: "db".into(),
            plugin: "pgoutput".into(),
        };
        let cdc = PermanentSlot {
            kind: SlotKind::Logical(decoding),
            in_standby_cluster: None,
        };
        status.settings.slots.permanent.insert("cdc".into(), cdc);
        status.safe_slots = ["cdc".to_owned()].into();
        let b = json!({"type": "physical", "active": false, "managed": false, "position": 900, "held_bytes": 100,
            "notes": {"unknown": "whose?"}});
        assert_eq!(
            json!(shown(&status)),
            json!({"b": b, "gone": {"notes": {"unknown": "not here"}}})
        );
        assert_eq!(safe(&status).unwrap(), ["cdc"]);
    }
}
