//! Manages the state directory, for files that must not be in the data directory. These are the
//! lock, the marker of an operation in progress, the server's log and password files. It is next to
//! the data directory, or below the home directory if that is not possible, or at the configured
//! path.

use crate::process::error::{Outcome, Tried};
use crate::settings::options::PostgresOptions;
use crate::settings::paths::{is_writable, state_dir};
use pgherd_state_file::{StateFile, names};
use pgherd_types::{Error, Result, ResultExt, log_warning};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// This directory in the home directory contains state directories, each at the path of its data
/// directory.
const AT_HOME: &str = ".pgherd";

/// The path of the state directory, which may not exist yet. An existing one stays in use even if
/// the configuration specifies another path. It has the record of the lease and of an unfinished
/// operation.
pub fn locate(data_dir: &Path, configured: Option<&Path>) -> PathBuf {
    let beside_data = state_dir(data_dir);
    let mut default_paths = vec![beside_data.clone()];
    if let Some(home) = std::env::home_dir() {
        let below_home = beside_data.strip_prefix("/").unwrap_or(&beside_data);
        default_paths.push(home.join(AT_HOME).join(below_home));
    }
    // An I/O error must not make pgherd abandon these records for a new state directory.
    let may_be_in_use = |path: &&PathBuf| match fs::metadata(path) {
        Ok(found) => found.is_dir(),
        Err(e) => !matches!(
            e.kind(),
            ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
        ),
    };
    if let Some(used) = default_paths.iter().find(may_be_in_use) {
        if let Some(configured) = configured
            && configured != used
        {
            log_warning!(
                "continuing to use the state directory {} instead of {} (postgresql.state_dir)",
                used.display(),
                configured.display(),
                hint = "to move it, stop pgherd and PostgreSQL and rename the directory"
            );
        }
        return used.clone();
    }
    if let Some(configured) = configured {
        return configured.to_owned();
    }
    let can_be_created = |path: &PathBuf| {
        path.parent()
            .is_some_and(|parent| !parent.exists() || is_writable(parent))
    };
    default_paths
        .into_iter()
        .find(can_be_created)
        .unwrap_or(beside_data)
}

/// Creates the missing parent directories of a path. They belong to the server's user.
pub fn make_parents(path: &Path, owner: Option<(u32, u32)>) -> Outcome<()> {
    let missing: Vec<&Path> = path
        .ancestors()
        .skip(1)
        .take_while(|parent| !parent.exists())
        .collect();
    for parent in missing.into_iter().rev() {
        if parent.as_os_str().is_empty() {
            continue;
        }
        match fs::create_dir(parent) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => {}
            created => {
                created.tried(|| {
                    format!(
                        "create the directory {} for {}",
                        parent.display(),
                        path.display()
                    )
                })?;
                set_owner(parent, owner)?;
            }
        }
    }
    Ok(())
}

/// The state directory, locked for this process. The kernel releases the lock when the process
/// exits, even after a crash.
#[derive(Debug)]
pub struct StateDir {
    path: PathBuf,
    run_as: Option<(u32, u32)>,
    is_new: bool,
    _lock: File,
}

/// A child that pgherd has just forked shares the lock until it calls exec, so the lock may be held
/// briefly after the previous pgherd process has exited.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

fn lock_soon(file: &File) -> rustix::io::Result<()> {
    let started_at = Instant::now();
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::WOULDBLOCK) if started_at.elapsed() < LOCK_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(10));
            }
            other => return other,
        }
    }
}

/// Does a pgherd process use this state directory now?
pub fn agent_runs(state_dir: &Path) -> bool {
    let lock = File::open(state_dir.join(names::LOCK));
    lock.is_ok_and(|lock| {
        flock(&lock, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK)
    })
}

/// The pid of the agent that uses this state directory now.
pub(crate) fn agent_pid(state_dir: &Path) -> Option<u32> {
    let text = fs::read_to_string(state_dir.join(names::LOCK)).ok()?;
    text.trim().parse().ok().filter(|_| agent_runs(state_dir))
}

impl StateDir {
    /// Creates the directory (mode 0700) if needed and takes the lock.
    pub fn open(options: &PostgresOptions) -> Outcome<Self> {
        let path = options.state_dir();
        make_parents(&path, options.run_as)?;
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => {
                return Err(e).tried(|| {
                    format!(
                        "create the state directory {} (configurable with postgresql.state_dir)",
                        path.display()
                    )
                });
            }
            _ => {}
        }
        set_owner(&path, options.run_as)?;
        let lock_path = path.join(names::LOCK);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(&lock_path);
        let lock = file.tried(|| format!("open {}", lock_path.display()))?;
        lock_soon(&lock).map_err(Error::new).tried(|| {
            format!(
                "lock {} (another agent works on this data directory; stop it first)",
                lock_path.display()
            )
        })?;
        // Only diagnostics read the pid, so a full disk must not prevent the start.
        let pid = format!("{}\n", std::process::id());
        let _ = lock
            .set_len(0)
            .and_then(|()| (&lock).write_all(pid.as_bytes()));
        let entries = fs::read_dir(&path)
            .tried(|| format!("read {}", path.display()))?
            .flatten();
        let is_new = entries
            .into_iter()
            .all(|entry| entry.file_name() == names::LOCK);
        Ok(Self {
            path,
            run_as: options.run_as,
            is_new,
            _lock: lock,
        })
    }
    /// Was the directory empty when this process opened it?
    pub fn is_new(&self) -> bool {
        self.is_new
    }
    pub fn path(&self) -> &Path {
        &self.path
    }
    /// The file for the server's standard output and error.
    pub fn log_path(&self) -> PathBuf {
        self.path.join(names::POSTGRES_LOG)
    }
    /// Opens the server's log for appending.
    pub(crate) fn open_log(&self) -> Outcome<File> {
        let path = self.log_path();
        let file = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(&path);
        let file = file.tried(|| format!("open {}", path.display()))?;
        set_owner(&path, self.run_as)?;
        Ok(file)
    }
    /// Empties the log when it exceeds the limit, and keeps one old part. Otherwise a server that
    /// runs for years would fill the disk. The server opened the file for appending, so it
    /// continues at the new end.
    pub(crate) fn trim_log(&self, limit_bytes: u64) -> Result<()> {
        let (log, old) = (self.log_path(), self.path.join(names::OLD_POSTGRES_LOG));
        if !fs::metadata(&log).is_ok_and(|m| m.len() > limit_bytes) {
            return Ok(());
        }
        fs::copy(&log, &old)
            .and_then(|_| OpenOptions::new().write(true).open(&log)?.set_len(0))
            .with_context(|| format!("could not truncate the log {}", log.display()))
    }
    /// Writes a file atomically. Only the server's user can read it.
    pub fn write(&self, path: &Path, content: &(impl AsRef<[u8]> + ?Sized)) -> Outcome<()> {
        write_private(path, content, self.run_as)
    }
}

/// Replaces a file atomically and durably. It gets mode 0600.
pub fn write_private(
    path: &Path,
    content: &(impl AsRef<[u8]> + ?Sized),
    owner: Option<(u32, u32)>,
) -> Outcome<()> {
    StateFile::durable(path)
        .private(owner)
        .write(content)
        .tried(|| format!("write {}", path.display()))
}

/// Creates a directory with a random name that only the server's user can enter.
pub fn private_temp_dir(
    parent: &Path,
    prefix: &str,
    owner: Option<(u32, u32)>,
) -> Outcome<TempDir> {
    let dir = tempfile::Builder::new()
        .prefix(prefix)
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .tried(|| "create a temporary directory".to_owned())?;
    set_owner(dir.path(), owner)?;
    Ok(dir)
}

/// Makes the server's user the owner of a path, if pgherd runs as another user.
pub fn set_owner(path: &Path, owner: Option<(u32, u32)>) -> Outcome<()> {
    let Some((uid, gid)) = owner else {
        return Ok(());
    };
    chown(path, Some(uid), Some(gid)).tried(|| format!("change the owner of {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::failing_fsync::with_failing_fsync;
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn a_file_is_replaced_only_after_fsync() {
        let directory = TestDir::new();
        let path = directory.path().join("file");
        write_private(&path, "old", None).unwrap();
        let result = with_failing_fsync(|| write_private(&path, "new", None));
        assert!(result.is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        write_private(&path, "new", None).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    }

    #[test]
    fn a_long_log_is_truncated_and_appended_to() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().join("data");
        let state = StateDir::open(&PostgresOptions::new("a".into(), "s", &dir)).unwrap();
        let mut log = state.open_log().unwrap();
        log.write_all(b"long enough").unwrap();
        state.trim_log(100).unwrap();
        assert_eq!(fs::read(state.log_path()).unwrap(), b"long enough");
        state.trim_log(5).unwrap();
        log.write_all(b"new").unwrap();
        assert_eq!(fs::read(state.log_path()).unwrap(), b"new");
        assert_eq!(
            fs::read(state.path().join("postgres.log.1")).unwrap(),
            b"long enough"
        );
    }

    #[test]
    fn a_directory_that_is_in_use_stays_in_use() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let (data, elsewhere) = (dir.join("deep/down/data"), dir.join("elsewhere"));
        make_parents(&data, None).unwrap();
        assert_eq!(locate(&data, None), dir.join("deep/down/data.pgherd"));
        assert_eq!(locate(&data, Some(&elsewhere)), elsewhere);
        let mut options = PostgresOptions::new("a".into(), "s", &data);
        options.state_dir = Some(elsewhere.clone());
        assert_eq!(StateDir::open(&options).unwrap().path(), elsewhere);
        fs::create_dir(dir.join("deep/down/data.pgherd")).unwrap();
        assert_eq!(
            locate(&data, Some(&elsewhere)),
            dir.join("deep/down/data.pgherd")
        );
    }
}
