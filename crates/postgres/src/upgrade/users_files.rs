//! Takes over what is in the old data directory but does not belong to PostgreSQL's data:
//! configuration files, certificates and logs. Each member keeps its own.

use super::places::{Places, create_dir};
use crate::process::error::{Outcome, Tried};
use crate::server::state_dir::set_owner;
use crate::server::{Postgres, files};
use crate::settings::paths::INSIDE;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

/// The beginnings of the names of files that describe one server or one backup.
const NOT_TAKEN_OVER: [&str; 10] = [
    "postmaster.",
    "backup_label",
    "backup_manifest",
    "tablespace_map",
    "current_logfiles",
    "standby.signal",
    "recovery.signal",
    "pg_upgrade_output.d",
    "lost+found",
    INSIDE,
];

/// Whether this entry of a data directory contains PostgreSQL's data.
pub(super) fn is_cluster_data(name: &str) -> bool {
    ["PG_VERSION", "base", "global"].contains(&name)
        || (name.starts_with("pg_") && !name.contains('.') && name != "pg_log")
}

fn is_users(name: &str) -> bool {
    !is_cluster_data(name) && !NOT_TAKEN_OVER.iter().any(|it| name.starts_with(it))
}

/// Replaces the configuration files that `initdb` wrote.
pub(super) fn take_over(server: &Postgres, places: &Places) -> Outcome<()> {
    let users = |dir: &Path| {
        Ok::<_, crate::OperationError>(
            files::entries(dir)?
                .into_iter()
                .filter(|it| is_users(&it.file_name().to_string_lossy())),
        )
    };
    for entry in
        users(&places.new)?.filter(|it| it.path().extension().is_some_and(|it| it == "conf"))
    {
        fs::remove_file(entry.path()).tried(|| format!("remove {}", entry.path().display()))?;
    }
    for entry in users(&places.old)? {
        duplicate(server, &entry.path(), &places.new.join(entry.file_name()))?;
    }
    Ok(())
}

/// Files are linked, because logs can be large. PostgreSQL and pgherd replace a configuration file
/// instead of changing it.
fn duplicate(server: &Postgres, from: &Path, to: &Path) -> Outcome<()> {
    let what = || format!("take over {} into the new data directory", from.display());
    let metadata = from.symlink_metadata().tried(what)?;
    if metadata.is_symlink() {
        fs::read_link(from)
            .and_then(|target| symlink(target, to))
            .tried(what)
    } else if metadata.is_dir() {
        create_dir(server, to, metadata.permissions().mode())?;
        files::entries(from)?
            .iter()
            .try_for_each(|it| duplicate(server, &it.path(), &to.join(it.file_name())))
    } else if !metadata.is_file() {
        Ok(())
    } else {
        // Linux refuses a link to a file of another user, such as a key that belongs to root.
        match fs::hard_link(from, to) {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                fs::copy(from, to).tried(what)?;
                fs::set_permissions(to, fs::Permissions::from_mode(0o600)).tried(what)?;
                set_owner(to, server.options.run_as)
            }
            linked => linked.tried(what),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_postgresql_are_left_behind() {
        for name in [
            "postgresql.auto.conf",
            "pg_hba.conf.backup",
            "pg_log",
            "log",
            "server.key",
            "pg_server.crt",
            "base.conf",
            "global_ca.pem",
            ".pgpass",
        ] {
            assert!(is_users(name), "{name}");
        }
        for name in [
            "base",
            "global",
            "pg_wal",
            "PG_VERSION",
            "postmaster.opts",
            "backup_label.old",
            "standby.signal",
            ".pgherd.upgrade",
            "pg_upgrade_output.d",
        ] {
            assert!(!is_users(name), "{name}");
        }
    }
}
