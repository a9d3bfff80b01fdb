//! `store restart`: a rolling restart of etcd. It stops at the first failure.

use super::Store;
use crate::cli::console::{Outcome, Verdict};
use clap::Args;
use pgherd_managed_store::{Agent, Command, Response};
use pgherd_messages::store_manager::MemberStatus;
use pgherd_types::{Result, ResultExt, bail, err, suggestion};
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct RestartArguments {
    /// Members to restart [default: all, etcd's leader last].
    #[arg(value_name = "MEMBER")]
    members: Vec<String>,
}

pub(super) async fn restart(store: &Store<'_>, arguments: &RestartArguments) -> Outcome {
    let (mut agents, named) = (store.access.listed(), &arguments.members);
    let is_listed = |name: &String| agents.iter().any(|agent| agent.name == *name);
    if let Some(name) = named.iter().find(|name| !is_listed(name)) {
        let hint = suggestion(name, agents.iter().map(|it| &it.name));
        return Err(err!("{name} is not in store.members")
            .with_hints(hint)
            .into());
    }
    agents.retain(|agent| named.is_empty() || named.contains(&agent.name));
    let survey = store.survey().await?;
    if let Some((agent, cause)) = survey.unreachable.iter().find(|it| agents.contains(&it.0)) {
        let name = &agent.name;
        bail!(
            "nothing was restarted, because {name} did not respond",
            source = cause
        );
    }
    let leader = survey.best().1.status.leader.as_ref();
    agents.sort_by_key(|agent| Some(&agent.name) == leader);
    for agent in &agents {
        let name = &agent.name;
        store.console.set_unfinished(err!(
            "the restart of etcd on {name} continues; no further member is restarted",
            hint = "follow it with pgherd store status"
        ));
        let version = restart_one(store, agent).await;
        let version = version.with_context(|| format!("could not restart etcd on {name}"))?;
        store
            .console
            .print(format!("Restarted etcd {version} on {name}"))?;
    }
    Ok(Verdict::Done)
}

/// Returns the version that is running afterwards.
async fn restart_one(store: &Store<'_>, agent: &Agent) -> Result<String> {
    store.agents.command(agent, Command::Restart).await?;
    let version = |response: &Response| {
        let is_back = |member: &&MemberStatus| member.name == agent.name && member.healthy;
        response
            .status
            .members
            .iter()
            .find(is_back)?
            .version
            .clone()
    };
    let is_back = |response: &Response| version(response).is_some();
    let response = store.wait_for(agent, START_TIMEOUT, is_back).await?;
    Ok(version(&response).unwrap_or_default())
}
