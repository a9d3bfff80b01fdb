//! Logs each replication slot condition once, when it appears. The messages about unsafe and safe
//! logical slots are Patroni's, because tools match them.

use crate::conditions::node::{SLOT_COPY_LOST, SLOT_LEFT_BEHIND};
use pgherd_conditions::server::{SLOT_INVALIDATED, SLOT_NOT_REPLICATED, SLOT_UNSAFE, SLOT_WARNING};
use pgherd_types::{NodeStatus, SeenSlot, SlotNote, err};
use std::collections::BTreeSet;

/// A logical slot of a standby that is not safe to use yet. This is normal and takes a while.
const NOT_SAFE_YET: &str = "not-safe-yet";
/// A logical slot that was not safe to use when the node was promoted.
const UNSAFE: &str = "unsafe";
const LOST: &str = "lost";
const NO_COPY: &str = "no-copy";

/// What was already logged.
#[derive(Default)]
pub(super) struct SlotLog {
    notes: BTreeSet<(String, &'static str)>,
    safe: BTreeSet<String>,
}

impl SlotLog {
    /// Logs new notes and newly safe slots.
    pub fn notes(&mut self, notes: &[SlotNote], safe: BTreeSet<String>) {
        let now: BTreeSet<(String, &'static str)> = notes
            .iter()
            .map(|note| (note.slot.clone(), note.state))
            .collect();
        let new = |note: &&SlotNote| !self.notes.contains(&(note.slot.clone(), note.state));
        let after_promotion: Vec<&str> = notes
            .iter()
            .filter(new)
            .filter(|note| note.state == UNSAFE)
            .map(|note| note.slot.as_str())
            .collect();
        if !after_promotion.is_empty() {
            log::warn!(
                "Logical replication slots that might be unsafe to use after promote: {{'{}'}}",
                after_promotion.join("', '")
            );
        }
        for SlotNote { slot, state, text } in notes.iter().filter(new) {
            match *state {
                NOT_SAFE_YET | "failing" => log::info!("replication slot {slot}: {text}"),
                _ => log::warn!("replication slot {slot}: {text}"),
            }
        }
        for slot in safe.difference(&self.safe) {
            log::info!("Logical slot {slot} is safe to be used after a failover");
        }
        (self.notes, self.safe) = (now, safe);
    }
}

pub(super) fn update_conditions(notes: &[SlotNote]) {
    let found = |SlotNote { slot, state, text }: &SlotNote| {
        (
            format!("{slot} {state}"),
            err!("replication slot {slot}", source = text),
        )
    };
    // An unsafe promotion is a past event, an unknown slot can be deliberate, and the slot manager
    // reports its own failures.
    let is_warning = |note: &&SlotNote| {
        !matches!(
            note.state,
            NOT_SAFE_YET | UNSAFE | LOST | NO_COPY | "unknown" | "failing"
        )
    };
    SLOT_INVALIDATED.set_all(notes.iter().filter(|note| note.state == LOST).map(found));
    SLOT_COPY_LOST.set_all(notes.iter().filter(|note| note.state == NO_COPY).map(found));
    SLOT_WARNING.set_all(notes.iter().filter(is_warning).map(found));
    SLOT_UNSAFE.set_all(
        notes
            .iter()
            .filter(|note| note.state == NOT_SAFE_YET)
            .map(found),
    );
}

/// Reports the logical slots that do not follow the primary.
pub(super) fn update_unmanaged(status: &NodeStatus) {
    let (notes, adopts) = (&status.slot_notes, status.settings.adopts_slots());
    let is_unknown = |name: &str| {
        notes
            .iter()
            .any(|it| it.slot == name && it.state == "unknown")
    };
    // A primary that adopts slots leaves out only those from an earlier term.
    let slots = |is_left: bool| {
        let server = status
            .running()
            .filter(|it| (it.in_recovery || adopts) == is_left);
        let all = server.into_iter().flat_map(|it| &it.slots);
        all.filter(|it| !it.physical && !it.synchronizes_table() && is_unknown(&it.name))
    };
    SLOT_NOT_REPLICATED.set_all(slots(false).map(|SeenSlot { name, .. }| {
        (
            name,
            err!("the logical slot {name} is lost in a leader change"),
        )
    }));
    SLOT_LEFT_BEHIND.set_all(slots(true).filter(|it| !it.active).map(
        |SeenSlot { name, .. }| {
            (
                name,
                err!("the unused logical slot {name} retains WAL, and can hold back vacuum"),
            )
        },
    ));
}
