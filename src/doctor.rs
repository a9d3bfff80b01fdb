//! Diagnoses problems with a node's configuration, its host and its cluster.
//!
//! The checks are read-only: they do not write, stop or start anything. Every remote request has a
//! deadline.
//!
//! - This host: `user`, `file`, `machine`, `data`, `boot`, `units`, `clock`, `addresses`,
//!   `certificates`, `virtual_ip`.
//! - This member: `agent`, `postgresql`, `wal`, `pgbouncer`, `backup`, `recovery`, `witness`.
//! - An external DCS: `dcs`, `dcs_api`, `dcs_remedies`, `consul`, `kubernetes`, `zookeeper`.
//! - The managed store: `store`, `store_host`.
//! - The cluster: `members`, `failover`, `conditions`, `upgrade`, `checklist`.
//! - A member that runs Patroni: `patroni`, `migration`.

mod addresses;
mod agent;
mod backup;
mod boot;
mod certificates;
mod checklist;
mod clock;
mod conditions;
mod consul;
mod data;
mod dcs;
mod dcs_api;
mod dcs_remedies;
mod failover;
mod file;
mod kubernetes;
mod machine;
mod members;
mod migration;
mod patroni;
mod pgbouncer;
mod postgresql;
mod recovery;
mod store;
mod store_host;
mod units;
mod upgrade;
mod user;
mod virtual_ip;
mod wal;
mod witness;
mod zookeeper;

pub use witness::{diagnose_witness, is_running_as_witness};

use crate::host_agents::{self, HostAgent};
use pgherd_api_client::printable;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::PostgresOptions;
use pgherd_postmaster::find_postmaster;
use pgherd_types::{Cluster, Error};
use serde::Serialize;
use std::path::Path;

/// An actual or potential problem.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, derive_more::Display)]
#[display("{message}\n  Remedy: {remedy}")]
pub struct Diagnosis {
    /// The stable name of the check, which [`Report::add`] sets.
    check: &'static str,
    pub message: String,
    /// The suggested operator action.
    pub remedy: String,
    /// The ID of the condition with which this node's agent reports the same problem.
    #[serde(skip)]
    condition: String,
}

impl Diagnosis {
    /// Control characters are replaced, because the texts quote other members and servers.
    pub fn new(message: impl ToString, remedy: impl Into<String>) -> Self {
        Self {
            check: "",
            condition: String::new(),
            message: printable(message),
            remedy: printable(remedy.into()),
        }
    }

    fn same_as(self, condition: &str) -> Self {
        let condition = condition.to_owned();
        Self { condition, ..self }
    }

    /// For a check that examines several members.
    fn same_as_on(self, condition: &str, member: &str) -> Self {
        self.same_as(&format!("{condition} {member}"))
    }

    /// The error's hint takes precedence over the default.
    fn from_hinted(error: impl Into<Error>, default_remedy: &str) -> Self {
        let error = error.into();
        Self::new(
            error.cause(),
            error.hint().as_deref().unwrap_or(default_remedy),
        )
    }
}

/// A check that could not be run, so its result is unknown.
#[derive(Debug, Serialize)]
pub struct Skipped {
    pub check: &'static str,
    pub cause: String,
}

/// Information that needs no action.
#[derive(Debug, Serialize)]
pub struct Note {
    pub check: &'static str,
    pub message: String,
}

#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The configuration file that was examined.
    pub file: String,
    /// The cluster and the member, unless the configuration could not be loaded.
    scope: Option<String>,
    name: Option<String>,
    /// Only on a member that runs Patroni.
    #[serde(skip_serializing_if = "Option::is_none")]
    failover_seconds: Option<migration::FailoverSeconds>,
    pub problems: Vec<Diagnosis>,
    pub skipped: Vec<Skipped>,
    pub notes: Vec<Note>,
    /// Recommendations, which do not affect the exit code.
    pub advice: Vec<Diagnosis>,
}

impl Report {
    pub fn add(&mut self, check: &'static str, problems: impl IntoIterator<Item = Diagnosis>) {
        let named = |problem| Diagnosis { check, ..problem };
        self.problems.extend(problems.into_iter().map(named));
    }

    fn advise(&mut self, check: &'static str, advice: impl IntoIterator<Item = Diagnosis>) {
        let named = |item| Diagnosis { check, ..item };
        self.advice.extend(advice.into_iter().map(named));
    }

    fn covers(&self, condition: &str) -> bool {
        self.problems.iter().any(|it| it.condition == condition)
    }

    fn covers_on(&self, condition: &str, member: &str) -> bool {
        self.covers(&format!("{condition} {member}"))
    }

    fn note(&mut self, check: &'static str, message: String) {
        self.notes.push(Note { check, message });
    }

    fn skip(&mut self, check: &'static str, cause: impl ToString) {
        let cause = printable(cause);
        self.skipped.push(Skipped { check, cause });
    }
}

struct Node<'a> {
    /// The configuration file.
    file: &'a Path,
    settings: &'a NodeSettings,
    options: PostgresOptions,
    postgres_running: bool,
    /// False if the agent cannot run as the current user, whose permissions are then irrelevant.
    is_agent_user: bool,
    /// The agents of all members on this host.
    agents: Vec<HostAgent>,
    /// The name of the agent's systemd service.
    service: String,
    /// Nothing that could affect the cluster is attempted then, not even a write that must fail.
    runs_patroni: bool,
}

pub const CONFIGURATION_REMEDY: &str =
    "correct the configuration, then validate it with `pgherd check`";

/// Adds all problems to the report, grouped by subject.
pub async fn diagnose(path: &Path, settings: &NodeSettings, report: &mut Report) {
    let options = pgherd_agent::wire::postgres_options(settings);
    let wrong_user = user::check(&options.data_dir);
    let api = members::Api::new(settings);
    let agents = host_agents::list();
    let mut node = Node {
        file: path,
        settings,
        runs_patroni: agent::is_patroni(settings, &api).await,
        postgres_running: find_postmaster(&options.data_dir).is_some(),
        is_agent_user: wrong_user.is_none(),
        service: units::service(&agents, path, settings),
        agents,
        options,
    };
    (report.scope, report.name) = (
        Some(settings.scope.clone()),
        Some(settings.name.to_string()),
    );
    report.add("user", wrong_user);
    let exposures = pgherd_node_config::exposure::warnings(settings);
    report.add("security", file::check(path));
    report.add(
        "security",
        exposures
            .iter()
            .map(|text| Diagnosis::from_hinted(text, "")),
    );
    for text in pgherd_node_config::exposure::restrictions(settings) {
        report.note("security", text.to_owned());
    }
    report.add("virtual_ip", virtual_ip::check(&node));
    report.add("certificates", certificates::check(settings));
    let mut obstacle = None;
    if let Some(options) = settings.store_options() {
        let survey = store::Survey::take(&options).await;
        survey.check(report).await;
        obstacle = survey.obstacle();
    }
    let cluster = match obstacle {
        Some(cause) => {
            report.skip("etcd", cause);
            None
        }
        None => dcs::check(settings, report).await,
    };
    let cluster = cluster.as_ref();
    node.runs_patroni |= cluster.is_some_and(|it| patroni::manages(settings, it));
    report.add("configuration", agent::check_listen_address(&node, cluster));
    report.add("virtual_ip", virtual_ip::check_leftovers(&node, cluster));
    report.add("addresses", addresses::check(settings, cluster).await);
    report.add("pgbouncer", pgbouncer::check(settings).await);
    report.add("clock", clock::check(settings).await);
    report.add("data_directory", data::check(&node));
    report.add("backups", backup::check_version(&node.options));
    checklist::check_host(&node, report);
    units::check(&node, report);
    machine::check_requirements(&node, cluster, report);
    if !node.runs_patroni {
        agent::check(&node, &api, cluster, report).await;
    }
    if node.is_agent_user {
        report.add("host", machine::check(&node));
        recovery::check_restore(&node, report);
        postgresql::check(&node, cluster, report).await;
    } else {
        for check in [
            "host",
            "restore",
            "rewind",
            "postgresql",
            "archiving",
            "slots",
        ] {
            report.skip(check, "these checks must run as the agent's user");
        }
    }
    let Some(cluster) = cluster else {
        let store = settings.dcs.product();
        let unreadable = format!("the cluster could not be read from {store}");
        for check in ["members", "failover"] {
            report.skip(check, obstacle.unwrap_or(&unreadable));
        }
        return;
    };
    if node.runs_patroni {
        return patroni::check(&node, &api, cluster, report).await;
    }
    upgrade::check(cluster, report);
    let (member_problems, responsive) = members::check(settings, &api, cluster).await;
    report.add("members", member_problems);
    conditions::check(&settings.name, (cluster, &responsive), report);
    failover::check(settings, &api, (cluster, &responsive), report).await;
}

/// All members of the cluster except this one.
fn other_members<'c>(
    settings: &NodeSettings,
    cluster: Option<&'c Cluster>,
) -> impl Iterator<Item = &'c pgherd_types::Member> {
    let name = settings.name.clone();
    cluster
        .into_iter()
        .flat_map(|cluster| cluster.members.values())
        .filter(move |member| member.name != name)
}
