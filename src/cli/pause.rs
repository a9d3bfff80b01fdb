//! `pause` and `resume`: turn maintenance mode on and off.

use super::console::{Outcome, Stop, Verdict};
use super::dynamic_config::{loop_wait_s, paused};
use super::repeatable::{Repeatable, report_unchanged};
use super::session::Session;
use clap::Args;
use pgherd_types::{Cluster, bail, err};
use serde_json::{Value, json};
use std::time::Duration;

#[derive(Args)]
pub struct PauseArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Wait until every member has applied the change.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    repeatable: Repeatable,
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub async fn pause(session: &Session<'_>, arguments: &PauseArguments) -> Outcome {
    toggle(session, arguments, true).await
}

pub async fn resume(session: &Session<'_>, arguments: &PauseArguments) -> Outcome {
    toggle(session, arguments, false).await
}

async fn toggle(session: &Session<'_>, arguments: &PauseArguments, pause: bool) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = session.cluster(&scope).await?;
    let is_needed = paused(&cluster) != pause;
    let (action, done, repeated) = if pause {
        ("pause", "paused", "Cluster is already paused")
    } else {
        ("resume", "resumed", "Cluster is not paused")
    };
    if is_needed {
        let value = if pause { json!(true) } else { Value::Null };
        let response = session
            .patch_config(&cluster, &json!({"pause": value}))
            .await?;
        if response.status != 200 {
            session.console.print(format!(
                "Failed: {action} cluster management, {}",
                response.summary()
            ))?;
            return Ok(Verdict::Refused);
        }
        if arguments.wait {
            session.console.print(format!(
                "'{action}' request sent, waiting until it is recognized by all nodes"
            ))?;
        }
    } else if !arguments.repeatable.if_needed {
        bail!("{repeated}");
    }
    // Also without a request, because the previous command may have been interrupted.
    if arguments.wait {
        session.console.set_unfinished(err!(
            "cluster management is {done}, which the members are still applying",
            hint = "see pgherd list {}",
            pgherd_types::shell_word(&scope)
        ));
        let late = late_members(session, &scope, &cluster, pause).await?;
        if !late.is_empty() {
            let time = loop_wait_s(&cluster) + 1;
            session.console.print(format!(
                "Failed: not recognized within {time} seconds by {}",
                late.join(", ")
            ))?;
            return Ok(Verdict::Refused);
        }
    }
    if !is_needed {
        return report_unchanged(session.console, format!("cluster management is {done}"));
    }
    session
        .console
        .print(format!("Success: cluster management is {done}"))?;
    for name in cluster.unfenced_members().into_iter().filter(|_| !pause) {
        session.console.warn(err!(
            "no member is promoted, because {name} may still be a primary",
            hint = "see pgherd status"
        ));
    }
    Ok(Verdict::Done)
}

/// Returns the members that have not applied the change within `loop_wait` plus one second.
async fn late_members(
    session: &Session<'_>,
    scope: &str,
    cluster: &Cluster,
    pause: bool,
) -> Result<Vec<String>, Stop> {
    let until = pgherd_clock::boottime() + Duration::from_secs(loop_wait_s(cluster) + 1);
    loop {
        let cluster = session.cluster(scope).await?;
        let late = cluster
            .members
            .values()
            .filter(|member| member.doc.pause != pause);
        let late: Vec<_> = late.map(|member| member.name.to_string()).collect();
        if late.is_empty() || pgherd_clock::left_until(until).is_zero() {
            return Ok(late);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
