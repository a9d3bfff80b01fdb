//! Checks that every member can pause its PgBouncers and point them at the leader.

use super::Problem;
use pgherd_node_config::NodeSettings;
use pgherd_pgbouncer::{Console, Pooler, has_ended, why_unusable};
use pgherd_types::{Cluster, Member};

pub async fn check(settings: &NodeSettings, cluster: Option<&Cluster>) -> Vec<Problem> {
    let mut own = Vec::new();
    for pooler in &settings.pgbouncer.poolers {
        own.extend(console_problem(pooler).await);
    }
    // The validation of the configuration has already reported an unusable databases file.
    let file = settings
        .pgbouncer
        .databases_file
        .as_deref()
        .and_then(why_unusable);
    let is_known = |member: &Member, text: &str| {
        let mut known = own.iter().chain(&file);
        member.name == settings.name && known.any(|it| text.contains(it.as_str()))
    };
    let mut problems: Vec<_> = own.iter().map(|text| problem(text)).collect();
    for member in cluster.iter().flat_map(|cluster| cluster.members.values()) {
        let published = member.doc.poolers.iter().flat_map(|it| &it.problems);
        let new = published.filter(|text| !is_known(member, text));
        problems.extend(new.map(|text| problem(&format!("member {}: {text}", member.name))));
    }
    problems
}

async fn console_problem(pooler: &Pooler) -> Option<String> {
    let checked = async { Console::open(pooler).await?.why_ambiguous(pooler).await };
    match checked.await {
        Ok(problem) => problem,
        Err(_) if has_ended(pooler).await => Some(format!(
            "PgBouncer {pooler} is not running; hint: start it, or correct pgbouncer.poolers"
        )),
        Err(cause) => Some(format!(
            "PgBouncer {pooler} could not be checked: {cause}; hint: check its log, the password and admin_users"
        )),
    }
}

fn problem(text: &str) -> Problem {
    Problem::from_hinted(text, "see the member's log")
}
