//! Tells the files of a failed clone or bootstrap from older ones. A restored symbolic link can
//! point to the WAL or a tablespace of another cluster, whose files have the same names.

use crate::data_dir::outside::{External, externals, possible_externals};
use crate::process::error::Outcome;
use crate::server::entries::{is_server_file, is_wal};
use crate::server::tree::Tree;
use crate::server::{Postgres, files};
use pgherd_postmaster::running_data_directories;
use pgherd_state_file::names;
use pgherd_types::log_warning;
use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, symlink};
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
    server.state.path().join(names::ATTEMPT)
}

impl Attempt {
    pub fn begin(server: &Postgres) -> Outcome<()> {
        server.state.write(&stamp(server), "")
    }

    pub fn latest(server: &Postgres) -> Outcome<Self> {
        let began = files::metadata(&stamp(server))?.and_then(|it| it.modified().ok());
        Ok(Self { began })
    }

    /// Has the attempt created this part of the data directory `dir`? Logs a warning otherwise.
    pub fn owns(self, dir: &Path, external: &External) -> Outcome<bool> {
        let part = Path::new(if external.is_wal() { "pg_wal" } else { "base" });
        let is_included = |it: &Path| !external.is_wal() || is_wal(it.as_os_str());
        let found = Tree::read(&external.place, is_included)?.files;
        let has_older_files = found.iter().any(|(path, _)| {
            is_server_file(&part.join(path)) && self.is_older(&external.place.join(path))
        });
        // A tablespace without tables has only its version-specific directory.
        let is_foreign = has_older_files
            || (!external.is_wal() && self.is_older(&external.place))
            || is_used_by_another_server(dir, external);
        if is_foreign {
            log_warning!(
                "not clearing {}: it predates the failed attempt or is in use, so it may belong to \
                 another cluster",
                external.place.display(),
                hint = "remove it if no cluster needs it"
            );
        }
        Ok(!is_foreign)
    }

    /// Creates the links that PostgreSQL would create from a restored `tablespace_map`, so that the
    /// cleanup finds these tablespaces. Without a link, a tablespace is left alone.
    pub fn link_mapped_tablespaces(dir: &Path) {
        let map = fs::read_to_string(dir.join("tablespace_map")).unwrap_or_default();
        for (oid, location) in map.lines().filter_map(|it| it.split_once(' ')) {
            if oid.parse::<u32>().is_ok() && location.starts_with('/') {
                let _ = fs::create_dir(dir.join("pg_tblspc"));
                let _ = symlink(
                    location.replace(r"\\", r"\"),
                    dir.join("pg_tblspc").join(oid),
                );
            }
        }
    }

    /// Removes the links to parts that the member neither had before (`known`) nor has created. A
    /// later clone would take these parts for the member's own, and replace them.
    pub fn unlink_foreign_parts(self, dir: &Path, known: &[PathBuf]) -> Outcome<()> {
        for part in possible_externals(dir)? {
            let link = dir.join(&part.link);
            if link.is_symlink() && !known.contains(&part.target) && !self.owns(dir, &part)? {
                files::remove(&link)?;
            }
        }
        Ok(())
    }

    /// Has a method moved an existing cluster to this directory? It may be the only copy.
    pub fn has_moved_cluster_to(self, dir: &Path) -> bool {
        let control_file = dir.join("global/pg_control");
        self.began.is_some() && control_file.exists() && self.is_older(&control_file)
    }

    fn is_older(self, path: &Path) -> bool {
        let times = self.began.zip(path.symlink_metadata().ok());
        times.is_none_or(|(began, file)| created(&file) < began)
    }
}

/// The last server that has run in a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LastServer {
    None,
    /// That of a bootstrap, which accepts no clients.
    Private,
    Other,
}

impl LastServer {
    /// Backup tools omit `postmaster.opts`, and the first start renames `backup_label`.
    pub fn of(dir: &Path) -> Outcome<Self> {
        Ok(match files::read(&dir.join("postmaster.opts"))? {
            Some(it) if String::from_utf8_lossy(&it).contains(names::PRIVATE_HBA) => Self::Private,
            Some(_) if !files::exists(&dir.join("backup_label"))? => Self::Other,
            Some(_) | None => Self::None,
        })
    }
}

/// File times do not reveal a part that another cluster has created during the attempt.
fn is_used_by_another_server(dir: &Path, external: &External) -> bool {
    let real = |path: &Path| fs::canonicalize(path).ok();
    let (own, place) = (real(dir), real(&external.place));
    running_data_directories()
        .iter()
        .filter(|it| real(it) != own)
        .flat_map(|it| externals(it).unwrap_or_default())
        .any(|it| real(&it.place) == place)
}

/// A restore tool sets the modification time, but cannot set these. Not every file system records
/// the time of birth.
pub(crate) fn created(file: &Metadata) -> SystemTime {
    let seconds = file.ctime().try_into().unwrap_or(0);
    let changed = Duration::new(seconds, file.ctime_nsec().try_into().unwrap_or(0));
    file.created().unwrap_or(SystemTime::UNIX_EPOCH + changed)
}
