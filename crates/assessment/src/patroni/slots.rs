//! The replication slots of a Patroni member that are lost, or that Patroni or a failover would lose.

use super::Observations;
use crate::size;
use pgherd_conditions::server::{SLOT_INVALIDATED, SLOT_NOT_REPLICATED, SLOT_UNSAFE, SLOT_WARNING};
use pgherd_types::{Condition, Member, RunningServer, SeenSlot, err};

pub(super) fn risks(
    read: &Observations,
    member: &Member,
    server: &RunningServer,
) -> Vec<Condition> {
    let slots = server.slots.iter().filter(|it| !it.synchronizes_table());
    let retentions = slots.clone().filter_map(|it| retention(read, server, it));
    let mut found = Vec::from_iter(retentions);
    match read.cluster.is_led_by(&member.name) {
        true => found.extend(slots.filter_map(|it| on_leader(read, it))),
        false => found.extend(missing_copies(read, member, server)),
    }
    found
}

fn retention(read: &Observations, server: &RunningServer, slot: &SeenSlot) -> Option<Condition> {
    let held = slot.held_bytes.filter(|_| !slot.lost)?;
    let state = if slot.active { "active" } else { "inactive" };
    let text = format!(
        "the {state} slot {} retains {} of WAL",
        slot.name,
        size(held)
    );
    let warning = read.settings.slots.wal_warning;
    let text = match server.retention.user_limit {
        Some(limit) if held > limit / 4 * 3 => {
            format!("{text}, and is invalidated at {}", size(limit))
        }
        _ if warning > 0 && held > warning => text,
        _ => return None,
    };
    let error = err!(
        "{text}",
        hint = "let its consumer catch up, or drop the slot"
    );
    Some(SLOT_WARNING.condition(&error, None))
}

fn on_leader(read: &Observations, slot: &SeenSlot) -> Option<Condition> {
    let (cluster, settings, name) = (&read.cluster, &read.settings, &slot.name);
    let is_of_member = cluster.members.values().any(|it| it.slot_name() == *name)
        || cluster.status.retain_slots.contains(name);
    let is_permanent = settings.use_slots && settings.slots.permanent.contains_key(name);
    let is_ignored = !settings.use_slots || settings.slots.ignore.iter().any(|it| it.matches(slot));
    let (kind, error) = if is_of_member {
        return None;
    } else if slot.lost {
        (&SLOT_INVALIDATED, err!("the slot {name} is invalidated"))
    } else if is_permanent || slot.failover {
        return None;
    } else if !is_ignored {
        let error = err!(
            "the slot {name} is lost in a leader change, and Patroni can drop it while it is inactive",
            hint = "list it in slots in the dynamic configuration"
        );
        (&SLOT_WARNING, error)
    } else if !slot.physical {
        let error = err!(
            "the logical slot {name} is lost in a leader change",
            hint = "list it in slots in the dynamic configuration, which needs use_slots"
        );
        (&SLOT_NOT_REPLICATED, error)
    } else {
        return None;
    };
    Some(kind.condition(&error, None))
}

/// The logical slots that should fail over, and that this standby lacks.
fn missing_copies(read: &Observations, member: &Member, server: &RunningServer) -> Vec<Condition> {
    let settings = &read.settings;
    if !member.doc.tags.allows_promotion() || settings.standby_cluster.is_some() {
        return Vec::new();
    }
    let permanent = settings.slots.logical().map(|(name, _)| name);
    let leader = read.cluster.leader.as_ref();
    let leader = leader.and_then(|it| read.inspections.get(&it.name));
    let native = leader.into_iter().flat_map(|it| &it.server.slots);
    let native = native.filter(|it| it.failover).map(|it| &it.name);
    let has_copy = |name: &String| server.slots.iter().any(|it| it.name == *name && !it.lost);
    let needed = permanent.filter(|_| settings.use_slots).chain(native);
    let missing = needed.filter(|name| !has_copy(name)).map(|name| {
        let error = err!(
            "there is no usable copy of the logical slot {name}, so a failover to this member would lose it",
            hint = "see the logs of Patroni and PostgreSQL on that member"
        );
        SLOT_UNSAFE.condition(&error, None)
    });
    missing.collect()
}
