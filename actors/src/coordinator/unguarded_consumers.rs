//! Reports the consumers to which `manage_synchronized_standby_slots` does not apply. PostgreSQL
//! holds back only those of failover slots, and `CREATE SUBSCRIPTION` does not create one by default.

use crate::conditions::node::CONSUMER_NOT_WAITING;
use pgherd_types::{NodeStatus, SeenSlot, err};

/// The first version with `synchronized_standby_slots`.
const SINCE: u32 = 170_000;

pub(super) fn update(status: &NodeStatus) {
    let settings = &status.settings.slots;
    let is_managed = status.settings.use_slots && settings.consumers_wait;
    let primary = status
        .running()
        .filter(|server| is_managed && !server.in_recovery && server.server_version >= SINCE);
    // `slot_warning` reports a permanent slot.
    let is_exempt = |slot: &SeenSlot| {
        slot.synchronizes_table()
            || settings.permanent.contains_key(&slot.name)
            || settings.ignore.iter().any(|matcher| matcher.matches(slot))
    };
    let slots = primary.into_iter().flat_map(|server| &server.slots);
    let found = slots.filter(|slot| !slot.physical && !slot.failover && !is_exempt(slot));
    CONSUMER_NOT_WAITING.set_all(found.map(|SeenSlot { name, .. }| {
        let text = err!(
            "the logical slot {name} lacks failover = true, so its consumer does not wait for the \
             standbys and can skip changes after a failover"
        );
        (name, text)
    }));
}
