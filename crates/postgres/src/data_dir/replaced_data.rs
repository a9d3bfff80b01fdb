//! Keeps and removes replaced data directories, together with their external WAL and tablespaces.
//! The files of a failed bootstrap are kept under a timestamped name for inspection. pgherd removes
//! the oldest of these directories, and never one that it did not put there.

use crate::data_dir::attempt::{Attempt, LastServer};
use crate::data_dir::moving::{self, move_entries, move_selected, move_to_new, relink};
use crate::data_dir::outside::{External, externals, inside, possible_externals};
use crate::data_dir::removal::{remove_entry, remove_if, remove_plainly, remove_server_files};
use crate::process::error::{Outcome, Tried};
use crate::server::entries::{is_staged, is_wal, is_wal_cache};
use crate::server::state_dir::make_parents;
use crate::server::tree::{Selection, Tree};
use crate::server::{Postgres, files};
use crate::settings::paths::{is_fixed, name_for_copy};
use pgherd_state_file::names;
use pgherd_types::{log_error, log_warning};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Number of failed bootstraps that are kept.
const FAILED_MAX: usize = 3;

/// Removes a data directory and its external parts, except those that the data directory `other`
/// uses.
pub(crate) fn remove_tree(dir: &Path, other: Option<&Path>, attempt: Attempt) -> Outcome<()> {
    remove_externals(dir, other, attempt)?;
    remove_plainly(dir)
}

/// Removes the external parts of a data directory, except those that `other` uses. A part may have
/// existed before, unless it is a staging directory. It is then cleared only if
/// the attempt has filled it.
pub(crate) fn remove_externals(dir: &Path, other: Option<&Path>, attempt: Attempt) -> Outcome<()> {
    let removable = possible_externals(dir)?;
    let in_use = match other {
        Some(other) if !removable.is_empty() => externals(other)?,
        _ => Vec::new(),
    };
    for external in removable {
        if in_use.iter().any(|used| used.place == external.place) {
            continue;
        }
        if dir.starts_with(&external.place) {
            log_warning!(
                "not following the symbolic link {}, which points to one of its parent directories",
                external.link.display(),
                hint = "remove the link"
            );
            continue;
        }
        let name = external.target.file_name().unwrap_or_default();
        let is_staged = is_staged(&name.to_string_lossy());
        if is_staged || attempt.owns(dir, &external)? {
            clear(&external.place, external.is_wal())?;
        }
        if is_staged {
            // Removes the directory if it is empty now.
            remove_if(&external.target, |_| Ok(false))?;
        }
    }
    Ok(())
}

/// Removes PostgreSQL's files from an external part. Unrecognized files in PostgreSQL's directories
/// are moved aside, because those directories would block the next attempt. That comes last, since
/// the volume may be full.
pub(crate) fn clear(place: &Path, is_wal_dir: bool) -> Outcome<()> {
    let mut unrecognized = Vec::new();
    if is_wal_dir {
        for entry in files::entries(place)? {
            let (name, path) = (entry.file_name(), entry.path());
            if !is_wal(&name) && !is_wal_cache(&name) {
                continue;
            }
            if entry.file_type().is_ok_and(|it| it.is_dir()) {
                unrecognized.extend(remove_server_files(&path, &Path::new("pg_wal").join(name))?);
            } else {
                remove_entry(&path)?;
            }
        }
    } else {
        unrecognized = remove_server_files(place, Path::new("base"))?;
    }
    if !unrecognized.is_empty() {
        let target = place.parent().filter(|_| !is_wal_dir).unwrap_or(place);
        let aside = free_name_inside(target, is_wal_dir, "old");
        move_to_new(place, &aside)?;
        log_warning!(
            "moved files that pgherd does not recognize to {}",
            aside.display(),
            hint = "remove the directory if they are not needed"
        );
    }
    Ok(())
}

fn remove_recognized(dir: &Path, part: &Path) -> Outcome<()> {
    if let Some(first) = remove_server_files(dir, part)?.first() {
        log_warning!(
            "kept files that pgherd does not recognize in {}, for example {}",
            dir.display(),
            first.display(),
            hint = "move or remove them"
        );
    }
    Ok(())
}

/// An unused path to move this directory to. It contains `word` and a timestamp.
pub fn free_name(path: &Path, word: &str) -> PathBuf {
    free(word, |word| name_for_copy(path, word))
}

/// An unused path to move an external part to, inside the directory of that part.
pub fn free_name_inside(dir: &Path, is_wal: bool, word: &str) -> PathBuf {
    free(word, |word| inside(dir, is_wal, word))
}

/// An unused path for an external part of `data_dir` while a custom method runs. pgBackRest requires
/// an empty WAL directory, so WAL is kept next to it if the files can be renamed to there.
pub(crate) fn free_name_for_part(part: &External, data_dir: &Path) -> PathBuf {
    let dir = fs::canonicalize(&part.target).unwrap_or(part.target.clone());
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    let can_leave = part.is_wal() && !is_fixed(&dir) && !dir.starts_with(data_dir);
    match dir.parent().zip(dir.file_name()) {
        Some((parent, name)) if can_leave && device(parent) == device(&dir) => {
            free_name_inside(parent, true, &format!("old.{}", name.display()))
        }
        _ => free_name_inside(&part.target, part.is_wal(), "old"),
    }
}

fn free(word: &str, name: impl Fn(&str) -> PathBuf) -> PathBuf {
    let time = jiff::Timestamp::from_millisecond(pgherd_clock::wall().0).unwrap_or_default();
    let stamp = time.strftime("%Y%m%dT%H%M%SZ").to_string();
    let with_suffix = |suffix: &str| name(&format!("{word}.{stamp}{suffix}"));
    let first = with_suffix("");
    let others = (1..).map(|number| with_suffix(&format!("-{number}")));
    std::iter::once(first)
        .chain(others)
        .find(|path| path.symlink_metadata().is_err())
        .unwrap_or_else(|| with_suffix("-x"))
}

/// A failed bootstrap that was kept: the paths of its data directory and external parts. It is
/// identified by its inode.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Kept {
    path: PathBuf,
    inode: u64,
    more: Vec<PathBuf>,
}

impl Kept {
    fn is_there(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok_and(|m| m.is_dir() && m.ino() == self.inode)
    }

    /// The data directory was empty before the bootstrap, but its external parts may have had files.
    fn remove(&self) -> Outcome<()> {
        let wal = fs::read_link(self.path.join("pg_wal")).ok();
        for dir in &self.more {
            let is_wal = wal.as_ref() == Some(dir);
            remove_recognized(
                dir,
                Path::new(if is_wal { "pg_wal" } else { "pg_tblspc/0" }),
            )?;
        }
        remove_plainly(&self.path)
    }
}

fn kept_copies(server: &Postgres) -> Vec<Kept> {
    let text =
        fs::read_to_string(server.state.path().join(names::FAILED_COPIES)).unwrap_or_default();
    let mut kept: Vec<Kept> = serde_json::from_str(&text).unwrap_or_default();
    // A copy that an operator has started is no longer pgherd's to remove.
    kept.retain(|it| {
        it.is_there() && LastServer::of(&it.path).is_ok_and(|last| last != LastServer::Other)
    });
    kept
}

/// Removes files that must not be in a data directory in use:
/// - Failed bootstraps may have been kept inside it. They would end up in replicas and backups.
/// - pg_basebackup fails on a `lost+found` that belongs to root. pgherd removes an empty one,
///   because `fsck` creates it again if necessary.
pub(crate) fn remove_stray_files(server: &Postgres) {
    let place = server.real_data_dir();
    let lost_found = place.join("lost+found");
    let is_unreadable =
        fs::read_dir(&lost_found).is_err_and(|e| e.kind() == ErrorKind::PermissionDenied);
    if is_unreadable && let Err(e) = fs::remove_dir(&lost_found) {
        log_warning!(
            "could not read or remove {}: {e}; base backups of this node will fail",
            lost_found.display(),
            hint = "change its owner"
        );
    }
    for copy in kept_copies(server) {
        if !copy.path.starts_with(&place) {
            continue;
        }
        match copy.remove() {
            Ok(()) => log::info!(
                "removed {} because the data directory is now in use",
                copy.path.display()
            ),
            Err(e) => log_warning!(
                "could not remove the files of a failed bootstrap: {e}",
                hint = "remove them manually"
            ),
        }
    }
}

/// Replaces the link to a WAL directory with its contents. They cannot be kept next to that
/// directory, and inside it they would make pgBackRest refuse the next attempt.
fn take_in_wal(server: &Postgres, dir: &Path, wal: &External) -> Outcome<()> {
    let (link, owner) = (dir.join(&wal.link), server.options.run_as);
    let copy = link.with_extension("copied");
    let copy_files = || {
        make_parents(&copy.join("archive_status"), owner)?;
        let found = Tree::read(&wal.place, |it| is_wal(it.as_os_str()))?.files;
        for (path, _) in found.iter().filter(|(_, kind)| kind.is_file()) {
            let (from, to) = (wal.place.join(path), copy.join(path));
            make_parents(&to, owner)?;
            moving::copy_file(server, &from, &to)?;
        }
        Ok(())
    };
    copy_files().or_else(|e| remove_plainly(&copy).and(Err(e)))?;
    files::remove(&link)?;
    fs::rename(&copy, &link).tried(|| format!("replace the link {}", link.display()))?;
    moving::flush_parent(&link)?;
    clear(&wal.place, true)
}

/// Keeps the files of a failed bootstrap as `<data directory>.failed.<time>` and returns this path,
/// or `None` if there are no files. Removes the oldest directories beyond the limit. `created`
/// selects the entries of `dir` that the bootstrap has created.
pub(crate) fn keep_failed(
    server: &Postgres,
    dir: &Path,
    created: Selection<'_>,
) -> Outcome<Option<PathBuf>> {
    if !files::entries(dir)?
        .iter()
        .any(|it| created(&it.file_name()))
    {
        return Ok(None);
    }
    let path = free_name(&server.real_data_dir(), "failed");
    let mut more = Vec::new();
    for external in possible_externals(dir)? {
        if !external.target.is_dir() || dir.starts_with(&external.target) {
            continue;
        }
        if !Attempt::latest(server)?.owns(dir, &external)? {
            continue;
        }
        let from = fs::canonicalize(&external.target).unwrap_or(external.target.clone());
        if external.is_wal() && is_fixed(&from) {
            match take_in_wal(server, dir, &external) {
                Ok(()) => continue,
                Err(e) => log::warn!("{e}; the WAL of the failed bootstrap stays on its volume"),
            }
        }
        let to = free_name(&from, "failed");
        let moved = move_entries(&from, &to, &|name| external.includes(name))
            .and_then(|()| relink(&dir.join(&external.link), &to));
        match moved {
            Ok(()) => more.push(to),
            Err(e) => log_warning!(
                "could not move part of the failed data directory: {e}",
                hint = "remove it manually"
            ),
        }
    }
    move_selected(dir, &path, created)?;
    let inode = fs::symlink_metadata(&path).map_or(0, |m| m.ino());
    let mut kept = kept_copies(server);
    if !Attempt::latest(server)?.has_moved_cluster_to(&path) {
        kept.push(Kept {
            path: path.clone(),
            inode,
            more,
        });
    }
    while kept.len() > FAILED_MAX {
        let oldest = kept.remove(0);
        log::info!(
            "removing {}, the oldest failed bootstrap",
            oldest.path.display()
        );
        oldest.remove()?;
    }
    let text = serde_json::to_string(&kept)
        .tried(|| "serialize the list of failed bootstraps".to_owned())?;
    server
        .state
        .write(&server.state.path().join(names::FAILED_COPIES), &text)?;
    log_error!(
        "the files of the failed bootstrap were moved to {}",
        path.display(),
        hint = "remove them after inspection"
    );
    Ok(Some(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::control_data::is_data;
    use crate::server::tree::Tree;
    use crate::settings::options::PostgresOptions;

    /// Precedes every file.
    const FIRST: Attempt = Attempt {
        began: Some(std::time::UNIX_EPOCH),
    };

    #[test]
    fn the_number_of_kept_failed_bootstraps_is_limited_and_other_directories_are_never_removed() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        let stranger = dir.join("data.failed.20200101T000000Z");
        fs::create_dir(&stranger).unwrap();
        let mut made = Vec::new();
        for n in 0..5 {
            fs::create_dir(dir.join("x")).unwrap();
            fs::write(dir.join("x/PG_VERSION"), n.to_string()).unwrap();
            made.push(
                keep_failed(&server, &dir.join("x"), &is_data)
                    .unwrap()
                    .unwrap(),
            );
        }
        let names = fs::read_dir(&dir).unwrap().map(|e| e.unwrap().path());
        let mut numbers: Vec<_> = names
            .filter_map(|p| fs::read_to_string(p.join("PG_VERSION")).ok())
            .collect();
        numbers.sort();
        assert_eq!(numbers, ["2", "3", "4"]);
        assert_eq!(fs::read_to_string(made[4].join("PG_VERSION")).unwrap(), "4");
        assert!(stranger.exists());
        fs::create_dir(dir.join("x")).unwrap();
        assert_eq!(
            keep_failed(&server, &dir.join("x"), &is_data).unwrap(),
            None
        );
    }

    #[test]
    fn a_failed_bootstrap_does_not_take_other_files_in_its_wal_directory() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        for part in ["x", "wal"] {
            fs::create_dir(dir.join(part)).unwrap();
        }
        fs::write(dir.join("wal/notes"), "x").unwrap();
        std::os::unix::fs::symlink(dir.join("wal"), dir.join("x/pg_wal")).unwrap();
        keep_failed(&server, &dir.join("x"), &is_data)
            .unwrap()
            .unwrap();
        assert!(dir.join("wal/notes").exists());
    }

    /// Creates a data directory with an external WAL directory and a tablespace. Returns the paths
    /// of PostgreSQL's files in them.
    fn with_externals(dir: &Path, own: &[&str]) -> [PathBuf; 3] {
        let created = [
            "wal/archive_status/000000010000000000000001.done",
            "wal/000000010000000000000001",
            "space/PG_15_1/5/16384",
        ];
        let files = created.iter().chain(own).chain(&["data/PG_VERSION"]);
        for file in files.map(|it| dir.join(it)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "15").unwrap();
        }
        fs::create_dir(dir.join("data/pg_tblspc")).unwrap();
        std::os::unix::fs::symlink(dir.join("wal"), dir.join("data/pg_wal")).unwrap();
        std::os::unix::fs::symlink(dir.join("space"), dir.join("data/pg_tblspc/16400")).unwrap();
        created.map(|it| dir.join(it))
    }

    /// Begins an attempt that is younger than all existing files.
    fn begin_later(server: &Postgres) {
        Attempt::begin(server).unwrap();
        let stamp = fs::File::open(crate::data_dir::attempt::stamp(server)).unwrap();
        let later =
            stamp.metadata().unwrap().modified().unwrap() + std::time::Duration::from_secs(1);
        stamp.set_modified(later).unwrap();
    }

    const NESTED: [&str; 2] = ["wal/archive_status/notes", "space/PG_15_1/5/notes"];

    #[test]
    fn unrecognized_files_in_external_parts_are_moved_out_of_the_way() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        with_externals(&dir, &NESTED);
        remove_externals(&dir.join("data"), None, FIRST).unwrap();
        for part in ["wal", "space"] {
            let files = Tree::read(&dir.join(part), |_| true).unwrap().files;
            let [(path, _)] = &files[..] else {
                panic!("{files:?}")
            };
            assert!(path.ends_with("notes") && path.to_string_lossy().starts_with(".pgherd."));
        }
    }

    #[test]
    fn unrecognized_files_in_external_parts_outlive_their_failed_bootstrap() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let data = dir.join("data");
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        for attempt in 0..FAILED_MAX + 2 {
            Attempt::begin(&server).unwrap();
            with_externals(&dir, if attempt == 0 { &NESTED } else { &[] });
            keep_failed(&server, &data, &is_data).unwrap().unwrap();
        }
        let files = Tree::read(&dir, |_| true).unwrap().files;
        let count = |name: &str| files.iter().filter(|(it, _)| it.ends_with(name)).count();
        assert_eq!((count("notes"), count("16384")), (2, FAILED_MAX));
        assert_eq!(count("000000010000000000000001"), FAILED_MAX);
    }

    #[test]
    fn a_failed_bootstrap_inside_the_data_directory_is_removed_with_its_external_parts() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let data = dir.join("data");
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        Attempt::begin(&server).unwrap();
        with_externals(&dir, &[]);
        let beside = keep_failed(&server, &data, &is_data).unwrap().unwrap();
        // This is its location if the data directory is a mount point.
        let mut kept = kept_copies(&server);
        kept[0].path = data.join(".pgherd.failed.1");
        fs::create_dir(&data).unwrap();
        fs::rename(beside, &kept[0].path).unwrap();
        let list = serde_json::to_string(&kept).unwrap();
        fs::write(server.state.path().join(names::FAILED_COPIES), list).unwrap();
        remove_stray_files(&server);
        let remaining: Vec<_> = kept[0].more.iter().map(|it| it.exists()).collect();
        assert_eq!(remaining, [false; 2]);
    }

    #[test]
    fn external_parts_from_before_the_attempt_are_neither_cleared_nor_moved() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let data = dir.join("data");
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        let older = with_externals(&dir, &[]);
        let unknown = Attempt::latest(&server).unwrap();
        begin_later(&server);
        for attempt in [unknown, Attempt::latest(&server).unwrap()] {
            remove_externals(&data, None, attempt).unwrap();
        }
        keep_failed(&server, &data, &is_data).unwrap().unwrap();
        assert_eq!(older.map(|it| it.exists()), [true; 3]);
    }

    #[test]
    fn a_cluster_that_a_method_has_moved_into_place_is_never_removed() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let data = dir.join("data");
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        fs::create_dir_all(server.staging().join("global")).unwrap();
        fs::write(server.staging().join("global/pg_control"), "").unwrap();
        begin_later(&server);
        crate::data_dir::interrupted::discard_staging(&server).unwrap();
        let files = Tree::read(&dir, |_| true).unwrap().files;
        assert!(files.iter().any(|(it, _)| it.ends_with("pg_control")));
        assert!(!server.staging().exists() && kept_copies(&server).is_empty());
    }

    #[test]
    fn a_failed_bootstrap_leaves_hidden_files_in_place() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        let data = dir.join("data");
        let server = Postgres::open(PostgresOptions::new("a".into(), "s", &data)).unwrap();
        Attempt::begin(&server).unwrap();
        let own = ["data/.walg.json", "wal/.keys/key", "wal/lost+found/#12"];
        let created = ["data/PG_VERSION", "wal/000000010000000000000001"];
        for file in own.iter().chain(&created).map(|it| dir.join(it)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "15").unwrap();
        }
        std::os::unix::fs::symlink(dir.join("wal"), data.join("pg_wal")).unwrap();
        let kept = keep_failed(&server, &data, &is_data).unwrap().unwrap();
        assert_eq!(own.map(|it| dir.join(it).exists()), [true; 3]);
        assert_eq!(created.map(|it| dir.join(it).exists()), [false; 2]);
        assert!(kept.join("pg_wal/000000010000000000000001").exists());
    }

    #[test]
    fn only_own_external_parts_are_removed_with_a_data_directory() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path().to_owned();
        for part in [
            "data/pg_tblspc",
            "wal/others",
            "space/PG_15_1/5",
            "space/PG_14_1",
            "used/PG_15_1",
            "other/pg_tblspc",
        ] {
            fs::create_dir_all(dir.join(part)).unwrap();
        }
        fs::write(dir.join("data/PG_VERSION"), "15\n").unwrap();
        fs::write(dir.join("wal/000000010000000000000001"), "x").unwrap();
        std::os::unix::fs::symlink(dir.join("wal"), dir.join("data/pg_wal")).unwrap();
        std::os::unix::fs::symlink(dir.join("space"), dir.join("data/pg_tblspc/16400")).unwrap();
        fs::write(dir.join("other/PG_VERSION"), "15\n").unwrap();
        for (data, link) in [("data", "16401"), ("other", "16400")] {
            std::os::unix::fs::symlink(
                dir.join("used"),
                dir.join(data).join("pg_tblspc").join(link),
            )
            .unwrap();
        }
        assert_eq!(externals(&dir.join("data")).unwrap().len(), 3);
        let is_there = |name: &str| dir.join(name).exists();

        // After an I/O error it is unknown which parts the other data directory uses.
        let version_file = dir.join("other/PG_VERSION");
        files::make_unreadable(&version_file);
        remove_tree(&dir.join("data"), Some(&dir.join("other")), FIRST).unwrap_err();
        assert!(is_there("used/PG_15_1"));
        fs::remove_file(&version_file).unwrap();
        fs::write(&version_file, "15\n").unwrap();

        remove_tree(&dir.join("data"), Some(&dir.join("other")), FIRST).unwrap();
        for gone in ["data", "wal/000000010000000000000001", "space/PG_15_1"] {
            assert!(!is_there(gone), "{gone}");
        }
        for kept in ["wal/others", "space/PG_14_1", "used/PG_15_1"] {
            assert!(is_there(kept), "{kept}");
        }
    }
}
