//! Finds the configuration file. All commands search the same places in the same order.

use clap::Args;
use pgherd_types::{Result, bail};
use std::collections::HashMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const VARIABLE: &str = "PATRONICTL_CONFIG_FILE";
const IN_HOME: &str = ".config/patroni/patronictl.yaml";
pub const OF_AGENT: &str = "/etc/pgherd/pgherd.yml";

/// The arguments of a command for the local node, plus `-c`.
#[derive(Args)]
pub struct NodeArguments<A: Args> {
    /// Configuration file, as an alternative to the positional argument FILE or its default.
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

/// The file of a cluster command. The error explains why there is none.
pub fn for_cluster(variables: &HashMap<String, String>) -> Result<PathBuf> {
    first(&places(variables), |_| true)
}

/// The file of a command for the local node. A file that is only for cluster commands is skipped;
/// an invalid one is not, so that its errors are reported.
pub fn for_node(variables: &HashMap<String, String>) -> Result<PathBuf> {
    let is_for_node = |file: &Path| {
        file == Path::new(OF_AGENT)
            || pgherd_node_config::merged(Some(file), [])
                .map_or(true, |tree| tree.get("postgresql").is_some())
    };
    match from_variable(variables).filter(|file| is_for_node(file)) {
        Some(file) => Ok(file),
        None => first(&places(variables), is_for_node),
    }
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
                if error.kind() == ErrorKind::PermissionDenied && file == Path::new(OF_AGENT) {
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
