//! Logs why a replica fails its health checks although PostgreSQL is running.

use pgherd_types::NodeStatus;

pub(super) fn published(previous: &NodeStatus, status: &NodeStatus) {
    let is_standby = |it: &NodeStatus| it.serving().is_some_and(|server| server.in_recovery);
    let is_current = |it: &NodeStatus| it.turned_at < it.current_until;
    if !is_standby(status) || status.leader_until.is_some() {
        return;
    }
    match (is_current(previous), is_current(status)) {
        (false, true) => log::info!("this replica has caught up, and may serve reads"),
        (true, false) if status.current_until == previous.current_until => log::warn!(
            "this replica could not show for {} s that it is current; its health checks fail until \
             it has caught up",
            status.settings.ttl.as_secs()
        ),
        _ => {}
    }
}
