//! Derives from the published status whether a stand-in may respond to the primary's health checks
//! if the agent dies now.

use pgherd_guard::StandInOrder;
use pgherd_types::{NodeStatus, ServerPhase};

/// `leader_until` already excludes a leader that is shutting down or isolated.
pub(super) fn order(status: &NodeStatus) -> StandInOrder {
    let server = status.serving();
    let is_primary = status.phase == ServerPhase::Running
        && status.settings.standby_cluster.is_none()
        && server.is_some_and(|server| !server.in_recovery);
    let until = status.leader_until.filter(|_| is_primary);
    until.map_or(StandInOrder::Off, StandInOrder::Until)
}
