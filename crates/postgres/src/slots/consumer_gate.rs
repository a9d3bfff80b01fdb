//! Holds each logical consumer of a new primary until its requested position has been checked.
//!
//! PostgreSQL shows that position only once decoding has begun, and can send the first change a
//! millisecond later. But before a walsender decodes any WAL, it opens the history file of the current
//! timeline. The agent holds a file lease on it, so Linux suspends the walsender there.
//!
//! Releasing a lease would also admit a consumer that arrives after the check. A leased copy therefore
//! replaces the file before each check. Other readers, such as standbys and the archiver, wait for one
//! flush and one query. If the agent exits, the lease ends with it.

use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::state_dir::set_owner;
use crate::slots::consumer_stop;
use crate::sql::consumer_positions;
use parking_lot::Mutex;
use pgherd_process::syscalls::lease;
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Lsn, Timeline, log_warning};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

/// Each attempt has the timeouts of a statement. Standbys must not wait for the file indefinitely.
const CHECK_ATTEMPTS: u32 = 5;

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
        let keeper = Keeper {
            server: server.clone(),
            switch_point,
            requests: Arc::clone(&requests),
        };
        let thread = std::thread::Builder::new().name("consumer-gate".to_owned());
        let spawned = thread.spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime
                .tried(|| "create a runtime".to_owned())
                .and_then(|it| it.block_on(keeper.run(timeline, dropped)))
                .inspect_err(|cause| warn(cause))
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

fn warn(cause: &dyn std::fmt::Display) {
    log_warning!(
        "{cause}; a logical consumer that is ahead of this primary can receive changes for a second before it is stopped",
        hint = "keep pg_wal on a local file system with free space, and fs.leases-enable at 1"
    );
}

struct Keeper {
    server: Arc<Postgres>,
    switch_point: Lsn,
    requests: Arc<Requests>,
}

impl Keeper {
    async fn run(&self, timeline: Timeline, mut dropped: oneshot::Receiver<()>) -> Outcome<()> {
        let wal = self.server.options.data_dir.join("pg_wal");
        let path = wal.join(timeline.history_file());
        let what = || format!("lease {}", path.display());
        let history = fs::read(&path).tried(what)?;
        let mut opened = signal(SignalKind::io()).tried(what)?;
        let mut leased = None;
        loop {
            let next = self.replace_with_leased(&wal, &path, &history);
            for _ in 0..CHECK_ATTEMPTS {
                match self.disconnect_if_ahead().await {
                    Ok(()) => break,
                    Err(cause) => log::debug!("could not check a new consumer: {cause}"),
                }
            }
            drop(leased.replace(next.tried(what)?));
            tokio::select! {
                biased;
                _ = &mut dropped => return Ok(()),
                _ = opened.recv() => {}
            }
        }
    }

    /// Both files are valid after a crash, so the directory need not be flushed. PostgreSQL removes a
    /// leftover with this prefix.
    fn replace_with_leased(&self, wal: &Path, path: &Path, history: &[u8]) -> io::Result<File> {
        let original = fs::metadata(path)?;
        let mut copy = tempfile::NamedTempFile::with_prefix_in("xlogtemp.", wal)?;
        copy.write_all(history)?;
        set_owner(copy.path(), self.server.options.run_as).map_err(io::Error::other)?;
        let file = copy.as_file();
        file.set_permissions(original.permissions())?;
        file.set_modified(original.modified()?)?;
        file.sync_all()?;
        lease(file)?;
        Ok(copy.persist(path)?)
    }

    /// A terminated walsender exits before it decodes a transaction.
    async fn disconnect_if_ahead(&self) -> Result<(), SqlError> {
        let consumers = consumer_positions::of_primary(&self.server).await?;
        for (slot, consumer) in consumers.unwrap_or_default() {
            let first = self.requests.lock().get_mut(&slot).and_then(|first| {
                *first = first.or(consumer.requested);
                *first
            });
            if consumer.is_connected
                && first > Some(self.switch_point)
                && self.server.dynamic().settings.stops_consumers()
            {
                consumer_stop::disconnect(&self.server, &slot).await?;
            }
        }
        Ok(())
    }
}
