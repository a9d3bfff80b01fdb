//! How much memory PostgreSQL may use on this machine.

use pgherd_process::{PidFd, memory_limit};
use pgherd_types::{Result, err};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Less would not hold the agent, etcd and PostgreSQL.
pub const MB_MIN: u64 = 128;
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

/// The physical memory, or a lower limit of this process's cgroup.
pub fn machine_mb() -> u64 {
    let system = rustix::system::sysinfo();
    let physical = u128::from(system.totalram) * u128::from(system.mem_unit);
    let physical = u64::try_from(physical).unwrap_or(u64::MAX);
    physical.min(memory_limit().unwrap_or(u64::MAX)) >> 20
}

/// The kernel reserves some of the nominal amount, so a small excess is accepted.
pub const fn exceeds(wanted_mb: u64, available_mb: u64) -> bool {
    wanted_mb > available_mb + available_mb / 4
}

/// The service has no cgroup before its first start.
pub fn service_limit_mb(service: &str) -> Option<u64> {
    let unit = format!("{service}.service");
    let arguments = ["show", "--value", "--property=MemoryMax,MemoryHigh", &unit];
    let mut command = Command::new("systemctl");
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stderr(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().ok()?;
    if !PidFd::open(child.id().cast_signed()).is_ok_and(|it| it.wait(SYSTEMCTL_TIMEOUT)) {
        let _ = child.kill();
        let message = err!(
            "warning: systemctl did not respond, so a memory limit of {unit} is ignored",
            hint = "if there is one, use --memory"
        );
        eprintln!("{message}");
        return None;
    }
    let output = child.wait_with_output().ok()?;
    let limits = String::from_utf8(output.stdout).ok()?;
    let bytes = limits.lines().filter_map(|line| line.parse::<u64>().ok());
    Some(bytes.min()? >> 20)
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
}
