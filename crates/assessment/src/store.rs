//! The managed store in the summary. Its health comes from `StoreStatus` and is not judged again.

use pgherd_api::summary::{Answer, Level, Problem, StoreSummary, Verdict};
use pgherd_membership::{MemberState, StoreStatus};
use pgherd_types::NodeStatus;

/// Critical problems with which the store has a quorum, but cannot write the leader lock.
const REJECTS_WRITES: [&str; 2] = ["store_full", "store_corrupt"];

pub fn summary(status: &StoreStatus) -> StoreSummary {
    let level = match status.quorum {
        true => status.problems.iter().map(level).max().unwrap_or(Level::Ok),
        false => Level::Critical,
    };
    let answer = match status.failures_tolerated {
        0 => Answer::No,
        _ => Answer::Yes,
    };
    StoreSummary {
        verdict: Verdict::new(level, answer, status.summary()),
        status: status.clone(),
    }
}

/// Adds the store's problems to a list that has the most severe first. A critical one precedes the
/// others, because it is their cause.
pub fn add_problems(status: Option<&StoreStatus>, problems: &mut Vec<Problem>) {
    let own = status.iter().flat_map(|status| &status.problems);
    let own = own.map(|problem| Problem::new(&problem.id, level(problem), &problem.text));
    let (critical, warnings): (Vec<_>, Vec<_>) = own.partition(|it| it.level == Level::Critical);
    problems.splice(..0, critical);
    problems.extend(warnings);
}

/// Why the store prevents any election.
pub fn obstacle(status: &StoreStatus) -> Option<&'static str> {
    let mut ids = status.problems.iter().map(|problem| problem.id.as_str());
    if !status.quorum {
        Some("an election needs a quorum of the store")
    } else if ids.any(|id| REJECTS_WRITES.contains(&id)) {
        Some("the store rejects writes")
    } else {
        None
    }
}

/// Why the store would prevent any election if the machine of this leader failed.
pub fn election_obstacle(status: &StoreStatus, leader: &str) -> Option<String> {
    let lost_quorum = || format!("the store would lose its quorum with the machine of {leader}");
    let present = obstacle(status).map(str::to_owned);
    present.or_else(|| depends_on(status, leader).then(lost_quorum))
}

/// No member could acquire the leader lock.
pub fn write_obstacle(status: &NodeStatus) -> Option<String> {
    (status.dcs_survey.refuses_writes).then(|| format!("{} refuses writes", status.store))
}

/// Whether the store loses its quorum if this member's machine fails.
pub fn depends_on(status: &StoreStatus, name: &str) -> bool {
    let mut members = status.members.iter();
    status.failures_tolerated == 0
        && members.any(|it| it.name == name && it.state == MemberState::Voter && it.healthy)
}

fn level(problem: &pgherd_membership::StoreProblem) -> Level {
    match problem.critical {
        true => Level::Critical,
        false => Level::Warning,
    }
}
