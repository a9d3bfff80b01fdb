//! The configuration files that this host has, and whether they can be used.

use crate::host_agents::{self, HostAgent, is_same_path};
use pgherd_node_config::exposure::SAMPLE_PASSWORD;
use pgherd_types::{Result, bail};
use serde_json::Value;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

pub const IN_HOME: &str = ".config/patroni/patronictl.yaml";
pub const OF_AGENT: &str = "/etc/pgherd/pgherd.yml";
const PATRONI_DIRECTORY: &str = "/etc/patroni";
const PATRONI_FILES: [&str; 2] = ["/etc/patroni.yml", "/pg/bin/patroni.yml"];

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

/// False for a file that is only for cluster commands. An invalid file is accepted, so that its
/// errors are reported.
pub fn is_for_node(file: &Path) -> bool {
    file == Path::new(OF_AGENT)
        || pgherd_node_config::merged(Some(file), [])
            .map_or(true, |tree| tree.get("postgresql").is_some())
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

pub fn first(places: &[PathBuf], is_suitable: impl Fn(&Path) -> bool) -> Result<PathBuf> {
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
