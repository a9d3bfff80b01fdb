//! Reports the problems that the members have found with the backups.

use super::{Problem, Report};
use pgherd_messages::operation_progress::backup_problems;
use pgherd_types::Cluster;

pub fn check(cluster: &Cluster, report: &mut Report) {
    if cluster.members.values().all(|it| it.doc.backup.is_none()) {
        return;
    }
    let problems = backup_problems(cluster)
        .into_iter()
        .map(|(member, _, text)| {
            Problem::from_hinted(
                &format!("member {member}: {text}"),
                "see the log of that member",
            )
        });
    report.add("backups", problems);
}
