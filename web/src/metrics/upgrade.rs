//! The metrics that let alert rules distinguish a major upgrade from a failure.

use super::page::Page;
use pgherd_assessment::operation_progress::{
    active_upgrade, is_planned_stop, kept_standby, upgrade_errors,
};
use pgherd_types::NodeStatus;

pub fn put(page: &mut Page, status: &NodeStatus) {
    let Some((cluster, _)) = &status.cluster else {
        return;
    };
    let phase = active_upgrade(cluster).map(|it| (vec![("phase", it.phase.as_str())], 1.0));
    page.gauges(
        "pgherd_upgrade_phase",
        "Value is 1 while a major upgrade is in progress; the label is its phase.",
        phase,
    );
    page.flag(
        "pgherd_upgrade_planned_stop",
        "Value is 1 while a major upgrade or a restore stops PostgreSQL on this node, or keeps it stopped.",
        is_planned_stop(cluster, &status.name),
    );
    page.gauge(
        "pgherd_upgrade_errors",
        "Number of errors of this node after the commit of a major upgrade, such as a failing script.",
        upgrade_errors(cluster, &status.name).len() as f64,
    );
    let slot = kept_standby(cluster).map(|name| name.slot_name());
    page.gauges(
        "pgherd_upgrade_kept_slot",
        "Value is 1; the label is the slot of the standby that a major upgrade or a restore keeps stopped.",
        slot.as_deref().map(|slot| (vec![("slot", slot)], 1.0)),
    );
}
