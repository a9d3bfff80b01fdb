//! Whether writes fail for lack of a primary, and what an operator should do about it.

use super::observed::{Observed, ObservedMember};
use pgherd_api::summary::{Answer, NoPrimary, Verdict};

const PROCEDURE: &str = "follow \"The cluster has no primary\" in the manual";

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

/// Only in maintenance mode and in failsafe mode does a primary run without the leader lock.
fn may_have_unseen_primary(observed: &Observed) -> bool {
    let is_unseen = |it: &ObservedMember| it.is_primary().is_none() || it.state() == "unknown";
    let has_acknowledged = |it: &ObservedMember| {
        it.extension()
            .is_some_and(|own| own.timing.failsafe_ack_ms.is_some())
    };
    let members = || observed.members.iter();
    observed.status.settings.pause
        || members().any(has_acknowledged)
        || (observed.cluster.leader.is_some() && observed.leader().is_none_or(is_unseen))
        // The lock may have changed hands since the last read.
        || (observed.status.dcs_lost_since.is_some() && members().any(is_unseen))
}
