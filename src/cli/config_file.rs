//! Finds the configuration file. All commands search the same places in the same order.

use super::host_clusters;
use super::host_files::{Found, IN_HOME, OF_AGENT, first, is_for_node, is_sample, of_agents};
use crate::host_agents::is_same_path;
use clap::Args;
use pgherd_api_client::printable;
use pgherd_node_config::dcs_kind::Kind;
use pgherd_types::{Result, bail};
use std::collections::HashMap;
use std::path::{Path, PathBuf};

const VARIABLE: &str = "PATRONICTL_CONFIG_FILE";

/// The arguments of a command for the local node, plus `-c`.
#[derive(Args)]
pub struct NodeArguments<A: Args> {
    /// Configuration file, as an alternative to the positional argument FILE or its default. `check`,
    /// `doctor` and `join-token` also accept the name of a cluster of this host.
    #[arg(short = 'c', long, value_name = "FILE")]
    pub config_file: Option<PathBuf>,
    #[command(flatten)]
    pub own: A,
}

/// The file that the environment names. It must be readable, like one given with `-c`.
pub fn from_variable(variables: &HashMap<String, String>) -> Option<PathBuf> {
    let name = variables.get(VARIABLE).filter(|name| !name.is_empty());
    name.map(PathBuf::from)
}

/// The file of a cluster command. The error explains why there is none. If the caller has specified
/// a DCS, the cluster may be unrelated to this host's agent.
pub fn for_cluster(
    variables: &HashMap<String, String>,
    has_dcs_url: bool,
    search: Search,
) -> Result<Found> {
    let default = first(&places(variables), |_| true);
    let tree = pgherd_node_config::merged_variables(variables.clone()).unwrap_or_default();
    match has_dcs_url || tree.keys().any(|key| Kind::is_section(key)) {
        true => default.map(Found::from),
        false => match search {
            Search::Named(name) => named_or(name, or_agents_file(default, search)),
            _ => or_agents_file(default, search),
        },
    }
}

/// Which files of this host a command considers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Search<'a> {
    /// Only the defaults and the agents' files, as `patronictl` does.
    Agents,
    /// Also the files of named clusters that are stopped.
    Clusters,
    /// First the file of the cluster with this name.
    Named(&'a str),
}

/// The default remains for a cluster of other hosts, which may share its DCS.
fn named_or(name: &str, default: Result<Found>) -> Result<Found> {
    let in_home = default.as_ref().is_ok_and(|it| it.file.ends_with(IN_HOME));
    match host_clusters::find(name) {
        Ok(Some(cluster)) if cluster.is_named() || !in_home => match default {
            Ok(default) if is_same_path(&default.file, &cluster.found.file) => Ok(default),
            _ => cluster.found.selected_as(name).readable(),
        },
        Err(ambiguity) if !in_home => Err(ambiguity),
        _ => default,
    }
}

/// The file of a command that examines the local node.
pub fn for_node(variables: &HashMap<String, String>) -> Result<Found> {
    match from_variable(variables).filter(|file| is_for_node(file)) {
        Some(file) => Ok(file.into()),
        None => or_agents_file(for_new_agent(variables), Search::Clusters),
    }
}

/// The file of `run` and `witness`, which must not adopt the file of another agent.
pub fn for_new_agent(variables: &HashMap<String, String>) -> Result<PathBuf> {
    match from_variable(variables).filter(|file| is_for_node(file)) {
        Some(file) => Ok(file),
        None => first(&places(variables), is_for_node),
    }
}

/// Replaces a default that is unusable, or is only the sample, by the file of this host's agent.
fn or_agents_file(default: Result<PathBuf>, search: Search) -> Result<Found> {
    if default.as_ref().is_ok_and(|file| !is_sample(file)) {
        return default.map(Found::from);
    }
    let mut candidates = of_agents();
    if search != Search::Agents {
        for cluster in host_clusters::list() {
            let file = &cluster.found.file;
            let is_listed = candidates.iter().any(|(it, _)| it.file == *file);
            if cluster.is_named() && !is_listed && file != Path::new(OF_AGENT) {
                let description = file.display().to_string();
                candidates.push((cluster.found, description));
            }
        }
    }
    if candidates.len() > 1 {
        let names = Vec::from_iter(candidates.into_iter().map(|(_, name)| name));
        bail!(
            "this host has several configuration files: {}",
            printable(names.join(", ")),
            hint = "specify the cluster's name or its file with -c"
        );
    }
    let Some((found, _)) = candidates.pop() else {
        return default.map(Found::from);
    };
    found.readable()
}

fn places(variables: &HashMap<String, String>) -> Vec<PathBuf> {
    let home = variables.get("HOME").filter(|home| !home.is_empty());
    let in_home = home.map(|home| Path::new(home).join(IN_HOME));
    in_home.into_iter().chain([OF_AGENT.into()]).collect()
}
