//! Maintains the symbolic link through which `restore_command` runs pgherd's segment check. Because
//! of the link, the parameter does not change when pgherd is installed elsewhere; before
//! PostgreSQL 14 a change needs a restart. The link names a path, so it survives a package upgrade.

use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::files;
use pgherd_postmaster::without_deleted;
use pgherd_state_file::names;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::LazyLock;

/// Resolved once, because `/proc/self/exe` follows the running binary when it is renamed.
static OWN_BINARY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::current_exe().ok().map(without_deleted));

pub(crate) fn path(server: &Postgres) -> PathBuf {
    server.state.path().join(names::SEGMENT_CHECK)
}

/// Points the link at the pgherd binary, atomically.
pub(crate) fn update(server: &Postgres) -> Outcome<()> {
    let link = path(server);
    let what = || format!("link {} to the pgherd binary", link.display());
    let configured = server.options.segment_check_binary.as_ref();
    let binary = configured.or(OWN_BINARY.as_ref());
    let binary = binary.ok_or("/proc/self/exe is unreadable").tried(what)?;
    if fs::read_link(&link).is_ok_and(|target| target == *binary) {
        return Ok(());
    }
    let temporary = link.with_extension("new");
    let _ = files::remove(&temporary);
    symlink(binary, &temporary)
        .and_then(|()| fs::rename(&temporary, &link))
        .tried(what)
}
