//! The directories and the memory of a machine. A join token provides the defaults.

use super::host::Host;
use super::memory;
use super::tuning::Tuning;
use clap::Args;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::cached_dynamic;
use pgherd_postgres::server::control_data::has_signal_file;
use pgherd_postgres::settings::paths::is_mount_point;
use pgherd_types::{Result, bail};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Args, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[group(requires = "cluster")]
pub struct Resources {
    /// PostgreSQL's data directory [default: the one in the join token, or pgherd or
    /// pgherd-CLUSTER in the home directory of postgres].
    #[arg(long, value_name = "DIRECTORY", value_parser = absolute)]
    pub data_dir: Option<PathBuf>,
    /// Directory for the data of the managed store, preferably on another disk [default: the one in
    /// the join token, or the state directory].
    #[arg(long, value_name = "DIRECTORY", value_parser = absolute)]
    pub store_dir: Option<PathBuf>,
    /// Size PostgreSQL's settings for this much memory, such as 8GB [default: the memory of this
    /// machine or its cgroup, divided by the number of its clusters, or a lower amount in the join
    /// token].
    #[arg(long = "memory", value_name = "SIZE", value_parser = memory::parse_mb)]
    pub memory_mb: Option<u64>,
}

fn absolute(text: &str) -> io::Result<PathBuf> {
    Ok(std::path::absolute(text)?.components().collect())
}

impl Resources {
    /// Those of a member, as defaults for another machine. There, Debian's directories belong to the
    /// cluster that the package has created.
    pub fn of(settings: &NodeSettings) -> Self {
        let section = &settings.postgresql;
        Self {
            data_dir: (!has_debian_layout(settings)).then(|| section.data_dir.clone()),
            store_dir: settings.dcs.managed().and_then(|it| it.data_dir.clone()),
            memory_mb: Tuning::memory_mb_of(&section.default_parameters),
        }
    }

    /// Completes these options with those of another machine, which may be larger.
    pub fn or(&self, shared: &Self, host: &Host) -> Self {
        // Here, the usual directory may belong to another cluster.
        let is_usual = |it: &PathBuf| host.is_named() && *it == host.home.join("pgherd");
        let data_dir = shared.data_dir.clone().filter(|it| !is_usual(it));
        let limit_mb = || host.memory_share_mb().min(host.available_mb());
        Self {
            data_dir: self.data_dir.clone().or(data_dir),
            store_dir: self.store_dir.clone().or(shared.store_dir.clone()),
            memory_mb: (self.memory_mb).or_else(|| Some(shared.memory_mb?.min(limit_mb()))),
        }
    }

    pub fn data_dir(&self, host: &Host) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| host.data_dir())
    }

    pub fn witness_dir(&self, host: &Host) -> PathBuf {
        self.store_dir.clone().unwrap_or_else(|| host.witness_dir())
    }

    pub fn tuning(&self, host: &Host) -> Tuning {
        let available_mb = host.available_mb();
        let memory_mb = (self.memory_mb).unwrap_or(host.memory_share_mb().min(available_mb));
        if memory::exceeds(memory_mb, available_mb) {
            eprintln!(
                "warning: --memory exceeds the {available_mb} MB of this machine, so PostgreSQL may run out of memory"
            );
        }
        Tuning::new(memory_mb, &self.data_dir(host))
    }

    /// The directories of a database server that `init` must create. `state_dir` is the value of
    /// `postgresql.state_dir`.
    pub fn directories(&self, host: &Host, state_dir: Option<PathBuf>) -> Result<Vec<PathBuf>> {
        let data_dir = self.data_dir(host);
        if self
            .store_dir
            .as_ref()
            .is_some_and(|it| it.starts_with(&data_dir))
        {
            bail!(
                "the store directory is inside the data directory, which a reinitialization \
                 replaces",
                hint = "choose another --store-dir"
            );
        }
        // The other server need not be one of pgherd's.
        if let Some(outer) =
            (data_dir.ancestors().skip(1)).find(|it| it.join("PG_VERSION").exists())
        {
            bail!(
                "{} is inside the data directory {}, whose restore would overwrite it",
                data_dir.display(),
                outer.display(),
                hint = "choose a separate directory with --data-dir"
            );
        }
        if has_files(&data_dir) && !data_dir.join("PG_VERSION").exists() {
            bail!(
                "the data directory {} is not empty",
                data_dir.display(),
                hint = "choose a new subdirectory with --data-dir"
            );
        }
        if has_files(&data_dir)
            && !has_signal_file(&data_dir)
            && cached_dynamic(&data_dir).is_none()
        {
            bail!(
                "{} contains a database of its own, such as the one that a package creates",
                data_dir.display(),
                hint = "choose a new directory with --data-dir"
            );
        }
        // A restore renames the data directory, so a new volume must belong to the service user.
        let is_new_volume = |dir: &&Path| is_mount_point(dir) && !has_files(dir);
        let volume = data_dir.parent().filter(is_new_volume);
        let mut directories = Vec::from_iter(volume.map(Path::to_owned));
        directories.extend(self.store_dir.clone());
        // The agent could not create its state directory on a volume that belongs to root.
        let new_data_dir = self.data_dir.as_deref().filter(|it| !it.exists());
        let state_dir = state_dir.or_else(|| new_data_dir.map(pgherd_postgres::state_dir));
        directories.extend(state_dir.filter(|it| !it.starts_with(&data_dir)));
        directories.extend(self.data_dir.clone());
        Ok(directories)
    }
}

/// False for a missing or empty directory, and for the root of a new file system.
pub fn has_files(directory: &Path) -> bool {
    let mut entries = directory.read_dir().into_iter().flatten().flatten();
    entries.any(|it| it.file_name() != "lost+found")
}

pub fn has_debian_layout(settings: &NodeSettings) -> bool {
    settings
        .postgresql
        .files
        .config_dir
        .as_ref()
        .is_some_and(|it| it.starts_with("/etc/postgresql"))
}
