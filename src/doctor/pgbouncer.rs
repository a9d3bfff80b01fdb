//! Checks that this member can pause its PgBouncers and point them at the leader.

use super::Diagnosis;
use pgherd_node_config::NodeSettings;
use pgherd_pgbouncer::{Console, Pooler, has_ended};
use pgherd_types::{Error, err};

pub async fn check(settings: &NodeSettings) -> Vec<Diagnosis> {
    let mut own = Vec::new();
    for pooler in &settings.pgbouncer.poolers {
        own.extend(console_problem(pooler).await);
    }
    own.iter().map(problem).collect()
}

async fn console_problem(pooler: &Pooler) -> Option<Error> {
    let checked = async { Console::open(pooler).await?.why_ambiguous(pooler).await };
    match checked.await {
        Ok(problem) => problem,
        Err(_) if has_ended(pooler).await => Some(err!(
            "PgBouncer {pooler} is not running",
            hint = "start it, or correct pgbouncer.poolers"
        )),
        Err(cause) => Some(err!(
            "PgBouncer {pooler} could not be checked",
            source = cause,
            hint = "check its log, the password and admin_users"
        )),
    }
}

fn problem(text: &Error) -> Diagnosis {
    Diagnosis::from_hinted(text, "see the member's log").same_as("pgbouncer_failing")
}
