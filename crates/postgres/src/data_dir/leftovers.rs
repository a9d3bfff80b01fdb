//! Repairs what a restore tool or a power failure leaves in a data directory, if it prevents
//! PostgreSQL from starting and the repair cannot hide a loss of data.

use crate::server::Postgres;
use crate::server::file_modes::{GROUP_DIRECTORY, PRIVATE_DIRECTORY, directory_mode};
use crate::server::{files, slot_barrier};
use pgherd_postmaster::server_processes;
use std::fmt::Display;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::Path;

/// PostgreSQL rejects a data directory with any of these permissions.
const FORBIDDEN_MODE: u32 = 0o027;
/// PostgreSQL needs these directories, but discards or can rebuild their contents.
const TRANSIENT: [&str; 7] = [
    "pg_dynshmem",
    "pg_notify",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
];
/// These directories are often empty, and some backup tools omit empty directories. Their absence
/// from anything but a freshly restored backup means that data was deleted.
const OFTEN_EMPTY: [&str; 7] = [
    "pg_commit_ts",
    "pg_logical",
    "pg_logical/mappings",
    "pg_logical/snapshots",
    "pg_replslot",
    "pg_tblspc",
    "pg_twophase",
];

/// Called before a server is started. A failure is only logged, because PostgreSQL reports what
/// still prevents its start.
pub(crate) fn repair(server: &Postgres) {
    let dir = &server.options.data_dir;
    if !dir.join("PG_VERSION").exists() {
        return;
    }
    slot_barrier::lower_all(server);
    correct_mode(dir);
    protect_private_key(server, dir);
    create_missing_directories(dir, server.options.run_as);
    remove_unreadable_lock_file(dir);
}

fn report(what: &str, result: Result<(), impl Display>) {
    match result {
        Ok(()) => log::warn!("repairing the data directory: {what}"),
        Err(e) => log::warn!("could not repair the data directory by {what}: {e}"),
    }
}

fn mode_of(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|found| found.mode() & 0o777)
}

fn change_mode(path: &Path, from: u32, to: u32) {
    let what = format!(
        "changing the mode of {} from {from:04o} to {to:04o}",
        path.display()
    );
    report(&what, fs::set_permissions(path, Permissions::from_mode(to)));
}

/// Group access is kept only if the files show that the cluster was initialized with it.
fn correct_mode(dir: &Path) {
    let Some(mode) = mode_of(dir).filter(|mode| mode & FORBIDDEN_MODE != 0) else {
        return;
    };
    let wanted = match mode_of(&dir.join("PG_VERSION")) {
        Some(0o640) => GROUP_DIRECTORY,
        _ => PRIVATE_DIRECTORY,
    };
    change_mode(dir, mode, wanted);
}

/// A key outside the data directory, or behind a link, may be shared with other services.
fn protect_private_key(server: &Postgres, dir: &Path) {
    let config = server.config();
    let name = config.parameters.get("ssl_key_file");
    let key = dir.join(name.map_or("server.key", String::as_str));
    let is_own_file =
        key.parent() == Some(dir) && key.symlink_metadata().is_ok_and(|found| found.is_file());
    if let Some(mode) = mode_of(&key).filter(|mode| is_own_file && mode & 0o007 != 0) {
        change_mode(&key, mode, 0o600);
    }
}

fn create_missing_directories(dir: &Path, owner: Option<(u32, u32)>) {
    let is_restored = dir.join("backup_label").exists();
    let often_empty = OFTEN_EMPTY.into_iter().filter(|_| is_restored);
    for name in TRANSIENT.into_iter().chain(often_empty) {
        let path = dir.join(name);
        if path.symlink_metadata().is_ok() {
            continue;
        }
        let created = DirBuilder::new().mode(directory_mode(dir)).create(&path);
        let (uid, gid) = owner.unzip();
        report(
            &format!("creating the missing directory {}", path.display()),
            created.and_then(|()| chown(&path, uid, gid)),
        );
    }
}

/// After a power failure `postmaster.pid` may be empty or filled with zeros. A starting server has
/// an empty file, too, so the processes are listed after the file is read.
fn remove_unreadable_lock_file(dir: &Path) {
    let path = dir.join("postmaster.pid");
    let has_no_pid = fs::read(&path).is_ok_and(|content| {
        let text = String::from_utf8_lossy(&content);
        let first_line = text.lines().next().unwrap_or_default();
        first_line.trim().parse::<i32>().unwrap_or(0) == 0
    });
    if has_no_pid && server_processes(dir).is_empty() {
        report(
            &format!("removing {}, which names no process", path.display()),
            files::remove(&path),
        );
    }
}
