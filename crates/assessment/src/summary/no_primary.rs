//! Whether writes fail for lack of a primary, and what an operator should do about it.

use super::observed::{Observed, ObservedMember};
use pgherd_api::summary::{Answer, NoPrimary, Verdict};
use pgherd_types::FailoverCause;

const PROCEDURE: &str = "follow \"The cluster has no primary\" in the manual";

/// `None` if a member responds as a primary, or none is expected.
pub fn find(observed: &Observed, failover: &Verdict) -> Option<NoPrimary> {
    let settings = &observed.status.settings;
    let has_primary = is_primary_without_key(observed)
        || (observed.members.iter()).any(|member| member.is_primary() == Some(true));
    if has_primary || settings.standby_cluster.is_some() || observed.planned_pause().is_some() {
        return None;
    }
    let remedy = if settings.pause {
        format!("no member is promoted in maintenance mode, so {PROCEDURE}")
    } else if observed.is_blocked_by_remote_site() {
        "the other site has taken over or may have, so follow \"Bringing the failed site back\" in the manual".to_owned()
    } else if let Some(leader) = observed.leader().filter(|it| it.reported().is_some()) {
        let (name, source) = (leader.name(), leader.diagnostics());
        format!("{source} shows what {name} is waiting for; if the outage lasts, {PROCEDURE}")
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

/// The responding member is not among the observed ones while its key is missing.
fn is_primary_without_key(observed: &Observed) -> bool {
    let status = observed.status;
    observed.member(status.name.as_str()).is_none()
        && status.serving().is_some_and(|server| !server.in_recovery)
}

/// A primary runs without the leader lock in maintenance mode, in failsafe mode, until it has been
/// fenced, and before it has an agent. The lock may also have changed hands since the last read.
fn may_have_unseen_primary(observed: &Observed) -> bool {
    let status = observed.status;
    let is_unseen =
        |leader: &ObservedMember| leader.is_primary().is_none() || leader.state() == "unknown";
    let may_be_unfenced = status.leader_loss.as_ref().is_some_and(|loss| {
        let is_early = matches!(
            loss.cause,
            FailoverCause::LockRemoved | FailoverCause::DcsRestored
        );
        is_early && status.turned_at < loss.noticed_at + status.settings.ttl
    });
    status.settings.pause
        || observed.is_outdated
        || may_be_unfenced
        || (observed.cluster).needs_down_statement(&status.settings, &status.name)
        || (observed.cluster.leader.is_some() && observed.leader().is_none_or(is_unseen))
        || (observed.members.iter())
            .any(|member| knows_of_primary(member) || may_be_primary(member))
}

fn knows_of_primary(member: &ObservedMember) -> bool {
    const REASONS: [&str; 3] = ["AwaitingFence", "PrimaryHasNoAgent", "PrimaryStillAlive"];
    member.extension().is_some_and(|own| {
        own.timing.failsafe_ack_ms.is_some() || REASONS.contains(&own.reason.id.as_str())
    })
}

/// A server that is being stopped may still be running, and an unresponsive one is shown as starting.
fn may_be_primary(member: &ObservedMember) -> bool {
    member.reported().is_some_and(|document| {
        document.has_primary_role() && (member.state() == "starting" || document.xlog.is_present())
    })
}
