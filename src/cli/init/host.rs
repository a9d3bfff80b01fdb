//! The place of a cluster among the others of this machine. Each has a file in the same directory.
//! `pgherd.yml` has the usual service and paths; those of any other include the cluster's name.

use super::exclusive;
use super::listener::Listener;
use super::memory;
use super::tuning::Tuning;
use crate::cli::host_clusters::named_file;
use crate::cli::host_files::{OF_AGENT, is_sample};
use crate::host_agents::{instance_of, own_service};
use pgherd_types::{Result, bail, err};
use serde_json::Value;
use std::fmt;
use std::path::{Path, PathBuf};

pub struct Host {
    pub file: PathBuf,
    /// The home directory of the service user.
    pub home: PathBuf,
    /// The content of the file if the command is repeated, and otherwise null.
    pub existing: Value,
    /// Distinguishes the default paths from those of other clusters.
    name: Option<String>,
    others: Vec<OtherCluster>,
}

pub struct OtherCluster {
    file: PathBuf,
    tree: Value,
}

/// The file for a cluster if the command names none.
pub fn default_file(scope: &str, may_be_new: bool) -> Result<PathBuf> {
    let usual = Path::new(OF_AGENT);
    let named = named_file(scope);
    let is_taken = OtherCluster::read(usual.to_owned(), scope).is_some();
    if !(named.exists() || (is_taken && may_be_new)) {
        return Ok(usual.to_owned());
    }
    if instance_of(&named) != Some(scope) {
        bail!(
            "{OF_AGENT} belongs to another cluster, and {scope} cannot be the name of a service",
            hint = "use only letters, digits, dots, hyphens and underscores in --scope"
        );
    }
    Ok(named)
}

/// Commands and services select a cluster by its name, so only one of their files may have it.
pub fn require_new_name(file: &Path, scope: &str) -> Result<()> {
    let has_scope = |it: &PathBuf| {
        let tree = pgherd_node_config::merged(Some(it), []);
        it != file && !is_sample(it) && tree.is_ok_and(|tree| tree["scope"] == scope)
    };
    let files = [PathBuf::from(OF_AGENT), named_file(scope)];
    match files.into_iter().find(has_scope) {
        Some(other) if own_service(file, false).is_some() => bail!(
            "{} already configures a cluster named {scope}",
            other.display(),
            hint = "create the new cluster with another --scope"
        ),
        _ => Ok(()),
    }
}

impl Host {
    pub fn new(file: &Path, scope: &str, home: &Path, existing: Option<Value>) -> Self {
        let directory = std::path::absolute(file).unwrap_or_default();
        let entries = directory.with_file_name("").read_dir();
        let files = entries.into_iter().flatten().flatten().map(|it| it.path());
        let others = files
            .filter(|it| it.extension().is_some_and(|it| it == "yml"))
            .filter(|it| it.file_name() != file.file_name())
            .filter_map(|it| OtherCluster::read(it, scope));
        let mut host = Self {
            file: file.to_owned(),
            home: home.to_owned(),
            existing: existing.unwrap_or_default(),
            name: None,
            others: others.collect(),
        };
        // Earlier releases gave every file the usual paths.
        let has_usual_paths = host.existing["postgresql"]["pgpass"].as_str()
            == host.pgpass().to_str()
            || host.existing["store"]["data_dir"].as_str() == host.witness_dir().to_str();
        let is_named_after_cluster = file.file_stem().is_some_and(|it| it == scope);
        let name = instance_of(file).or(is_named_after_cluster.then_some(scope));
        host.name = name.filter(|_| !has_usual_paths).map(str::to_owned);
        host
    }

    fn in_home(&self, base: &str, extension: &str) -> PathBuf {
        let name = self.name.as_ref().map(|it| format!("-{it}"));
        (self.home).join(format!("{base}{}{extension}", name.unwrap_or_default()))
    }

    pub fn data_dir(&self) -> PathBuf {
        self.in_home("pgherd", "")
    }

    pub fn witness_dir(&self) -> PathBuf {
        self.in_home("pgherd-witness", "")
    }

    pub fn pgpass(&self) -> PathBuf {
        self.in_home("pgherd", ".pgpass")
    }

    pub const fn is_named(&self) -> bool {
        self.name.is_some()
    }

    /// The other cluster that is configured with this port, although it may be stopped.
    pub fn user_of(&self, port: u16) -> Option<&OtherCluster> {
        let has_port = |other: &&OtherCluster| {
            let mut listeners = Listener::ALL.into_iter();
            listeners.any(|it| {
                let configured = it.port_in(&other.tree);
                configured.is_some_and(|first| it.ports(first).any(|it| it == port))
            })
        };
        self.others.iter().find(has_port)
    }

    /// Fails if a new configuration shares a directory or an address with another cluster.
    pub fn require_exclusive(&self, tree: &Value) -> Result<()> {
        (self.others.iter()).try_for_each(|it| exclusive::require(tree, &it.tree, it))
    }

    fn databases(&self) -> impl Iterator<Item = &OtherCluster> {
        (self.others.iter()).filter(|it| it.tree["postgresql"].is_object())
    }

    /// The memory of this machine, or the lower limit of the cluster's service.
    pub fn available_mb(&self) -> u64 {
        let service = own_service(&self.file, false).unwrap_or_else(|| "pgherd".to_owned());
        let limit = memory::service_limit_mb(&service);
        memory::machine_mb().min(limit.unwrap_or(u64::MAX))
    }

    /// An equal share for each database server of this machine.
    pub fn memory_share_mb(&self) -> u64 {
        let servers = self.databases().count() as u64 + 1;
        (memory::machine_mb() / servers).max(memory::MB_MIN)
    }

    pub fn warn_if_overcommitted(&self, own_mb: u64) {
        let sized_for = |it: &OtherCluster| {
            let value = it.tree["postgresql"]["default_parameters"]["shared_buffers"].as_str();
            value.and_then(Tuning::memory_mb_for)
        };
        let others_mb: u64 = self.databases().filter_map(sized_for).sum();
        let (total_mb, machine_mb) = (others_mb + own_mb, memory::machine_mb());
        if others_mb > 0 && memory::exceeds(total_mb, machine_mb) {
            let others = Vec::from_iter(self.databases().map(ToString::to_string)).join(", ");
            let warning = err!(
                "the clusters of this machine are sized for {total_mb} MB, but it has {machine_mb} MB",
                hint = "lower postgresql.default_parameters of {others}, then reload and restart"
            );
            eprintln!("warning: {warning}\n");
        }
    }
}

impl OtherCluster {
    /// `None` unless this is the file of an agent or a witness of another cluster than `scope`.
    fn read(file: PathBuf, scope: &str) -> Option<Self> {
        let tree = pgherd_node_config::merged(Some(&file), []).ok()?;
        let is_other = tree["scope"].as_str().is_some_and(|it| it != scope);
        (is_other && tree["restapi"].is_object() && !is_sample(&file))
            .then_some(Self { file, tree })
    }
}

impl fmt::Display for OtherCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scope = self.tree["scope"].as_str().unwrap_or_default();
        write!(f, "cluster {scope} ({})", self.file.display())
    }
}
