//! Dirty buffers and the speed of the disk, which determine how long a checkpoint takes.

use crate::postgres::Proc;
use crate::world::{Ev, World};
use pgherd_kernel::{CheckpointReport, Observation};

/// The duration of a checkpoint without dirty buffers.
const CHECKPOINT_MS: u64 = 15;
const REPORT_INTERVAL_MS: u64 = 1_000;

/// The storage and the write load of every primary in a run.
#[derive(Copy, Clone, Debug)]
pub struct Storage {
    pub written_bytes_per_ms: u64,
    pub dirtied_bytes_per_ms: u64,
    /// All of them are dirty until the first checkpoint.
    pub shared_buffers_bytes: u64,
}

/// The last checkpoint of a server, in simulation time.
#[derive(Copy, Clone, Debug)]
pub struct Checkpoint {
    began_at: u64,
    ends_at: u64,
}

impl World {
    /// Schedules a checkpoint after the running one, and returns how long it takes from now to
    /// write the buffers that are dirty when it begins.
    pub fn schedule_checkpoint(&mut self, n: usize) -> u64 {
        let pg = &mut self.nodes[n].pg;
        let Some(storage) = self.setup.storage.filter(|_| !pg.in_recovery) else {
            return 0;
        };
        let began_at = pg.checkpoint.map_or(0, |last| last.ends_at).max(self.now);
        let dirty_bytes = pg.checkpoint.map_or(u64::MAX, |last| {
            (began_at - last.began_at) * storage.dirtied_bytes_per_ms
        });
        let bytes = dirty_bytes.min(storage.shared_buffers_bytes);
        let ends_at = began_at + bytes / storage.written_bytes_per_ms;
        pg.checkpoint = Some(Checkpoint { began_at, ends_at });
        ends_at - self.now
    }

    /// Whether the checkpointer is writing buffers.
    pub fn writes_checkpoint(&self, n: usize) -> bool {
        let pg = &self.nodes[n].pg;
        matches!(pg.proc, Proc::Running | Proc::Stopping)
            && pg.stalled_until <= self.now
            && pg.checkpoint.is_some_and(|it| self.now < it.ends_at)
    }

    /// Whether the checkpointer has written buffers within this time.
    pub fn checkpointed_within(&self, n: usize, ms: u64) -> bool {
        let checkpoint = self.nodes[n].pg.checkpoint;
        checkpoint.is_some_and(|it| self.now < it.ends_at + ms)
    }

    /// Runs `CHECKPOINT` for the agent.
    pub fn run_checkpoint(&mut self, n: usize) {
        let took = CHECKPOINT_MS + self.schedule_checkpoint(n);
        let speed = self.setup.storage.map_or(0, |it| it.written_bytes_per_ms);
        let written = (REPORT_INTERVAL_MS..took).step_by(REPORT_INTERVAL_MS as usize);
        let reports = written.map(|after| (after, CheckpointReport::Written(after * speed)));
        for (after, report) in reports.chain([(took, CheckpointReport::Completed)]) {
            let (inc, fact) = (self.nodes[n].inc, Box::new(Observation::Checkpoint(report)));
            self.push(self.now + after, Ev::Turn { n, inc, fact });
        }
    }
}
