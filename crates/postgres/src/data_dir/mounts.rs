//! Finds volumes that are mounted inside a data directory. Such a volume would move away with the
//! replaced directory, and hide the new files after the next reboot.

use crate::data_dir::outside::externals;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::control_data::is_data;
use crate::settings::paths::{is_fixed, mounts_within};
use pgherd_types::bail;
use std::fs;
use std::path::PathBuf;

/// Fails if the data directory or one of its tablespaces cannot be replaced because of a mount.
pub fn require_none(server: &Postgres) -> Outcome<()> {
    let Some(mount) = find(server)?.into_iter().next() else {
        return Ok(());
    };
    bail!(
        "{} is a mount point, so the directory that contains it cannot be replaced",
        mount.display(),
        hint = "stop pgherd on this member and mount the volume outside the data directory; for \
                WAL, make pg_wal a symbolic link to it"
    )
}

/// Like `require_none`, but permits and returns a volume on `pg_wal`.
pub(crate) fn wal_volume(server: &Postgres) -> Outcome<Option<PathBuf>> {
    let (wal, mounts) = (server.real_data_dir().join("pg_wal"), find(server)?);
    match mounts.iter().all(|it| *it == wal) {
        true => Ok(mounts.into_iter().next()),
        false => require_none(server).map(|()| None),
    }
}

fn find(server: &Postgres) -> Outcome<Vec<PathBuf>> {
    let dir = server.real_data_dir();
    let mut mounts = mounts_within(&dir);
    // Hidden entries stay where they are in a directory that cannot be renamed.
    mounts.retain(|mount| {
        let entry = mount.iter().nth(dir.iter().count());
        entry.is_some_and(|name| is_data(name) || !is_fixed(&dir))
    });
    for tablespace in externals(&dir)?.iter().filter(|it| !it.is_wal()) {
        mounts.extend(
            fs::canonicalize(&tablespace.place)
                .iter()
                .flat_map(|it| mounts_within(it)),
        );
    }
    Ok(mounts)
}
