//! Kills an etcd whose disk hangs, if its version has etcd issue 15247.
//!
//! Such a version keeps expiring leases while it is a stalled leader. When the disk recovers, it
//! revokes them, although their owners have renewed them with the new leader. The primary would
//! lose the leader lock. A killed etcd forgets these revocations.

use super::process::Etcd;
use crate::blocking;
use std::fs::OpenOptions;
use std::io::Write;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout is counted in steps, so that a freeze of this process is not taken for a stall.
const STEP: Duration = Duration::from_millis(500);
const STEPS_MAX: u32 = 6;

/// Probes the disk for as long as `target` holds a process. `file` is beside its data directory.
pub(crate) async fn watch_disk(file: PathBuf, mut target: watch::Receiver<Option<Arc<Etcd>>>) {
    while target.wait_for(Option::is_some).await.is_ok() {
        let path = file.clone();
        let mut write = pin!(blocking(move || {
            let mut options = OpenOptions::new();
            let mut file = options
                .create(true)
                .truncate(false)
                .write(true)
                .open(path)?;
            file.write_all(b"\n").and_then(|()| file.sync_data())
        }));
        let mut steps = 0;
        // An error is a response of the disk. etcd exits when it gets one.
        while timeout(STEP, &mut write).await.is_err() {
            steps += 1;
            if let Some(etcd) = target.borrow().as_ref().filter(|_| steps == STEPS_MAX) {
                log::warn!(
                    "a write to {} has not completed within {} s; killing etcd, because this \
                     version would revoke live leases when the disk recovers",
                    file.display(),
                    (STEP * STEPS_MAX).as_secs()
                );
                etcd.kill();
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, Mode, mkfifoat};
    use std::path::Path;

    /// Opening a FIFO that has no reader blocks like a write to a hung disk.
    #[tokio::test]
    async fn a_process_is_killed_while_the_write_hangs() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let file = directory.join("disk-check");
        mkfifoat(CWD, &file, Mode::RUSR | Mode::WUSR).unwrap();
        let log = directory.join("log");
        let etcd = Arc::new(Etcd::start(Path::new("sleep"), vec!["600".into()], &log).unwrap());
        let (_sender, target) = watch::channel(Some(etcd.clone()));
        let exit = async {
            while !etcd.has_exited() {
                sleep(STEP).await;
            }
        };
        let has_exited = tokio::select! {
            () = watch_disk(file.clone(), target) => false,
            exited = timeout(Duration::from_secs(180), exit) => exited.is_ok(),
        };
        let _reader = std::fs::File::open(&file).unwrap();
        std::fs::remove_dir_all(directory).unwrap();
        assert!(has_exited && etcd.was_killed());
    }
}
