//! The file `upgrade.json` in the state directory. Every step is recorded before it creates a file.

use super::places::Places;
use pgherd_postgres::process::error::{OperationError, Outcome, Tried};
use pgherd_postgres::server::control_data::major_version;
use pgherd_postgres::server::{Postgres, files};
use pgherd_state_file::names;
use pgherd_types::{ShutdownCheckpoint, UpgradeRecord};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    #[serde(flatten)]
    pub summary: UpgradeRecord,
    /// The role that owns the system catalogs.
    pub install_user: String,
    /// The parameters of the servers that `pg_upgrade` starts.
    pub parameters: BTreeMap<String, String>,
    /// `max_active_replication_origins`, which the old version may not know.
    pub origin_limit: Option<usize>,
    /// `output_plugin_libraries`, for the new version only.
    pub allowed_plugins: Option<String>,
    /// The directories of the new version in the tablespaces were created by this upgrade.
    pub owns_tablespaces: bool,
    /// Whatever is at the path of the staged data directory was not created by this upgrade.
    pub is_staging_released: bool,
    /// The state of the old data directory from which the new one was built.
    pub built_from: Option<ShutdownCheckpoint>,
    /// The process that was started last, and its start time.
    pub process: Option<(i32, u64)>,
    /// `pg_upgrade` may have left a server running in the old data directory.
    pub is_converting: bool,
    pub has_statistics: bool,
    pub statistics_attempts: u32,
}

fn path(server: &Postgres) -> PathBuf {
    server.state.path().join(names::UPGRADE)
}

/// What the kernel needs to know. Its ID is 0 if there is no record.
pub fn summary(server: &Postgres) -> Outcome<UpgradeRecord> {
    Ok(Record::read(server)?.summary)
}

impl Record {
    pub fn read(server: &Postgres) -> Outcome<Self> {
        let path = path(server);
        files::read(&path)?.map_or_else(
            || Ok(Self::default()),
            |text| serde_json::from_slice(&text).tried(|| format!("read {}", path.display())),
        )
    }

    /// Replaces the record of any earlier upgrade.
    pub fn begin(server: &Postgres, id: u64, to: u32) -> Outcome<Self> {
        let places = Places::of(server)?;
        let summary = UpgradeRecord {
            id,
            from: major_version(&places.old).unwrap_or(0),
            to,
            ..UpgradeRecord::default()
        };
        let record = Self {
            summary,
            is_staging_released: true,
            ..Self::default()
        };
        record.write(server).map(|()| record)
    }

    pub fn of_upgrade(server: &Postgres, id: u64) -> Outcome<Self> {
        let record = Some(Self::read(server)?).filter(|it| it.summary.id == id);
        record.ok_or_else(|| OperationError::failed("this member has not checked the upgrade"))
    }

    pub fn write(&self, server: &Postgres) -> Outcome<()> {
        let text =
            serde_json::to_string(self).tried(|| "serialize the upgrade's record".to_owned())?;
        server.state.write(&path(server), &text)
    }

    pub fn update(server: &Postgres, change: impl FnOnce(&mut Self)) -> Outcome<()> {
        let mut record = Self::read(server)?;
        change(&mut record);
        record.write(server)
    }

    pub fn remove(server: &Postgres) -> Outcome<()> {
        files::remove(&path(server))
    }
}
