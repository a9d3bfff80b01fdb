//! Notices that a consumer begins to decode a logical slot.
//!
//! PostgreSQL lists the slot's directory for leftover spill files before it reads any WAL for the
//! consumer. By then `pg_stat_activity` shows the requested position. The first change follows only
//! after the WAL since `restart_lsn` has been decoded and the catalogs have been loaded.

use crate::server::Postgres;
use crate::slots::marks;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub(super) struct SlotWatch(AsyncFd<OwnedFd>);

impl SlotWatch {
    pub fn new() -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        // An `OwnedFd` stays open, unlike the types for which the function is deprecated.
        #[allow(deprecated)]
        AsyncFd::with_interest(events, Interest::READABLE).map(Self)
    }

    /// Adding a slot again has no effect.
    pub fn add(&self, server: &Postgres, slot: &str) -> io::Result<()> {
        let directory = marks::directory(server).join(slot);
        inotify::add_watch(&self.0, directory, WatchFlags::OPEN)?;
        Ok(())
    }

    /// Returns once the directory of a slot has been opened. Checkpoints open it too.
    pub async fn opened(&self) -> io::Result<()> {
        let read = |events: &OwnedFd| {
            let mut buffer = [MaybeUninit::uninit(); 4096];
            let mut reader = inotify::Reader::new(events, &mut buffer);
            let mut is_opened = false;
            loop {
                match reader.next() {
                    // An event with a name is about a file in the directory.
                    Ok(event) => is_opened |= event.file_name().is_none(),
                    Err(Errno::AGAIN) if is_opened => return Ok(()),
                    Err(error) => return Err(error.into()),
                }
            }
        };
        self.0.async_io(Interest::READABLE, read).await
    }
}
