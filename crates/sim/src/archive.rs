//! WAL archiving: the segment switch that it forces at a shutdown, and standbys tagged `nostream`,
//! which restore WAL from the archive. The archive is not stored; it has whatever the serving
//! leader has.

use crate::postgres::{Data, Proc};
use crate::world::{Ev, World};
use pgherd_types::{Lsn, WalPadding};

pub const SEGMENT_BYTES: u64 = 16 << 20;
/// A standby finds a new segment in the archive about this often.
const RESTORE_EVERY_MS: u64 = 4_000;

impl Data {
    /// The padding directly before the current WAL segment.
    pub fn padding_before_current_segment(&self) -> Option<WalPadding> {
        let segment_start = self.wal_end - self.wal_end % SEGMENT_BYTES;
        self.padding.filter(|it| it.end.0 == segment_start)
    }
}

impl World {
    /// The machine shuts down: SIGTERM has ended the walsenders before the primary switches to a
    /// new segment.
    pub fn switch_segment_unreplicated(&mut self, n: usize) {
        self.drop_standbys(n, 10, 200);
        let pg = &mut self.nodes[n].pg;
        pg.sync.senders.clear();
        let Some(data) = pg.data.as_mut() else { return };
        let padding = WalPadding {
            start: Lsn(data.wal_end),
            end: Lsn((data.wal_end + 1).next_multiple_of(SEGMENT_BYTES)),
        };
        (data.wal_end, data.padding) = (padding.end.0, Some(padding));
        self.checks.last_padding = Some((n, padding));
        self.trace.count("happened:segment switch at a shutdown");
    }

    /// Standbys tagged `nostream` run their `restore_command`.
    pub fn restore_from_archive(&mut self) {
        if self.now % RESTORE_EVERY_MS >= self.setup.write_every {
            return;
        }
        for n in 0..self.nodes.len() {
            let pg = &self.nodes[n].pg;
            let recovers =
                (pg.proc == Proc::Running && pg.in_recovery && pg.blocked_replay.is_none())
                    || pg.needs_wal();
            if self.nodes[n].me.tags.nostream && recovers && pg.stalled_until <= self.now {
                self.restore_wal(n);
            }
        }
    }

    fn restore_wal(&mut self, n: usize) {
        let archived = self.serving().and_then(|it| self.nodes[it].pg.data.clone());
        let pg = &mut self.nodes[n].pg;
        let (Some(archived), Some(data)) = (archived, pg.data.as_mut()) else {
            return;
        };
        if !data.is_within(&archived) {
            return;
        }
        (data.timeline, data.wal_end) = (archived.timeline, archived.wal_end);
        data.history = archived.history;
        data.logical.vacuumed = data.logical.vacuumed.max(archived.logical.vacuumed);
        self.trace.count("happened:WAL restored from the archive");
        if pg.proc == Proc::Starting {
            let pid = pg.pid;
            self.push(self.now, Ev::PgReady { n, pid });
        } else {
            pg.received = true;
        }
        self.try_enabling_hot_standby(n);
        self.ship(n);
    }
}
