//! How much has been written to the disk that a process waits for.
//!
//! Only `/proc` and `/sys` are read, because any access to a file on a hung disk would block.

use crate::proc_files::read_text;

const SECTOR_BYTES: u64 = 512;

/// A counter of the bytes written to that disk. It is the counter of the whole host if the disk is
/// unknown: the system call names no file descriptor, Linux restricts `ptrace`, or the file system
/// has no single block device, like NFS, ZFS and Btrfs.
pub(crate) fn written_to_awaited_disk(pid: i32) -> Option<u64> {
    let on_device = awaited_device(pid).and_then(|device| written_to_device(&device));
    on_device.or_else(written_by_host)
}

/// The `major:minor` of the file system of the first argument of the current system call.
fn awaited_device(pid: i32) -> Option<String> {
    let call = read_text(format!("/proc/{pid}/syscall"))?;
    let descriptor = u32::from_str_radix(call.split(' ').nth(1)?.strip_prefix("0x")?, 16).ok()?;
    let file = read_text(format!("/proc/{pid}/fdinfo/{descriptor}"))?;
    let mount_id = file.lines().find_map(|line| line.strip_prefix("mnt_id:"))?;
    let mounts = read_text(format!("/proc/{pid}/mountinfo"))?;
    let is_mount = |line: &&str| line.split(' ').next() == Some(mount_id.trim());
    let device = mounts.lines().find(is_mount)?.split(' ').nth(2)?;
    Some(device.to_owned())
}

fn written_to_device(device: &str) -> Option<u64> {
    let statistics = read_text(format!("/sys/dev/block/{device}/stat"))?;
    let sectors: u64 = statistics.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * SECTOR_BYTES)
}

fn written_by_host() -> Option<u64> {
    let statistics = read_text("/proc/vmstat")?;
    let mut lines = statistics.lines();
    let pages: u64 = lines
        .find_map(|line| line.strip_prefix("nr_written "))?
        .parse()
        .ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_disk_is_measured_by_the_writes_of_the_host() {
        let before = written_by_host().unwrap();
        assert!(written_to_awaited_disk(0).unwrap() >= before);
    }
}
