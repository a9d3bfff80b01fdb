//! The clusters of this host, and their configuration files by name.

use super::host_files::{self, Found, OF_AGENT};
use crate::host_agents::{DIRECTORY, is_same_path};
use pgherd_api_client::printable;
use pgherd_types::{Result, bail};
use std::path::{Path, PathBuf};

pub struct HostCluster {
    /// The scope, or the stem of a file that is unreadable or invalid.
    pub name: String,
    pub found: Found,
    /// An agent that is running or enabled uses the file.
    has_agent: bool,
}

impl HostCluster {
    /// `None` for a valid file without a scope.
    fn new(found: Found, has_agent: bool) -> Option<Self> {
        let name = match pgherd_node_config::merged(Some(&found.file), found.variables.clone()) {
            Ok(tree) => match tree.get("scope")? {
                serde_json::Value::String(scope) => scope.clone(),
                other => other.to_string(),
            },
            Err(_) => found.file.file_stem()?.to_string_lossy().into_owned(),
        };
        Some(Self {
            name,
            found,
            has_agent,
        })
    }

    /// True for `/etc/pgherd/NAME.yml`.
    pub fn is_named(&self) -> bool {
        self.found.file == named_file(&self.name)
    }

    /// Among the files with one scope, the lowest rank is the cluster's file. Others may be copies.
    fn rank(&self) -> [bool; 3] {
        let is_default = self.found.file == Path::new(OF_AGENT);
        [!self.is_named(), !is_default, !self.has_agent]
    }
}

pub fn named_file(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{name}.yml"))
}

/// The running and the stopped clusters, ordered by name. A name occurs twice if it is ambiguous.
pub fn list() -> Vec<HostCluster> {
    let agents = host_files::of_agents();
    let mut files = host_files::yaml_files(Path::new(DIRECTORY));
    // The files of a configuration directory are parts of one configuration.
    let has_agent = |file: &Path| {
        let mut used = agents.iter().map(|(it, _)| &it.file);
        used.any(|it| is_same_path(it, file) || is_same_path(it, Path::new(DIRECTORY)))
    };
    files.retain(|it| it.extension().is_some_and(|it| it == "yml"));
    files.retain(|it| !has_agent(it) && !host_files::is_sample(it));
    let stopped = files.into_iter().map(|it| (it.into(), false));
    let all = agents.into_iter().map(|(it, _)| (it, true)).chain(stopped);
    let mut all = Vec::from_iter(all.filter_map(|(it, is_used)| HostCluster::new(it, is_used)));
    all.sort_by_key(|it| (it.name.clone(), it.rank()));
    all.dedup_by(|later, first| later.name == first.name && later.rank() != first.rank());
    all
}

/// The cluster of this host with this name, if there is one.
pub fn find(name: &str) -> Result<Option<HostCluster>> {
    let mut matching = list();
    matching.retain(|it| it.name == name);
    if matching.len() > 1 {
        let files = matching.iter().map(|it| printable(it.found.file.display()));
        bail!(
            "this host has several configuration files for cluster {name}: {}",
            Vec::from_iter(files).join(", "),
            hint = "specify the file with -c"
        );
    }
    Ok(matching.pop())
}

/// The file of a starting agent. Unless the file's own name identifies the cluster, hints use its
/// scope, provided that commands would otherwise select another cluster.
pub fn of_own_agent(file: &Path) -> Found {
    let name = |file: &Path| HostCluster::new(file.to_owned().into(), false).map(|it| it.name);
    let (found, default) = (Found::from(file.to_owned()), Path::new(OF_AGENT));
    if found.name_for_hints().is_some() || !default.exists() || host_files::is_sample(default) {
        return found;
    }
    match name(file).filter(|own| name(default).as_ref() != Some(own)) {
        Some(own) => found.selected_as(&own),
        None => found,
    }
}

/// The file that the value of `-c` stands for: the path itself, unless it does not exist and is the
/// name of a cluster.
pub fn resolve(given: PathBuf) -> Result<Found> {
    let exists = match given.is_dir() {
        true => !host_files::yaml_files(&given).is_empty(),
        false => given.exists(),
    };
    let Some(name) = given.to_str().filter(|it| !exists && !it.contains('/')) else {
        return Ok(given.into());
    };
    let file = named_file(name);
    let found = match find(name)? {
        Some(cluster) if cluster.is_named() || !file.exists() => cluster.found,
        _ if !matches!(file.try_exists(), Ok(false)) => file.into(),
        _ => return Ok(given.into()),
    };
    found.selected_as(name).readable()
}
