//! Chooses the backup from which a replica is restored.

use crate::config_files::restore_command;
use crate::data_dir::source_query::query_source;
use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::data_dir::{copy_layout, mounts};
use crate::operations::from_repository::{
    own_location, require_separate_state, require_unused_tablespaces,
};
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use crate::repository::Repository;
use crate::repository::archive::Archive;
use crate::repository::catalog::{Backup, Catalog};
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use pgherd_types::{Lsn, SystemId, Timeline, Upstream, bail, err};
use serde::Deserialize;
use std::time::{Duration, Instant};

/// A new primary archives its history file within this time.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(10);
const HISTORY_POLL_INTERVAL: Duration = Duration::from_millis(500);
const LAST_CLONE: &str = "last_clone";
/// One process replays the WAL, with random reads, so a byte of it costs more than a cloned one.
const REPLAY_COST_FACTOR: u64 = 2;
/// So much WAL is replayed within seconds, and the backup of a small database already spans half of it.
const FRESH_WAL_BYTES_MIN: u64 = 64 << 20;
/// The default of `wal_keep_size`. The leader may have dropped older WAL instead of archiving it.
const UNARCHIVED_BYTES_MAX: u64 = 128 << 20;
/// The last restartpoint of a standby may be on an earlier timeline than the WAL that it receives.
const SOURCE: &str = "SELECT pg_catalog.json_build_object('system_id', system_identifier, \
    'segment_bytes', pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')), \
    'timeline', CASE WHEN pg_catalog.pg_is_in_recovery() \
    THEN GREATEST(timeline_id, (SELECT received_tli FROM pg_catalog.pg_stat_wal_receiver)) \
    ELSE ('x' || pg_catalog.substr(pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()), 1, 8))::bit(32)::int END, \
    'position', CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() \
    ELSE pg_catalog.pg_current_wal_lsn() END - '0/0', \
    'tablespaces', ARRAY(SELECT oid::bigint FROM pg_catalog.pg_tablespace WHERE spcname NOT IN ('pg_default', 'pg_global'))) \
    FROM pg_catalog.pg_control_system(), pg_catalog.pg_control_checkpoint()";

/// The result of that query.
#[derive(Deserialize)]
pub(super) struct Source {
    system_id: i64,
    segment_bytes: u64,
    timeline: u32,
    position: u64,
    tablespaces: Vec<u32>,
}

impl Source {
    pub async fn query(server: &Postgres, from: &Upstream) -> Outcome<Self> {
        let text = query_source(server, from, &[SOURCE]).await;
        let source = text.and_then(|text| serde_json::from_str(&text).ok());
        Ok(source.ok_or_else(|| err!("could not query the timeline of {}", from.member))?)
    }
}

/// A backup from which a replica reaches its source.
pub(super) struct ReplicaPlan {
    pub backup: Backup,
    pub major_version: u32,
    source: Source,
    /// The end of the WAL that is archived since the backup.
    archived: Lsn,
}

impl ReplicaPlan {
    /// Changes nothing, so that another method can follow.
    pub fn find(server: &Postgres, source: Source, repository: &Repository<'_>) -> Outcome<Self> {
        require_separate_state(server)?;
        let system_id = SystemId(source.system_id.cast_unsigned());
        let deadline = Instant::now() + HISTORY_TIMEOUT;
        loop {
            let catalog = repository.catalog_of(Some(system_id))?;
            let files = WalFiles {
                dir: Default::default(),
                segment: source.segment_bytes,
            };
            let mut archive = repository.archive(&catalog, files)?;
            archive.omit_premature(&catalog);
            if archive.latest_of_all() >= Timeline(source.timeline)
                || catalog.backups.is_empty()
                || Instant::now() >= deadline
            {
                return Self::choose(&catalog, &archive, source);
            }
            std::thread::sleep(HISTORY_POLL_INTERVAL);
        }
    }

    /// A standby follows the highest timeline in the archive.
    fn choose(catalog: &Catalog, archive: &Archive, source: Source) -> Outcome<Self> {
        let timeline = Timeline(source.timeline);
        let history = archive.history(timeline);
        let backup = history
            .usable_backup(catalog)
            .filter(|backup| !backup.is_damaged && archive.latest_of_all() == timeline)
            .ok_or_else(|| {
                err!(
                    "the repository has no undamaged backup with complete WAL up to timeline {timeline}"
                )
            })?;
        Ok(Self {
            backup: backup.clone(),
            major_version: catalog.major_version,
            source,
            archived: archive
                .files
                .begin_of(history.first_missing(backup.start_lsn)),
        })
    }

    /// Fails unless a restore into the empty data directory is expected to cost less than
    /// pg_basebackup, and to put the files in the same places.
    pub async fn require_fresh(
        server: &Postgres,
        from: &Upstream,
        control: &OperationControl,
    ) -> Outcome<()> {
        let options = server.current();
        let mut names = options.basebackup.iter().map(|(name, _)| name);
        if names.any(|name| name == copy_layout::WAL_DIRECTORY)
            || mounts::wal_volume(server)?.is_some()
        {
            bail!("a restore would not put the WAL on its own volume");
        }
        let repository = Repository::of(server, control)?;
        let plan = Self::find(server, Source::query(server, from).await?, &repository)?;
        plan.require_little_wal()?;
        // The replay of `CREATE TABLESPACE` fails unless the primary's location exists here.
        let restored = repository.tablespaces(&plan.backup.label)?;
        let is_restored = |oid: &u32| restored.iter().any(|tablespace| tablespace.oid == *oid);
        if !plan.source.tablespaces.iter().all(is_restored) {
            bail!(
                "a tablespace was created after the backup {}",
                plan.backup.label
            );
        }
        let locations = restored
            .iter()
            .map(|tablespace| own_location(server, &[], tablespace));
        require_unused_tablespaces(locations, plan.major_version)
    }

    fn require_little_wal(&self) -> Outcome<()> {
        let (position, backup) = (Lsn(self.source.position), &self.backup);
        let replayed = position.ahead_of(backup.start_lsn);
        if replayed > FRESH_WAL_BYTES_MIN.max(backup.bytes / REPLAY_COST_FACTOR) {
            bail!(
                "the backup {} of {} MB would have to replay {} MB of WAL",
                backup.label,
                backup.bytes >> 20,
                replayed >> 20
            );
        }
        let unarchived = position.ahead_of(self.archived);
        if unarchived > UNARCHIVED_BYTES_MAX {
            bail!("the last {} MB of WAL are not archived", unarchived >> 20);
        }
        Ok(())
    }

    fn record_text(&self) -> String {
        format!("{} {}\n", self.backup.label, self.source.timeline)
    }

    /// Call this only for a complete clone, so that an interrupted one is resumed.
    pub fn record(&self, server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
        let (options, record) = (&server.options, repository.work.join(LAST_CLONE));
        write_server_file(
            &options.data_dir,
            &record,
            &self.record_text(),
            options.run_as,
        )
    }

    /// Damaged WAL is noticed only by its replay. If the last clone used the same plan, the next
    /// method therefore gets a turn.
    pub fn require_unrepeated(&self, repository: &Repository<'_>) -> Outcome<()> {
        let record = repository.work.join(LAST_CLONE);
        if files::read(&record)?.as_deref() != Some(self.record_text().as_bytes()) {
            return Ok(());
        }
        files::remove(&record)?;
        bail!(
            "the last clone already used the backup {}, whose WAL may be damaged",
            self.backup.label,
            hint = "run pgherd backup verify"
        )
    }

    /// Makes the restored backup follow the source's timeline, although the placeholders of skipped
    /// IDs may not be archived yet.
    pub fn prepare_recovery(&self, server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
        let dir = &server.options.data_dir;
        for number in self.backup.timeline.next().0..=self.source.timeline {
            let name = Timeline(number).history_file();
            let path = dir.join("pg_wal").join(&name);
            match repository.fetch(&name, &path, dir) {
                Err(OperationError::Failed(_)) if number < self.source.timeline => {
                    write_server_file(dir, &path, timeline_files::UNUSED, server.options.run_as)?;
                }
                fetched => fetched?,
            }
        }
        restore_command::request_archive(server, true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{BackupKind, WallTime};

    fn is_fresh(backup_mb: u64, wal_mb: u64, archived_mb: u64) -> bool {
        let plan = ReplicaPlan {
            backup: Backup {
                label: "full".to_owned(),
                kind: BackupKind::Full,
                started_at: WallTime(0),
                finished_at: WallTime(0),
                timeline: Timeline(1),
                start_lsn: Lsn(0),
                stop_lsn: Lsn(0),
                bytes: backup_mb << 20,
                stored_bytes: 0,
                is_damaged: false,
            },
            major_version: 15,
            source: Source {
                system_id: 1,
                segment_bytes: 16 << 20,
                timeline: 1,
                position: wal_mb << 20,
                tablespaces: Vec::new(),
            },
            archived: Lsn(archived_mb << 20),
        };
        plan.require_little_wal().is_ok()
    }

    #[test]
    fn a_fresh_backup_needs_little_wal_most_of_which_is_archived() {
        assert!(is_fresh(2000, 1000, 992) && !is_fresh(2000, 1001, 992));
        assert!(is_fresh(30, 64, 48) && !is_fresh(30, 65, 48));
        assert!(is_fresh(2000, 528, 400) && !is_fresh(2000, 529, 400));
    }
}
