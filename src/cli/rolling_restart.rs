//! `restart --rolling`: the cluster restarts its members one at a time.

use super::cluster_operation::{request, watch};
use super::console::{Outcome, Verdict};
use super::session::Session;
use pgherd_api::requests::RollingRestartRequest;
use pgherd_api_client::printable;
use pgherd_types::{Cluster, OperationKind, RestartPhase, bail};
use serde_json::json;

pub async fn abort(session: &Session<'_>, cluster: &Cluster) -> Outcome {
    request(session, cluster, OperationKind::Restart, None).await?;
    session
        .console
        .print("The rolling restart was aborted; a restart that has begun is completed")?;
    Ok(Verdict::Done)
}

/// Only watches if a rolling restart is already in progress.
pub async fn run(
    session: &Session<'_>,
    scope: &str,
    cluster: &Cluster,
    restart_pending: bool,
    force: bool,
) -> Outcome {
    let (console, active) = (&session.console, cluster.active_operation());
    if active.is_none() {
        super::leader_change::warn(session, scope, cluster, "restart").await;
    }
    let question = "Restart all members, one at a time, with a switchover?";
    let id = match active.filter(|it| it.kind() == OperationKind::Restart) {
        Some(operation) => {
            console.print("A rolling restart is already in progress")?;
            operation.id
        }
        None if !force && !console.confirm(question).await? => bail!("Aborted restart"),
        None => {
            let body = json!(RollingRestartRequest { restart_pending });
            request(session, cluster, OperationKind::Restart, Some(body)).await?
        }
    };
    let mut announced = 0;
    watch(session, scope, id, |cluster, operation| {
        let Some(restart) = operation.restart() else {
            return Ok(None);
        };
        for (index, step) in restart
            .steps
            .iter()
            .enumerate()
            .take(restart.step + 1)
            .skip(announced)
        {
            let is_leader = cluster.is_led_by(&step.member);
            let how = match (is_leader, step.switches_over) {
                (true, true) => " through a switchover",
                (true, false) => " as the primary",
                (false, _) => "",
            };
            let condition = if restart.pending_only {
                ", if a restart is pending"
            } else {
                ""
            };
            let (name, count) = (printable(step.member.as_str()), restart.steps.len());
            session.console.print(format!(
                "[{}/{count}] restarting {name}{how}{condition}",
                index + 1
            ))?;
        }
        announced = restart.step + 1;
        let (line, verdict) = match restart.phase {
            RestartPhase::Restarting => return Ok(None),
            RestartPhase::Done => ("Success: rolling restart".to_owned(), Verdict::Done),
            RestartPhase::Aborted => (
                "The rolling restart was aborted".to_owned(),
                Verdict::Exit(1),
            ),
            RestartPhase::Failed => {
                let cause = printable(restart.error.clone().unwrap_or_default());
                (
                    format!("Failed: the rolling restart has stopped at {cause}"),
                    Verdict::Exit(1),
                )
            }
        };
        session.console.print(line)?;
        Ok(Some(verdict))
    })
    .await
}
