//! Checks how this member's agent is started: only once, and by a unit that suits pgherd.

use super::{Diagnosis, Node, Report};
use crate::host_agents::{self, HostAgent, Unit, is_same_path};
use pgherd_api_client::printable;
use pgherd_node_config::NodeSettings;
use std::path::Path;

/// A setting of a unit, its acceptable values, and the consequence of any other.
const REQUIRED: [(&str, &[&str], &str); 3] = [
    (
        "Restart",
        &["always", "on-failure"],
        "does not restart a crashed agent",
    ),
    (
        "TimeoutStopSec",
        &["infinity", "0"],
        "can kill the agent during a long shutdown checkpoint",
    ),
    (
        "KillMode",
        &["process"],
        "kills PostgreSQL and the guard process together with the agent",
    ),
];

/// The one to keep comes first: the oldest running agent, or else that of the examined file.
fn agents_of_member<'a>(
    all: &'a [HostAgent],
    path: &Path,
    settings: &NodeSettings,
) -> Vec<&'a HostAgent> {
    let mut agents = Vec::from_iter(all);
    agents.retain(|it| is_same_path(&it.file, path) || manages_same_member(it, settings));
    agents.sort_by_key(|it| (it.pid.is_none(), it.pid.is_none() && it.file != path));
    agents
}

/// The name of the member's service, which may use another file than the examined one.
pub fn service(all: &[HostAgent], path: &Path, settings: &NodeSettings) -> String {
    let agents = agents_of_member(all, path, settings);
    host_agents::service_for(all, agents.first().map_or(path, |it| &it.file))
}

pub fn check(node: &Node, report: &mut Report) {
    let agents = agents_of_member(&node.agents, node.file, node.settings);
    if let Some(agent) = agents
        .first()
        .filter(|it| !is_same_path(&it.file, node.file))
    {
        let file = printable(agent.file.display());
        let message = format!("this member's agent, {agent}, uses {file}, not the examined file");
        report.note("configuration", message);
    }
    for (index, agent) in agents.iter().enumerate() {
        // A unit does not compete with a manually started agent before the next boot ends that one.
        let competes = |kept: &&HostAgent| agent.pid.is_some() || kept.unit.is_some();
        match agents[..index].iter().copied().find(competes) {
            Some(kept) => report.add("duplicate_agent", [duplicate(kept, agent)]),
            None => report.advise("unit", agent.unit.as_ref().and_then(unsuitable)),
        }
    }
}

fn manages_same_member(agent: &HostAgent, settings: &NodeSettings) -> bool {
    let tree = pgherd_node_config::merged(Some(&agent.file), agent.variables.clone());
    tree.is_ok_and(|tree| {
        let data_dir = tree["postgresql"]["data_dir"].as_str();
        let namespace = tree["namespace"].as_str().unwrap_or("service");
        data_dir.is_some_and(|it| is_same_path(Path::new(it), &settings.postgresql.data_dir))
            || tree["scope"] == settings.scope
                && tree["name"] == settings.name.as_str()
                && namespace.trim_matches('/') == settings.namespace.trim_matches('/')
    })
}

fn duplicate(kept: &HostAgent, extra: &HostAgent) -> Diagnosis {
    let mut remedy = match extra.unit_name() {
        Some(unit) => format!("sudo systemctl disable --now {unit}"),
        None => format!("terminate {extra}"),
    };
    if let Some(unit) = kept.unit_name().filter(|_| !kept.is_enabled) {
        remedy += &format!(", and sudo systemctl enable {unit}");
    }
    if extra.pid.is_some() {
        remedy = format!(
            "pgherd pause --wait, so that PostgreSQL keeps running; then {remedy}; then pgherd resume"
        );
    }
    Diagnosis::new(
        format!("two agents manage this member or its data directory: {kept}, and {extra}"),
        remedy,
    )
}

/// Patroni's own units are not examined.
fn unsuitable(unit: &Unit) -> Option<Diagnosis> {
    let (mut consequences, mut lines) = (Vec::new(), Vec::new());
    for (key, accepted, consequence) in REQUIRED {
        if !unit.setting(key).is_some_and(|it| accepted.contains(&it)) {
            consequences.push(consequence);
            lines.push(format!("{key}={}", accepted[0]));
        }
    }
    (!lines.is_empty() && unit.starts_pgherd()).then(|| {
        Diagnosis::new(
            format!("{} {}", unit.name, consequences.join(", and ")),
            format!(
                "run `sudo systemctl edit {}`, and set {} in the section [Service]",
                unit.name,
                lines.join(" and ")
            ),
        )
    })
}
