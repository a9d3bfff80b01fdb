//! Is the cluster healthy? A problem is critical if clients probably cannot write, or if there may
//! be a split-brain.

use super::Departures;
use super::cluster_operation;
use super::drains;
use super::observed::{Observed, ObservedMember, names};
use crate::conditions::Reported;
use crate::operation_progress::describe;
use crate::size;
use crate::synchronous::awaited;
use pgherd_api::probe::Probe;
use pgherd_api::summary::Level::{Critical, Warning};
use pgherd_api::summary::{Answer, Level, Problem, Verdict};
use pgherd_types::{Error, Lag, Role, err};
use std::cmp::Reverse;

/// The most severe first.
pub fn problems(
    observed: &Observed,
    conditions: &[Reported],
    departed: &Departures,
) -> Vec<Problem> {
    let mut problems = Vec::from_iter(split_brain(observed));
    problems.extend(no_leader(observed));
    for member in observed.leader().into_iter().chain(observed.standbys()) {
        let is_planned = observed.is_planned_stop(member);
        let found = [
            availability(observed, member)
                .or_else(|| replication(observed, member))
                .filter(|problem| !is_planned || problem.id == "invalid_response"),
            dcs(observed, member),
        ];
        problems.extend(found.into_iter().flatten().map(|it| it.of(member.name())));
    }
    problems.extend(blocked_commits(observed));
    problems.extend(pending_promotion(observed));
    problems.extend(cluster_operation::problems(observed));
    problems.extend(conditions.iter().filter_map(Reported::problem));
    problems.extend(departed.keys().map(|name| {
        let text = format!("{name} has left the cluster and has not rejoined");
        Problem::new("member_departed", Warning, text).of(name)
    }));
    problems.retain(|it| {
        !it.member
            .as_ref()
            .is_some_and(|name| observed.is_down_as_planned(name))
    });
    problems.extend(drains::problems(observed));
    if observed.status.settings.pause {
        problems.push(Problem::new("paused", Warning, "maintenance mode is on"));
    }
    problems.sort_by_key(|problem| Reverse(problem.level));
    problems
}

pub fn verdict(observed: &Observed, problems: &[Problem]) -> Verdict {
    if let Some(worst) = problems.first() {
        return Verdict::new(worst.level, Answer::No, &worst.text);
    }
    if let Some(text) = observed.planned_pause().and(describe(observed.cluster)) {
        return Verdict::new(Level::Ok, Answer::No, text);
    }
    let leader = observed.leader().map_or("", ObservedMember::name);
    let serving = observed
        .standbys()
        .filter(|it| !observed.is_planned_stop(it) && !observed.is_down_as_planned(it.name()));
    let replicas = match serving.count() {
        0 => "no replicas".to_owned(),
        1 => "1 replica".to_owned(),
        count => format!("{count} replicas"),
    };
    let title = observed.leader_title();
    let text = format!("the {title} {leader} is running with {replicas}");
    Verdict::new(Level::Ok, Answer::Yes, text)
}

/// The standby leader reports a refusal itself.
fn pending_promotion(observed: &Observed) -> Option<Problem> {
    let site = &observed.cluster.site;
    let is_requested = site.source.is_some() && observed.status.settings.standby_section.is_none();
    (is_requested && site.refusal.is_none()).then(|| {
        let text = "the promotion of this standby cluster was requested, and is not approved yet";
        Problem::new("promotion_pending", Warning, text)
    })
}

fn split_brain(observed: &Observed) -> Option<Problem> {
    // Responses are of different moments. A former primary updates its key before it steps down.
    let has_stepped_down = |member: &ObservedMember| {
        let doc = &member.key.doc;
        let is_primary = doc.role == Some(Role::Primary) && doc.is_running();
        !is_primary && !member.is_leader && !member.has_lost_dcs()
    };
    let members = observed
        .members
        .iter()
        .filter(|member| !has_stepped_down(member));
    let primaries = names(members.filter(|member| member.is_primary() == Some(true)));
    (primaries.len() > 1).then(|| {
        let primaries = primaries.join(" and ");
        let text = format!("possible split-brain: {primaries} are running as primaries");
        Problem::new("multiple_primaries", Critical, text)
    })
}

fn no_leader(observed: &Observed) -> Option<Problem> {
    if observed.leader().is_some() || observed.planned_pause().is_some() {
        return None;
    }
    let mode = observed.status.settings.sync_mode();
    let text = match (&observed.cluster.leader, awaited(observed.cluster, mode)) {
        (Some(key), _) => format!("{} holds the leader lock but has no member key", key.name),
        (None, Some(awaited)) => format!(
            "the cluster has no leader and is waiting for {}",
            awaited.names().join(", ")
        ),
        (None, None) => "the cluster has no leader".to_owned(),
    };
    Some(Problem::new("no_leader", Critical, text))
}

fn availability(observed: &Observed, member: &ObservedMember) -> Option<Problem> {
    let (level, title) = match member.is_leader {
        true => (Critical, observed.leader_title()),
        false if observed.cluster.is_deposed(member.key) => (Warning, "former primary"),
        false => (Warning, "replica"),
    };
    let (subject, me) = (
        format!("the {title} {}", member.name()),
        &observed.status.name,
    );
    let awaits_promotion = member.is_leader
        && observed.status.settings.standby_cluster.is_none()
        && member.is_primary() == Some(false);
    let (id, level, text) = match member.probe {
        Some(Probe::Unreachable(cause)) => (
            "unreachable",
            level,
            err!("{subject} is unreachable from {me}", source = cause),
        ),
        _ if !member.is_running() && member.is_operational() => (
            "not_running",
            level,
            err!("{subject} accepts no sessions yet"),
        ),
        _ if !member.is_running() => (
            "not_running",
            level,
            err!("{subject} is not running (state: {})", member.state()),
        ),
        Some(Probe::Invalid(cause)) => (
            "invalid_response",
            Warning,
            err!(
                "{me} could not read the status of {subject}",
                source = cause
            ),
        ),
        _ if awaits_promotion => (
            "not_promoted",
            Critical,
            err!("the leader {} has not been promoted yet", member.name()),
        ),
        _ => return None,
    };
    Some(Problem::new(id, level, text))
}

fn replication(observed: &Observed, member: &ObservedMember) -> Option<Problem> {
    let name = member.name();
    let problem = |id, text: Error| Some(Problem::new(id, Warning, text));
    if member.has_abandoned_data() {
        let text = err!(
            "the replica {name} has data from an abandoned timeline, and cannot stream",
            hint = "see pgherd explain on that member, or reinitialize it"
        );
        return problem("abandoned_data", text);
    }
    if member.is_leader {
        let source = observed.status.settings.standby_cluster.as_ref()?;
        let is_disconnected =
            source.host.is_some() && member.replication_state() != Some("streaming");
        let text = err!("the standby leader {name} is not streaming WAL from its source");
        return problem("not_streaming", text).filter(|_| is_disconnected);
    }
    // Without a leader no replica streams, and that is no separate problem.
    observed.serving_leader()?;
    if member.replication_state() != Some("streaming") && !member.key.doc.tags.nostream {
        return problem(
            "not_streaming",
            err!("the replica {name} is not streaming WAL"),
        );
    }
    let limit = (observed.status.settings.maximum_lag_on_failover).max(Lag::NORMAL_BYTES_MAX);
    let excess = |lag: Option<u64>| lag.filter(|bytes| *bytes > limit).map(size);
    let text = match excess(member.lag_bytes()) {
        Some(lag) => err!("the replica {name} lags by {lag}"),
        None => err!(
            "the replica {name} lags by {} in WAL replay",
            excess(member.replay_lag_bytes())?
        ),
    };
    problem("lagging", text)
}

fn dcs(observed: &Observed, member: &ObservedMember) -> Option<Problem> {
    if !member.has_lost_dcs() {
        return None;
    }
    let in_failsafe_mode = member
        .reported()
        .is_some_and(|it| it.failsafe_mode_is_active.is_present());
    let (level, consequence) = match (member.is_leader, in_failsafe_mode) {
        (true, true) => (Warning, "; failsafe mode keeps it running"),
        (true, false) if !observed.status.settings.pause => {
            (Critical, " and cannot renew the leader lock")
        }
        _ => (Warning, ""),
    };
    let (name, store) = (member.name(), &observed.status.store);
    let text = format!("{name} cannot reach {store}{consequence}");
    Some(Problem::new("dcs_unreachable", level, text))
}

/// Patroni and earlier releases do not report blocked commits, which strict mode then implies.
fn blocked_commits(observed: &Observed) -> Option<Problem> {
    let leader = (observed.serving_leader()).filter(|_| observed.planned_pause().is_none())?;
    let settings = &observed.status.settings;
    let is_strict = settings.is_strict() && !leader.commits_alone();
    let standbys = observed.synchronous_standbys();
    let streams = |member: &&ObservedMember| member.replication_state() == Some("streaming");
    let cause = match leader
        .extension()
        .and_then(|own| own.commits_blocked.as_deref())
    {
        _ if is_strict && !standbys.iter().any(streams) => {
            "synchronous_mode_strict is on and no synchronous standby is available"
        }
        reported => reported?,
    };
    let hint = match names(observed.standbys().filter(|member| member.is_operational())) {
        running if running.is_empty() => "start a standby".to_owned(),
        running => format!(
            "{}check the link from {} to {}, and see {}",
            match standbys.is_empty() && observed.standbys().any(|it| streams(&it)) {
                true => "wait until a standby has caught up; if none does, ",
                false => "",
            },
            leader.name(),
            running.join(", "),
            leader.diagnostics()
        ),
    };
    // The command must change the `sync` key. Two of three machines take the managed store with them.
    let has_dcs = !leader.has_lost_dcs() && !observed.is_outdated;
    let waiver = match is_strict && has_dcs && leader.key.doc.pgherd.is_some() {
        true => "; to accept possible data loss instead, run pgherd continue-without-standby",
        false => "",
    };
    let text = err!("commits are blocked: {cause}", hint = "{hint}{waiver}");
    Some(Problem::new("commits_blocked", Critical, text))
}
