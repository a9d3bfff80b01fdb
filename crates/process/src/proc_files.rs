//! Reads the files that show whether PostgreSQL is running.
//!
//! A failed read normally means that the process has exited. Without file descriptors or memory
//! every read fails, and a running primary would appear stopped: the agent would release the leader
//! lock and cause split-brain. Such a read is therefore repeated, and never reported as a failure.

use pgherd_types::err;
use rustix::io::Errno;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io};

const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// `None` if the file is missing or inaccessible.
pub fn read(path: impl AsRef<Path>) -> Option<Vec<u8>> {
    outlast_shortage(SHORTAGE_TIMEOUT, || fs::read(&path)).ok()
}

/// Like [`read`]. Bytes that are not UTF-8 are replaced.
pub fn read_text(path: impl AsRef<Path>) -> Option<String> {
    read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

pub fn all_pids() -> impl Iterator<Item = i32> {
    let entries = outlast_shortage(SHORTAGE_TIMEOUT, || fs::read_dir("/proc"));
    let entries = entries.into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Panics after `timeout`, which terminates the agent and frees its resources. The guard process
/// still enforces the fence deadline.
fn outlast_shortage<T>(
    timeout: Duration,
    mut attempt: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let deadline = Instant::now() + timeout;
    loop {
        match attempt() {
            Err(error) if is_shortage(&error) => {
                let error = err!(
                    "could not determine whether PostgreSQL is running",
                    source = error,
                    hint = "check the free memory and the limits on open files"
                );
                assert!(Instant::now() < deadline, "{error}");
                std::thread::sleep(RETRY_INTERVAL);
            }
            result => return result,
        }
    }
}

fn is_shortage(error: &io::Error) -> bool {
    matches!(
        Errno::from_io_error(error),
        Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_is_not_taken_for_an_exited_process() {
        let mut errors = vec![Errno::MFILE, Errno::NFILE, Errno::NOMEM];
        let attempt = || errors.pop().map_or(Ok(7), |errno| Err(errno.into()));
        assert_eq!(
            outlast_shortage(Duration::from_secs(600), attempt).unwrap(),
            7
        );
        for exited in [Errno::NOENT, Errno::SRCH] {
            assert!(outlast_shortage::<()>(Duration::ZERO, || Err(exited.into())).is_err());
        }
    }

    #[test]
    #[should_panic(expected = "could not determine whether PostgreSQL is running")]
    fn a_lasting_shortage_is_fatal() {
        let _ = outlast_shortage::<()>(Duration::ZERO, || Err(Errno::MFILE.into()));
    }
}
