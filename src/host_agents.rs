//! Lists the agents of this host, pgherd or Patroni, with their configuration files.
//!
//! Commands load these files and run the programs that they name, possibly as root. Nothing that an
//! arbitrary local user can arrange is therefore listed.

mod command_line;
mod process;
mod unit;

use process::Process;
use std::path::{Path, PathBuf};
pub use unit::Unit;

/// An agent that is running, or that a unit starts at boot.
pub struct HostAgent {
    /// The absolute path of the configuration file or directory.
    pub file: PathBuf,
    /// The `PATRONI_*` variables of the agent, as far as this user may read them.
    pub variables: Vec<(String, String)>,
    /// `None` unless the agent is running.
    pub pid: Option<i32>,
    pub unit: Option<Unit>,
    pub is_enabled: bool,
}

/// The running agents, the oldest first, and then the enabled units that are not running.
pub fn list() -> Vec<HostAgent> {
    let mut agents: Vec<HostAgent> = Vec::new();
    for Process {
        pid,
        file,
        variables,
        unit,
    } in process::running()
    {
        let variables = variables.or_else(|| Some(unit.as_ref()?.variables.clone()));
        agents.push(HostAgent {
            file,
            variables: for_configuration(variables.unwrap_or_default()),
            pid: Some(pid),
            is_enabled: false,
            unit,
        });
    }
    for unit in unit::enabled(Path::new("/")) {
        let mut listed = agents.iter_mut();
        if let Some(agent) = listed.find(|it| it.unit_name() == Some(&unit.name)) {
            agent.is_enabled = true;
        } else if !is_missing(&unit.file) {
            agents.push(HostAgent {
                file: unit.file.clone(),
                variables: for_configuration(unit.variables.clone()),
                pid: None,
                is_enabled: true,
                unit: Some(unit),
            });
        }
    }
    agents
}

/// The name of the service for this file, for hints. Advising `pgherd` to a member that runs under
/// Patroni's unit would start a second agent.
pub fn service_for(file: &Path) -> String {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let installed = ["pgherd", "patroni", &format!("patroni@{stem}")]
        .map(|name| Unit::load(Path::new("/"), &format!("{name}.service")));
    let in_use = list().into_iter().map(|agent| agent.unit);
    let mut units = in_use.chain(installed).flatten();
    match units.find(|unit| is_same_path(&unit.file, file)) {
        Some(unit) => unit.name.trim_end_matches(".service").to_owned(),
        None => "pgherd".to_owned(),
    }
}

impl HostAgent {
    pub fn unit_name(&self) -> Option<&str> {
        self.unit.as_ref().map(|unit| unit.name.as_str())
    }
}

impl std::fmt::Display for HostAgent {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.unit_name(), self.pid) {
            (Some(unit), Some(_)) => write!(f, "{unit} (running)"),
            (Some(unit), None) => write!(f, "{unit} (enabled)"),
            (None, pid) => write!(f, "process {}", pid.unwrap_or_default()),
        }
    }
}

/// Follows symbolic links, as far as this user can.
pub fn is_same_path(a: &Path, b: &Path) -> bool {
    a == b || matches!((a.canonicalize(), b.canonicalize()), (Ok(a), Ok(b)) if a == b)
}

/// False for a path that this user may not examine.
fn is_missing(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
}

fn for_configuration(mut variables: Vec<(String, String)>) -> Vec<(String, String)> {
    variables.retain(|(name, _)| name.starts_with("PATRONI_"));
    variables
}
