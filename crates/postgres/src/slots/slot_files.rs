//! Writes the state of a slot below `pg_replslot` as PostgreSQL does: under a temporary name,
//! flushed, then renamed. PostgreSQL must be stopped.

use crate::data_dir::removal::remove_entry;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::file_modes::{directory_mode, file_mode};
use crate::server::files;
use crate::server::state_dir::set_owner;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Writes the slot and replaces an existing one of this name.
pub(crate) fn write_slot(server: &Postgres, name: &str, state: &[u8]) -> Outcome<()> {
    let all = server.options.data_dir.join("pg_replslot");
    let (path, temporary) = (all.join(name), all.join(format!("{name}.tmp")));
    let dir_mode = directory_mode(&server.options.data_dir);
    let owner = server.options.run_as;
    remove_entry(&temporary)?;
    let shown = temporary.display().to_string();
    DirBuilder::new()
        .mode(dir_mode)
        .create(&temporary)
        .tried(|| format!("create {shown}"))?;
    set_owner(&temporary, owner)?;
    create(server, &temporary.join("state"), state)?;
    flush(&temporary)?;
    remove_entry(&path)?;
    fs::rename(&temporary, &path).tried(|| format!("rename {shown}"))?;
    flush(&path)?;
    flush(&all)
}

/// Writes a file atomically. The server may be running.
pub(crate) fn write_file(server: &Postgres, path: &Path, content: &[u8]) -> Outcome<()> {
    let temporary = path.with_extension("snap.pgherd.tmp");
    files::remove(&temporary)?;
    create(server, &temporary, content)?;
    fs::rename(&temporary, path).tried(|| format!("rename {}", temporary.display()))?;
    path.parent().map_or(Ok(()), flush)
}

/// Writes a file with the owner and the permissions that PostgreSQL would use.
fn create(server: &Postgres, path: &Path, content: &[u8]) -> Outcome<()> {
    let mode = file_mode(&server.options.data_dir);
    let write = || -> std::io::Result<()> {
        let mut file = OpenOptions::new()
            .create_new(true)
            .write(true)
            .mode(mode)
            .open(path)?;
        file.write_all(content)?;
        file.sync_all()
    };
    write().tried(|| format!("write {}", path.display()))?;
    set_owner(path, server.options.run_as)
}

/// Is there a slot of this name? True after an I/O error, so that the slot is not replaced.
pub(crate) fn slot_exists(server: &Postgres, name: &str) -> bool {
    server
        .options
        .data_dir
        .join("pg_replslot")
        .join(name)
        .try_exists()
        .unwrap_or(true)
}

fn flush(directory: &Path) -> Outcome<()> {
    File::open(directory)
        .and_then(|dir| dir.sync_all())
        .tried(|| format!("flush {}", directory.display()))
}
