//! Tells the files of a failed clone or bootstrap from older ones. A restored symbolic link can
//! point to the WAL or a tablespace of another cluster, whose files have the same names.

use crate::data_dir::outside::External;
use crate::data_dir::tree::Tree;
use crate::process::error::Outcome;
use crate::server::entries::is_server_file;
use crate::server::{Postgres, files};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// The latest attempt to create a data directory.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    /// `None` if it is unknown. Every file then counts as older.
    pub began: Option<SystemTime>,
}

/// Only its modification time matters, which comes from the same coarse clock as that of other files.
pub(crate) fn stamp(server: &Postgres) -> PathBuf {
    server.state.path().join("attempt")
}

impl Attempt {
    pub fn begin(server: &Postgres) -> Outcome<()> {
        server.state.write(&stamp(server), "")
    }

    pub fn latest(server: &Postgres) -> Outcome<Self> {
        let began = files::metadata(&stamp(server))?.and_then(|it| it.modified().ok());
        Ok(Self { began })
    }

    /// Did the part have no file of PostgreSQL before the attempt? Logs a warning otherwise.
    pub fn owns(self, external: &External) -> Outcome<bool> {
        let part = Path::new(if external.is_wal() { "pg_wal" } else { "base" });
        let is_older = |path: &Path| {
            let created = external
                .place
                .join(path)
                .symlink_metadata()
                .map(|it| created(&it));
            self.began
                .zip(created.ok())
                .is_none_or(|(began, created)| created < began)
        };
        let found = Tree::read(&external.place, |_| true)?.files;
        let has_older_files = found
            .iter()
            .any(|(path, _)| is_server_file(&part.join(path)) && is_older(path));
        if has_older_files {
            log::warn!(
                "not clearing {}: it has files from before the failed attempt, which may belong to \
                 another cluster; hint: empty it if no cluster needs them",
                external.place.display()
            );
        }
        Ok(!has_older_files)
    }
}

/// A restore tool sets the modification time, but cannot set these. Not every file system records
/// the time of birth.
fn created(file: &Metadata) -> SystemTime {
    let seconds = file.ctime().try_into().unwrap_or(0);
    let changed = Duration::new(seconds, file.ctime_nsec().try_into().unwrap_or(0));
    file.created().unwrap_or(SystemTime::UNIX_EPOCH + changed)
}
