//! Slot warnings for the operator. They are shown by the REST API and logged when they first
//! appear.

use super::retention::retaining;
use super::wanted::WantedSlots;
use super::{budget, copy, outlook, unsafe_slots, wanted};
use crate::View;
use alloc::borrow::ToOwned;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, Error, Instant, Lsn, RunningServer, SeenSlot, SlotKind, SlotNote, err,
};

pub fn notes(view: &View, now: Instant) -> Vec<SlotNote> {
    let running = view.running();
    let (Some(cluster), Some(running)) = (view.cluster.get(), running) else {
        return Vec::new();
    };
    if !view.settings.use_slots {
        return Vec::new();
    }
    let wants = wanted(view, cluster, running, now);
    let mut notes = wants.refused.clone();
    notes.extend(
        running
            .slots
            .iter()
            .flat_map(|slot| of_slot(view, running, &wants, slot)),
    );
    notes.extend(retention(view, cluster, running));
    notes.extend(lost_copies(view, running, &wants));
    notes.extend(failing(view, running));
    for name in copy::awaiting_restart(view, cluster, running, &wants, now) {
        let text = err!(
            "it does not fail over yet, because its copy needs a restart of the only synchronous standby",
            hint = "run pgherd restart for {}; commits do not wait for it meanwhile",
            view.me.name
        );
        notes.push(note(&name, "needs-restart", text));
    }
    notes.extend(not_safe(view, cluster, running, now));
    notes.sort();
    notes
}

fn note(slot: &str, state: &'static str, text: Error) -> SlotNote {
    SlotNote {
        slot: slot.to_owned(),
        state,
        text,
    }
}

fn lost(slot: &SeenSlot) -> SlotNote {
    let text = err!(
        "the slot is invalidated because required WAL or rows have been removed",
        hint = "drop it with pg_drop_replication_slot(), and reinitialize its consumer"
    );
    note(&slot.name, "lost", text)
}

/// Warns about the slots that retain much WAL.
fn retention(view: &View, cluster: &Cluster, running: &RunningServer) -> Vec<SlotNote> {
    let mut notes = Vec::new();
    for (slot, held) in retaining(running) {
        let limit = budget::limit(view, cluster, running, slot);
        if limit.is_some_and(|limit| held > limit) {
            let text = err!(
                "the slot has exceeded the WAL budget of this member, so pgherd stops retaining \
                 WAL for it",
                hint = "a standby or consumer that uses it on this member needs the WAL archive \
                        or a reinitialization"
            );
            notes.push(note(&slot.name, "over-budget", text));
        }
        if view.slots.holding.contains(&slot.name) {
            let setting = view.settings.slots.wal_warning;
            let text = err!(
                "the slot retains {}{}",
                match held > setting / 4 * 3 {
                    true => "more WAL than slot_wal_warning",
                    false => "a large part of the disk space that WAL can use",
                },
                outlook::describe(view, cluster, running, slot),
                hint = "check its standby or consumer, drop the slot if it is unused, or enlarge \
                        the volume"
            );
            notes.push(note(&slot.name, "holds-wal", text));
        }
    }
    notes
}

/// A standby's copies that are invalidated, or that it does not create because of the budget.
fn lost_copies(view: &View, running: &RunningServer, wants: &WantedSlots) -> Vec<SlotNote> {
    let is_lost = |name: &str, position: Option<Lsn>| match running
        .slots
        .iter()
        .find(|slot| slot.name == name)
    {
        Some(slot) => slot.lost,
        None => position.is_some_and(|at| budget::is_too_far_behind(view, running, at)),
    };
    let text = err!(
        "this standby has no usable copy, so a failover to it would lose the slot",
        hint = "let its consumer catch up, and pgherd copies the slot again"
    );
    (wants.slots.iter())
        .filter(|(_, wanted)| running.in_recovery && wanted.kind != SlotKind::Physical)
        .filter(|(name, wanted)| is_lost(name, wanted.at))
        .map(|(name, _)| note(name, "no-copy", text.clone()))
        .collect()
}

fn of_slot(
    view: &View,
    running: &RunningServer,
    wants: &WantedSlots,
    slot: &SeenSlot,
) -> Vec<SlotNote> {
    let settings = &view.settings.slots;
    let mut notes = Vec::new();
    if slot.lost && !slot.managed && !slot.synced && !wants.slots.contains_key(&slot.name) {
        notes.push(lost(slot));
    }
    let ignored = settings.ignore.iter().any(|matcher| matcher.matches(slot));
    match wants.slots.get(&slot.name) {
        _ if slot.stops_consumer => {}
        None if slot.managed
            || ignored
            || (slot.failover && !settings.adopts && !settings.adopts_natively)
            || slot.synced
            || settings.drop_unknown => {}
        None => {
            let text = err!(
                "this {} slot is not managed by pgherd and retains WAL",
                if slot.physical { "physical" } else { "logical" },
                hint = "add it to slots or ignore_slots, or drop it with \
                        pg_drop_replication_slot()"
            );
            notes.push(note(&slot.name, "unknown", text));
        }
        Some(_) if wants.of_consumers.contains_key(&slot.name) => {
            notes.extend((slot.lost && !running.in_recovery).then(|| lost(slot)));
        }
        Some(wanted) => notes.extend(of_wanted(running, slot, &wanted.kind)),
    }
    notes
}

fn of_wanted(running: &RunningServer, slot: &SeenSlot, kind: &SlotKind) -> Option<SlotNote> {
    match kind {
        SlotKind::Physical if !slot.physical => Some(note(
            &slot.name,
            "differs",
            err!("the slot is logical, but a physical slot is required"),
        )),
        SlotKind::Logical(decoding) if !slot.decodes(decoding) => {
            let text = err!(
                "the slot's type, database or plugin does not match the configuration; pgherd \
                 recreates only inactive slots that it manages"
            );
            Some(note(&slot.name, "differs", text.to_owned()))
        }
        SlotKind::Logical(_) if slot.lost && !running.in_recovery => {
            let text = err!(
                "the slot is invalidated because required WAL or rows have been removed",
                hint = "reinitialize its consumer and drop the slot with \
                        pg_drop_replication_slot(), and pgherd will recreate it"
            );
            Some(note(&slot.name, "lost", text.to_owned()))
        }
        SlotKind::Physical | SlotKind::Logical(_) => None,
    }
}

fn failing(view: &View, running: &RunningServer) -> Vec<SlotNote> {
    let failures = view.slots.failing.iter().filter(|_| !running.in_recovery);
    failures
        .map(|(name, failing)| {
            note(
                name,
                "failing",
                err!("could not update the slot", source = &failing.fault.text),
            )
        })
        .collect()
}

/// On a standby, the slots that are not safe yet; on a primary, those that were unsafe at
/// promotion.
fn not_safe(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    now: Instant,
) -> Vec<SlotNote> {
    let standby = unsafe_slots(view, cluster, running, now);
    let text = |cause: &Error| {
        err!(
            "not safe to use after a failover to this node",
            source = cause
        )
    };
    let mut notes: Vec<SlotNote> = standby
        .iter()
        .map(|(name, cause)| note(name, "not-safe-yet", text(cause)))
        .collect();
    let promoted = view
        .slots
        .unsafe_when_promoted
        .iter()
        .filter(|_| !running.in_recovery);
    notes.extend(promoted.map(|(name, cause)| {
        let text = cause.reword(|cause| format!(
            "the slot was unsafe when this node was promoted ({cause}), so its consumer may miss \
             rows or fail"
        )).with_hint("compare the consumer's data with the tables, and reinitialize it if in doubt");
        note(name, "unsafe", text)
    }));
    notes
}

#[cfg(test)]
mod tests {
    use crate::Observation;
    use crate::slots::memory::Failing;
    use pgherd_types::SlotFault;

    #[test]
    fn a_configuration_change_makes_the_primary_forget_a_failed_slot() {
        let (mut view, now) = crate::testing::primary().build();
        let fault = SlotFault {
            text: "no plugin".into(),
            wal_is_gone: false,
        };
        view.slots.failing.insert(
            "cdc".into(),
            Failing {
                fault,
                count: 9,
                until: now.mono,
            },
        );
        assert_eq!(super::notes(&view, now.mono)[0].state, "failing");
        view.apply(Observation::Settings(view.settings.clone()), now);
        assert_eq!(super::notes(&view, now.mono), []);
    }
}
