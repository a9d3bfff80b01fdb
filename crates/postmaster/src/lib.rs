//! Finds the processes of a data directory, and kills them.
//!
//! According to `/proc`, a process belongs to a data directory if its executable is `postgres` and
//! its working directory is this directory. A zombie is treated as dead.

pub mod fast_shutdown;
mod fencer;
mod guarded;
mod kill;

pub use fencer::Fencer;
pub use guarded::GuardedUntil;
pub use kill::{Killer, StillAlive, was_stopped_here};

use pgherd_process::proc_files::{self, all_pids};
use pgherd_process::{PidFd, Stat, arguments, descendants};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// A process that has released its memory exits within this time, unless it is blocked on storage
/// I/O.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
/// Linux follows at most this many symbolic links in one path.
const LINKS_MAX: usize = 40;

/// Line 8 of `postmaster.pid`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PidFileStatus {
    /// `starting`, or not written yet.
    Starting,
    /// `stopping`.
    Stopping,
    /// `ready`: a primary accepts connections.
    Ready,
    /// `standby`: a hot standby accepts connections.
    Standby,
}

/// A running postmaster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Postmaster {
    /// Its process id.
    pub pid: i32,
    /// When it was started, in clock ticks since boot. Together with the pid it identifies one
    /// process.
    pub start_ticks: u64,
    /// The status in its `postmaster.pid`.
    pub status: PidFileStatus,
}

impl Postmaster {
    /// Does it accept connections, according to the status in its `postmaster.pid`?
    pub fn accepts_clients(&self) -> bool {
        matches!(self.status, PidFileStatus::Ready | PidFileStatus::Standby)
    }
}

/// Which processes of a data directory are alive.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Alive {
    /// None.
    Nothing,
    /// A postmaster, perhaps with children.
    Postmaster(Postmaster),
    /// A server process that has not written `postmaster.pid` yet.
    JustSpawned(Vec<i32>),
    /// No postmaster, but backends.
    Orphans(Vec<i32>),
}

impl Alive {
    pub fn postmaster(&self) -> Option<Postmaster> {
        match self {
            Self::Postmaster(postmaster) => Some(*postmaster),
            Self::Nothing | Self::JustSpawned(_) | Self::Orphans(_) => None,
        }
    }
}

/// Finds the processes of a data directory. A single-user server is left out, because no client can
/// reach it.
pub fn alive(data_dir: &Path) -> Alive {
    let found = find_processes(data_dir);
    let Alive::Orphans(pids) = &found else {
        return found;
    };
    let all_are_exiting = pids.iter().all(|pid| title(*pid).is_none());
    if !all_are_exiting {
        return found;
    }
    // The postmaster has exited, and its last processes are exiting. They must not be reported as
    // orphans: pgherd kills orphans, and would also kill a server that is started at this moment.
    for pid in pids {
        if let Ok(process) = PidFd::open(*pid) {
            process.wait(EXIT_TIMEOUT);
        }
    }
    find_processes(data_dir)
}

fn find_processes(data_dir: &Path) -> Alive {
    if let Some(postmaster) = find_postmaster(data_dir) {
        return Alive::Postmaster(postmaster);
    }
    let pids: Vec<i32> = server_processes(data_dir)
        .into_iter()
        .filter(|pid| !is_single_user(*pid))
        .collect();
    let titles: Vec<_> = pids.iter().map(|pid| title(*pid)).collect();
    match find_postmaster(data_dir) {
        Some(postmaster) => Alive::Postmaster(postmaster),
        None if pids.is_empty() => Alive::Nothing,
        None if is_just_spawned(&titles) => Alive::JustSpawned(pids),
        None => Alive::Orphans(pids),
    }
}

/// Is one of the processes with these titles a postmaster that is starting? The title of a
/// postmaster's child begins with `postgres: `. A process that is exiting has no title.
fn is_just_spawned(titles: &[Option<String>]) -> bool {
    let mut living = titles.iter().flatten().peekable();
    let any_alive = living.peek().is_some();
    any_alive && !living.any(|title| title.starts_with("postgres: "))
}

/// The postmaster that `postmaster.pid` names, if it is alive and belongs to this directory.
pub fn find_postmaster(data_dir: &Path) -> Option<Postmaster> {
    let file = PidFile::read(data_dir)?;
    let stat = Stat::read(file.pid)?;
    let directory = Directory::of(data_dir);
    let belongs_here = match (
        is_server_program(file.pid).ok(),
        directory.has_as_working_directory(file.pid),
    ) {
        (Some(program), Some(directory)) => program && directory,
        (Some(false), None) => false,
        // A link is unreadable. Assuming a server that does not exist is safer than overlooking
        // one.
        (Some(true) | None, _) => stat.started_near(file.started_epoch_s),
    };
    belongs_here.then_some(Postmaster {
        pid: file.pid,
        start_ticks: stat.start_ticks,
        status: file.status,
    })
}

/// Every live process of the data directory, including the postmaster.
pub fn server_processes(data_dir: &Path) -> Vec<i32> {
    Directory::of(data_dir).server_processes()
}

/// The data directories of all PostgreSQL servers that this user can inspect.
pub fn running_data_directories() -> BTreeSet<PathBuf> {
    proc_files::all_pids()
        .filter(|pid| is_server_program(*pid).unwrap_or(false))
        .filter_map(|pid| fs::read_link(format!("/proc/{pid}/cwd")).ok())
        .collect()
}

/// Is this currently a live server process of the data directory?
pub fn belongs_to(pid: i32, data_dir: &Path) -> bool {
    Directory::of(data_dir).has_server_process(pid)
}

/// A data directory that is compared with the working directories of many processes. That needs no
/// disk I/O: the kernel has the working directory of every process in memory.
#[derive(Clone, Debug)]
struct Directory {
    path: PathBuf,
    /// One directory can have several paths. `None` if it was removed, or not read.
    inode: Option<Inode>,
}

impl Directory {
    /// Reads the directory's inode, which may block on disk I/O.
    fn of(path: &Path) -> Self {
        match inode(path) {
            None => Self::unread(&without_links(path)),
            inode => Self {
                inode,
                ..Self::unread(path)
            },
        }
    }

    /// Knows only the path.
    fn unread(path: &Path) -> Self {
        Self {
            path: path.to_owned(),
            inode: None,
        }
    }

    fn server_processes(&self) -> Vec<i32> {
        all_pids()
            .filter(|pid| self.has_server_process(*pid))
            .collect()
    }

    /// A search scans every process on the machine, and a restart waits for several searches, so as
    /// little as possible is read per process. Most run another executable or belong to another
    /// user.
    fn has_server_process(&self, pid: i32) -> bool {
        let runs_server = match is_server_program(pid) {
            Ok(false) => return false,
            // The working directory could not be read either.
            Err(e) if e.kind() == ErrorKind::PermissionDenied => return false,
            other => other.ok(),
        };
        is_server_process(self.has_as_working_directory(pid), runs_server)
            && Stat::read(pid).is_some()
    }

    /// Compares the inode, and the path as well, because the directory may have been removed.
    fn has_as_working_directory(&self, pid: i32) -> Option<bool> {
        let link = PathBuf::from(format!("/proc/{pid}/cwd"));
        let working_dir = inode(&link);
        if working_dir.is_some() && working_dir == self.inode {
            return Some(true);
        }
        let target = fs::read_link(&link).ok()?;
        Some(without_deleted(target) == self.path)
    }
}

/// Resolves the symbolic links that are still readable. A file system that has shut down returns no
/// inodes, so its processes can be found only by the real path of their working directory.
/// `fs::canonicalize` would fail there.
fn without_links(path: &Path) -> PathBuf {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let resolved = path.ancestors().find_map(|link| {
            let target = fs::read_link(link).ok()?;
            let parent = fs::canonicalize(link.parent()?).ok()?;
            Some(parent.join(target).join(path.strip_prefix(link).ok()?))
        });
        let Some(resolved) = resolved else { break };
        path = resolved;
    }
    let mut real = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => _ = real.pop(),
            other => real.push(other),
        }
    }
    real
}

/// Major and minor device number, and inode number.
type Inode = (u32, u32, u64);

/// Uses cached attributes on a network file system, because its server may be unresponsive.
fn inode(path: &Path) -> Option<Inode> {
    let file = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
    Some((file.stx_dev_major, file.stx_dev_minor, file.stx_ino))
}

/// An exiting process first loses its executable, then releases the shared memory, then loses its
/// working directory. No server can start here before the shared memory is released, so a process
/// without an executable still belongs to the directory.
fn is_server_process(works_here: Option<bool>, runs_server: Option<bool>) -> bool {
    works_here == Some(true) && runs_server != Some(false)
}

/// Live processes of these executables that have the data directory as an argument.
pub fn programs_on(data_dir: &Path, programs: &[&str]) -> Vec<i32> {
    let runs_program = |pid: i32| {
        let exe = fs::read_link(format!("/proc/{pid}/exe"))
            .map(without_deleted)
            .unwrap_or_default();
        exe.file_name()
            .is_some_and(|name| programs.iter().any(|program| name == OsStr::new(program)))
    };
    let directory = data_dir.as_os_str().as_bytes();
    let has_argument = |pid: i32| arguments(pid).iter().any(|argument| argument == directory);
    all_pids()
        .filter(|pid| runs_program(*pid) && has_argument(*pid))
        .collect()
}

/// Does a `pg_ctl` run on this data directory?
pub fn pg_ctl_works_on(data_dir: &Path) -> bool {
    let runs_pg_ctl = |pid: &i32| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe.ends_with("pg_ctl"))
    };
    all_pids()
        .filter(runs_pg_ctl)
        .any(|pid| names_directory(pid, data_dir))
}

/// Does the process get the data directory as `-D data`, `-Ddata`, `--pgdata=data` or `PGDATA` in
/// its environment?
fn names_directory(pid: i32, data_dir: &Path) -> bool {
    let data_dir_inode = inode(data_dir);
    if data_dir_inode.is_none() {
        return false;
    }
    let working_dir = PathBuf::from(format!("/proc/{pid}/cwd"));
    let environment = proc_files::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    let variables = environment
        .split(|byte| *byte == 0)
        .filter_map(|variable| variable.strip_prefix(b"PGDATA="));
    let arguments = arguments(pid);
    let values = arguments.iter().skip(1).map(|argument| {
        let value = argument
            .strip_prefix(b"--pgdata=")
            .or_else(|| argument.strip_prefix(b"-D"));
        value.filter(|value| !value.is_empty()).unwrap_or(argument)
    });
    let is_data_dir = |path: &[u8]| {
        !path.is_empty() && inode(&working_dir.join(OsStr::from_bytes(path))) == data_dir_inode
    };
    values.chain(variables).any(is_data_dir)
}

/// The server accepts `--single` only as its first argument.
fn is_single_user(pid: i32) -> bool {
    arguments(pid)
        .get(1)
        .is_some_and(|first| first == b"--single")
}

/// Is this the name of a server executable: `postgres`, `postmaster`, or a packager's name
/// (`postgres-15`, `edb-postgres`)? A server with any other name is not recognised.
pub fn is_server_name(name: &str) -> bool {
    let is_version = |suffix: &str| {
        suffix
            .chars()
            .all(|c| c.is_ascii_digit() || matches!(c, '-' | '.'))
    };
    name == "postmaster"
        || name.ends_with("-postgres")
        || name.strip_prefix("postgres").is_some_and(is_version)
}

fn is_server_program(pid: i32) -> io::Result<bool> {
    let exe = without_deleted(fs::read_link(format!("/proc/{pid}/exe"))?);
    let Some(name) = exe.file_name().and_then(OsStr::to_str) else {
        return Ok(false);
    };
    // `setsid` execs the server shortly after it is spawned.
    Ok(name == "setsid" || is_server_name(name))
}

pub fn without_deleted(path: PathBuf) -> PathBuf {
    match path.as_os_str().as_bytes().strip_suffix(b" (deleted)") {
        Some(kept) => PathBuf::from(OsStr::from_bytes(kept)),
        None => path,
    }
}

/// The title of a process, as `ps` shows it; `None` for a process that is exiting or dead.
pub fn title(pid: i32) -> Option<String> {
    let line = proc_files::read(format!("/proc/{pid}/cmdline"))?;
    if line.is_empty() {
        return None;
    }
    let line = String::from_utf8_lossy(&line);
    Some(line.trim_end_matches('\0').replace('\0', " "))
}

/// The startup process, which replays WAL. It lives as long as its server is in recovery.
pub fn startup_process(postmaster: &Postmaster) -> Option<i32> {
    descendants(postmaster.pid)
        .into_iter()
        .find(|pid| title(*pid).is_some_and(|title| is_startup_process(&title)))
}

/// Is this the title of the process called `name`? Titles are `postgres: archiver`, or with
/// `cluster_name` `postgres: demo: archiver archiving 00000001…`.
pub fn is_process(title: &str, name: &str) -> bool {
    let Some(rest) = title.strip_prefix("postgres: ") else {
        return false;
    };
    let begins_with_name = |text: &str| {
        text.strip_prefix(name)
            .is_some_and(|suffix| suffix.is_empty() || suffix.starts_with(' '))
    };
    let without_cluster_name = rest.split_once(": ").map(|(_, after)| after);
    begins_with_name(rest) || without_cluster_name.is_some_and(begins_with_name)
}

pub fn checkpointer(postmaster: &Postmaster) -> Option<i32> {
    descendants(postmaster.pid)
        .into_iter()
        .find(|pid| title(*pid).is_some_and(|title| is_process(&title, "checkpointer")))
}

/// The title is `postgres: startup`, or with `cluster_name` `postgres: demo: startup recovering
/// 00000001…`. The title of a client's backend has the user and the database there, and the user
/// may be called `startup`.
fn is_startup_process(title: &str) -> bool {
    let Some((_, activity)) = title.split_once(": startup") else {
        return false;
    };
    let activity = activity.trim();
    activity.is_empty()
        || activity.starts_with("recovering 0")
        || activity.starts_with("waiting for ")
}

/// The type of a postmaster child.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChildKind {
    WalReceiver,
    Other,
    /// It was just forked, or is exiting, and has no title.
    Unknown,
}

/// The type of this postmaster child, according to its title.
pub fn child_kind(postmaster: &Postmaster, pid: i32) -> ChildKind {
    let Some(title) = title(pid) else {
        return ChildKind::Unknown;
    };
    if is_wal_receiver(&title) {
        return ChildKind::WalReceiver;
    }
    // A new process has the title of the postmaster for a moment. Only a backend keeps it for
    // longer: it sleeps until its client has sent the first packet.
    let is_new = self::title(postmaster.pid).as_ref() == Some(&title);
    if is_new && Stat::read(pid).is_some_and(|stat| !stat.sleeps) {
        ChildKind::Unknown
    } else {
        ChildKind::Other
    }
}

/// The title is `postgres: walreceiver`, or with `cluster_name` `postgres: demo: walreceiver
/// streaming 0/3000148`. The title of a client's backend has the user and the database there, and
/// the user may be called `walreceiver`.
fn is_wal_receiver(title: &str) -> bool {
    let Some((_, activity)) = title.split_once(": walreceiver") else {
        return false;
    };
    let activity = activity.trim();
    let position = ["streaming ", "restarting at "]
        .iter()
        .find_map(|verb| activity.strip_prefix(verb));
    let is_position = |text: &str| text.chars().all(|c| c.is_ascii_hexdigit() || c == '/');
    matches!(activity, "" | "idle") || position.is_some_and(is_position)
}

struct PidFile {
    pid: i32,
    started_epoch_s: u64,
    status: PidFileStatus,
}

impl PidFile {
    /// `None` if the file is missing, or if it belongs to a single-user server, which writes a
    /// negative pid.
    fn read(data_dir: &Path) -> Option<Self> {
        let text = proc_files::read_text(data_dir.join("postmaster.pid"))?;
        let line = |n: usize| text.lines().nth(n).map(str::trim);
        let pid = line(0)?.parse().ok().filter(|pid| *pid > 1)?;
        let status = match line(7) {
            Some("ready") => PidFileStatus::Ready,
            Some("standby") => PidFileStatus::Standby,
            Some("stopping") => PidFileStatus::Stopping,
            _ => PidFileStatus::Starting,
        };
        Some(Self {
            pid,
            started_epoch_s: line(2).and_then(|l| l.parse().ok()).unwrap_or(0),
            status,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_process_is_alive_and_not_a_server() {
        let me = i32::try_from(std::process::id()).unwrap();
        assert!(pgherd_process::start_ticks(me).is_some());
        let here = std::env::current_dir().unwrap();
        assert_eq!(
            Directory::of(&here).has_as_working_directory(me),
            Some(true)
        );
        assert!(!belongs_to(me, &here));
    }

    #[test]
    fn running_and_exiting_server_processes_belong_to_their_working_directory() {
        assert!(is_server_process(Some(true), Some(true)));
        assert!(
            is_server_process(Some(true), None),
            "it may still be attached to the shared memory"
        );
        assert!(
            !is_server_process(Some(true), Some(false)),
            "a shell in the directory"
        );
        assert!(
            !is_server_process(Some(false), Some(true)) && !is_server_process(Some(false), None),
            "another server"
        );
        assert!(
            !is_server_process(None, Some(true)) && !is_server_process(None, None),
            "it has released everything, or belongs to another user"
        );
    }

    #[test]
    fn exiting_processes_are_not_mistaken_for_a_starting_server() {
        let titles = |titles: &[Option<&str>]| {
            titles
                .iter()
                .map(|t| t.map(str::to_owned))
                .collect::<Vec<_>>()
        };
        assert!(is_just_spawned(&titles(&[Some(
            "/usr/bin/postgres -D /data"
        )])));
        assert!(is_just_spawned(&titles(&[
            Some("setsid postgres -D /data"),
            None
        ])));
        assert!(!is_just_spawned(&titles(&[
            Some("postgres: demo: checkpointer"),
            None
        ])));
        assert!(
            !is_just_spawned(&titles(&[None, None])),
            "a second would be lost until the next observation"
        );
    }

    #[test]
    fn the_startup_process_is_identified_by_its_title() {
        for title in [
            "postgres: startup ",
            "postgres: 15/main: startup recovering 000000010000000000000003",
        ] {
            assert!(is_startup_process(title), "{title}");
        }
        for title in [
            "postgres: demo: startup app 127.0.0.1(5000) idle",
            "postgres: demo: checkpointer ",
        ] {
            assert!(!is_startup_process(title), "{title}");
        }
    }

    #[test]
    fn a_wal_receiver_is_identified_by_its_title() {
        for title in [
            "postgres: walreceiver ",
            "postgres: demo: walreceiver streaming 0/3000148",
            "postgres: walreceiver restarting at 1A/3000000",
        ] {
            assert!(is_wal_receiver(title), "{title}");
        }
        for title in [
            "postgres: demo: walreceiver streaming 127.0.0.1(5000) idle",
            "postgres: walreceiver idle [local] idle",
            "postgres: startup waiting for 000000010000000000000003",
        ] {
            assert!(!is_wal_receiver(title), "{title}");
        }
    }

    #[test]
    fn links_to_an_inaccessible_directory_are_resolved() {
        let temporary = tempfile::tempdir().unwrap();
        let home = fs::canonicalize(&temporary).unwrap();
        fs::create_dir_all(home.join("lib")).unwrap();
        std::os::unix::fs::symlink("../mnt/pg", home.join("lib/pg")).unwrap();
        std::os::unix::fs::symlink(home.join("volume"), home.join("mnt")).unwrap();
        let directory = Directory::of(&home.join("lib/pg/data"));
        assert_eq!(directory.path, home.join("volume/pg/data"));
    }
}
