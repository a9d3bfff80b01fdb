//! Finds the running agents in `/proc`.

use super::{Unit, command_line};
use pgherd_process::proc_files::{all_pids, read_text};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const OTHERS_MAY_WRITE: u32 = 0o002;

pub struct Process {
    pub pid: i32,
    pub file: PathBuf,
    /// `None` if this user may not read them.
    pub variables: Option<Vec<(String, String)>>,
    pub unit: Option<Unit>,
}

/// The oldest first.
pub fn running() -> Vec<Process> {
    let mut found: Vec<_> = all_pids().filter_map(agent).collect();
    // A forked child has the command line of its parent.
    let pids: Vec<_> = found.iter().map(|it| it.pid).collect();
    found.retain(|it| pgherd_process::parent(it.pid).is_some_and(|it| !pids.contains(&it)));
    found.sort_by_key(|it| pgherd_process::start_ticks(it.pid));
    found
}

fn agent(pid: i32) -> Option<Process> {
    let read = |name: &str| read_text(format!("/proc/{pid}/{name}"));
    let words = Vec::from_iter(read("cmdline")?.split_terminator('\0').map(str::to_owned));
    let named = Path::new(command_line::config_file(&words)?);
    let unit = read("cgroup").and_then(|it| Unit::load(Path::new("/"), service(&it)?));
    if !is_trusted(real_user(&read("status")?)?, unit.as_ref()) {
        return None;
    }
    let file = match std::fs::read_link(format!("/proc/{pid}/cwd")) {
        Ok(directory) => directory.join(named),
        Err(_) if named.is_absolute() => named.to_owned(),
        Err(_) => unit.as_ref()?.file.clone(),
    };
    let file: PathBuf = file.components().collect();
    let (own_mounts, mounts) = (read_text("/proc/self/mountinfo")?, read("mountinfo")?);
    let is_shared = |path: &Path| storage(&own_mounts, path) == storage(&mounts, path);
    if !is_shared(Path::new("/")) || !is_shared(&file) || is_in_public_directory(&file) {
        return None;
    }
    let variables = read("environ").map(|text| {
        let pairs = text.split('\0').filter_map(|it| it.split_once('='));
        pairs.map(|(a, b)| (a.to_owned(), b.to_owned())).collect()
    });
    Some(Process {
        pid,
        file,
        variables,
        unit,
    })
}

/// Any user can choose the command line of a process of root, through a setuid program.
fn is_trusted(uid: u32, unit: Option<&Unit>) -> bool {
    let name = pgherd_postgres::known_user_name(uid);
    let is_named = |user: &str| name.as_deref() == Some(user) || user.parse() == Ok(uid);
    uid != 0
        && (uid == rustix::process::geteuid().as_raw()
            || is_named("postgres")
            || unit.and_then(|it| it.setting("User")).is_some_and(is_named))
}

fn real_user(status: &str) -> Option<u32> {
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"))?;
    ids.split_whitespace().next()?.parse().ok()
}

/// The system service in `/proc/PID/cgroup`.
fn service(cgroups: &str) -> Option<&str> {
    let mut lines = cgroups.lines().filter(|it| !it.contains("/user.slice/"));
    lines.find_map(|line| line.rsplit('/').find(|it| it.ends_with(".service")))
}

/// The device of a path, and its place there, according to a `mountinfo` file. Comparing the mount
/// namespaces instead would treat a service with `ProtectSystem=` as a container.
fn storage<'a>(mounts: &'a str, path: &Path) -> Option<(&'a str, PathBuf)> {
    let covering = mounts.lines().filter_map(|line| {
        let [device, root, mount_point] = Vec::from_iter(line.split(' ').skip(2).take(3))[..]
        else {
            return None;
        };
        let place = Path::new(root).join(path.strip_prefix(mount_point).ok()?);
        Some((mount_point.len(), device, place))
    });
    let (_, device, place) = covering.max_by_key(|it| it.0)?;
    Some((device, place))
}

/// Such as `/tmp`, where the agents of `pgherd demo` and of test suites have their files.
fn is_in_public_directory(file: &Path) -> bool {
    let is_public = |path: &Path| {
        path.metadata()
            .is_ok_and(|it| it.mode() & OTHERS_MAY_WRITE != 0)
    };
    let target = file.canonicalize().unwrap_or_default();
    file.ancestors().chain(target.ancestors()).any(is_public)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandboxed_service_shares_the_files_of_the_host_but_a_container_does_not() {
        let host = "20 1 8:1 / / rw - ext4 /dev/sda1 rw\n";
        let sandbox = format!("{host}21 20 8:1 /etc /etc ro - ext4 /dev/sda1 rw\n");
        let container = format!("{host}21 20 8:1 /srv/a /etc/pgherd rw - ext4 /dev/sda1 rw\n");
        let file = Path::new("/etc/pgherd/pgherd.yml");
        assert_eq!(storage(host, file), storage(&sandbox, file));
        assert_ne!(storage(host, file), storage(&container, file));
    }

    #[test]
    fn only_a_system_service_is_a_unit() {
        let instance = "0::/system.slice/system-patroni.slice/patroni@15-main.service\n";
        assert_eq!(service(instance), Some("patroni@15-main.service"));
        let of_user = "0::/user.slice/user-1000.slice/user@1000.service/patroni.service\n";
        assert_eq!(service(of_user), None);
    }
}
