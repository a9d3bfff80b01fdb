//! Whether the checkpointer is too busy to reload `synchronous_standby_names`.

use crate::conditions::COMMITS_AWAIT_CHECKPOINT;
use crate::config_files::sync_flag::SLEEPS_AFTER_RELOAD;
use crate::server::Postgres;
use parking_lot::Mutex;
use pgherd_process::WorkTimer;
use pgherd_types::err;
use std::time::Duration;
use tokio_postgres::SimpleQueryRow;

/// Nothing waits for a checkpointer that has made no progress for this long.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The timer runs while the checkpointer does not pause.
#[derive(Debug, Default)]
pub(super) struct BusyCheckpointer(Mutex<Option<WorkTimer>>);

impl BusyCheckpointer {
    /// A stalled checkpointer does not count as busy.
    pub fn observe(&self, server: &Postgres, row: &SimpleQueryRow) -> bool {
        let found = row.get("checkpointer").and_then(|it| it.split_once(' '));
        let working = found.filter(|(_, event)| !SLEEPS_AFTER_RELOAD.contains(event));
        let pid = working.and_then(|(pid, _)| pid.parse::<i32>().ok());
        let is_blocking = pid.is_some() && row.get("waits_without_names") == Some("t");
        let problem = is_blocking.then(|| {
            err!("commits still wait for a standby, because PostgreSQL stops that only when its checkpoint pauses or ends")
        });
        (server.conditions).set(&COMMITS_AWAIT_CHECKPOINT, "", problem);
        let mut timer = self.0.lock();
        *timer = pid.map(|_| timer.take().unwrap_or_else(WorkTimer::start));
        (timer.as_mut()).is_some_and(|it| !it.is_stalled(STALL_TIMEOUT, || Vec::from_iter(pid)))
    }
}
