//! `store recover`: replaces a store that has lost its majority by a new one.

use super::databases::{self, Databases};
use super::{Store, Survey, status};
use crate::cli::console::{Outcome, Stop, Verdict};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_managed_store::{Agent, Command, KeyCopy, RequestError, Response};
use pgherd_messages::store_manager::Role;
use pgherd_types::{StoreRecovery, bail, err};
use std::collections::BTreeSet;
use std::time::Duration;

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
    let accepted = &arguments.accept_loss;
    let absent = survey.unreachable.iter().map(|(agent, _)| &agent.name);
    let witnesses: Vec<_> = absent.filter(|it| !databases.contains_key(*it)).collect();
    let is_known = |name: &&String| databases.contains_key(*name) || witnesses.contains(name);
    if let Some(name) = accepted.iter().find(|name| !is_known(name)) {
        bail!(
            "{} is not a database of this cluster",
            printable(name),
            hint = "name one of {}",
            list(databases.keys())
        );
    }
    let silent = databases.iter().filter(|it| it.1.is_none()).map(|it| it.0);
    let absent = survey.unreachable.iter().map(|(agent, _)| &agent.name);
    let unreachable: BTreeSet<_> = absent.chain(silent).collect();
    complete_system_identifier(&mut keys, &databases, unreachable.is_empty())?;
    print_positions(store, &databases, &keys)?;
    require_no_writes(&databases)?;
    let awaited = unknown(&databases).filter(|name| !accepted.contains(name));
    let awaited: Vec<_> = awaited.collect();
    for warning in warnings(&survey, &databases, &awaited) {
        console.warn(&warning);
    }
    for name in witnesses.iter().filter(|name| !accepted.contains(name)) {
        let doubt = printable(format!(
            "{name} was a witness at that time. If it has become a database since, the commits \
             that only it has will be lost"
        ));
        if accepted.is_empty() {
            let name = printable(name);
            bail!("{doubt}", hint = "start it, or add --accept-loss {name}");
        }
        console.warn(format!("{doubt}."));
    }
    if !arguments.force && !console.confirm(&question(&unreachable)).await? {
        return Err(Stop::Aborted);
    }
    // The copy may be a few seconds older than the agents' configuration.
    if databases.values().flatten().any(|it| it.is_paused) {
        keys.pause();
    }
    keys.announce(StoreRecovery {
        databases: databases.keys().map(|name| name.as_str().into()).collect(),
        lost: accepted.iter().map(|name| name.as_str().into()).collect(),
    });
    let response = found(store, founder(&survey, store)?, keys).await?;
    console.print(status::text(&response.status))?;
    console.print(next_step(&awaited))?;
    Ok(Verdict::Done)
}

fn require_lost_quorum(survey: &Survey) -> Result<(), Stop> {
    if survey.best().1.status.quorum {
        bail!(
            "the store has a quorum, so it needs no recovery",
            hint = "see pgherd store status"
        );
    }
    let mut unreachable = survey.unreachable.iter();
    match unreachable.find(|(_, cause)| *cause == RequestError::WrongSecret) {
        Some((Agent { name, .. }, cause)) => Err(err!(
            "{name} is running and may be using the store, but rejected the request",
            source = cause
        )
        .into()),
        None => Ok(()),
    }
}

/// A database that returns before the election may win it, and the commits in between would be lost.
fn require_no_writes(databases: &Databases) -> Result<(), Stop> {
    let mut all = databases.iter();
    let primary = all.find(|(_, it)| it.as_ref().is_some_and(|it| it.is_paused && it.is_primary));
    match (primary, unknown(databases).next()) {
        (Some((primary, _)), Some(absent)) => Err(Stop::Error(
            printable(err!(
                "{primary} is accepting writes in maintenance mode, but {absent} may have been \
                 promoted meanwhile",
                hint = "stop PostgreSQL on {primary} with pg_ctl, and run pgherd resume after the \
                        recovery"
            ))
            .into(),
        )),
        _ => Ok(()),
    }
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

fn next_step(awaited: &[&String]) -> String {
    match awaited {
        [] => {
            "The database with the most WAL is promoted next, unless its tags or maintenance mode \
               prevent that; see pgherd list and pgherd explain."
                .to_owned()
        }
        _ => format!(
            "No leader is elected until the WAL position of {} is known. To accept the loss instead, \
             run pgherd failover --candidate with the most advanced database.",
            list(awaited.iter().copied())
        ),
    }
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    printable(Vec::from_iter(names.into_iter().map(String::as_str)).join(", "))
}

/// The databases whose WAL position is unknown.
fn unknown(databases: &Databases) -> impl Iterator<Item = &String> {
    let unknown = databases
        .iter()
        .filter(|(_, it)| it.as_ref().is_none_or(|it| it.position.is_err()));
    unknown.map(|(name, _)| name)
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

/// The copy of the `sync` key proves nothing, because the survivors may have been away for long.
fn warnings(survey: &Survey, databases: &Databases, awaited: &[&String]) -> Vec<String> {
    let loss = unknown(databases).map(|name| {
        let consequence = match awaited.contains(&name) {
            true => {
                format!("No leader is elected without it, unless you add --accept-loss {name}.")
            }
            false => "They will be lost.".to_owned(),
        };
        printable(format!(
            "{name} may have commits that the other databases lack. {consequence}"
        ))
    });
    let older = survey
        .responding
        .iter()
        .filter(|(_, it)| it.report.reached.is_none() && it.report.role != Role::Witness);
    let older = older.map(|(agent, _)| {
        format!("{} runs an older release of pgherd, which does not wait for the other databases in the election. Upgrade it first.", agent.name)
    });
    loss.chain(older).collect()
}

/// Without the key `initialize`, a node with an empty disk would create a new database and become
/// the leader. It may be missing only if every node has confirmed that it has no database.
fn complete_system_identifier(
    keys: &mut KeyCopy,
    databases: &Databases,
    all_responded: bool,
) -> Result<(), Stop> {
    const KEY: &str = "initialize";
    let responding = databases.values().flatten();
    let identifiers: BTreeSet<_> = responding
        .filter_map(|it| it.system_id.as_deref())
        .collect();
    match (identifiers.first(), identifiers.len()) {
        _ if keys.values.contains_key(KEY) => Ok(()),
        (None, _) if all_responded => Ok(()),
        (Some(identifier), 1) => {
            keys.values.insert(KEY.to_owned(), (*identifier).to_owned());
            Ok(())
        }
        _ => Err(err!(
            "could not determine the cluster's system identifier, so a node without data might \
             create an empty database",
            hint = "start pgherd on a node that has the cluster's data, and stop it on nodes with \
                    other data"
        )
        .into()),
    }
}

fn question(unreachable: &BTreeSet<&String>) -> String {
    if unreachable.is_empty() {
        return "Replace the store?".to_owned();
    }
    let names = list(unreachable.iter().copied());
    format!(
        "Unreachable: {names}. If they are only partitioned from this node, the cluster will have \
         two primaries.\nAre they powered off, and should the store be replaced?"
    )
}

/// No member could join with an older minor version of etcd than the founder's. Among equals a
/// database is preferred, because the new store has one voter until the lost members are replaced.
fn founder<'a>(survey: &'a Survey, store: &Store<'_>) -> Result<&'a Agent, Stop> {
    let members = store.access.listed();
    let listed = survey
        .responding
        .iter()
        .filter(|(agent, _)| members.contains(agent));
    let series = |response: &Response| Some(response.report.binary?.series());
    let oldest = listed.clone().filter_map(|(_, it)| series(it)).min();
    let founder =
        listed.min_by_key(|(_, it)| (series(it) > oldest, it.report.role == Role::Witness));
    let founder = founder.map(|(agent, _)| agent);
    founder.ok_or_else(|| {
        Stop::Error(err!(
            "no agent in store.members responds",
            hint = "list a surviving node"
        ))
    })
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
    let accepted = store.agents.command(founder, Command::Recover(keys)).await;
    let old_generation = accepted.map_err(failed)?.report.record.generation;
    store.console.print(format!(
        "Waiting {} s for the old leases to expire, then creating a new store on {name}",
        ttl.as_secs()
    ))?;
    let is_new = |it: &Response| it.status.quorum && it.status.generation > old_generation;
    let founded = store.wait_for(founder, ttl + FOUNDING_TIMEOUT, is_new);
    founded.await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::store::databases::Database;

    fn databases(identifiers: &[(&str, Option<&str>)]) -> Databases {
        let database = |id: &str| Database {
            system_id: Some(id.to_owned()),
            position: Ok((1, 100)),
            is_paused: false,
            is_primary: false,
        };
        let entry = |(name, id): &(&str, Option<&str>)| ((*name).to_owned(), id.map(database));
        identifiers.iter().map(entry).collect()
    }

    #[test]
    fn a_recovery_needs_exactly_one_system_identifier() {
        let completed = |identifiers: &[_], all_responded| {
            let mut keys = KeyCopy::default();
            let result =
                complete_system_identifier(&mut keys, &databases(identifiers), all_responded);
            result.ok().map(|()| keys.values.remove("initialize"))
        };
        assert_eq!(
            completed(&[("a", Some("7")), ("b", None)], false),
            Some(Some("7".into()))
        );
        assert_eq!(completed(&[("a", Some("7")), ("b", Some("8"))], true), None);
        assert_eq!(completed(&[("b", None)], false), None);
        assert_eq!(completed(&[], true), Some(None));
    }

    #[test]
    fn every_database_that_does_not_respond_causes_a_warning() {
        let survey = Survey {
            responding: Vec::new(),
            unreachable: Vec::new(),
        };
        let only_a = databases(&[("a", Some("7")), ("b", None)]);
        let b = "b".to_owned();
        assert!(
            matches!(&warnings(&survey, &only_a, &[&b])[..], [it] if it.contains("--accept-loss b"))
        );
        assert!(
            matches!(&warnings(&survey, &only_a, &[])[..], [it] if it.ends_with("They will be lost."))
        );
        assert!(warnings(&survey, &databases(&[("a", Some("7"))]), &[]).is_empty());
    }
}
