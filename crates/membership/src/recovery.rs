//! Plans `pgherd store recover`, which replaces a store that has lost its majority. This module
//! decides whether a recovery is allowed, which databases the election waits for, and which agent
//! is the founder.
//!
//! A recovery loses commits only if the operator has named the database that has them. The copy of
//! the `sync` key proves nothing, because the survivors may have been away for long.
//!
//! etcd's `--force-new-cluster` keeps the cluster ID and outdated keys, and lets the revision
//! decrease. Old members can also form a second quorum under the same ID. A recovery instead founds
//! a new store with the next generation:
//!
//! 1. The founder announces the generation, and every agent that sees it leaves the old store.
//! 2. The founder waits one `ttl` after the last responding agent has left.
//! 3. It starts etcd and, from its copy of the keys, writes `initialize`, `config`,
//!    `config_history`, `member_records`, `site_role`, `cluster_id`, `history` and `timeline`, but
//!    neither `leader` nor `sync`. The `status` key lists the databases, which makes the first
//!    election wait for their positions, as after a restore of the DCS
//!    (`crates/kernel/src/election/after_rollback.rs`). Short-lived member keys provide their
//!    addresses.
//! 4. It passes the commit point and announces the store.

use crate::facts::{Report, Role};
use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use pgherd_types::{Error, Result, StoreRecovery, bail, err};

/// By name; `None` for a database that does not respond.
pub type Databases = BTreeMap<String, Option<Database>>;

pub struct Database {
    pub system_id: Option<String>,
    /// The timeline, and the end of the WAL on it.
    pub position: Result<(u32, u64)>,
    pub is_paused: bool,
    pub is_primary: bool,
}

/// What the command has found out about the cluster.
#[derive(Default)]
pub struct Findings {
    pub databases: Databases,
    /// The reports of the agents of the store that have responded, by name.
    pub responding: Vec<(String, Report)>,
    /// The names of the other agents of the store.
    pub unreachable: Vec<String>,
    /// The copy of the keys contains `initialize`.
    pub has_system_id: bool,
}

/// The operator sees the warnings even if the recovery is refused.
pub struct Plan {
    pub warnings: Vec<String>,
    pub recovery: Result<Recovery>,
}

pub struct Recovery {
    /// The machines that the operator must confirm to be powered off.
    pub unreachable: BTreeSet<String>,
    /// No leader is elected until the WAL positions of these databases are known.
    pub awaited: Vec<String>,
    /// The value of `initialize`, if the copy of the keys lacks it.
    pub system_id: Option<String>,
    /// An agent is in maintenance mode. The copy of the keys may be a few seconds older.
    pub pauses: bool,
    pub announcement: StoreRecovery,
}

/// `rejection` is an agent that has rejected the store's secret, with its error.
pub fn require_lost_quorum(has_quorum: bool, rejection: Option<(&str, Error)>) -> Result<()> {
    if has_quorum {
        bail!(
            "the store has a quorum, so it needs no recovery",
            hint = "see pgherd store status"
        );
    }
    if let Some((name, cause)) = rejection {
        bail!(
            "{name} is running and may be using the store, but rejected the request",
            source = cause
        );
    }
    Ok(())
}

/// `accepted` are the databases whose loss the operator accepts. Fails if one of them or the
/// cluster's system identifier is unknown. The texts quote names from other machines.
pub fn plan(findings: &Findings, accepted: &[String]) -> Result<Plan> {
    let databases = &findings.databases;
    let is_known =
        |name: &String| databases.contains_key(name) || findings.unreachable.contains(name);
    if let Some(name) = accepted.iter().find(|name| !is_known(name)) {
        let names = Vec::from_iter(databases.keys().map(String::as_str));
        bail!(
            "{name} is not a database of this cluster",
            hint = "name one of {}",
            names.join(", ")
        );
    }
    let unreachable = findings.unreachable_machines();
    let system_id = missing_system_id(findings, unreachable.is_empty())?;
    if let Err(refusal) = require_no_writes(findings) {
        return Ok(Plan {
            warnings: Vec::new(),
            recovery: Err(refusal),
        });
    }
    let mut warnings = loss_warnings(findings, accepted);
    warnings.extend(older_agent_warnings(findings));
    for name in findings
        .unreachable_witnesses()
        .filter(|name| !accepted.contains(name))
    {
        let doubt = format!(
            "{name} was a witness at that time. If it has become a database since, the commits \
             that only it has will be lost"
        );
        if accepted.is_empty() {
            let refusal = err!(
                "{doubt}",
                hint = "start it, or add --accept-loss {}",
                pgherd_types::shell_word(name)
            );
            return Ok(Plan {
                warnings,
                recovery: Err(refusal),
            });
        }
        warnings.push(format!("{doubt}."));
    }
    let awaited = findings
        .without_position()
        .filter(|name| !accepted.contains(name));
    let recovery = Recovery {
        unreachable,
        awaited: awaited.cloned().collect(),
        system_id,
        pauses: databases
            .values()
            .flatten()
            .any(|database| database.is_paused),
        announcement: StoreRecovery {
            databases: databases.keys().map(|name| name.as_str().into()).collect(),
            lost: accepted.iter().map(|name| name.as_str().into()).collect(),
        },
    };
    Ok(Plan {
        warnings,
        recovery: Ok(recovery),
    })
}

/// Selects among the responding agents in `store.members`.
///
/// No member could join with an older minor version of etcd than the founder's. Among equals a
/// database is preferred, because the new store has one voter until the lost members are replaced.
pub fn founder<'a, Agent>(
    listed: impl Iterator<Item = (Agent, &'a Report)> + Clone,
) -> Result<Agent> {
    let series = |report: &Report| Some(report.binary?.series());
    let oldest = listed
        .clone()
        .filter_map(|(_, report)| series(report))
        .min();
    listed
        .min_by_key(|(_, report)| (series(report) > oldest, report.role == Role::Witness))
        .map(|(agent, _)| agent)
        .ok_or_else(|| {
            err!(
                "no agent in store.members responds",
                hint = "list a surviving node"
            )
        })
}

impl Findings {
    fn unreachable_machines(&self) -> BTreeSet<String> {
        let databases = self
            .databases
            .iter()
            .filter(|(_, database)| database.is_none());
        let names = databases.map(|(name, _)| name).chain(&self.unreachable);
        names.cloned().collect()
    }

    /// According to the copy of the keys.
    fn unreachable_witnesses(&self) -> impl Iterator<Item = &String> {
        self.unreachable
            .iter()
            .filter(|name| !self.databases.contains_key(*name))
    }

    /// The databases whose WAL position is unknown.
    fn without_position(&self) -> impl Iterator<Item = &String> {
        self.databases
            .iter()
            .filter(|(_, database)| {
                database
                    .as_ref()
                    .is_none_or(|database| database.position.is_err())
            })
            .map(|(name, _)| name)
    }
}

/// Without the key `initialize`, a node with an empty disk would create a new database and become
/// the leader. It may remain missing only if every node has confirmed that it has no database.
fn missing_system_id(findings: &Findings, all_responded: bool) -> Result<Option<String>> {
    let responding = findings.databases.values().flatten();
    let identifiers: BTreeSet<_> = responding
        .filter_map(|database| database.system_id.as_deref())
        .collect();
    match (identifiers.first(), identifiers.len()) {
        _ if findings.has_system_id => Ok(None),
        (None, _) if all_responded => Ok(None),
        (Some(identifier), 1) => Ok(Some((*identifier).to_owned())),
        _ => Err(err!(
            "could not determine the cluster's system identifier, so a node without data might \
             create an empty database",
            hint = "start pgherd on a node that has the cluster's data, and stop it on nodes with \
                    other data"
        )),
    }
}

/// A database that returns before the election may win it, and the commits in between would be lost.
fn require_no_writes(findings: &Findings) -> Result<()> {
    let is_writable = |database: &Database| database.is_paused && database.is_primary;
    let primary = findings
        .databases
        .iter()
        .find(|(_, database)| database.as_ref().is_some_and(is_writable));
    match (primary, findings.without_position().next()) {
        (Some((primary, _)), Some(absent)) => Err(err!(
            "{primary} is accepting writes in maintenance mode, but {absent} may have been \
             promoted meanwhile",
            hint = "stop PostgreSQL on {primary} with pg_ctl, and run pgherd resume after the \
                    recovery"
        )),
        _ => Ok(()),
    }
}

fn loss_warnings(findings: &Findings, accepted: &[String]) -> Vec<String> {
    let warning = |name: &String| {
        let consequence = match accepted.contains(name) {
            true => "They will be lost.".to_owned(),
            false => {
                format!(
                    "No leader is elected without it, unless you add --accept-loss {}.",
                    pgherd_types::shell_word(name)
                )
            }
        };
        format!("{name} may have commits that the other databases lack. {consequence}")
    };
    findings.without_position().map(warning).collect()
}

fn older_agent_warnings(findings: &Findings) -> impl Iterator<Item = String> {
    findings
        .responding
        .iter()
        .filter(|(_, report)| report.reached.is_none() && report.role != Role::Witness)
        .map(|(name, _)| {
            format!(
                "{name} runs an older release of pgherd, which does not wait for the other \
                 databases in the election. Upgrade it first."
            )
        })
}

#[cfg(test)]
mod tests;
