//! The primary of the remote cluster that this cluster follows as a standby cluster. It is promoted
//! from the most advanced data directory once every local server is stopped or in recovery, and it
//! is demoted when this cluster is promoted. The remote cluster occasionally fails over and loses
//! some WAL.

use crate::postgres::{CHECKPOINT_BYTES, Data, Proc};
use crate::world::{Ev, World};
use pgherd_types::{HistoryRow, Lsn, Operation, StandbyCluster, Timeline};
use std::sync::Arc;

/// The node index that represents the remote primary.
pub const REMOTE: usize = usize::MAX;
pub const HOST: &str = "remote";
/// The first remote timeline is far from the local ones. Each remote failover takes the next ID,
/// which this cluster could take too.
const TIMELINES_APART: u32 = 1000;

#[derive(Debug, Default)]
pub struct Remote {
    /// This cluster is configured as a standby cluster.
    pub wanted: bool,
    /// The data of the remote primary, once it has been promoted.
    pub data: Option<Data>,
    /// The start of its first timeline.
    begun_at: u64,
}

/// The `standby_cluster` section of the configuration.
pub fn section() -> StandbyCluster {
    StandbyCluster {
        host: Some(HOST.to_owned()),
        port: 5432,
    }
}

impl World {
    /// Adds `standby_cluster` to the dynamic configuration, or removes it.
    pub fn set_standby_cluster(&mut self, on: bool) {
        self.checks.consumer.was_demoted |= on;
        self.remote = Remote {
            wanted: on,
            ..Remote::default()
        };
        if on {
            self.suspend_guarantee();
        }
        for n in 0..self.nodes.len() {
            self.disconnect_from_remote(n);
        }
        self.change_config(|config| (config.standby_cluster, config.lacks_section) = (on, false));
    }

    /// Advances the remote cluster: its initial promotion, writes and failovers.
    pub fn remote_ticks(&mut self) {
        if !self.remote.wanted {
            return;
        }
        match self.remote.data.take() {
            None => self.remote.data = self.take_over(),
            Some(mut data) => {
                let fails_over = self.rng.permille(20);
                data.wal_end += self.setup.write_bytes;
                if fails_over {
                    let lost = self.rng.below(3 * self.setup.write_bytes);
                    data.wal_end = (data.wal_end - lost).max(self.remote.begun_at);
                    promote(&mut data, 1);
                    self.trace.line(self.now, || {
                        format!(
                            "the remote primary fails over to timeline {}",
                            data.timeline
                        )
                    });
                    self.trace.count("happened:remote failover");
                }
                self.remote.data = Some(data);
                if fails_over {
                    (0..self.nodes.len()).for_each(|n| self.disconnect_from_remote(n));
                }
                self.ship_remote();
            }
        }
    }

    fn take_over(&mut self) -> Option<Data> {
        let safe = |node: &crate::node::Node| {
            let operation = node.agent.as_ref().and_then(|it| it.op.as_ref());
            let is_promoting =
                operation.is_some_and(|it| matches!(it.operation, Operation::Promote { .. }));
            node.pg.proc == Proc::Stopped || (node.pg.in_recovery && !is_promoting)
        };
        let best = self
            .nodes
            .iter()
            .filter_map(|node| node.pg.data.as_ref())
            .max_by_key(|d| (d.timeline, d.wal_end))?;
        let mut data = best.clone();
        if !self.nodes.iter().all(safe) {
            return None;
        }
        promote(&mut data, TIMELINES_APART);
        self.remote.begun_at = data.wal_end;
        self.trace.count("happened:remote promotion");
        self.trace.line(self.now, || {
            format!("the remote primary starts on timeline {}", data.timeline)
        });
        Some(data)
    }

    /// Disconnects node `n` if it streams from the remote primary.
    fn disconnect_from_remote(&mut self, n: usize) {
        if self.nodes[n]
            .pg
            .receiver
            .is_some_and(|receiver| receiver.upstream == REMOTE)
        {
            self.nodes[n].pg.receiver = None;
            self.receiver_retry(n, 10, 1000);
        }
    }

    /// Can standby `n` stream from the remote primary?
    pub fn streams_from_remote(&self, n: usize) -> bool {
        let ours = self.nodes[n].pg.data.as_ref();
        matches!((ours, &self.remote.data), (Some(ours), Some(theirs)) if ours.is_within(theirs))
    }

    /// Sends the remote primary's WAL to its standbys.
    pub fn ship_remote(&mut self) {
        let Some(data) = &self.remote.data else {
            return;
        };
        let (timeline, end, history) = (data.timeline, data.wal_end, Arc::clone(&data.history));
        for n in 0..self.nodes.len() {
            if self.nodes[n]
                .pg
                .receiver
                .is_some_and(|receiver| receiver.upstream == REMOTE)
            {
                let (pid, attempt) = (self.nodes[n].pg.pid, self.nodes[n].pg.attempts);
                let at = self.now + self.rng.range(1, 20);
                self.push(
                    at,
                    Ev::Wal {
                        n,
                        pid,
                        attempt,
                        timeline,
                        end,
                        history: Arc::clone(&history),
                        vacuumed: 0,
                    },
                );
            }
        }
    }

    /// The fork point that a standby that cannot stream finds in its source's history file.
    pub fn forked_at(&self, n: usize) -> Option<(Timeline, Lsn)> {
        let pg = &self.nodes[n].pg;
        let ours = pg
            .data
            .as_ref()
            .filter(|_| self.remote.wanted && pg.in_recovery && pg.receiver.is_none())?;
        let (host, _) = ours.upstream.as_ref()?;
        let theirs = match host.as_str() {
            HOST => self.remote.data.as_ref()?,
            name => self
                .nodes
                .iter()
                .find(|node| node.me.name.as_str() == name && node.up)?
                .pg
                .data
                .as_ref()?,
        };
        let row = theirs
            .history
            .iter()
            .find(|row| row.timeline == ours.timeline)?;
        Some((theirs.timeline, row.switch_lsn))
    }
}

fn promote(data: &mut Data, step: u32) {
    let mut history = data.history.to_vec();
    history.push(HistoryRow {
        timeline: data.timeline,
        switch_lsn: Lsn(data.wal_end),
        reason: "promoted in the remote cluster".to_owned(),
        at: None,
        new_leader: None,
    });
    data.history = Arc::new(history);
    data.timeline = Timeline(data.timeline.0 + step);
    data.wal_end += CHECKPOINT_BYTES;
    (data.checkpoint, data.min_recovery) = ((data.timeline, data.wal_end), (Timeline(0), 0));
}
