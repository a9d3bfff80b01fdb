//! Estimates when a slot that retains WAL reaches its limit or fills the volume.

use super::budget;
use crate::View;
use alloc::string::String;
use pgherd_types::{Cluster, RunningServer, SeenSlot};

/// A clause for the slot's warning; empty if there is no estimate.
pub(super) fn describe(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
    slot: &SeenSlot,
) -> String {
    let limit = budget::limit(view, cluster, running, slot).or(running.retention.user_limit);
    let full = (view.slots.volume).map(|it| (it.capacity(), "the WAL volume will be full"));
    let lost = limit.map(|bytes| (bytes, "the slot will lose its WAL"));
    let clause = |(bytes, event)| {
        let time = view.slots.growth.time_left(&slot.name, bytes)?;
        Some(format!("; at the current rate, {event} within {time}"))
    };
    let first = full.into_iter().chain(lost).min();
    first.and_then(clause).unwrap_or_default()
}
