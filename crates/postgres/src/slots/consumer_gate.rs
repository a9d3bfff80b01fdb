//! Holds each logical consumer of a new primary until its requested position has been checked.
//!
//! PostgreSQL shows that position only once decoding has begun, and can send the first change a
//! millisecond later. But before a walsender decodes any WAL, it opens the history file of the current
//! timeline. The agent holds a file lease on it, so Linux suspends the walsender there.
//!
//! While there is no lease, a [`slot_barrier`] refuses the unchecked consumers instead: from before the
//! promotion until the gate is in place, and whenever the lease is released for a reader of the file.
//! Other readers, such as standbys, wait for one query. If the agent exits, the lease ends with it.

use crate::server::{Postgres, archive_status, slot_barrier};
use crate::slots::consumer_stop;
use crate::sql::consumer_positions;
use parking_lot::Mutex;
use pgherd_process::syscalls::lease;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Lsn, Timeline, log_warning};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio::time::sleep;

/// Each attempt has the timeouts of a statement. Standbys must not wait for the file indefinitely.
const CHECK_ATTEMPTS: u32 = 5;
/// How long consumers are refused so that the file can be archived or read. An `archive_command` such
/// as gzip fails on a leased file instead of waiting, and PostgreSQL repeats it after a second.
const READER_TIMEOUT: Duration = Duration::from_secs(2);
/// A client that polls its slot opens the file each time, and must not keep the others out.
const ARCHIVER_INTERVAL: Duration = Duration::from_secs(10);
const LEASE_INTERVAL: Duration = Duration::from_millis(2);
const OVERDUE_INTERVAL: Duration = Duration::from_millis(100);

/// The first position that the consumer of each guarded slot has requested.
type Requests = Mutex<BTreeMap<String, Option<Lsn>>>;

/// Consumers pass unchecked once this is dropped.
pub(super) struct Gate {
    pub timeline: Timeline,
    requests: Arc<Requests>,
    _alive: oneshot::Sender<()>,
}

impl Gate {
    /// The gate has its own thread, because any other may itself open the history file.
    pub fn new<'a>(
        server: &Arc<Postgres>,
        timeline: Timeline,
        switch_point: Lsn,
        slots: impl Iterator<Item = &'a String>,
    ) -> Self {
        let (_alive, dropped) = oneshot::channel();
        let requests = Arc::new(Mutex::new(slots.map(|it| (it.clone(), None)).collect()));
        let mut keeper = Keeper {
            server: server.clone(),
            history_file: timeline.history_file(),
            switch_point,
            requests: Arc::clone(&requests),
            admitted: BTreeSet::new(),
        };
        let thread = std::thread::Builder::new().name("consumer-gate".to_owned());
        let spawned = thread.spawn(move || {
            let work = async {
                tokio::select! {
                    _ = dropped => Ok(()),
                    failed = keeper.run() => failed,
                }
            };
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_all().build();
            runtime.and_then(|it| it.block_on(work)).inspect_err(warn)
        });
        if let Err(cause) = spawned {
            warn(&cause);
        }
        Self {
            timeline,
            requests,
            _alive,
        }
    }

    /// Replaces the set of guarded slots.
    pub fn guard<'a>(&self, slots: impl Iterator<Item = &'a String>) {
        let mut requests = self.requests.lock();
        let entry = |slot: &String| (slot.clone(), requests.get(slot).copied().flatten());
        *requests = slots.map(entry).collect();
    }

    pub fn first_request(&self, slot: &str) -> Option<Lsn> {
        self.requests.lock().get(slot).copied().flatten()
    }
}

fn warn(cause: &io::Error) {
    log_warning!(
        "could not lease the timeline history file: {cause}; a logical consumer that is ahead of this primary can receive changes for a second before it is stopped",
        hint = "keep pg_wal on a local file system, and fs.leases-enable at 1"
    );
}

struct Keeper {
    server: Arc<Postgres>,
    history_file: String,
    switch_point: Lsn,
    requests: Arc<Requests>,
    /// The slots that have been in use without a request beyond the switch point.
    admitted: BTreeSet<String>,
}

impl Drop for Keeper {
    fn drop(&mut self) {
        slot_barrier::lower_all(&self.server);
    }
}

impl Keeper {
    /// Returns only with an error.
    async fn run(&mut self) -> io::Result<()> {
        let mut opened = signal(SignalKind::io())?;
        self.check().await;
        let (data_dir, mut archiver_turn) = (self.server.options.data_dir.clone(), Instant::now());
        let ready = archive_status::path(&data_dir, &self.history_file, "ready");
        loop {
            if Instant::now() >= archiver_turn && ready.exists() {
                let deadline = Instant::now() + READER_TIMEOUT;
                while ready.exists() && Instant::now() < deadline {
                    sleep(LEASE_INTERVAL).await;
                }
                archiver_turn = deadline + ARCHIVER_INTERVAL;
            }
            let _leased = self.lease(&data_dir.join("pg_wal")).await?;
            slot_barrier::lower_all(&self.server);
            opened.recv().await;
            let guarded = Vec::from_iter(self.requests.lock().keys().cloned());
            for slot in guarded.iter().filter(|it| !self.admitted.contains(*it)) {
                slot_barrier::raise(&self.server, slot);
            }
            self.check().await;
        }
    }

    /// A lease is granted only while no other process has the file open.
    async fn lease(&self, wal: &Path) -> io::Result<File> {
        let deadline = Instant::now() + READER_TIMEOUT;
        loop {
            let file = File::open(wal.join(&self.history_file))?;
            match lease(&file) {
                Err(cause) if cause.kind() == ErrorKind::WouldBlock => {}
                leased => return leased.map(|()| file),
            }
            if Instant::now() >= deadline {
                slot_barrier::lower_all(&self.server);
                sleep(OVERDUE_INTERVAL).await;
            }
            sleep(LEASE_INTERVAL).await;
        }
    }

    /// Afterwards, no slot that may be decoding has a barrier.
    async fn check(&mut self) {
        for _ in 0..CHECK_ATTEMPTS {
            match self.admit_or_disconnect().await {
                Ok(()) => return,
                Err(cause) => log::debug!("could not check a new consumer: {cause}"),
            }
        }
        slot_barrier::lower_all(&self.server);
    }

    /// A terminated walsender exits before it decodes a transaction.
    async fn admit_or_disconnect(&mut self) -> Result<(), SqlError> {
        let consumers = consumer_positions::of_primary(&self.server).await?;
        let connected = (consumers.into_iter().flatten()).filter(|(_, it)| it.is_connected);
        for (slot, consumer) in connected {
            let first = self.requests.lock().get_mut(&slot).and_then(|first| {
                *first = first.or(consumer.requested);
                *first
            });
            if first > Some(self.switch_point) && self.server.dynamic().settings.stops_consumers() {
                self.admitted.remove(&slot);
                consumer_stop::disconnect(&self.server, &slot).await?;
            } else {
                slot_barrier::lower(&self.server, &slot);
                self.admitted.insert(slot);
            }
        }
        Ok(())
    }
}
