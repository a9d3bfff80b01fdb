//! Checks the installed pgBackRest, and reports the members' problems with the backups.

use super::{Problem, Report};
use pgherd_messages::operation_progress::backup_problems;
use pgherd_postgres::{PostgresOptions, require_backup_support};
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

pub fn check_version(options: &PostgresOptions) -> Option<Problem> {
    let repository = options.backup.as_ref()?;
    let version = options.version_of_programs().ok()?;
    let major = version
        .split(|c: char| !c.is_ascii_digit())
        .next()?
        .parse()
        .ok()?;
    let cause = require_backup_support(repository, major).err()?.to_string();
    Some(Problem::from_hinted(
        &cause,
        "check the installation of pgBackRest",
    ))
}
