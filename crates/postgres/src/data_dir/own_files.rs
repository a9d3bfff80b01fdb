//! Preserves a member's own files when a clone, `pg_rewind` or a major upgrade replaces the contents
//! of its data directory. Only recognized files and duplicates are removed.
//!
//! - A top-level entry that the new directory lacks is moved there, and so is a configuration file.
//! - The member's certificates and private keys replace those of the source.
//! - Any other file stays in the replaced directory, and a warning names it. The source's version
//!   is used, because the files of an extension must match the data.

use crate::config_files::config_paths::{ConfigPaths, is_generated};
use crate::data_dir::moving::{copy_file, flush_parent, is_for_wal};
use crate::data_dir::outside::links;
use crate::data_dir::removal::{remove_if, remove_plainly, remove_server_files};
use crate::data_dir::replaced_data::free_name;
use crate::process::error::{Outcome, Tried};
use crate::server::control_data::{is_empty, major_version};
use crate::server::entries::{Entry, is_server_file};
use crate::server::log_files::is_server_log;
use crate::server::state_dir::{make_parents, set_owner, write_private};
use crate::server::tree::{Selection, Tree};
use crate::server::{Postgres, files};
use crate::settings::paths::INSIDE;
use pgherd_state_file::names;
use pgherd_types::{bail, log_warning};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, FileType};
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Larger files are moved out of the way of `pg_rewind` instead of being copied. Smaller ones may be
/// needed for its connection.
const COPIED_BYTES_MAX: u64 = 16 << 20;
/// The state directory may also hold the managed store.
const SPARE_BYTES: u64 = 256 << 20;
/// The part of a file that is read to determine its type. A certificate may follow its description.
const HEAD_BYTES: u64 = 16 << 10;

/// Removes the former contents of `place`, which is a data directory, a WAL directory or the
/// version-specific directory of a tablespace. A failure is only logged.
pub(crate) fn retire(server: &Postgres, replaced: &Path, place: &Path) {
    let name = replaced.file_name().unwrap_or_default().to_string_lossy();
    let is_tablespace = name.starts_with(INSIDE) && replaced.parent() == place.parent();
    let kept = if is_for_wal(replaced) {
        remove_server_files(replaced, Path::new("pg_wal"))
    } else if is_tablespace {
        remove_server_files(replaced, Path::new("base"))
    } else {
        merge(server, replaced, place)
    };
    match kept {
        Ok(kept) => report(replaced, &kept),
        Err(e) => log_warning!(
            "could not remove the replaced directory {}: {e}",
            replaced.display(),
            hint = "move your own files out of it, and remove it"
        ),
    }
}

/// Like `retire`, if `place` has been in use. It has received the member's certificates and keys,
/// so those that differ have been renewed since.
pub(crate) fn retire_outdated(server: &Postgres, replaced: &Path, place: &Path) -> Outcome<()> {
    for (path, _) in Tree::read(replaced, |it| Entry::of(it.as_os_str()) == Entry::Other)?.files {
        if is_credential(&replaced.join(&path)) && is_credential(&place.join(&path)) {
            files::remove(&replaced.join(path))?;
        }
    }
    retire(server, replaced, place);
    Ok(())
}

fn report(dir: &Path, kept: &[PathBuf]) {
    if let Some(first) = kept.first() {
        log_warning!(
            "kept {} files of the previous data directory in {}, for example {}; pgherd does not \
             recognize them, and the current data directory has other versions or none",
            kept.len(),
            dir.display(),
            first.display(),
            hint = "remove the directory if they are not needed"
        );
    }
}

/// The files in PostgreSQL's own directories that PostgreSQL has not created, and symbolic links
/// other than those to the WAL and tablespaces. The paths are relative.
pub fn foreign_files(dir: &Path) -> Outcome<Vec<(PathBuf, FileType)>> {
    let is_data = |entry: &Path| Entry::of(entry.as_os_str()) == Entry::Data;
    let mut found = Tree::read(dir, is_data)?.files;
    found.retain(|(path, kind)| {
        let may_be_link = path == Path::new("pg_wal") || path.starts_with("pg_tblspc");
        !is_server_file(path) || (kind.is_symlink() && !may_be_link)
    });
    Ok(found)
}

fn saved_dir(server: &Postgres) -> PathBuf {
    server.state.path().join(names::OWN_FILES_DIR)
}

/// Saves the files in the state directory before `pg_rewind`, a delta restore or the removal of the
/// data directory, also those in an external WAL directory and in the tablespaces.
pub(crate) fn save(server: &Postgres) -> Outcome<()> {
    let (dir, saved) = (server.real_data_dir(), saved_dir(server));
    if files::exists(&saved)? && is_empty(&dir).tried(|| format!("read {}", dir.display()))? {
        return Ok(());
    }
    keep_changed_credentials(server)?;
    restore(server)?;
    let tree = Tree::read(&dir, |_| true)?;
    // This preserves empty directories, and the modes of the others.
    let is_own = |path: &&PathBuf| path.iter().next().map(Entry::of) == Some(Entry::Other);
    for path in tree.directories.iter().filter(is_own) {
        let (mode, copy) = (
            files::metadata(&dir.join(path))?.map_or(0, |it| it.mode()),
            saved.join(path),
        );
        let created = DirBuilder::new()
            .recursive(true)
            .mode(mode | 0o700)
            .create(&copy);
        created.tried(|| format!("create {}", copy.display()))?;
        set_owner(&copy, server.options.run_as)?;
    }
    let mut found = tree.files;
    for (link, target) in links(&dir)? {
        let is_other_cluster = |name: &Path| is_other_version(&dir, name);
        let external = Tree::read(&target, |it| !is_other_cluster(it))?.files;
        found.extend(
            external
                .into_iter()
                .map(|(path, kind)| (link.join(path), kind)),
        );
    }
    for (path, kind) in found {
        let (from, to) = (dir.join(&path), saved.join(&path));
        if !(kind.is_file() || kind.is_symlink()) || is_replaceable(server, &dir, &path) {
            continue;
        }
        make_parents(&to, server.options.run_as)?;
        // A copy would have another owner, and may be impossible.
        let owner = files::metadata(&dir)?.map(|it| it.uid());
        let metadata = from.symlink_metadata().ok();
        let is_large = metadata
            .as_ref()
            .is_some_and(|it| it.len() > COPIED_BYTES_MAX);
        let is_moved = is_large || metadata.is_some_and(|it| Some(it.uid()) != owner);
        let transfer = if is_moved { move_file } else { copy_file };
        transfer(server, &from, &to)
            .map_err(|e| e.with_context("a file that would be destroyed must be saved first"))?;
        if is_moved && !is_large {
            // The connection of `pg_rewind` may need it. An unreadable file is not needed.
            let _ = copy_file(server, &to, &from);
        }
    }
    Ok(())
}

/// Saves a file of another server as if it were this member's, unless the member has its own.
pub(crate) fn inherit(server: &Postgres, name: &OsStr, content: &[u8]) -> Outcome<()> {
    let path = saved_dir(server).join(name);
    if files::entry_exists(&path)? {
        return Ok(());
    }
    make_parents(&path, server.options.run_as)?;
    write_private(&path, content, server.options.run_as)
}

/// Like `save`, with the server logs, which explain a crash and show the target of a restore.
pub fn save_with_logs(server: &Postgres) -> Outcome<()> {
    save(server)?;
    save_logs(server)
}

/// Begins with the newest log, and stops before the copies could fill the state directory's volume.
fn save_logs(server: &Postgres) -> Outcome<()> {
    let (dir, config, state) = (server.real_data_dir(), server.config(), server.state.path());
    let mut logs = Vec::new();
    for (path, kind) in Tree::read(&dir, |it| Entry::of(it.as_os_str()) == Entry::Other)?.files {
        if kind.is_file() && is_server_log(&config.parameters, &path) {
            let metadata = files::metadata(&dir.join(&path))?;
            logs.extend(metadata.map(|log| (log.mtime(), log.len(), path)));
        }
    }
    logs.sort_unstable();
    for (_, bytes, path) in logs.into_iter().rev() {
        let (from, to) = (dir.join(&path), saved_dir(server).join(&path));
        make_parents(&to, server.options.run_as)?;
        if fs::rename(&from, &to).is_ok() {
            flush_parent(&to)?;
        } else if (server.options.free_bytes)(state).is_ok_and(|free| free < bytes + SPARE_BYTES) {
            log::warn!(
                "not keeping {} and the older server logs: {} has too little free space",
                from.display(),
                state.display()
            );
            break;
        } else {
            copy_file(server, &from, &to)?;
        }
    }
    Ok(())
}

/// Preserves the unrecognized files among the selected entries of the data directory, which are
/// about to be removed. They do not return.
pub(crate) fn set_aside(server: &Postgres, selects: Selection<'_>) -> Outcome<()> {
    let (dir, aside) = (server.real_data_dir(), free_name(&saved_dir(server), "old"));
    let mut kept = Vec::new();
    for (path, kind) in Tree::read(&dir, |it| selects(it.as_os_str()))?.files {
        if (kind.is_file() || kind.is_symlink()) && !is_replaceable(server, &dir, &path) {
            make_parents(&aside.join(&path), server.options.run_as)?;
            move_file(server, &dir.join(&path), &aside.join(&path))?;
            kept.push(path);
        }
    }
    report(&aside, &kept);
    Ok(())
}

/// Is this the name of another version's directory in a tablespace of the data directory `dir`?
fn is_other_version(dir: &Path, name: &Path) -> bool {
    let own = format!("PG_{}_", major_version(dir).unwrap_or(0));
    let name = name.to_string_lossy();
    let versions = name.strip_prefix("PG_").and_then(|it| it.split_once('_'));
    let is_number = |text: &str| text.split('.').all(|it| it.parse::<u32>().is_ok());
    versions.is_some_and(|(major, catalog)| is_number(major) && is_number(catalog))
        && !name.starts_with(&own)
}

/// Fails if `pg_rewind` would delete the data of another cluster, which may be running.
pub(crate) fn require_unshared_tablespaces(dir: &Path) -> Outcome<()> {
    for (_, target) in links(dir)? {
        let mut entries = files::entries(&target)?.into_iter();
        if let Some(other) = entries.find(|it| is_other_version(dir, it.file_name().as_ref())) {
            bail!(
                "pg_rewind would delete {}, which belongs to another cluster",
                other.path().display(),
                hint = "remove it if no cluster uses it, or run pgherd reinit"
            );
        }
    }
    Ok(())
}

/// Called before another attempt. An operator may have replaced a certificate or a key since an
/// earlier attempt saved it. That cannot be distinguished from a restored one, so it is set aside
/// before the saved file returns.
pub(crate) fn keep_changed_credentials(server: &Postgres) -> Outcome<()> {
    let (dir, saved) = (server.real_data_dir(), saved_dir(server));
    let (aside, mut kept) = (free_name(&saved, "old"), Vec::new());
    let earlier = files::entries(server.state.path())?;
    for (path, _) in Tree::read(&saved, |_| true)?.files {
        let current = dir.join(&path);
        let has_copy = || {
            earlier
                .iter()
                .any(|it| is_duplicate(&current, &it.path().join(&path)))
        };
        if is_credential(&current) && !has_copy() {
            make_parents(&aside.join(&path), server.options.run_as)?;
            copy_file(server, &current, &aside.join(&path))?;
            kept.push(path);
        }
    }
    report(&aside, &kept);
    Ok(())
}

fn saved_links(server: &Postgres) -> Outcome<Vec<PathBuf>> {
    let saved = Tree::read(&saved_dir(server), |it| {
        Entry::of(it.as_os_str()) == Entry::Other
    })?;
    let links = saved
        .files
        .into_iter()
        .filter(|(_, kind)| kind.is_symlink());
    Ok(links.map(|(path, _)| path).collect())
}

/// `pg_rewind` sees a link on its source as a file or a directory, and fails if the local entry is
/// a link. Each saved link is therefore replaced by a copy of what the connection may need.
pub(crate) fn save_for_rewind(server: &Postgres) -> Outcome<()> {
    keep_changed_credentials(server)?;
    restore_after_rewind(server)?;
    save_with_logs(server)?;
    let dir = server.real_data_dir();
    for link in saved_links(server)?.iter().map(|it| dir.join(it)) {
        let target = fs::canonicalize(&link).unwrap_or_default();
        let mut copies = Vec::from_iter(
            files::readable_entries(&target).map(|it| (it.path(), link.join(it.file_name()))),
        );
        files::remove(&link)?;
        if target.is_dir() {
            make_parents(&link.join("x"), server.options.run_as)?;
        }
        copies.push((target, link));
        for (from, to) in copies {
            let is_needed = is_credential(&from)
                || to.extension().is_some_and(|it| it == "conf" || it == "crl");
            if is_needed && let Ok(from) = fs::canonicalize(from) {
                copy_file(server, &from, &to)?;
            }
        }
    }
    Ok(())
}

/// Like `restore`, for the links that `save_for_rewind` has replaced too.
pub(crate) fn restore_after_rewind(server: &Postgres) -> Outcome<()> {
    restore_links(server)?;
    restore(server)
}

/// A directory in the place of a saved link contains only copies, which may fill the disk.
pub(crate) fn restore_links(server: &Postgres) -> Outcome<()> {
    let dir = server.real_data_dir();
    // A link would make an empty data directory look used.
    if major_version(&dir).is_none() {
        return Ok(());
    }
    for link in saved_links(server)?
        .iter()
        .filter(|it| !is_behind_link(&dir, it))
    {
        let place = dir.join(link);
        if place.is_dir() && !place.is_symlink() {
            remove_plainly(&place)?;
        }
        make_parents(&place, server.options.run_as)?;
        move_file(server, &saved_dir(server).join(link), &place)?;
    }
    Ok(())
}

/// Returns the saved files, if any, to the data directory.
pub fn restore(server: &Postgres) -> Outcome<()> {
    let (dir, saved) = (server.real_data_dir(), saved_dir(server));
    for link in saved_links(server)? {
        if dir.join(&link).is_file() && !is_behind_link(&dir, &link) {
            move_file(server, &saved.join(&link), &dir.join(&link))?;
        }
    }
    let kept = merge(server, &saved, &dir)?;
    if !kept.is_empty() {
        let to = free_name(&saved, "old");
        fs::rename(&saved, &to).tried(|| format!("rename {}", saved.display()))?;
        report(&to, &kept);
    }
    Ok(())
}

/// Like `restore`, after a backup was restored. The member's configuration files and links replace
/// those of the backup, and the files that the backup lacks return to their places.
pub(crate) fn restore_with_configuration(server: &Postgres) -> Outcome<()> {
    let (dir, saved) = (server.real_data_dir(), saved_dir(server));
    for (path, kind) in Tree::read(&saved, |it| Entry::of(it.as_os_str()) == Entry::Other)?.files {
        let restored = dir.join(&path);
        let takes_precedence = kind.is_symlink() || path.extension().is_some_and(|it| it == "conf");
        let is_wanted = takes_precedence || !files::entry_exists(&restored)?;
        if is_wanted && restored.parent().is_some_and(Path::is_dir) && !is_behind_link(&dir, &path)
        {
            // pgBackRest restores a linked directory as a copy.
            if kind.is_symlink() && restored.is_dir() {
                remove_plainly(&restored)?;
            }
            move_file(server, &saved.join(&path), &restored)?;
        }
    }
    restore(server)
}

/// Applies the rules to the former contents of a data directory. Returns the files that remain.
fn merge(server: &Postgres, old: &Path, new: &Path) -> Outcome<Vec<PathBuf>> {
    // A failed delta restore may have left a data directory without `PG_VERSION`.
    let has_successor = !is_empty(new).tried(|| format!("read {}", new.display()))?;
    let (externals, mut missing) = (links(new)?, Vec::new());
    for name in files::entries(old)?.iter().map(|it| it.file_name()) {
        let is_own = Entry::of(&name) == Entry::Other && !is_signal(&old.join(&name));
        // After a rewind, the saved files may be on another volume, and are then copied below.
        if has_successor
            && is_own
            && !files::entry_exists(&new.join(&name))?
            && fs::rename(old.join(&name), new.join(&name)).is_err()
        {
            missing.push(name);
        }
    }
    let saved = saved_dir(server);
    // Links are resolved before their targets are moved.
    let own = Tree::read(old, |it| Entry::of(it.as_os_str()) == Entry::Other)?.files;
    let own = own.into_iter().map(|(path, _)| path);
    let credentials: BTreeSet<_> = own.filter(|it| is_credential(&old.join(it))).collect();
    remove_if(old, |path| {
        let (from, to) = (old.join(path), new.join(path));
        let is_saved = || old != saved && is_duplicate(&from, &saved.join(path));
        let is_saved_log = old == saved && is_server_log(&server.config().parameters, path);
        if (is_replaceable(server, old, path) && !is_saved_log)
            || is_duplicate(&from, &to)
            || is_saved()
        {
            return Ok(true);
        }
        let top = path.iter().next().unwrap_or_default();
        let is_configuration = path.extension().is_some_and(|it| it == "conf");
        let is_missing = !files::entry_exists(&to)?;
        let is_carried_over = has_successor
            && match Entry::of(top) {
                Entry::Other => {
                    let is_wanted = missing.iter().any(|name| name == top)
                        || credentials.contains(path)
                        || is_saved_log
                        || (is_configuration && is_missing);
                    is_wanted && !is_behind_link(new, path)
                }
                // It was saved from an external WAL directory or a tablespace.
                Entry::Data => {
                    let version = path.iter().nth(2).unwrap_or_default();
                    is_missing
                        && !is_other_version(new, version.as_ref())
                        && externals.iter().any(|(link, _)| path.starts_with(link))
                }
                Entry::Runtime => false,
            };
        let carry_over = || {
            make_parents(&to, server.options.run_as)
                .and_then(|()| move_file(server, &from, &to))
                .inspect_err(|e| log_warning!("{e}", hint = "copy the file manually"))
        };
        Ok(is_carried_over && carry_over().is_ok())
    })
}

/// `promote` or `logrotate`, which may also be the name of a user's directory.
pub fn is_signal(path: &Path) -> bool {
    path.is_file()
        && path
            .file_name()
            .is_some_and(|it| is_server_file(it.as_ref()))
}

/// Is this one of PostgreSQL's files, a server log, or a file that pgherd generates?
fn is_replaceable(server: &Postgres, dir: &Path, path: &Path) -> bool {
    // An operator's copy of a generated file has the same header.
    let is_written_by_pgherd = |file: &PathBuf| {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        path == Path::new(&format!("{name}.backup"))
            || (path == Path::new(&*name) && is_generated(&head(&dir.join(path))))
    };
    is_server_file(path)
        || is_server_log(&server.config().parameters, path)
        || path == Path::new("patroni.dynamic.json")
        || ConfigPaths::of(server)
            .files()
            .iter()
            .any(is_written_by_pgherd)
}

/// A certificate or a private key in PEM format.
fn is_credential(path: &Path) -> bool {
    String::from_utf8_lossy(&head(path)).lines().any(|line| {
        line.starts_with("-----BEGIN ")
            && (line.contains("CERTIFICATE") || line.contains("PRIVATE KEY"))
    })
}

/// The beginning of a regular file; empty for anything else.
fn head(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    if path.is_file()
        && let Ok(file) = File::open(path)
    {
        let _ = file.take(HEAD_BYTES).read_to_end(&mut bytes);
    }
    bytes
}

/// Writing to such a path would change files outside the directory.
fn is_behind_link(dir: &Path, path: &Path) -> bool {
    let parents = path.ancestors().skip(1);
    parents
        .filter(|it| !it.as_os_str().is_empty())
        .any(|it| dir.join(it).is_symlink())
}

fn is_duplicate(one: &Path, other: &Path) -> bool {
    let (Ok(first), Ok(second)) = (one.symlink_metadata(), other.symlink_metadata()) else {
        return false;
    };
    if first.is_symlink() {
        return fs::read_link(one).is_ok_and(|it| fs::read_link(other).is_ok_and(|to| it == to));
    }
    let is_comparable = first.is_file() && second.is_file() && first.len() == second.len();
    (first.dev(), first.ino()) == (second.dev(), second.ino())
        || (is_comparable && has_same_content(one, other).unwrap_or(false))
}

/// The files must have the same size.
fn has_same_content(one: &Path, other: &Path) -> io::Result<bool> {
    let (mut one, mut other) = (BufReader::new(File::open(one)?), File::open(other)?);
    loop {
        let chunk = one.fill_buf()?;
        let mut counterpart = vec![0; chunk.len()];
        other.read_exact(&mut counterpart)?;
        if chunk.is_empty() || chunk != counterpart {
            return Ok(chunk.is_empty());
        }
        one.consume(counterpart.len());
    }
}

fn move_file(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    match fs::rename(from, to) {
        Err(e)
            if matches!(
                e.kind(),
                ErrorKind::CrossesDevices | ErrorKind::PermissionDenied
            ) =>
        {
            copy_file(server, from, to)
        }
        renamed => renamed
            .tried(|| format!("move {} to {}", from.display(), to.display()))
            .and_then(|()| flush_parent(to)),
    }
}

#[cfg(test)]
mod tests;
