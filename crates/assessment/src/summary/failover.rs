//! Can the cluster fail over right now? This adds the obstacles outside the election to its
//! prediction.

use super::observed::{Observed, ObservedMember, Pause, names};
use crate::conditions::Reported;
use crate::store;
use pgherd_api::explain::{ExplainedMember, Explanation};
use pgherd_api::summary::{Answer, Level, Verdict};
use pgherd_types::{Error, Upgrade, UpgradePhase, err};

pub fn verdict(
    observed: &Observed,
    conditions: &[Reported],
    prediction: Option<&Explanation>,
) -> Verdict {
    let is_needed = observed.serving_leader().is_none() && observed.planned_pause().is_none();
    let level = match is_needed {
        true => Level::Critical,
        false if observed.is_single_standby_leader() => Level::Ok,
        false => Level::Warning,
    };
    if let Some(obstacle) = obstacle(observed) {
        return Verdict::new(level, Answer::No, obstacle);
    }
    let (me, store) = (&observed.status.name, &observed.status.store);
    let unknown = |text: String| Verdict::new(Level::Warning, Answer::Unknown, text);
    if observed.is_outdated {
        return unknown(format!("{me} cannot reach {store}; check another member"));
    }
    match observed.planned_pause() {
        Some(Pause::Upgrade(upgrade)) => return during_upgrade(observed, upgrade),
        Some(Pause::Restore) => {
            return Verdict::new(Level::Warning, Answer::No, "a restore has paused writes");
        }
        None => {}
    }
    let Some(prediction) = prediction else {
        return unknown(format!("{me} could not predict the election; see its log"));
    };
    let candidates = successors(observed, prediction);
    let successors = candidates.join(" or ");
    if successors.is_empty() {
        let cause = no_successor(observed, prediction);
        let hint = last_resort(observed, conditions);
        return Verdict::new(level, Answer::No, cause.with_hints(hint));
    }
    if let (Some(status), Some(leader)) = (observed.store, observed.serving_leader())
        && store::depends_on(status, leader.name())
    {
        let leader = leader.name();
        let text = err!(
            "the store would lose its quorum with the machine of {leader}; {successors} can take \
             over only while etcd on {leader} is running",
            hint = "give the store at least three healthy voters; see pgherd store status"
        );
        return Verdict::new(level, Answer::No, text);
    }
    let text = match &observed.cluster.leader {
        None => format!("{successors} can take over; an election is in progress"),
        Some(_) => format!("{successors} can take over"),
    };
    let mut impaired = conditions.iter().filter(|it| it.condition.impairs_primary);
    match impaired.find(|it| candidates.contains(&it.member.as_str())) {
        Some(Reported { member, condition }) => {
            let text = format!(
                "{text}, but {member} would not work properly as the primary ({})",
                condition.id
            );
            Verdict::new(Level::Warning, Answer::Yes, text)
        }
        None => Verdict::new(Level::Ok, Answer::Yes, text),
    }
}

/// The standbys are stopped, so there is no election to predict.
fn during_upgrade(observed: &Observed, upgrade: &Upgrade) -> Verdict {
    if upgrade.phase == UpgradePhase::Reverting {
        let text = "the standby that was kept on the old version is being promoted";
        return Verdict::new(Level::Ok, Answer::Unknown, text);
    }
    let (version, kept) = match upgrade.phase.precedes_commit() {
        true => (upgrade.from, None),
        false => (upgrade.to, upgrade.kept.as_ref()),
    };
    let has_candidate = observed.standbys().any(|it| {
        observed.is_planned_stop(it)
            && it.key.doc.tags.allows_promotion()
            && kept != Some(&it.key.name)
    });
    if has_candidate {
        let text = format!("a replica would start PostgreSQL {version} and take over");
        Verdict::new(Level::Ok, Answer::Yes, text)
    } else {
        let text = format!("no replica can take over on PostgreSQL {version}");
        Verdict::new(Level::Warning, Answer::No, text)
    }
}

/// A cause that prevents a failover to any member.
fn obstacle(observed: &Observed) -> Option<Error> {
    if observed.status.settings.pause {
        return Some(err!(
            "automatic failover is disabled in maintenance mode",
            hint = "run pgherd resume"
        ));
    }
    if let Some(obstacle) = observed.store.and_then(store::obstacle) {
        return Some(err!("{obstacle}", hint = "see pgherd store status"));
    }
    if let Some(obstacle) = store::write_obstacle(observed.status) {
        return Some(obstacle.into());
    }
    if observed.standbys().next().is_none() {
        return Some(err!(
            "the cluster has no replica",
            hint = "start or add a replica"
        ));
    }
    if observed.standbys().all(ObservedMember::has_lost_dcs) {
        return Some(err!("no replica can reach {}", observed.status.store));
    }
    None
}

fn successors<'a>(observed: &'a Observed<'a>, prediction: &Explanation) -> Vec<&'a str> {
    let winners = prediction.members.iter().filter(|member| member.could_lead);
    names(winners.filter_map(|member| observed.member(member.name.as_str())))
}

fn unavailability(observed: &Observed, member: &ObservedMember) -> Option<String> {
    if member.is_unreachable() {
        Some("unreachable".to_owned())
    } else if !member.is_operational() {
        Some(member.state().to_owned())
    } else if member.has_lost_dcs() {
        Some(format!("cannot reach {}", observed.status.store))
    } else {
        None
    }
}

fn no_successor(observed: &Observed, prediction: &Explanation) -> Error {
    let cause = |predicted: &ExplainedMember| {
        let member = observed.member(predicted.name.as_str());
        let cause = member.and_then(|member| unavailability(observed, member));
        let name = &predicted.name;
        match (cause, &predicted.obstacle) {
            (Some(cause), _) => format!("{name}: {cause}"),
            // The reason is written in the first person, for the member's own log.
            (None, Some(obstacle)) => format!("{name} {obstacle}"),
            _ if observed.sync_key().is_some() && member.is_some_and(is_asynchronous) => {
                format!("{name} is not a synchronous standby")
            }
            _ => {
                let reason = Error::from_wire(predicted.reason.text.to_string());
                format!("{name}: {}", reason.cause())
            }
        }
    };
    let causes: Vec<_> = prediction.members.iter().map(cause).collect();
    err!("no replica can take over ({})", causes.join("; "))
}

/// If no member serves writes: the hint for a manual failover to the most advanced standby. That
/// would not skip an operation that keeps failing there, nor any member's check of the other site.
fn last_resort(observed: &Observed, conditions: &[Reported]) -> Option<String> {
    let best = observed.cluster.failover_candidate(|candidate| {
        let member = observed.member(candidate.name.as_str());
        member.is_some_and(|it| unavailability(observed, it).is_none())
    })?;
    let command = observed
        .cluster
        .failover_command(&observed.status.settings, &best.name);
    let hint = format!("if the primary is lost, accept possible data loss with {command}");
    let is_failing =
        |it: &Reported| it.condition.id == "operation_failing" && *it.member == best.name;
    let is_blocked = conditions.iter().any(is_failing) || observed.is_blocked_by_remote_site();
    (observed.serving_leader().is_none() && !is_blocked).then_some(hint)
}

fn is_asynchronous(member: &ObservedMember) -> bool {
    member.listed.role.as_deref() == Some("replica")
}
