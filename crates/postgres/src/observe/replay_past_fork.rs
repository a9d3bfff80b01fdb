//! Detects a standby that has replayed its timeline beyond the start of the next one.
//!
//! If the first segment of the new timeline is missing, recovery reads the old timeline's copy to
//! its end. The standby then streams the new timeline, but can never replay it. Its WAL receiver,
//! history files and newest segments all look like those of a healthy standby.

use crate::data_dir::wal::timeline_files;
use crate::server::Postgres;
use crate::sql::replication;
use parking_lot::Mutex;
use pgherd_clock::boottime;
use pgherd_process::task::spawn_blocking;
use pgherd_types::{ControlData, HistoryRow, Instant, Lsn, RunningServer, Timeline};
use std::sync::Arc;
use std::time::Duration;

/// PostgreSQL logs every replication connection that it rejects.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct ReplayPastFork {
    /// A timeline that replay has reached, and the postmaster (pid and start time).
    reached: Mutex<Option<((i32, u64), Timeline)>>,
    retry_at: Mutex<Instant>,
}

impl ReplayPastFork {
    /// Replaces the timeline and the position of such a standby with those that it has replayed.
    pub async fn correct(
        &self,
        server: &Arc<Postgres>,
        postmaster: (i32, u64),
        control: &ControlData,
        standby: &mut RunningServer,
    ) {
        let reached = self.reached.lock().filter(|(of, _)| *of == postmaster);
        let reached = reached.map_or(control.wal_timeline(), |(_, timeline)| {
            timeline.max(control.wal_timeline())
        });
        let Some(newest) = standby.timeline.filter(|newest| *newest > reached) else {
            return;
        };
        let data_dir = server.options.data_dir.clone();
        let history = spawn_blocking(move || timeline_files::history(&data_dir, newest));
        let history = history.await.unwrap_or_default();
        if passed_end(&history, reached, standby.replayed).is_none() {
            return;
        }
        // The position was read first, so it cannot be on a later timeline than the response.
        let (timeline, replayed) = match self.query(server).await {
            Some(timeline) => {
                *self.reached.lock() = Some((postmaster, timeline));
                (timeline, standby.replayed)
            }
            None => (control.min_recovery_timeline, control.min_recovery_lsn),
        };
        if let Some(fork) = passed_end(&history, timeline, replayed) {
            (standby.timeline, standby.forked_at) = (Some(timeline), Some((newest, fork)));
            standby.replayed = standby.replayed.max(replayed);
            standby.received = standby.replayed;
        }
    }

    async fn query(&self, server: &Postgres) -> Option<Timeline> {
        if boottime() < *self.retry_at.lock() {
            return None;
        }
        let timeline = async { replication::open(server).await?.replayed_timeline().await };
        let timeline = timeline.await.unwrap_or_else(|e| {
            log::debug!("could not query the replayed timeline: {e}; using the control file");
            *self.retry_at.lock() = boottime() + QUERY_RETRY_INTERVAL;
            None
        });
        timeline.map(Timeline)
    }
}

/// The end of `timeline` in this history, if `replayed` lies beyond it.
fn passed_end(history: &[HistoryRow], timeline: Timeline, replayed: Lsn) -> Option<Lsn> {
    let row = history.iter().find(|row| row.timeline == timeline)?;
    Some(row.switch_lsn).filter(|end| *end < replayed)
}
