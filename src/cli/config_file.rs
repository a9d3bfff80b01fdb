//! Finds the configuration file. All commands search the same places in the same order.

use super::host_clusters;
use crate::host_agents::{self, HostAgent, is_same_path};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_node_config::dcs_kind::Kind;
use pgherd_node_config::exposure::SAMPLE_PASSWORD;
use pgherd_types::{Result, bail};
use serde_json::Value;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const VARIABLE: &str = "PATRONICTL_CONFIG_FILE";
const IN_HOME: &str = ".config/patroni/patronictl.yaml";
pub const OF_AGENT: &str = "/etc/pgherd/pgherd.yml";
const PATRONI_DIRECTORY: &str = "/etc/patroni";
const PATRONI_FILES: [&str; 2] = ["/etc/patroni.yml", "/pg/bin/patroni.yml"];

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

/// A configuration file, and how it was found.
pub struct Found {
    pub file: PathBuf,
    /// The `PATRONI_*` variables of the file's agent. The caller's own take precedence.
    pub variables: Vec<(String, String)>,
    /// The name that has selected the file in place of the host's default.
    selected_as: Option<String>,
}

impl Found {
    pub fn selected_as(self, name: &str) -> Self {
        let selected_as = Some(name.to_owned());
        Self {
            selected_as,
            ..self
        }
    }

    /// The value of `-c` that the commands in hints need in order to reach the same cluster.
    pub fn name_for_hints(&self) -> Option<String> {
        let selected_as = self.selected_as.clone();
        let name = selected_as.or_else(|| host_agents::instance_of(&self.file).map(str::to_owned));
        name.filter(|_| self.file != Path::new(OF_AGENT))
    }

    pub fn readable(self) -> Result<Self> {
        first(std::slice::from_ref(&self.file), |_| true).map(|_| self)
    }
}

impl From<PathBuf> for Found {
    fn from(file: PathBuf) -> Self {
        Self {
            file,
            variables: Vec::new(),
            selected_as: None,
        }
    }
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

/// False for a file that is only for cluster commands. An invalid file is accepted, so that its
/// errors are reported.
fn is_for_node(file: &Path) -> bool {
    file == Path::new(OF_AGENT)
        || pgherd_node_config::merged(Some(file), [])
            .map_or(true, |tree| tree.get("postgresql").is_some())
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

/// The distinct files of the running and enabled agents, or else those in Patroni's usual
/// locations, each with a description.
pub fn of_agents() -> Vec<(Found, String)> {
    let mut agents = host_agents::list();
    agents.retain(|it| it.pid.is_some() || !is_sample(&it.file));
    let of_agent = |agent: HostAgent| {
        let name = format!("{} of {agent}", agent.file.display());
        let variables = agent.variables;
        (
            Found {
                variables,
                ..agent.file.into()
            },
            name,
        )
    };
    let mut all: Vec<_> = agents.into_iter().map(of_agent).collect();
    if all.is_empty() {
        all.extend(patroni_files().map(|it| (it.clone().into(), it.display().to_string())));
    }
    let mut distinct: Vec<(Found, String)> = Vec::new();
    for (found, name) in all {
        if !(distinct.iter()).any(|(it, _)| is_same_path(&it.file, &found.file)) {
            distinct.push((found, name));
        }
    }
    distinct
}

/// Sorted, and empty if the directory is unreadable.
pub fn yaml_files(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|it| it.path()).collect();
    files.retain(|it| it.extension().is_some_and(|it| it == "yml" || it == "yaml"));
    files.sort();
    files
}

fn patroni_files() -> impl Iterator<Item = PathBuf> {
    let mut files = yaml_files(Path::new(PATRONI_DIRECTORY));
    files.extend(PATRONI_FILES.map(PathBuf::from));
    files
        .into_iter()
        .filter(|it| it.exists() && is_for_node(it))
}

/// Compares values instead of the text, because a package upgrade keeps the sample of an earlier
/// release.
pub fn is_sample(file: &Path) -> bool {
    let has_sample_values = |tree: Value| {
        tree["scope"] == "demo"
            && tree["name"] == "pg1"
            && tree["etcd3"]["hosts"][0] == "pg1:2379"
            && tree["postgresql"]["authentication"]["superuser"]["password"]
                .as_str()
                .is_some_and(|it| it.starts_with(SAMPLE_PASSWORD))
    };
    file == Path::new(OF_AGENT)
        && pgherd_node_config::merged(Some(file), []).is_ok_and(has_sample_values)
}

fn places(variables: &HashMap<String, String>) -> Vec<PathBuf> {
    let home = variables.get("HOME").filter(|home| !home.is_empty());
    let in_home = home.map(|home| Path::new(home).join(IN_HOME));
    in_home.into_iter().chain([OF_AGENT.into()]).collect()
}

fn first(places: &[PathBuf], is_suitable: impl Fn(&Path) -> bool) -> Result<PathBuf> {
    let mut causes = Vec::new();
    let mut hint = "specify the file with -c";
    for file in places {
        let cause = match std::fs::File::open(file) {
            Ok(_) if is_suitable(file) => return Ok(file.clone()),
            Ok(_) => "has no postgresql section".to_owned(),
            Err(error) => {
                if error.kind() == ErrorKind::PermissionDenied && !file.ends_with(IN_HOME) {
                    hint = "run the command as the agent's user, as in `sudo -u postgres pgherd`, \
                            or specify another file with -c";
                }
                describe(&error)
            }
        };
        causes.push(format!("{} {cause}", file.display()));
    }
    bail!(
        "no usable configuration file was found: {}",
        causes.join(", and "),
        hint = "{hint}"
    )
}

/// Why a file could not be opened, as the predicate of a sentence.
pub fn describe(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => "does not exist".to_owned(),
        ErrorKind::PermissionDenied => "is not readable (permission denied)".to_owned(),
        _ => format!("is not readable ({error})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn the_error_gives_the_cause_for_each_place() {
        let directory = TestDir::new();
        let [missing, client] = ["missing.yml", "client.yml"].map(|it| directory.path().join(it));
        std::fs::write(&client, "scope: demo").unwrap();
        let places = [missing, client.join("below.yml"), client.clone()];
        assert_eq!(first(&places, |_| true), Ok(client));
        let error = first(&places, |_| false).unwrap_err();
        for cause in [
            "missing.yml does not exist",
            "below.yml is not readable (Not a directory",
            "client.yml has no postgresql section",
        ] {
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
