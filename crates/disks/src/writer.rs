//! The thread that writes. Only it touches the disk.

use crate::place;
use pgherd_types::{DiskError, DiskUse, Instant};
use rustix::fs::{major, minor, statvfs};
use rustix::io::Errno;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{mpsc, oneshot};

/// PostgreSQL's files grow by pages of 8 KiB. With less room than this they cannot.
const BYTES: usize = 16 << 10;

const FULL: [Errno; 2] = [Errno::NOSPC, Errno::DQUOT];
/// Linux makes many file systems read-only after an error of their device.
const BROKEN: [Errno; 2] = [Errno::IO, Errno::ROFS];

/// What the thread has done so far.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Notes {
    /// It writes since, and has not returned.
    pub writes_since: Option<Instant>,
    /// The last write that was flushed.
    pub written_at: Option<Instant>,
    /// The last write failed.
    pub error: Option<DiskError>,
    /// Free and total bytes.
    pub room: Option<(u64, u64)>,
    /// Where Linux counts what is written to the device, if it has a device of its own.
    pub device: Option<PathBuf>,
}

/// The handle of the thread, which ends with it.
pub struct Writer {
    notes: SharedNotes,
    /// Each order is answered when its write has returned.
    orders: mpsc::Sender<oneshot::Sender<()>>,
    pending: Option<oneshot::Receiver<()>>,
}

impl Writer {
    pub fn start(holds: DiskUse, data_dir: &Path, state_dir: &Path) -> io::Result<Self> {
        let notes = SharedNotes::default();
        let (orders, mut ordered) = mpsc::channel::<oneshot::Sender<()>>(1);
        let (own, data_dir, state_dir) = (notes.clone(), data_dir.to_owned(), state_dir.to_owned());
        std::thread::Builder::new()
            .name(format!("disk-{}", holds.as_str()))
            .stack_size(256 << 10)
            .spawn(move || {
                while let Some(returned) = ordered.blocking_recv() {
                    own.write(holds, &data_dir, &state_dir);
                    let _ = returned.send(());
                }
            })?;
        Ok(Self {
            notes,
            orders,
            pending: None,
        })
    }

    /// Lets the thread write once, unless its last write is still pending.
    pub fn begin(&mut self) {
        let (returned, pending) = oneshot::channel();
        if !self.is_pending() && self.orders.try_send(returned).is_ok() {
            self.pending = Some(pending);
        }
    }

    pub fn is_pending(&self) -> bool {
        self.pending
            .as_ref()
            .is_some_and(|answer| answer.is_empty())
    }

    /// Waits for the pending write, perhaps for ever. The wait may be canceled and begun again.
    pub async fn returned(&mut self) {
        if let Some(answer) = &mut self.pending {
            let _ = answer.await;
            self.pending = None;
        }
    }

    pub fn notes(&self) -> Notes {
        self.notes.get()
    }
}

/// The lock is held for a copy only, never while something is written.
#[derive(Clone, Default)]
struct SharedNotes(Arc<Mutex<Notes>>);

impl SharedNotes {
    fn get(&self) -> Notes {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    fn note(&self, change: impl FnOnce(&mut Notes)) {
        change(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// One write. May never return.
    fn write(&self, holds: DiskUse, data_dir: &Path, state_dir: &Path) {
        let begun_at = pgherd_clock::boottime();
        // to look for the place may hang, too
        self.note(|notes| notes.writes_since = notes.written_at.map(|_| begun_at));
        let Some(place) = place::find(holds, data_dir, state_dir) else {
            return self.note(|notes| *notes = Notes::default());
        };
        self.note(|notes| {
            notes.writes_since = Some(begun_at);
            notes.device = Some(statistics(place.device));
        });
        let written = write_and_flush(&place.file);
        let room = statvfs(place.file.parent().unwrap_or(data_dir)).ok();
        let ended_at = pgherd_clock::boottime();
        self.note(|notes| {
            notes.writes_since = None;
            notes.room =
                room.map(|room| (room.f_bavail * room.f_frsize, room.f_blocks * room.f_frsize));
            notes.error = written.as_ref().err().map(|e| DiskError {
                is_full: is_one_of(e, &FULL),
                ends_writes: is_one_of(e, &FULL) || is_one_of(e, &BROKEN),
                since: notes.error.as_ref().map_or(begun_at, |error| error.since),
                text: e.to_string(),
            });
            if written.is_ok() {
                notes.written_at = Some(ended_at);
            }
        });
    }
}

/// The file is empty between two writes: to write over old bytes works on a full disk, too.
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

/// Some file systems compress, and need no room for zeros.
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

fn is_one_of(e: &io::Error, errors: &[Errno]) -> bool {
    let errno = e.raw_os_error().map(Errno::from_raw_os_error);
    errno.is_some_and(|errno| errors.contains(&errno))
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
    use crate::testing::Directory;

    #[tokio::test]
    async fn a_write_leaves_an_empty_file_and_a_note() {
        let directory = Directory::new("writer");
        let (data_dir, state_dir) = (directory.path().join("pg"), directory.path().join("state"));
        let mut writer = Writer::start(DiskUse::Data, &data_dir, &state_dir).unwrap();
        writer.begin();
        writer.returned().await;
        assert_eq!(writer.notes(), Notes::default(), "there are no data yet");
        std::fs::create_dir_all(&data_dir).unwrap();
        std::fs::create_dir_all(&state_dir).unwrap();
        writer.begin();
        writer.returned().await;
        let notes = writer.notes();
        assert!(
            notes.written_at.is_some() && notes.writes_since.is_none() && notes.error.is_none()
        );
        assert!(
            notes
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
    fn a_full_disk_is_known_by_its_error() {
        let full = write_and_flush(Path::new("/dev/full")).unwrap_err();
        assert!(is_one_of(&full, &FULL));
        let missing = write_and_flush(Path::new("/nowhere/file")).unwrap_err();
        assert!(!is_one_of(&missing, &FULL) && !is_one_of(&missing, &BROKEN));
    }
}
