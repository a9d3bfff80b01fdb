//! `remove`: deletes the keys of a cluster from the DCS. Data directories are not changed.

use super::console::{Outcome, Verdict};
use super::list::{Format, members_text};
use super::session::{Session, deadline};
use clap::Args;
use pgherd_messages::cluster_requests::DirectWrite;
use pgherd_types::bail;

#[derive(Args)]
pub struct RemoveArguments {
    /// Name of the cluster.
    #[arg(value_name = "CLUSTER")]
    cluster: String,
    /// Output format of the member list.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
}

/// The confirmation that has to be typed.
const AWARE: &str = "Yes I am aware";

pub async fn remove(session: &Session<'_>, arguments: &RemoveArguments) -> Outcome {
    let (scope, console) = (&arguments.cluster, session.console);
    let cluster = session.read_cluster(scope).await?;
    console.print(members_text(
        session,
        scope,
        (&cluster, None),
        &session.footer_lines(&cluster),
        arguments.format,
        false,
    ))?;
    if console
        .prompt("Please confirm the cluster name to remove", None)
        .await?
        != *scope
    {
        bail!("Cluster names specified do not match");
    }
    let prompt = format!(
        "You are about to remove all information in DCS for {scope}, please type: \"{AWARE}\""
    );
    if console.prompt(&prompt, None).await? != AWARE {
        bail!("You did not exactly type \"{AWARE}\"");
    }
    if let Some(leader) = &cluster.leader {
        let prompt =
            "This cluster currently is healthy. Please specify the leader name to continue";
        if console.prompt(prompt, None).await? != leader.name.as_str() {
            bail!("You did not specify the current leader of the cluster");
        }
    }
    let removed = session.dcs(scope).await?.remove_all(deadline()).await;
    removed.map_err(|cause| session.dcs_error(&format!("remove the cluster {scope}"), cause))?;
    session.rest.set_cluster(scope);
    super::requester::report(session, &cluster, DirectWrite::RemoveCluster).await;
    Ok(Verdict::Done)
}
