//! Tests whether pgherd can write the files that it needs to start PostgreSQL.

use crate::config_files::config_paths::ConfigPaths;
use crate::server::Postgres;
use crate::server::state_dir::agent_pid;
use crate::settings::access_file::AccessFile;
use crate::settings::paths::{is_mount_point, is_read_only_for, uncreatable_reason};
use pgherd_postmaster::find_postmaster;
use pgherd_state_file::StateFile;
use pgherd_types::{Error, err};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use std::io::{self, ErrorKind};
use std::path::Path;

const READ_ONLY_HINT: &str =
    "mount it read-write, or add it to ReadWritePaths= if the systemd unit is sandboxed";
/// Base backups and pg_rewind skip files with the prefix `pgsql_tmp`.
const PROBE_NAME: &str = "pgsql_tmp.pgherd";

/// Why the agent of this state directory cannot write in `dir`. Writes nothing. A running agent may
/// have other mounts than this process, as it does in a sandboxed systemd unit.
pub fn unwritable_reason(dir: &Path, state_dir: &Path) -> Option<Error> {
    let is_read_only = agent_pid(state_dir)
        .and_then(|pid| is_read_only_for(pid, dir))
        .unwrap_or_else(|| access(dir, Access::WRITE_OK) == Err(Errno::ROFS));
    if is_read_only {
        return Some(err!(
            "{} is read-only for the agent",
            dir.display(),
            hint = "{READ_ONLY_HINT}"
        ));
    }
    uncreatable_reason(dir)
}

/// Why the next start would fail to write a file. Writes temporary files, because permissions do
/// not show a full disk or a security policy.
pub(crate) fn refusal(server: &Postgres) -> Option<Error> {
    let dir = &server.options.data_dir;
    // Without a server there is no restart to refuse, and a clone or rewind may own the directory.
    find_postmaster(dir)?;
    let (paths, config) = (ConfigPaths::of(server), server.config());
    let access_files = AccessFile::ALL
        .into_iter()
        .filter(|file| file.is_managed(&paths, &config))
        .map(|file| file.path(&paths));
    let failure = |name: &Path, e: io::Error| {
        let hint = (e.kind() == ErrorKind::ReadOnlyFilesystem).then_some(READ_ONLY_HINT);
        err!("could not write {}", name.display(), source = e).with_hints(hint)
    };
    let mut files = [paths.main()].into_iter().chain(access_files);
    let in_directory = |dir: &Path| probe(&dir.join(PROBE_NAME)).err().map(|e| failure(dir, e));
    files
        .find_map(|file| probe(&file).err().map(|e| failure(&file, e)))
        .or_else(|| in_directory(dir))
        .or_else(|| in_directory(server.state.path()))
        .or_else(|| {
            config
                .socket_directories(dir)
                .find_map(|sockets| uncreatable_reason(&sockets))
        })
}

fn probe(file: &Path) -> io::Result<()> {
    // A file that is immutable or mounted on its own cannot be replaced.
    if access(file, Access::WRITE_OK) == Err(Errno::PERM) {
        return Err(Errno::PERM.into());
    }
    if is_mount_point(file) {
        return Err(io::Error::other("the file is a mount point"));
    }
    StateFile::unsynced(file).private(None).probe()
}
