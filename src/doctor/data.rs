//! Checks the owner and permissions of the data directory, and the free space and inodes on its
//! disk.

use super::user::ROOT;
use super::{Diagnosis, Node};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// PostgreSQL stops when the disk is full.
const FREE_BYTES_MIN: u64 = 256 << 20;
/// A new database needs about 300 files.
const FREE_INODES_MIN: u64 = 1000;

pub fn check(node: &Node) -> Vec<Diagnosis> {
    let directory = &node.options.data_dir;
    if let Some(problem) = unreadable(directory) {
        return vec![problem];
    }
    let existing = directory
        .ancestors()
        .find(|ancestor| ancestor.exists())
        .unwrap_or(Path::new("/"));
    let mut problems = Vec::from_iter(permissions(directory).or_else(|| unwritable(node)));
    let wal = directory.join("pg_wal");
    let device = |path: &Path| path.metadata().ok().map(|found| found.dev());
    let separate_wal = Some(&*wal).filter(|wal| device(wal) != device(existing));
    for path in [existing].into_iter().chain(separate_wal) {
        let Ok(usage) = rustix::fs::statvfs(path) else {
            continue;
        };
        problems.extend(low_space(
            path,
            usage.f_bavail.saturating_mul(usage.f_frsize),
        ));
        problems.extend(low_inodes(path, usage.f_favail, usage.f_files));
    }
    problems
}

/// An I/O error must not be reported as a data directory that does not exist yet.
fn unreadable(directory: &Path) -> Option<Diagnosis> {
    let error = directory.metadata().err()?;
    let is_path_problem = matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
    );
    (!is_path_problem).then(|| {
        Diagnosis::new(
            format!(
                "could not read the data directory {}: {error}",
                directory.display()
            ),
            "check the kernel log for errors of its device and file system",
        )
    })
}

/// `pgherd check` reports a data directory that does not exist and cannot be created.
fn unwritable(node: &Node) -> Option<Diagnosis> {
    let options = &node.options;
    let directory = Some(&options.data_dir).filter(|it| node.is_agent_user && it.exists())?;
    let state_dir = pgherd_postgres::state_dir_for(directory, options.state_dir.as_deref());
    let cause = pgherd_postgres::unwritable_reason(directory, &state_dir)?;
    Some(Diagnosis::new(
        cause.reword(|cause| format!("the data directory {cause}")),
        "make the directory writable; until then PostgreSQL cannot be restarted",
    ))
}

fn permissions(directory: &Path) -> Option<Diagnosis> {
    let metadata = std::fs::metadata(directory).ok()?;
    let path = directory.display();
    if metadata.uid() == ROOT {
        return Some(Diagnosis::new(
            format!("the data directory {path} is owned by root, so PostgreSQL cannot use it"),
            format!("if the agent runs as postgres: chown -R postgres: {path}"),
        ));
    }
    // PostgreSQL accepts 0700 and 0750.
    let has_open_mode = metadata.mode() & 0o027 != 0;
    let has_data = directory.join("PG_VERSION").exists();
    if !has_open_mode || !has_data {
        return None;
    }
    let message = format!(
        "the data directory {path} has permissions that PostgreSQL rejects; pgherd corrects them only at the next start"
    );
    Some(Diagnosis::new(message, format!("chmod 700 {path}")))
}

fn low_space(path: &Path, free_bytes: u64) -> Option<Diagnosis> {
    if free_bytes >= FREE_BYTES_MIN {
        return None;
    }
    let message = format!(
        "only {} MB of disk space is free in {}; PostgreSQL stops when the disk is full",
        free_bytes >> 20,
        path.display()
    );
    let remedy = "free disk space or enlarge the volume; check for replication slots that retain WAL and for a failing archive_command";
    Some(Diagnosis::new(message, remedy))
}

/// A file system without a limit on inodes reports a total of zero.
fn low_inodes(path: &Path, free: u64, total: u64) -> Option<Diagnosis> {
    if total == 0 || free >= FREE_INODES_MIN {
        return None;
    }
    let message = format!(
        "only {free} inodes are free in {}; without them PostgreSQL cannot create files",
        path.display()
    );
    let remedy =
        "remove unneeded files or enlarge the volume; du --inodes shows where the files are";
    Some(Diagnosis::new(message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_space_is_reported() {
        assert_eq!(low_space(Path::new("/data"), 1 << 40), None);
        let problem = low_space(Path::new("/data"), 5 << 20).unwrap();
        assert!(
            problem.message.contains("5 MB") && problem.message.contains("/data"),
            "{problem}"
        );
    }

    #[test]
    fn low_inodes_are_reported_if_the_file_system_limits_them() {
        let problem = |free, total| low_inodes(Path::new("/data"), free, total);
        assert_eq!((problem(5000, 10_000), problem(0, 0)), (None, None));
        assert!(problem(7, 10_000).unwrap().message.contains("7 inodes"));
    }
}
