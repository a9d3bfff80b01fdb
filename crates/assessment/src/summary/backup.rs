//! The part of the summary that concerns backups.

use crate::conditions::Reported;
use crate::operation_progress::timestamp;
use pgherd_api::summary::{Answer, Level, Verdict};
use pgherd_types::Cluster;

/// Can the cluster be restored? `None` unless a member has a `backup` section.
pub fn verdict(cluster: &Cluster, conditions: &[Reported]) -> Option<Verdict> {
    cluster
        .members
        .values()
        .find(|it| it.doc.backup.is_some())?;
    let report = cluster
        .leader_member()
        .and_then(|it| it.doc.backup.as_ref());
    let latest = report.and_then(|it| it.latest.as_ref());
    let is_surveyed = report.is_some_and(|report| report.is_surveyed);
    let running = report.and_then(|it| it.running);
    let mut own = conditions.iter().filter(|it| it.concerns_backups());
    let problem = own.find_map(Reported::problem);
    let level = problem.as_ref().map_or(Level::Ok, |it| it.level);
    let (answer, text) = match (latest, report.and_then(|it| it.recoverable_from), problem) {
        (Some(latest), Some(from), _) => (
            Answer::Yes,
            format!(
                "recoverable from {}; the latest backup finished at {}{}",
                timestamp(from),
                timestamp(latest.finished_at),
                last_test(cluster).unwrap_or_default()
            ),
        ),
        (Some(_), None, _) => (
            Answer::No,
            "the current data cannot be restored until the next backup".to_owned(),
        ),
        (None, ..) if running.is_some() && is_surveyed => {
            (Answer::No, "the first backup is running".to_owned())
        }
        (None, _, Some(problem)) => {
            return Some(Verdict::new(level, Answer::Unknown, problem.text));
        }
        (None, ..) if cluster.leader.is_none() => (
            Answer::Unknown,
            "not known without a primary; pgherd backup list reads the repository".to_owned(),
        ),
        (None, ..) if is_surveyed => (Answer::No, "the repository has no backup".to_owned()),
        (None, ..) => (
            Answer::Unknown,
            "the primary has not read the repository yet; pgherd backup list does".to_owned(),
        ),
    };
    Some(Verdict::new(level, answer, text))
}

fn last_test(cluster: &Cluster) -> Option<String> {
    let passed = cluster.passed_verification()?;
    Some(format!(
        "; a restore test passed at {}, and its recovery took {} s",
        timestamp(passed.finished_at),
        passed.recovery_s()
    ))
}
