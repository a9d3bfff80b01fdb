//! The summary of a cluster in which no agent of pgherd can provide one.

use crate::cli::session::Session;
use crate::patroni_cluster::{Reader, Reading, conditions, is_local};
use crate::{host_agents, requirements};
use pgherd_api::probe::Probe;
use pgherd_api::summary::{Advice, Summary};
use pgherd_assessment::patroni;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::Extent;
use pgherd_types::{Cluster, Error, MemberName, Result, bail, err};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// Leaves the command within the 10 s of a monitoring plugin. `doctor` visits all databases.
const DATABASES_BUDGET: Duration = Duration::from_secs(3);

pub async fn summary(session: &Session<'_>, scope: &str, cluster: &Cluster) -> Result<Summary> {
    let node = session.local_member(scope);
    let reader = Reader {
        rest: &session.rest,
        scope,
        store: session.dcs_name(),
        node: node.as_ref(),
        extent: Extent::Within(DATABASES_BUDGET),
    };
    let mut cluster = cluster.clone();
    if let Some((node, file)) = node.as_ref().zip(session.file()) {
        add_missing_requirements(node, file, &mut cluster);
    }
    let Reading {
        observations,
        unchecked,
    } = reader.read(&cluster).await;
    // The cause is then more likely on this host than in the cluster.
    let failures = observations.survey.iter().map(|(name, probe)| match probe {
        Probe::Unreachable(cause) | Probe::Invalid(cause) => Some(err!("{name}", source = cause)),
        Probe::Responded(_) => None,
    });
    if let Some(failures) = failures.collect::<Option<Vec<_>>>() {
        bail!("no member responded ({})", Error::join(&failures));
    }
    let mut summary = observations.summary();
    summary.advice.extend(unchecked_members(unchecked));
    summary.advice.push(migration(&cluster));
    Ok(summary)
}

/// Only the files of this host can be checked.
fn add_missing_requirements(node: &NodeSettings, file: &Path, cluster: &mut Cluster) {
    let own = cluster.members.get(&node.name);
    if let Some(member) = own.filter(|it| it.doc.pgherd.is_none() && is_local(node, it)) {
        let missing = requirements::missing(&host_agents::list(), file, node, Some(cluster));
        let conditions = conditions(&missing, member);
        let own = cluster.members.entry(node.name.clone());
        own.and_modify(|it| it.doc.conditions = conditions);
    }
}

/// Members with the same cause share an entry.
fn unchecked_members(causes: BTreeMap<MemberName, Error>) -> impl Iterator<Item = Advice> {
    let mut groups: BTreeMap<Error, Vec<String>> = BTreeMap::new();
    for (name, cause) in causes {
        groups.entry(cause).or_default().push(name.to_string());
    }
    groups.into_iter().map(|(cause, members)| Advice {
        id: "not_checked".to_owned(),
        text: err!(
            "{}: the checks of slots, parameters and the host are incomplete",
            members.join(", "),
            source = cause
        ),
        members,
    })
}

fn migration(cluster: &Cluster) -> Advice {
    let members: Vec<_> = patroni::members(cluster)
        .map(|it| it.name.to_string())
        .collect();
    Advice {
        id: "runs_patroni".to_owned(),
        text: err!(
            "the agent of {} is Patroni",
            members.join(", "),
            hint = "pgherd doctor shows what a migration to pgherd would change"
        ),
        members,
    }
}
