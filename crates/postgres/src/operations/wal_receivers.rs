//! Terminates replication connections that delay a fast shutdown.
//!
//! PostgreSQL exits only after every receiver has confirmed all WAL. A connection that makes no
//! progress is terminated after 3 s for a logical consumer or `pg_receivewal`, which resume from
//! their slots, and after half of `pg_ctl_timeout` for a standby. The shorter time applies to a
//! standby too once another one has all WAL, because a new primary may be waiting for this server.
//! There is nothing to send while the shutdown checkpoint is written, so that time does not count.

use crate::observe::catalog_lock::has_waiting_login;
use crate::observe::lost_standbys;
use crate::server::Postgres;
use crate::sql::queries;
use crate::sql::queries::WalConnection;
use pgherd_clock::boottime;
use pgherd_log_once::LogOnce;
use pgherd_postmaster::{Postmaster, is_process, server_processes, title};
use pgherd_process::{PidFd, unacknowledged_for};
use pgherd_sql_client::error::SqlError;
use pgherd_types::{Instant, ProgressTimer};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// A receiver that is not a standby may make no progress for this long.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the receivers are checked. After the first SIGTERM a walsender still tries to inform
/// its client. After the next one it exits immediately.
const RECEIVER_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The WAL receivers of a server that is shutting down.
pub(crate) struct WalReceivers {
    receivers: Vec<Receiver>,
    observed_at: Instant,
    /// The walsender of a standby has exited without being terminated.
    standby_has_finished: bool,
}

struct Receiver {
    pid: i32,
    process: PidFd,
    name: String,
    is_standby: bool,
    timeout: Duration,
    /// The title of the walsender, which has the position that was sent last.
    sent: ProgressTimer<Option<String>>,
    stall: LogOnce,
}

impl WalReceivers {
    /// Call this while the server still accepts queries. `timeout` is how long the whole shutdown
    /// may make no progress.
    pub async fn of(server: &Postgres, postmaster: Postmaster, timeout: Duration) -> Self {
        let now = boottime();
        let walsenders = walsenders(&server.options.data_dir);
        // A lock that blocks logins would also block the query.
        let connections = if walsenders.is_empty() || has_waiting_login(postmaster) {
            BTreeMap::new()
        } else {
            connections(server).await
        };
        let receiver = |(pid, process, title): (i32, PidFd, String)| {
            // If the server did not respond, every receiver is treated as a standby.
            let (name, is_standby) = match connections.get(&pid) {
                Some(connection) => (connection.name.clone(), connection.is_standby),
                None => (title.clone(), true),
            };
            let timeout = if is_standby {
                timeout / 2
            } else {
                OTHERS_TIMEOUT.min(timeout / 2)
            };
            Receiver {
                pid,
                process,
                name,
                is_standby,
                timeout,
                sent: ProgressTimer::start(Some(title), now),
                stall: LogOnce::default(),
            }
        };
        Self {
            receivers: walsenders.into_iter().map(receiver).collect(),
            observed_at: now,
            standby_has_finished: false,
        }
    }

    pub fn have_finished(&self) -> bool {
        self.receivers.is_empty()
    }

    /// Terminates the connections of stalled receivers. Call this repeatedly during the shutdown.
    pub fn terminate_stalled(&mut self, is_writing_checkpoint: bool, has_checkpoint: bool) {
        let now = boottime();
        if self.receivers.is_empty() || now < self.observed_at + RECEIVER_CHECK_INTERVAL {
            return;
        }
        self.observed_at = now;
        for ended in self.receivers.extract_if(.., |it| it.process.ended()) {
            self.standby_has_finished |=
                ended.is_standby && !ended.sent.is_stalled(ended.timeout, now);
        }
        for receiver in &mut self.receivers {
            if has_checkpoint && self.standby_has_finished {
                receiver.timeout = receiver.timeout.min(OTHERS_TIMEOUT);
            }
            match is_writing_checkpoint {
                true => receiver.sent = ProgressTimer::start(title(receiver.pid), now),
                false => receiver.terminate_if_stalled(now),
            }
        }
    }
}

/// The walsenders of this data directory, each with its title.
fn walsenders(data_dir: &Path) -> Vec<(i32, PidFd, String)> {
    let walsender = |pid: i32| {
        let process = PidFd::open(pid).ok()?;
        let title = title(pid).filter(|title| is_process(title, "walsender"))?;
        Some((pid, process, title))
    };
    server_processes(data_dir)
        .into_iter()
        .filter_map(walsender)
        .collect()
}

/// The server's walsender connections, by pid.
async fn connections(server: &Postgres) -> BTreeMap<i32, WalConnection> {
    let connections = query_connections(server).await.unwrap_or_else(|e| {
        log::info!(
            "could not identify the standby connections: {e}; treating all WAL receivers as \
             standbys during shutdown"
        );
        Vec::new()
    });
    connections
        .into_iter()
        .map(|connection| (connection.pid, connection))
        .collect()
}

/// Clients may be waiting for this stop, so an open connection is reused if there is one.
async fn query_connections(server: &Postgres) -> Result<Vec<WalConnection>, SqlError> {
    if let Some(open) = server.monitoring.session()
        && let Ok(connections) = queries::wal_connections(&open).await
    {
        return Ok(connections);
    }
    queries::wal_connections(&queries::open(server).await?).await
}

impl Receiver {
    fn terminate_if_stalled(&mut self, now: Instant) {
        self.sent.observe(title(self.pid), now);
        let is_lost = || {
            self.sent.is_stalled(OTHERS_TIMEOUT, now)
                && unacknowledged_for(self.pid) >= lost_standbys::TIMEOUT
        };
        if !self.sent.is_stalled(self.timeout, now) && !is_lost() {
            return;
        }
        if self.stall.is_first() {
            log::warn!(
                "{} is delaying the shutdown of PostgreSQL: it has confirmed no WAL for {} s; \
                 terminating its connection",
                self.name,
                now.since(self.sent.advanced_at()).as_secs()
            );
        }
        let _ = self.process.signal(Signal::TERM);
    }
}
