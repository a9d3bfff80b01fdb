//! The one assessment of a cluster, without I/O. `pgherd status`, `doctor`, the REST API, the metrics
//! and the web UI render its results, and the simulator compares them with the truth.
//!
//! - `node` judges one published status, and `documents` describes it.
//! - `prediction` has the kernel hold the next election.
//! - `summary` judges the cluster from both, and from the other members' documents.
//! - `patroni` prepares the same summary for a cluster that Patroni runs.
//! - The other modules judge one subject each. Commands also use them when they read the DCS.

pub mod conditions;
pub mod documents;
pub mod hosts;
pub mod members;
pub mod node;
pub mod operation_progress;
pub mod patroni;
pub mod prediction;
pub mod site_loss;
pub mod store;
pub mod summary;
pub mod synchronous;

use pgherd_api::summary::{Answer, Level, Problem, Summary, Verdict};
use pgherd_membership::StoreStatus;
use pgherd_types::{Error, err};

/// The summary if nothing is known about the databases. `name` is the reporting agent.
pub fn without_cluster(
    (scope, name): (&str, &str),
    cause: &Error,
    store: Option<&StoreStatus>,
) -> Summary {
    let mut problems = vec![Problem::new("dcs_unreachable", Level::Critical, cause).of(name)];
    store::add_problems(store, &mut problems);
    let unknown = |text: &Error| Verdict::new(Level::Critical, Answer::Unknown, text);
    let failover = match store.and_then(store::obstacle) {
        Some(obstacle) => Verdict::new(Level::Critical, Answer::No, obstacle),
        None => unknown(cause),
    };
    Summary {
        name: name.to_owned(),
        scope: scope.to_owned(),
        level: Level::Critical,
        health: unknown(&problems[0].text),
        no_primary: Some(summary::no_primary::unknown()),
        failover,
        failover_time: None,
        standby_caches: Vec::new(),
        data_loss: unknown(cause),
        local_commits: Vec::new(),
        store: store.map(store::summary),
        sites: None,
        standby_clusters: Vec::new(),
        backups: None,
        problems,
        advice: Vec::new(),
        pause: false,
        operation: None,
        members: Vec::new(),
        failovers: Vec::new(),
    }
}

/// An agent's summary for a command that cannot read the DCS. The agent may not have noticed the
/// outage yet, so the result is at least a warning.
pub fn with_dcs_problem(mut summary: Summary, cause: Error) -> Summary {
    if summary.store.as_ref().is_some_and(|it| !it.status.quorum) {
        return summary;
    }
    if summary.health.level == Level::Ok {
        summary.health = Verdict {
            level: Level::Warning,
            answer: Answer::No,
            text: cause.clone(),
        };
    }
    if summary.failover.answer == Answer::Yes {
        summary.failover_time = None;
        summary.failover = Verdict {
            level: Level::Warning,
            answer: Answer::Unknown,
            text: err!("an election needs the DCS"),
        };
    }
    summary.level = summary.level.max(Level::Warning);
    let problem = Problem::new("dcs_unreachable", Level::Warning, cause);
    summary.problems.push(problem);
    summary
}

/// A size with the units of `pg_size_pretty`.
pub fn size(bytes: u64) -> String {
    let unit = [("GB", 30), ("MB", 20), ("kB", 10)]
        .into_iter()
        .find(|(_, shift)| bytes >> shift > 0);
    match unit {
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / (1u64 << shift) as f64),
        None => format!("{bytes} bytes"),
    }
}
