//! `store recover`: replaces a store that has lost its majority by a new one. The rules are in
//! [`pgherd_membership::recovery`].

use super::{Store, Survey, databases, status};
use crate::cli::console::{Outcome, Stop, Verdict};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_managed_store::{Agent, KeyCopy, RequestError, Response};
use pgherd_membership::recovery::{self, Databases, Findings};
use pgherd_types::{Error, Result, err};
use std::collections::BTreeSet;
use std::time::Duration;

const SYSTEM_ID_KEY: &str = "initialize";
/// Time allowed after the old leases have expired.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args)]
pub struct RecoverArguments {
    /// Do not prompt. This confirms that the unreachable machines are powered off.
    #[arg(long)]
    force: bool,
    /// Elect a leader without this database, and lose the commits that only it has. Can be repeated.
    #[arg(long, value_name = "MEMBER")]
    accept_loss: Vec<String>,
}

pub(super) async fn recover(store: &Store<'_>, arguments: &RecoverArguments) -> Outcome {
    let (survey, console) = (store.survey().await?, store.console);
    require_lost_quorum(&survey)?;
    let (mut keys, databases) = databases::find(store, &survey).await?;
    let responding = survey.responding.iter();
    let unreachable = survey.unreachable.iter();
    let findings = Findings {
        databases,
        responding: responding
            .map(|(agent, response)| (agent.name.clone(), response.report.clone()))
            .collect(),
        unreachable: unreachable.map(|(agent, _)| agent.name.clone()).collect(),
        has_system_id: keys.values.contains_key(SYSTEM_ID_KEY),
    };
    let refused = |refusal| Stop::error(printable(refusal));
    let plan = recovery::plan(&findings, &arguments.accept_loss).map_err(refused)?;
    print_positions(store, &findings.databases, &keys)?;
    for warning in &plan.warnings {
        console.warn(printable(warning));
    }
    let recovery = plan.recovery.map_err(refused)?;
    if !arguments.force && !console.confirm(&question(&recovery.unreachable)).await? {
        return Err(Stop::Aborted);
    }
    if let Some(system_id) = recovery.system_id {
        keys.values.insert(SYSTEM_ID_KEY.to_owned(), system_id);
    }
    if recovery.pauses {
        keys.pause();
    }
    keys.announce(recovery.announcement);
    let response = found(store, founder(&survey, store)?, keys).await?;
    console.print(status::text(&response.status))?;
    console.print(next_step(&recovery.awaited))?;
    Ok(Verdict::Done)
}

fn require_lost_quorum(survey: &Survey) -> Result<()> {
    let rejection = survey
        .unreachable
        .iter()
        .find(|(_, cause)| *cause == RequestError::WrongSecret)
        .map(|(agent, cause)| (agent.name.as_str(), Error::from(cause)));
    recovery::require_lost_quorum(survey.best().1.status.quorum, rejection)
}

fn print_positions(store: &Store<'_>, databases: &Databases, keys: &KeyCopy) -> Result<(), Stop> {
    let console = store.console;
    console.print("The store has no quorum. Databases:")?;
    for (name, database) in databases {
        let position = databases::describe(database.as_ref());
        console.print(printable(format!("  {name}: {position}")))?;
    }
    console.print(age(keys))?;
    Ok(())
}

fn next_step(awaited: &[String]) -> String {
    match awaited {
        [] => {
            "The database with the most WAL is promoted next, unless its tags or maintenance mode \
               prevent that; see pgherd list and pgherd explain."
                .to_owned()
        }
        _ => format!(
            "No leader is elected until the WAL position of {} is known. To accept the loss instead, \
             run pgherd failover --candidate with the most advanced database.",
            list(awaited)
        ),
    }
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    printable(Vec::from_iter(names.into_iter().map(String::as_str)).join(", "))
}

fn age(keys: &KeyCopy) -> String {
    let time = keys
        .confirmed_at_ms
        .and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    let when = time.map_or("at an unknown time".to_owned(), |it| {
        format!(
            "at {}, or up to a minute later",
            it.strftime("%Y-%m-%d %H:%M:%S UTC")
        )
    });
    format!(
        "A quorum last confirmed the copy of the keys {when}. Later changes of the dynamic \
         configuration are lost."
    )
}

fn question(unreachable: &BTreeSet<String>) -> String {
    if unreachable.is_empty() {
        return "Replace the store?".to_owned();
    }
    let names = list(unreachable);
    format!(
        "Unreachable: {names}. If they are only partitioned from this node, the cluster will have \
         two primaries.\nAre they powered off, and should the store be replaced?"
    )
}

fn founder<'a>(survey: &'a Survey, store: &Store<'_>) -> Result<&'a Agent> {
    let members = store.access.listed();
    let listed = survey
        .responding
        .iter()
        .filter(|(agent, _)| members.contains(agent));
    recovery::founder(listed.map(|(agent, response)| (agent, &response.report)))
}

async fn found(store: &Store<'_>, founder: &Agent, keys: KeyCopy) -> Result<Response, Stop> {
    let (name, ttl) = (&founder.name, keys.settings().ttl);
    let failed = |cause| {
        Stop::Error(err!(
            "could not recover the store on {name}",
            source = cause
        ))
    };
    store.console.set_unfinished(err!(
        "the recovery continues if {name} has accepted the request",
        hint = "follow it with pgherd store status"
    ));
    let accepted = store.agents.recover(founder, &keys).await;
    let old_generation = accepted.map_err(failed)?.report.record.generation;
    store.console.print(format!(
        "Waiting {} s for the old leases to expire, then creating a new store on {name}",
        ttl.as_secs()
    ))?;
    let is_new = |it: &Response| it.status.quorum && it.status.generation > old_generation;
    let founded = store.wait_for(founder, ttl + FOUNDING_TIMEOUT, is_new);
    founded.await.map_err(failed)
}
