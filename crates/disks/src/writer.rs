//! The writer thread, which is the only thread that accesses the disk.

use crate::fault::{self, Fault};
use crate::{place, reserve};
use parking_lot::Mutex;
use pgherd_types::{DiskError, DiskUse, Instant};
use rustix::fs::{Mode, OFlags, major, minor, statvfs};
use rustix::io::Errno;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// PostgreSQL's files grow in pages of 8 KiB, and cannot grow with less free space than this.
const BYTES: usize = 16 << 10;

/// What the thread has done so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriterState {
    /// The start time of the pending write.
    pub writes_since: Option<Instant>,
    /// The completion time of the last successful flush.
    pub written_at: Option<Instant>,
    /// The error of the last write, if it failed.
    pub error: Option<DiskError>,
    /// Free and total bytes.
    pub room: Option<(u64, u64)>,
    /// Free and total inodes, if the file system limits them.
    pub inodes: Option<(u64, u64)>,
    /// The size of the WAL segments, if they are on this file system.
    pub wal_bytes: Option<u64>,
    /// The sysfs file with the I/O statistics of the underlying block device, if there is one.
    pub device: Option<PathBuf>,
}

/// A handle to the writer thread. The thread exits when the handle is dropped.
pub struct Writer {
    state: SharedState,
    /// Each request is acknowledged when its write has returned.
    requests: mpsc::Sender<oneshot::Sender<()>>,
    pending: Option<oneshot::Receiver<()>>,
}

impl Writer {
    pub fn start(holds: DiskUse, data_dir: &Path, state_dir: &Path) -> io::Result<Self> {
        let state = SharedState::default();
        let (requests, mut receiver) = mpsc::channel::<oneshot::Sender<()>>(1);
        let (own, data_dir, state_dir) = (state.clone(), data_dir.to_owned(), state_dir.to_owned());
        std::thread::Builder::new()
            .name(format!("disk-{}", holds.as_str()))
            .stack_size(256 << 10)
            .spawn(move || {
                while let Some(returned) = receiver.blocking_recv() {
                    own.write(holds, &data_dir, &state_dir);
                    let _ = returned.send(());
                }
            })?;
        Ok(Self {
            state,
            requests,
            pending: None,
        })
    }

    /// Requests one write, unless the previous write is still pending.
    pub fn begin(&mut self) {
        let (returned, pending) = oneshot::channel();
        if !self.is_pending() && self.requests.try_send(returned).is_ok() {
            self.pending = Some(pending);
        }
    }

    pub fn is_pending(&self) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|completion| completion.is_empty())
    }

    /// Waits for the pending write, possibly forever. Cancellation safe.
    pub async fn returned(&mut self) {
        if let Some(completion) = &mut self.pending {
            let _ = completion.await;
            self.pending = None;
        }
    }

    pub fn state(&self) -> WriterState {
        self.state.get()
    }
}

/// The lock is never held during I/O.
#[derive(Clone, Default)]
struct SharedState(Arc<Mutex<WriterState>>);

impl SharedState {
    fn get(&self) -> WriterState {
        self.0.lock().clone()
    }

    fn update(&self, change: impl FnOnce(&mut WriterState)) {
        change(&mut self.0.lock());
    }

    /// Performs one write. May block forever.
    fn write(&self, holds: DiskUse, data_dir: &Path, state_dir: &Path) {
        let begun_at = pgherd_clock::boottime();
        // Locating the probe file can block as well.
        self.update(|state| state.writes_since = state.written_at.map(|_| begun_at));
        let (written, usage, wal_bytes) = match place::find(holds, data_dir, state_dir) {
            Ok(None) => return self.update(|state| *state = WriterState::default()),
            Ok(Some(place)) => {
                self.update(|state| {
                    state.writes_since = Some(begun_at);
                    state.device = Some(statistics(place.device));
                });
                let directory = place.file.parent().unwrap_or(data_dir);
                let written = write_and_flush(&place.file)
                    .and_then(|()| allocate_inode(directory, &place.file));
                let usage = statvfs(directory).ok();
                if let Some(fs) = &usage {
                    let (free, total) = (fs.f_bavail * fs.f_frsize, fs.f_blocks * fs.f_frsize);
                    // Some file systems cannot preallocate. The probe reports all other errors.
                    let _ = reserve::maintain(&place.reserve, free, total);
                }
                (written, usage, place::wal_bytes(data_dir, place.device))
            }
            Err(e) => (Err(e), None, None),
        };
        let ended_at = pgherd_clock::boottime();
        self.update(|state| {
            state.writes_since = None;
            state.wal_bytes = wal_bytes;
            state.room = usage
                .as_ref()
                .map(|fs| (fs.f_bavail * fs.f_frsize, fs.f_blocks * fs.f_frsize));
            // Btrfs and others allocate inodes on demand and report a total of zero.
            state.inodes = usage
                .map(|fs| (fs.f_favail, fs.f_files))
                .filter(|(free, total)| *total > 0 && free <= total);
            state.error = match &written {
                Ok(()) => None,
                Err(e) => Some(fault::describe(e, state.error.as_ref(), begun_at)),
            };
            if written.is_ok() {
                state.written_at = Some(ended_at);
            }
        });
    }
}

/// The probe file keeps its inode, so writing it succeeds even if no file can be created. `statvfs`
/// is no substitute for the attempt: it shows neither user quotas nor an XFS that is too fragmented
/// for more inodes.
fn allocate_inode(directory: &Path, probe_file: &Path) -> io::Result<()> {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let created = match rustix::fs::open(directory, flags, Mode::RUSR | Mode::WUSR) {
        // NFS has no unnamed files.
        Err(Errno::OPNOTSUPP) => create_and_remove(&probe_file.with_extension("inode")),
        other => other.map(drop).map_err(io::Error::from),
    };
    match created {
        Err(e) if Fault::of(&e) == Fault::Local => Ok(()),
        other => other,
    }
}

fn create_and_remove(path: &Path) -> io::Result<()> {
    std::fs::File::create(path)?;
    std::fs::remove_file(path)
}

/// The file is truncated between writes, because overwriting existing blocks succeeds even on a
/// full disk.
fn write_and_flush(path: &Path) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)?;
    let written = file
        .write_all_at(&incompressible(), 0)
        .and_then(|()| file.sync_data());
    let emptied = file.set_len(0);
    written.and(emptied)
}

/// A compressing file system needs no disk space to store zeros.
fn incompressible() -> Vec<u8> {
    let mut state = pgherd_clock::boottime().as_millis() | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_ne_bytes()
    };
    (0..BYTES / 8).flat_map(|_| next()).collect()
}

fn statistics(device: u64) -> PathBuf {
    PathBuf::from(format!(
        "/sys/dev/block/{}:{}/stat",
        major(device),
        minor(device)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_leaves_an_empty_file_and_records_its_result() {
        let directory = tempfile::tempdir().unwrap();
        let (data_dir, state_dir) = (directory.path().join("pg"), directory.path().join("state"));
        let mut writer = Writer::start(DiskUse::Data, &data_dir, &state_dir).unwrap();
        writer.begin();
        writer.returned().await;
        assert_eq!(
            writer.state(),
            WriterState::default(),
            "the data directory does not exist yet"
        );
        std::fs::create_dir_all(&data_dir).unwrap();
        std::fs::create_dir_all(&state_dir).unwrap();
        writer.begin();
        writer.returned().await;
        let state = writer.state();
        assert!(
            state.written_at.is_some() && state.writes_since.is_none() && state.error.is_none()
        );
        assert!(
            state
                .room
                .is_some_and(|(free, total)| free <= total && total > 0)
        );
        assert_eq!(
            std::fs::metadata(state_dir.join("disk-check"))
                .unwrap()
                .len(),
            0
        );
    }

    #[test]
    fn a_full_disk_is_detected_by_its_error_code() {
        let full = write_and_flush(Path::new("/dev/full")).unwrap_err();
        assert_eq!(Fault::of(&full), Fault::Full);
        let missing = write_and_flush(Path::new("/nowhere/file")).unwrap_err();
        assert_eq!(Fault::of(&missing), Fault::Local);
    }

    #[tokio::test]
    async fn a_failed_stat_is_reported_for_the_data_directory_only() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = directory.path().join("pg");
        std::os::unix::fs::symlink(&data_dir, &data_dir).unwrap();
        for (holds, has_error) in [(DiskUse::Data, true), (DiskUse::Wal, false)] {
            let mut writer = Writer::start(holds, &data_dir, directory.path()).unwrap();
            writer.begin();
            writer.returned().await;
            assert_eq!(writer.state().error.is_some(), has_error);
        }
    }
}
