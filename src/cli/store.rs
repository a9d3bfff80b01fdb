//! `store`: operates the managed store. The commands reach the agents through signed requests, so
//! they work without a quorum.

mod databases;
mod recover;
mod restart;
mod status;

use super::console::{Console, Outcome, Stop, Verdict};
use super::progress::Progress;
use super::repeatable::{Repeatable, report_unchanged};
use super::session::{ClusterArguments, Connection, Session};
use clap::{Args, Subcommand};
use pgherd_managed_store::{Access, Agent, Agents, Command, RequestError, Response, Secret};
use pgherd_messages::store_manager::StoreStatus;
use pgherd_types::{Result, ResultExt, bail, err};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The store holds only the cluster's keys, so its commands have fixed times. A timeout ends the
/// command's wait, and the agents continue.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Subcommand)]
pub enum StoreCommand {
    /// Show the members of the store, and how many failures it tolerates. Exits with 1 if it has no
    /// quorum.
    Status(ClusterArguments<status::StatusArguments>),
    /// Generate a value for `store.secret`.
    Secret,
    /// Remove a member that is no longer in `store.members`.
    Remove(ClusterArguments<RemoveArguments>),
    /// Restart etcd on one member at a time, for example after an upgrade of etcd.
    Restart(ClusterArguments<restart::RestartArguments>),
    /// Replace the store after the permanent loss of a majority of its members. This can lose
    /// data.
    Recover(ClusterArguments<recover::RecoverArguments>),
}

#[derive(Args)]
pub struct RemoveArguments {
    /// Name or ID of the member.
    #[arg(value_name = "MEMBER")]
    member: String,
    #[command(flatten)]
    repeatable: Repeatable,
}

impl StoreCommand {
    pub fn connection(&self) -> Connection {
        match self {
            Self::Status(arguments) => arguments.connection.clone(),
            Self::Secret => Connection::default(),
            Self::Remove(arguments) => arguments.connection.clone(),
            Self::Restart(arguments) => arguments.connection.clone(),
            Self::Recover(arguments) => arguments.connection.clone(),
        }
    }

    pub async fn run(&self, session: &Session<'_>) -> Outcome {
        let store = || Store::open(session);
        match self {
            Self::Status(arguments) => status::status(&store()?, &arguments.own).await,
            Self::Secret => print_secret(session.console),
            Self::Remove(arguments) => remove(&store()?, &arguments.own).await,
            Self::Restart(arguments) => restart::restart(&store()?, &arguments.own).await,
            Self::Recover(arguments) => {
                let store = store()?;
                let agents = store.agents.with_probe_timeout();
                recover::recover(&Store { agents, ..store }, &arguments.own).await
            }
        }
    }
}

pub fn print_secret(console: &Console) -> Outcome {
    console.print(Secret::generate().expose())?;
    Ok(Verdict::Done)
}

/// The status that `store status` shows, and the name of the agent that reported it.
pub async fn query_status(session: &Session<'_>) -> Result<(String, StoreStatus), Stop> {
    let survey = Store::open(session)?.survey().await?;
    let (agent, response) = survey.best();
    Ok((agent.name.clone(), response.status.clone()))
}

/// Waits until no responding agent counts this machine as a member of the store.
pub async fn await_removal(session: &Session<'_>, name: &str) -> Result<(), Stop> {
    let store = Store::open(session)?;
    session.console.set_unfinished(err!(
        "{name} is removed, and the store continues to remove its vote",
        hint = "follow it with pgherd store status"
    ));
    let is_gone = |it: &Response| it.status.members.iter().all(|member| member.name != name);
    for (agent, _) in store
        .survey()
        .await?
        .responding
        .iter()
        .filter(|(agent, it)| agent.name != name && it.status.quorum)
    {
        let waited = store.wait_for(agent, REMOVAL_TIMEOUT, is_gone).await;
        waited.with_context(|| {
            format!(
                "{name} is removed, but {} still counts its vote",
                agent.name
            )
        })?;
    }
    Ok(())
}

struct Store<'a> {
    console: &'a Console,
    access: &'a Access,
    agents: Agents,
}

/// The result of querying all listed agents.
struct Survey {
    /// The local agent comes first. Never empty.
    responding: Vec<(Agent, Response)>,
    /// The agents that did not respond, each with the cause.
    unreachable: Vec<(Agent, RequestError)>,
}

impl<'a> Store<'a> {
    fn open(session: &'a Session<'a>) -> Result<Self, Stop> {
        let (access, scope) = (&session.managed_store()?.access, session.scope(None)?);
        Ok(Self {
            console: session.console,
            access,
            agents: Agents::open(access, &scope)?
                .with_user(super::session::requester(&session.variables)),
        })
    }

    async fn survey(&self) -> Result<Survey, Stop> {
        let mut listed = self.access.listed();
        let own = self.access.own.as_ref().map(|(own, _)| own);
        // An agent that has been taken off the list may use another store than the listed ones.
        let unlisted = own.filter(|own| listed.iter().all(|agent| agent.name != own.name));
        listed.extend(unlisted.cloned());
        let own = own.map(|own| &own.name);
        listed.sort_by_key(|agent| Some(&agent.name) != own);
        let (mut responding, mut unreachable) = (Vec::new(), Vec::new());
        for (agent, response) in self.agents.query_all(listed).await {
            match response {
                Ok(response) => responding.push((agent, response)),
                Err(_) if Some(&agent) == unlisted => {}
                Err(cause) => unreachable.push((agent, cause)),
            }
        }
        if responding.is_empty() {
            let describe = |(agent, cause): &(Agent, RequestError)| {
                format!("\n  {} at {}: {cause}", agent.name, agent.address)
            };
            let causes: String = unreachable.iter().map(describe).collect();
            bail!("no agent of the store responded:{causes}");
        }
        Ok(Survey {
            responding,
            unreachable,
        })
    }

    /// Polls an agent until its response meets the condition. An error has its last problems.
    async fn wait_for(
        &self,
        agent: &Agent,
        timeout: Duration,
        condition: impl Fn(&Response) -> bool,
    ) -> Result<Response> {
        let deadline = pgherd_clock::boottime() + timeout;
        let progress = Progress::<()>::begin(self.console);
        loop {
            let cause: String = match self.agents.query(agent).await {
                Ok(response) if condition(&response) => return Ok(response),
                Ok(response) => {
                    let problems = response.status.problems.iter();
                    problems.map(|it| format!("\n  {}", it.text)).collect()
                }
                Err(cause) => format!(": {cause}"),
            };
            if pgherd_clock::boottime() >= deadline {
                bail!("timed out after {} s{cause}", timeout.as_secs());
            }
            let state = cause.replace("\n  ", "; ");
            progress.remind(format!("the store on {}{state}", agent.name));
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Survey {
    /// An agent that is in contact with a quorum, or else the first.
    fn best(&self) -> &(Agent, Response) {
        let mut responding = self.responding.iter();
        let with_quorum = responding.find(|(_, response)| response.status.quorum);
        with_quorum.unwrap_or(&self.responding[0])
    }
}

async fn remove(store: &Store<'_>, arguments: &RemoveArguments) -> Outcome {
    let (survey, member) = (store.survey().await?, &arguments.member);
    // Without a quorum, the list of members may be stale. A listed member that is absent has no ID.
    let status = &survey.best().1.status;
    let is_member = status.members.iter().any(|it| {
        let id = it.id.as_ref();
        id.is_some_and(|id| id == member || it.name == *member)
    });
    if arguments.repeatable.if_needed && status.quorum && !is_member {
        let reason = format!("{member} is not a member of the store");
        return report_unchanged(store.console, reason);
    }
    let command = Command::Remove(member.clone());
    store.console.set_unfinished(err!(
        "{member} may have been removed from the store",
        hint = "see pgherd store status"
    ));
    let removed = store.agents.command(&survey.best().0, command).await;
    removed.with_context(|| format!("could not remove {member}"))?;
    store
        .console
        .print(format!("Removed {member} from the store"))?;
    Ok(Verdict::Done)
}
