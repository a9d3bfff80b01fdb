//! The backups of a stanza, from `pgbackrest info`.

use super::Repository;
use super::claim::{self, Claim};
use super::lineage::{self, Lineage};
use crate::data_dir::wal::wal_files::number_in;
use crate::process::error::Outcome;
use pgherd_types::{BackupKind, Lsn, SystemId, Timeline, WallTime, bail, err};
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The annotation that names the member on which a backup was taken.
pub const MEMBER: &str = "member";
/// The status codes of `info`.
const NO_STANZA: [u32; 2] = [1, 3];
const READABLE: [u32; 2] = [0, 2];
const DEFAULT_SEGMENT_BYTES: u64 = 16 << 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Backup {
    pub label: String,
    pub kind: BackupKind,
    /// Both times are rounded down to a second.
    pub started_at: WallTime,
    pub finished_at: WallTime,
    pub timeline: Timeline,
    pub start_lsn: Lsn,
    /// The backup is consistent from this position on.
    pub stop_lsn: Lsn,
    /// The size of the restored data directory.
    pub bytes: u64,
    /// What this backup has added to the repository.
    pub stored_bytes: u64,
    /// pgBackRest has copied a page with an invalid checksum.
    pub is_damaged: bool,
}

impl Backup {
    /// The earliest time to which the backup can certainly be recovered.
    pub fn consistent_at(&self) -> WallTime {
        WallTime(self.finished_at.0 + 1000)
    }
}

/// The current system of a stanza. A major upgrade or its revert begins a new one.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub system_id: SystemId,
    pub major_version: u32,
    /// The directory of its WAL, such as `15-1`.
    pub archive_id: String,
    /// The oldest first.
    pub backups: Vec<Backup>,
    /// The backups of earlier systems, to which retention also applies. The oldest first.
    pub earlier_backups: Vec<Backup>,
    /// The size of a WAL segment, derived from the backups' positions and file names.
    pub segment_bytes: u64,
    pub owner: Option<Claim>,
    pub lineage: Lineage,
}

impl Catalog {
    /// Of all systems, the oldest first.
    pub fn full_backups(&self) -> impl Iterator<Item = &Backup> {
        let all = self.earlier_backups.iter().chain(&self.backups);
        all.filter(|it| it.kind == BackupKind::Full)
    }
}

#[derive(Deserialize)]
struct StanzaInfo {
    status: Status,
    #[serde(default)]
    repo: Vec<RepoInfo>,
    db: Vec<SystemInfo>,
    backup: Vec<BackupInfo>,
}

#[derive(Deserialize)]
struct RepoInfo {
    status: Status,
}

#[derive(Deserialize)]
struct Status {
    code: u32,
    message: String,
}

#[derive(Deserialize)]
struct SystemInfo {
    id: u32,
    #[serde(rename = "system-id")]
    system_id: u64,
    version: String,
}

#[derive(Deserialize)]
struct BackupInfo {
    label: String,
    #[serde(rename = "type")]
    kind: BackupKind,
    database: Numbered,
    timestamp: Interval<i64>,
    archive: Interval<Option<String>>,
    /// Absent for an offline backup.
    lsn: Option<Interval<String>>,
    info: Sizes,
    error: Option<bool>,
    /// The backups whose files it needs.
    reference: Option<Vec<String>>,
    #[serde(flatten)]
    details: Details,
}

/// What `info` reports only for a single backup, apart from the annotations.
#[derive(Deserialize)]
pub struct Details {
    tablespace: Option<Vec<Tablespace>>,
    #[serde(rename = "error-list", default)]
    pub damaged_files: Vec<String>,
    #[serde(default)]
    pub annotation: BTreeMap<String, String>,
    /// The list omits the template databases.
    #[serde(rename = "database-ref", default)]
    pub databases: Vec<Database>,
}

#[derive(Deserialize)]
pub struct Database {
    pub oid: u32,
}

#[derive(Deserialize)]
struct Numbered {
    id: u32,
}

#[derive(Deserialize)]
struct Interval<T> {
    start: T,
    stop: T,
}

#[derive(Deserialize)]
struct Sizes {
    size: u64,
    repository: StoredSize,
}

#[derive(Deserialize)]
struct StoredSize {
    delta: u64,
}

#[derive(Deserialize)]
pub struct Tablespace {
    pub oid: u32,
    /// Its location on the member that took the backup.
    pub destination: PathBuf,
}

impl Tablespace {
    /// Whether this is its link in `pg_tblspc`.
    pub fn has_link(&self, link: &Path) -> bool {
        link.ends_with(self.oid.to_string())
    }
}

impl BackupInfo {
    fn backup(&self) -> Option<Backup> {
        let (lsn, segment) = (self.lsn.as_ref()?, self.archive.stop.as_ref()?);
        Some(Backup {
            label: self.label.clone(),
            kind: self.kind,
            started_at: WallTime(self.timestamp.start.saturating_mul(1000)),
            finished_at: WallTime(self.timestamp.stop.saturating_mul(1000)),
            timeline: Timeline(u32::from_str_radix(segment.get(..8)?, 16).ok()?),
            start_lsn: lsn.start.parse().ok()?,
            stop_lsn: lsn.stop.parse().ok()?,
            bytes: self.info.size,
            stored_bytes: self.info.repository.delta,
            is_damaged: self.error == Some(true),
        })
    }

    fn claim(&self) -> Option<Claim> {
        Claim::parse(self.details.annotation.get(claim::ANNOTATION)?)
    }

    fn lineage(&self) -> Option<Lineage> {
        Lineage::parse(self.details.annotation.get(lineage::ANNOTATION)?)
    }

    fn has_segment_size(&self, bytes: u64) -> bool {
        let start = self.backup().zip(self.archive.start.as_ref());
        start.is_none_or(|(it, name)| number_in(name, bytes) == Some(it.start_lsn.0 / bytes))
    }
}

impl Repository<'_> {
    /// `None` if the stanza does not exist.
    pub fn catalog(&self) -> Outcome<Option<Catalog>> {
        let Some(stanza) = self.info(None)? else {
            return Ok(None);
        };
        let Some(system) = stanza.db.iter().max_by_key(|it| it.id) else {
            return Ok(None);
        };
        // `info` also lists a backup whose files were removed by hand.
        let mut command = self.command("repo-ls");
        command.arg(format!("backup/{}", self.options.stanza));
        let stored: BTreeMap<String, IgnoredAny> = self.run_json(command, "list the backups")?;
        let is_complete = |it: &&BackupInfo| {
            let mut needed = it.reference.iter().flatten().chain([&it.label]);
            needed.all(|label| stored.contains_key(label))
        };
        let complete = stanza.backup.iter().filter(is_complete);
        let (own, earlier): (Vec<_>, Vec<_>) = complete.partition(|it| it.database.id == system.id);
        let mut sizes = [DEFAULT_SEGMENT_BYTES]
            .into_iter()
            .chain((20..=30).map(|bits| 1 << bits));
        let segment_bytes = sizes.find(|bytes| own.iter().all(|it| it.has_segment_size(*bytes)));
        let of_system = stanza
            .backup
            .iter()
            .filter(|it| it.database.id == system.id);
        let lineage = of_system.filter_map(BackupInfo::lineage).max();
        Ok(Some(Catalog {
            system_id: SystemId(system.system_id),
            major_version: system.version.parse().unwrap_or(0),
            archive_id: format!("{}-{}", system.version, system.id),
            backups: own.into_iter().filter_map(BackupInfo::backup).collect(),
            earlier_backups: earlier.into_iter().filter_map(BackupInfo::backup).collect(),
            segment_bytes: segment_bytes.unwrap_or(DEFAULT_SEGMENT_BYTES),
            owner: stanza.backup.iter().filter_map(BackupInfo::claim).max(),
            lineage: lineage.unwrap_or_default(),
        }))
    }

    /// Fails unless the stanza exists, and belongs to this system if one is given.
    pub fn catalog_of(&self, system_id: Option<SystemId>) -> Outcome<Catalog> {
        let (location, stanza) = (&self.options.location, &self.options.stanza);
        match self.catalog()? {
            None => bail!(
                "the repository {location} has no stanza {stanza}",
                hint = "check its location and that it is mounted; set stanza if the backups were taken under another cluster name"
            ),
            Some(found) if system_id.is_some_and(|it| it != found.system_id) => bail!(
                "the stanza {stanza} in the repository {location} belongs to another cluster (system identifier {})",
                found.system_id,
                hint = "set backup.stanza, or use another repository; after a manual major upgrade, run pgbackrest stanza-upgrade"
            ),
            Some(found) => Ok(found),
        }
    }

    /// Makes this cluster the owner. A stanza without backups has none until its first one.
    pub fn claim(&self, catalog: &Catalog, cluster: &str) -> Outcome<()> {
        let Some(latest) = catalog.backups.last().or(catalog.earlier_backups.last()) else {
            return Ok(());
        };
        let claim = Claim::new(cluster, catalog.owner.as_ref());
        self.annotate(latest, &claim.argument(), "record the owner of the stanza")
    }

    /// `what` completes "could not …".
    pub fn annotate(&self, backup: &Backup, argument: &str, what: &str) -> Outcome<()> {
        let mut command = self.command("annotate");
        command.args(["--repo=1", &format!("--set={}", backup.label), argument]);
        self.run(command, what).map(drop)
    }

    /// The tablespaces in a backup. Fails if the backup no longer exists.
    pub fn tablespaces(&self, label: &str) -> Outcome<Vec<Tablespace>> {
        Ok(self.details(label)?.tablespace.unwrap_or_default())
    }

    pub fn details(&self, label: &str) -> Outcome<Details> {
        let backups = self
            .info(Some(label))?
            .map(|it| it.backup)
            .unwrap_or_default();
        let backup = backups.into_iter().find(|it| it.label == label);
        let backup = backup.ok_or_else(|| err!("the backup {label} no longer exists"))?;
        Ok(backup.details)
    }

    /// `info` succeeds even if it cannot read the repository.
    fn info(&self, label: Option<&str>) -> Outcome<Option<StanzaInfo>> {
        let mut command = self.command("info");
        command.args(label.map(|it| format!("--set={it}")));
        let stanza = self
            .run_json::<Vec<StanzaInfo>>(command, "list the backups")?
            .pop();
        let Some(stanza) = stanza.filter(|it| !NO_STANZA.contains(&it.status.code)) else {
            return Ok(None);
        };
        if READABLE.contains(&stanza.status.code) {
            return Ok(Some(stanza));
        }
        let status = stanza.repo.first().map_or(&stanza.status, |it| &it.status);
        let is_garbled = ["[FormatError]", "[CryptoError]"]
            .iter()
            .any(|it| status.message.starts_with(it));
        let suspect = "the passphrase may be missing or wrong";
        let hint = match self.options.passphrase_variable {
            _ if !is_garbled => "check the section backup, and access to the storage".to_owned(),
            Some(variable) => format!("{suspect}; export {variable}, and use sudo -E"),
            None => format!("{suspect}; check repo1-cipher-type and repo1-cipher-pass"),
        };
        let cause = status.message.lines().next().unwrap_or_default();
        bail!(
            "could not read the repository {}: {}",
            self.options.location,
            cause.trim_end_matches(':'),
            hint = "{hint}"
        )
    }
}
