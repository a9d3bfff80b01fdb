//! Whether writes fail for lack of a primary, and what an operator should do about it.

use super::observed::{Observed, ObservedMember};
use pgherd_api::status::Status;
use pgherd_api::summary::{Answer, NoPrimary, Verdict};
use pgherd_types::FailoverCause;

const PROCEDURE: &str = "follow \"The cluster has no primary\" in the manual";
/// A server that was last seen starting longer ago may be running by now.
const START_POLL_MS_MAX: u64 = 5000;

/// `None` if a member responds as a primary, or none is expected.
pub fn find(observed: &Observed, failover: &Verdict) -> Option<NoPrimary> {
    let settings = &observed.status.settings;
    let has_primary = (observed.members.iter()).any(|it| it.is_primary() == Some(true));
    if has_primary || settings.standby_cluster.is_some() || observed.planned_pause().is_some() {
        return None;
    }
    let remedy = if settings.pause {
        format!("no member is promoted in maintenance mode, so {PROCEDURE}")
    } else if let Some(leader) = observed.leader().filter(|it| it.reported().is_some()) {
        let name = leader.name();
        format!("pgherd explain shows what {name} is waiting for; if the outage lasts, {PROCEDURE}")
    } else if failover.answer == Answer::Yes {
        format!("wait for the automatic failover; if it does not complete, {PROCEDURE}")
    } else {
        start_members()
    };
    let writes_fail = match may_have_unseen_primary(observed) {
        true => Answer::Unknown,
        false => Answer::Yes,
    };
    Some(NoPrimary {
        writes_fail,
        remedy,
    })
}

/// For an agent that knows nothing about the databases.
pub fn unknown() -> NoPrimary {
    NoPrimary {
        writes_fail: Answer::Unknown,
        remedy: start_members(),
    }
}

fn start_members() -> String {
    format!("start the members that are down, and check the network; then {PROCEDURE}")
}

/// A primary runs without the leader lock in maintenance mode, in failsafe mode, until it has been
/// fenced, and before it has an agent. One that is being stopped may not have closed its sessions yet.
fn may_have_unseen_primary(observed: &Observed) -> bool {
    let is_unseen =
        |member: &ObservedMember| member.is_primary().is_none() || member.state() == "unknown";
    let is_changing = |member: &ObservedMember| {
        let age_ms = member
            .extension()
            .and_then(|own| own.timing.observation_age_ms);
        let may_have_started = member.state() == "starting" && age_ms > Some(START_POLL_MS_MAX);
        (may_have_started || matches!(member.state(), "stopping" | "restarting"))
            && member.reported().is_some_and(Status::has_primary_role)
    };
    let status = observed.status;
    let may_be_unfenced = status.leader_loss.as_ref().is_some_and(|loss| {
        matches!(
            loss.cause,
            FailoverCause::LockRemoved | FailoverCause::DcsRestored
        ) && status.turned_at < loss.noticed_at + status.settings.ttl
    });
    let suspects_primary = |member: &ObservedMember| {
        let reason = member.extension().map(|own| own.reason.id.as_str());
        matches!(reason, Some("AwaitingFence" | "PrimaryHasNoAgent"))
    };
    let has_acknowledged = |it: &ObservedMember| {
        it.extension()
            .is_some_and(|own| own.timing.failsafe_ack_ms.is_some())
    };
    let members = || observed.members.iter();
    status.settings.pause
        || may_be_unfenced
        || members().any(|member| has_acknowledged(member) || suspects_primary(member) || is_changing(member))
        || (observed.cluster.leader.is_some() && observed.leader().is_none_or(is_unseen))
        // The lock may have changed hands since the last read.
        || (observed.is_outdated && members().any(is_unseen))
}
