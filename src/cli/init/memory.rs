//! How much memory PostgreSQL may use on this machine.

use pgherd_process::PidFd;
use pgherd_types::{Result, err};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Less would not hold the agent, etcd and PostgreSQL.
const MB_MIN: u64 = 128;
const MB_MAX: u64 = 16 << 20;
const SYSTEMCTL_TIMEOUT: Duration = Duration::from_secs(3);

/// The value of `--memory`.
pub fn parse_mb(text: &str) -> Result<u64> {
    size_mb(text)
        .filter(|mb| (MB_MIN..=MB_MAX).contains(mb))
        .ok_or_else(|| err!("must be a size between 128MB and 16TB, such as 8GB"))
}

/// Parses a size such as `8GB`, `1.5G` or `512 MiB` into megabytes. All units are binary, as in
/// PostgreSQL.
pub fn size_mb(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_uppercase();
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit_mb = match text[number.len()..].trim_end_matches(['I', 'B']) {
        "M" => Some(1.0),
        "G" => Some(1024.0),
        "T" => Some(1024.0 * 1024.0),
        _ => None,
    };
    let size = number.trim().parse::<f64>().ok().zip(unit_mb);
    size.map(|(number, unit_mb)| (number * unit_mb) as u64)
}

/// The physical memory, or a lower limit of this process's cgroup or of the service.
pub fn available_mb() -> u64 {
    let system = rustix::system::sysinfo();
    let physical = u128::from(system.totalram) * u128::from(system.mem_unit);
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = cgroup_limit(Path::new("/sys/fs/cgroup"), &memberships)
        .into_iter()
        .chain(service_limit());
    limits.fold(u64::try_from(physical).unwrap_or(u64::MAX), u64::min) >> 20
}

/// The lowest limit of a cgroup and its ancestors, in bytes.
fn cgroup_limit(root: &Path, memberships: &str) -> Option<u64> {
    let of_hierarchy = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (root, names): (_, &[&str]) = match controllers {
            "" => (root.to_owned(), &["memory.max", "memory.high"]),
            "memory" => (root.join("memory"), &["memory.limit_in_bytes"]),
            _ => return None,
        };
        let groups = Path::new(group).ancestors().map(|it| root.join(it));
        let files = groups.flat_map(|group| names.iter().map(move |name| group.join(name)));
        files
            .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
            .min()
    };
    memberships.lines().filter_map(of_hierarchy).min()
}

/// The service has no cgroup before its first start.
fn service_limit() -> Option<u64> {
    let arguments = [
        "show",
        "--value",
        "--property=MemoryMax,MemoryHigh",
        "pgherd.service",
    ];
    let mut command = Command::new("systemctl");
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().ok()?;
    if !PidFd::open(child.id().cast_signed()).is_ok_and(|it| it.wait(SYSTEMCTL_TIMEOUT)) {
        let _ = child.kill();
        let message = err!(
            "warning: systemctl did not respond, so a memory limit of pgherd.service is ignored",
            hint = "if there is one, use --memory"
        );
        eprintln!("{message}");
        return None;
    }
    let output = child.wait_with_output().ok()?;
    let limits = String::from_utf8(output.stdout).ok()?;
    limits.lines().filter_map(|line| line.parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_a_unit() {
        assert_eq!(
            ["8GB", "1.5g", " 512 MiB"].map(parse_mb),
            [8192, 1536, 512].map(Ok)
        );
        for invalid in ["8", "8MB", "-1GB", "GB", "8 Gé", "1e30TB", "8192B"] {
            assert!(parse_mb(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_limit_of_a_parent_cgroup_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "700\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, limit).unwrap();
        }
        let limit = |memberships| cgroup_limit(root.path(), memberships);
        assert_eq!(limit("0::/a/b\n"), Some(700));
        assert_eq!(limit("4:memory:/container\n0::/\n"), Some(500));
        assert_eq!(limit("0::/\n"), None);
    }
}
