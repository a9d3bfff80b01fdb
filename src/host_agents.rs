//! Lists the agents of this host, pgherd or Patroni, with their configuration files.
//!
//! Commands load these files and run the programs that they name, possibly as root. Nothing that an
//! arbitrary local user can arrange is therefore listed.

mod command_line;
mod process;
mod unit;

use process::Process;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
pub use unit::Unit;

/// The default `PATH` of a systemd service.
const SERVICE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The directory of the files that `pgherd.service` and `pgherd@.service` read.
pub const DIRECTORY: &str = "/etc/pgherd";

/// An agent that is running, or that a unit starts at boot.
pub struct HostAgent {
    /// The absolute path of the configuration file or directory.
    pub file: PathBuf,
    /// The `PATRONI_*` variables of the agent, as far as this user may read them.
    pub variables: Vec<(String, String)>,
    /// Its `PATH`, if this user may read it.
    pub search_path: Option<String>,
    /// `None` unless the agent is running.
    pub pid: Option<i32>,
    pub unit: Option<Unit>,
    pub is_enabled: bool,
}

/// The running agents, the oldest first, and then the enabled units that are not running.
pub fn list() -> Vec<HostAgent> {
    let running = |process: Process| {
        let of_unit = || Some(process.unit.as_ref()?.variables.clone());
        let variables = process.variables.or_else(of_unit).unwrap_or_default();
        HostAgent::new(process.file, variables, Some(process.pid), process.unit)
    };
    let mut agents: Vec<_> = process::running().into_iter().map(running).collect();
    for unit in unit::enabled(Path::new("/")) {
        let mut listed = agents.iter_mut();
        if let Some(agent) = listed.find(|it| it.unit_name() == Some(&unit.name)) {
            agent.is_enabled = true;
        } else if !matches!(unit.file.try_exists(), Ok(false)) {
            let (file, variables) = (unit.file.clone(), unit.variables.clone());
            agents.push(HostAgent::new(file, variables, None, Some(unit)));
        }
    }
    agents
}

/// The `PATH` of this file's agent, or else that of this process.
pub fn search_path_for(agents: &[HostAgent], file: &Path) -> OsString {
    let agent = agents.iter().find(|it| is_same_path(&it.file, file));
    let path = agent
        .and_then(|it| it.search_path.as_ref())
        .map(OsString::from);
    path.or_else(|| std::env::var_os("PATH"))
        .unwrap_or_else(|| SERVICE_PATH.into())
}

/// The name of the service for this file, for hints. Advising `pgherd` to a member that runs under
/// Patroni's unit would start a second agent.
pub fn service_for(agents: &[HostAgent], file: &Path) -> String {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let installed = ["pgherd", "patroni", &format!("patroni@{stem}")]
        .map(|name| Unit::load(Path::new("/"), &format!("{name}.service")));
    let in_use = agents.iter().map(|agent| &agent.unit);
    let mut units = in_use.chain(&installed).flatten();
    match units.find(|unit| is_same_path(&unit.file, file)) {
        Some(unit) => unit.name.trim_end_matches(".service").to_owned(),
        None => own_service(file, false).unwrap_or_else(|| "pgherd".to_owned()),
    }
}

/// The packaged service that reads this file, if there is one.
pub fn own_service(file: &Path, is_witness: bool) -> Option<String> {
    let base = if is_witness {
        "pgherd-witness"
    } else {
        "pgherd"
    };
    match instance_of(file) {
        Some(instance) => Some(format!("{base}@{instance}")),
        None => (file == Path::new(DIRECTORY).join("pgherd.yml")).then(|| base.to_owned()),
    }
}

/// The name under which `pgherd@.service` reads this file.
pub fn instance_of(file: &Path) -> Option<&str> {
    let name = file.strip_prefix(DIRECTORY).ok()?.to_str()?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
    name.strip_suffix(".yml")
        .filter(|it| !["", "pgherd"].contains(it) && it.chars().all(is_allowed))
}

impl HostAgent {
    fn new(
        file: PathBuf,
        mut variables: Vec<(String, String)>,
        pid: Option<i32>,
        unit: Option<Unit>,
    ) -> Self {
        let path = variables.iter().find(|(name, _)| name == "PATH");
        let search_path = path.map(|(_, value)| value.clone());
        variables.retain(|(name, _)| name.starts_with("PATRONI_"));
        Self {
            file,
            variables,
            search_path: search_path.or_else(|| unit.as_ref().map(|_| SERVICE_PATH.to_owned())),
            pid,
            unit,
            is_enabled: pid.is_none(),
        }
    }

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
