//! etcd's log. Every function blocks.

use crate::http::printable;
use pgherd_types::Error;
use serde_json::Value;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const LIMIT_BYTES: u64 = 8 << 20;
/// More than the stack traces that follow a panic.
const TAIL_BYTES: u64 = 64 << 10;

pub(crate) fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.create(true).append(true).mode(0o600).open(path)
}

/// Copies and truncates the file, because etcd keeps it open. On a full disk only the truncation
/// succeeds.
pub(crate) fn rotate_if_large(path: &Path) {
    if fs::metadata(path).is_ok_and(|file| file.len() > LIMIT_BYTES) {
        let _ = fs::copy(path, path.with_extension("log.1"));
        let _ = open(path).and_then(|file| file.set_len(0));
    }
}

/// The data directory at etcd's latest start. `None` unless etcd has used this certificate file,
/// because the log may be a copy of another member's.
pub(crate) fn last_data_dir(path: &Path, certificate: &Path) -> Option<PathBuf> {
    let parts = [&path.with_extension("log.1"), path].map(|it| fs::read(it).unwrap_or_default());
    let text = String::from_utf8_lossy(&parts.concat()).into_owned();
    let line = text.lines().rfind(|it| it.contains(r#""data-dir":"#))?;
    let entry: Value = serde_json::from_str(line).ok()?;
    let data_dir = entry["data-dir"].as_str()?;
    text.contains(certificate.to_str()?)
        .then(|| data_dir.into())
}

/// Why etcd exited, according to what it logged after the offset `from`.
pub(crate) fn fatal_error(path: &Path, from: u64) -> Option<Error> {
    let mut file = File::open(path).ok()?;
    let from = from.max(file.metadata().ok()?.len().saturating_sub(TAIL_BYTES));
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(from)).ok()?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    text.lines()
        .find_map(fatal_line)
        .map(|it| printable(&it).into())
}

fn fatal_line(line: &str) -> Option<String> {
    let Ok(entry) = serde_json::from_str::<Value>(line) else {
        let is_fatal = ["panic: ", "fatal error: ", "flag provided but not"]
            .iter()
            .any(|it| line.starts_with(it));
        return is_fatal.then(|| line.to_owned());
    };
    let message = entry["msg"].as_str();
    let message = message.filter(|_| entry["level"] == "fatal" || entry["level"] == "panic")?;
    Some(entry["error"].as_str().unwrap_or(message).to_owned())
}

/// Can a new data directory end this fatal error? etcd reports damage in too many ways to list, and
/// a wrong guess costs only a needless join.
pub(crate) fn points_to_data(error: &str) -> bool {
    const OTHER_CAUSES: [&str; 14] = [
        "address",
        "allocate memory",
        "certificate",
        "downgrade",
        "flag provided",
        "input/output error",
        "no space left",
        "out of memory",
        "permission denied",
        "quota exceeded",
        "read-only file system",
        "temporarily unavailable",
        "tls",
        "too many open files",
    ];
    // An invalid page of etcd's database causes a panic about a memory address.
    let error = error.replace("memory address", "");
    !OTHER_CAUSES.iter().any(|cause| error.contains(cause))
}

#[cfg(test)]
mod tests {
    use super::points_to_data;

    #[test]
    fn errors_of_the_machine_are_not_taken_for_damage() {
        assert!(points_to_data("walpb: crc mismatch"));
        assert!(points_to_data(
            "tocommit(20) is out of range [lastIndex(9)]"
        ));
        assert!(points_to_data(
            "panic: runtime error: invalid memory address or nil pointer dereference"
        ));
        assert!(!points_to_data(
            "listen tcp 127.0.0.1:2480: bind: address already in use"
        ));
        assert!(!points_to_data(
            "write member/wal/0.tmp: no space left on device"
        ));
    }
}
