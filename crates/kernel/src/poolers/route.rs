//! Follows the leader to which poolers route their clients, and distinguishes a handover from the
//! loss of the leader.
//!
//! A server that stops closes its connections. A machine that loses power or its network does not,
//! so a pool stays full of connections that wait for a response. Closing them also disconnects the
//! pool's other clients, and is therefore allowed only after a loss.

use super::memory::Route;
use crate::View;
use crate::report::member::{phase, role};
use alloc::string::String;
use pgherd_types::{Instant, MemberDoc, MemberName, PoolerTarget, Role, ServerPhase};

/// The leader, if it accepts connections as far as this node knows.
pub fn serving(view: &View, now: Instant) -> Option<PoolerTarget> {
    let leads = |role: Role| matches!(role, Role::Primary | Role::StandbyLeader);
    let target = |member: &MemberName, endpoint: Option<(String, u16)>| {
        let (host, port) = endpoint?;
        Some(PoolerTarget {
            member: member.clone(),
            host,
            port,
        })
    };
    if view.leads(now) {
        let serves = leads(role(view, now)) && phase(view) == ServerPhase::Running;
        return target(&view.me.name, MemberDoc::endpoint_of(&view.me.conn_url)).filter(|_| serves);
    }
    let leader = view.cluster.get()?.leader_member()?;
    let serves = leader.name != view.me.name
        && leader.doc.role.is_some_and(leads)
        && leader.doc.is_running();
    target(&leader.name, leader.doc.endpoint()).filter(|_| serves)
}

/// The remembered route, updated with the current view.
pub fn route(view: &View, now: Instant) -> Option<Route> {
    let before = view.poolers.route.clone().map(|route| Route {
        stepped_down: route.stepped_down || has_stepped_down(view, &route.target.member),
        ..route
    });
    let Some(target) = serving(view, now) else {
        return before;
    };
    let lost = before.and_then(|before| {
        if before.target.member == target.member {
            before.lost
        } else {
            (!before.stepped_down).then_some(before.target)
        }
    });
    Some(Route {
        target,
        stepped_down: false,
        lost,
    })
}

/// The member key of a lost leader has expired or, after an early failover, still shows a running
/// primary. A standby leader hands over without a shutdown, so only the expiry shows its loss.
fn has_stepped_down(view: &View, name: &MemberName) -> bool {
    let Some(cluster) = view.cluster.get() else {
        return false;
    };
    let holds_lock = cluster.is_led_by(name);
    cluster.members.get(name).is_some_and(|member| {
        let runs = member.doc.is_running();
        !runs || (!holds_lock && member.doc.role != Some(Role::Primary))
    })
}
