//! The life cycle of PostgreSQL's processes, and streaming replication.

use crate::network::End;
use crate::operator::Notice;
use crate::postgres::{CHECKPOINT_BYTES, Proc, Receiver};
use crate::remote::{self, REMOTE};
use crate::sync_rep::{Peer, Sender, SyncRep};
use crate::world::{Ev, World};
use pgherd_kernel::simulation::margin_ms;
use pgherd_types::postgres::ControlState;
use pgherd_types::{HistoryRow, Lsn, Operation, Timeline};
use std::sync::Arc;

/// The WAL of a bulk load, and the time that it adds to a crash recovery.
const BULK_LOAD_BYTES: u64 = 256 << 20;
const BULK_LOAD_RECOVERY_MS: u64 = 2_500;

/// How long a resumed server may take to run again.
const RESUME_MS: u64 = 20;

/// How a server exited.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ExitKind {
    /// A clean shutdown, with a shutdown checkpoint.
    Clean,
    /// SIGQUIT, or the exit of the last orphaned backend. This is delayed while the server is
    /// stalled.
    Abrupt,
    /// SIGKILL of every process.
    Killed,
}

impl World {
    pub fn pg_start(&mut self, n: usize, primary: bool) {
        let crashed = |s| !matches!(s, ControlState::ShutDown | ControlState::ShutDownInRecovery);
        let pg = &mut self.nodes[n].pg;
        let Some(data) = pg.data.as_mut() else { return };
        let slow = crashed(data.state);
        let replays_load = slow && primary && data.wal_end >= data.checkpoint.1 + BULK_LOAD_BYTES;
        (data.wal_end_found, data.held_back) = (false, false);
        data.state = if primary {
            ControlState::InCrashRecovery
        } else {
            ControlState::InArchiveRecovery
        };
        (pg.pid, pg.proc, pg.in_recovery, pg.writable, pg.received) =
            (pg.pid + 1, Proc::Starting, !primary, false, false);
        (pg.receiver, pg.kill_queued, pg.wal_end_found) = (None, false, false);
        (pg.unread, pg.machine_shuts_down) = (None, false);
        (pg.is_warm, pg.is_broken, pg.awaits_sessions) = (false, false, false);
        (pg.blocked_replay, pg.startup_hangs_until) = (None, 0);
        (pg.checkpoint, pg.logins_hang_until) = (None, 0);
        pg.sync = pg.data.as_ref().map(SyncRep::of).unwrap_or_default();
        (pg.waited_for, pg.consumers_held) = (pg.standby_slots_file.clone(), false);
        let pid = pg.pid;
        let took = self.rng.range(100, if slow { 2500 } else { 800 })
            + if replays_load {
                BULK_LOAD_RECOVERY_MS
            } else {
                0
            };
        let fails = self.random_failure(10);
        self.push(
            self.now + took,
            if fails {
                Ev::PgDead {
                    n,
                    pid,
                    exit_kind: ExitKind::Abrupt,
                }
            } else {
                Ev::PgReady { n, pid }
            },
        );
        self.fence_alarm(n);
    }

    /// A manual `pg_ctl start`. It fails if a server is running or the agent has blocked the data
    /// directory.
    pub fn manual_start(&mut self, n: usize) {
        let node = &self.nodes[n];
        let Some(data) = node.pg.data.as_ref().filter(|_| node.up) else {
            return;
        };
        // A server that is started while no agent can supervise it is outside the guarantees.
        let Some(agent) = node
            .agent
            .as_ref()
            .filter(|agent| agent.kernel.view().shutdown.is_none() && !self.is_frozen(n))
        else {
            return;
        };
        let op = agent.op.as_ref();
        let rewinds =
            op.is_some_and(|op| op.begun && matches!(op.operation, Operation::Rewind { .. }));
        let first = !node.pg.alive() && node.start_blocked_until <= self.now && !rewinds;
        self.trace.count(if first {
            "happened:manual start"
        } else {
            "happened:manual start failed"
        });
        if first {
            let (primary, held_back) = (!data.standby_signal && !data.held_back, data.held_back);
            if held_back && let Some(data) = self.nodes[n].pg.data.as_mut() {
                self.trace
                    .count("happened:manually started former primary came up as a standby");
                data.signal_standby(false);
            }
            self.trace.line(self.now, || {
                format!("n{}    PostgreSQL is started manually", n + 1)
            });
            self.pg_start(n, primary);
            self.nodes[n].manual_pid = Some(self.nodes[n].pg.pid);
        }
    }

    /// Is the agent suspended for longer than the fencing margin allows for?
    fn is_frozen(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let longest_ms = margin_ms(self.ttl_shortest()) / 2;
        node.paused_until > self.now && node.paused_until > node.paused_since + longest_ms
    }

    /// Completes the startup.
    pub fn pg_ready(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        if pg.proc != Proc::Starting {
            return;
        }
        if pg.needs_wal() {
            return self.receiver_retry(n, 5, 50);
        }
        if !pg.in_recovery {
            self.check_resumes_with_current_data(n);
            if self.incomparable {
                return;
            }
        }
        self.nodes[n].reachable_since = self.now;
        self.end_batch_jobs(n);
        if self.nodes[n].pg.in_recovery && self.has_overflowed_snapshot(n) {
            self.nodes[n].pg.is_warm = true;
            self.trace.line(self.now, || {
                format!(
                    "n{}    PostgreSQL admits no sessions: its snapshot has overflowed",
                    n + 1
                )
            });
        }
        let pg = &mut self.nodes[n].pg;
        pg.proc = Proc::Running;
        let Some(data) = pg.data.as_mut() else { return };
        if pg.in_recovery {
            if data.min_recovery.1 == 0 {
                // A former primary is consistent at the end of its crash recovery.
                data.min_recovery = (data.timeline, data.wal_end);
            }
            self.receiver_retry(n, 5, 50);
        } else {
            data.state = ControlState::InProduction;
            data.wal_end += CHECKPOINT_BYTES;
            data.checkpoint = (data.timeline, data.wal_end);
            data.min_recovery = (Timeline(0), 0);
            pg.writable = true;
            self.became_writable(n);
        }
        self.nodes[n].disturbed_at = self.now;
        self.op_notice(n, Notice::Ready);
    }

    /// Completes a promotion.
    pub fn pg_promoted(&mut self, n: usize, timeline: Timeline) {
        let pg = &mut self.nodes[n].pg;
        if pg.proc != Proc::Running || !pg.in_recovery {
            return;
        }
        let Some(data) = pg.data.as_mut() else { return };
        let mut history = data.history.to_vec();
        history.push(HistoryRow {
            timeline: data.timeline,
            switch_lsn: Lsn(data.wal_end),
            reason: "no recovery target specified".to_owned(),
            at: None,
            new_leader: None,
        });
        let before = data.timeline;
        (data.history, data.timeline, data.standby_signal) = (Arc::new(history), timeline, false);
        data.wal_end += CHECKPOINT_BYTES;
        (data.checkpoint, data.min_recovery) = ((timeline, data.wal_end), (Timeline(0), 0));
        data.state = ControlState::InProduction;
        (pg.in_recovery, pg.writable, pg.receiver) = (false, true, None);
        pg.blocked_replay = None;
        if std::mem::take(&mut pg.is_warm) {
            self.trace.count("happened:warm standby promoted");
        }
        pg.attempts += 1;
        self.trace.line(self.now, || {
            format!("n{}    promoted to timeline {timeline}", n + 1)
        });
        self.trace.count("happened:promotion");
        self.note_promotion();
        self.note_slot_safety(n, timeline);
        self.check_no_consumer_is_ahead(n, timeline);
        self.timeline_created(n, before, timeline);
        self.became_writable(n);
        self.ship(n);
        self.op_notice(n, Notice::Promoted);
    }

    /// The startup process fails before it has written the new timeline, and the postmaster exits.
    pub fn pg_crash_in_promotion(&mut self, n: usize) {
        if self.nodes[n].pg.proc == Proc::Running {
            self.trace.count("happened:promotion crashed");
            self.check_promotion_backs_off(n);
            self.pg_dead(n, ExitKind::Abrupt);
        }
    }

    /// SIGINT.
    pub fn pg_stop_fast(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let pid = pg.pid;
        match pg.proc {
            Proc::Starting => self.pg_stop_immediately(n),
            Proc::Stopping if !pg.awaits_sessions => {}
            Proc::Running | Proc::Stopping => {
                (pg.proc, pg.awaits_sessions) = (Proc::Stopping, false);
                let took = self.rng.range(5, 100) + self.schedule_checkpoint(n);
                self.push(self.now + took, Ev::PgShutdownCheckpoint { n, pid });
            }
            Proc::Stopped | Proc::Archiving | Proc::Dying | Proc::Orphaned => {}
        }
    }

    /// Writes the shutdown checkpoint of a fast shutdown, after the clients have been disconnected,
    /// and sends it to the standbys.
    pub fn pg_shutdown_checkpoint(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        if pg.machine_shuts_down && pg.proc == Proc::Stopping && !pg.in_recovery {
            self.switch_segment_unreplicated(n);
        }
        if self.nodes[n].pg.proc == Proc::Stopping {
            self.end_batch_jobs(n);
        }
        let pg = &mut self.nodes[n].pg;
        let pid = pg.pid;
        let Some(data) = pg.data.as_mut().filter(|_| pg.proc == Proc::Stopping) else {
            return;
        };
        if pg.in_recovery {
            let took = self.rng.range(10, 200);
            return self.push(
                self.now + took,
                Ev::PgDead {
                    n,
                    pid,
                    exit_kind: ExitKind::Clean,
                },
            );
        }
        (pg.writable, pg.proc) = (false, Proc::Archiving);
        data.wal_end += CHECKPOINT_BYTES;
        (data.checkpoint, data.state) = ((data.timeline, data.wal_end), ControlState::ShutDown);
        self.ship(n);
        self.push(self.now + 20, Ev::PgFlushed { n, pid });
        // The stop operation reports the shutdown checkpoint.
        let (inc, report_delay) = (self.nodes[n].inc, self.rng.range(1, 100));
        self.push(self.now + report_delay, Ev::Observe { n, inc });
    }

    /// Lets the shutdown continue once the connected standbys have received all WAL.
    pub fn pg_flushed(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        let (pid, end) = (pg.pid, pg.data.as_ref().map_or(0, |d| d.wal_end));
        if pg.proc != Proc::Archiving {
            return;
        }
        let waits = self.standbys_of(n).any(|s| {
            self.nodes[s]
                .pg
                .data
                .as_ref()
                .is_some_and(|d| d.wal_end < end)
        });
        if waits {
            self.push(self.now + 20, Ev::PgFlushed { n, pid });
        } else {
            let longest = (2 * self.ms(self.setup.settings.ttl))
                .min(self.setup.heal_at.saturating_sub(self.now));
            let slow = self.random_failure(200) && longest > 10;
            let took = if slow {
                self.rng.range(10, longest)
            } else {
                10
            };
            self.push(
                self.now + took,
                Ev::PgDead {
                    n,
                    pid,
                    exit_kind: ExitKind::Clean,
                },
            );
        }
    }

    /// SIGSTOP or SIGCONT.
    pub fn pg_set_suspended(&mut self, n: usize, is_suspended: bool) {
        let pg = &mut self.nodes[n].pg;
        if pg.alive() && std::mem::replace(&mut pg.is_suspended, is_suspended) != is_suspended {
            let what = if is_suspended { "suspended" } else { "resumed" };
            self.trace.count(&format!("happened:PostgreSQL {what}"));
            self.trace
                .line(self.now, || format!("n{}    PostgreSQL is {what}", n + 1));
        }
    }

    pub fn prolong_suspensions(&mut self) {
        for pg in self.nodes.iter_mut().map(|node| &mut node.pg) {
            pg.is_suspended &= pg.alive();
            if pg.is_suspended {
                pg.stalled_until = pg.stalled_until.max(self.now + RESUME_MS);
            }
        }
    }

    /// SIGQUIT.
    pub fn pg_stop_immediately(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let pid = pg.pid;
        if matches!(
            pg.proc,
            Proc::Starting | Proc::Running | Proc::Stopping | Proc::Archiving
        ) {
            pg.proc = Proc::Dying;
            let took = self.rng.range(5, 150);
            self.push(
                self.now + took,
                Ev::PgDead {
                    n,
                    pid,
                    exit_kind: ExitKind::Abrupt,
                },
            );
        }
    }

    /// Sends SIGKILL to all processes. It takes effect after `took` milliseconds.
    pub fn pg_kill(&mut self, n: usize, took: u64) {
        let pg = &mut self.nodes[n].pg;
        let pid = pg.pid;
        if pg.alive() && !std::mem::replace(&mut pg.kill_queued, true) {
            self.push(
                self.now + took,
                Ev::PgDead {
                    n,
                    pid,
                    exit_kind: ExitKind::Killed,
                },
            );
        }
    }

    /// Returns false unless the server is a primary that serves clients.
    pub fn pg_bulk_load(&mut self, n: usize) -> bool {
        let pg = &mut self.nodes[n].pg;
        let serves = pg.writable && pg.proc == Proc::Running && pg.stalled_until <= self.now;
        let Some(data) = pg.data.as_mut().filter(|_| serves) else {
            return false;
        };
        data.wal_end += BULK_LOAD_BYTES;
        self.ship(n);
        true
    }

    /// A backend of a primary crashes. The postmaster terminates the others and recovers.
    pub fn pg_crash_backend(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        if !pg.writable || pg.proc != Proc::Running {
            return;
        }
        pg.attempts += 1;
        self.drop_standbys(n, 10, 200);
        self.pg_start(n, true);
        let (inc, notice) = (self.nodes[n].inc, self.rng.range(1, 100));
        self.push(self.now + notice, Ev::Observe { n, inc });
    }

    /// Only the postmaster crashes. Busy backends keep running briefly.
    pub fn pg_crash(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        let pid = pg.pid;
        if !matches!(pg.proc, Proc::Starting | Proc::Running) {
            return;
        }
        pg.proc = Proc::Orphaned;
        pg.receiver = None;
        pg.sync.senders.clear();
        pg.attempts += 1;
        let inc = self.nodes[n].inc;
        let (alive, notice) = (self.rng.range(1, 2000), self.rng.range(1, 20));
        self.push(
            self.now + alive,
            Ev::PgDead {
                n,
                pid,
                exit_kind: ExitKind::Abrupt,
            },
        );
        self.drop_standbys(n, 10, 200);
        self.push(self.now + notice, Ev::Observe { n, inc });
    }

    /// Handles the exit of the last process.
    pub fn pg_dead(&mut self, n: usize, exit_kind: ExitKind) {
        if self.nodes[n].pg.alive() {
            self.pg_exit(n, exit_kind);
            self.op_notice(n, Notice::Dead);
        }
    }

    /// Like `pg_dead`, but the current operation continues.
    pub fn pg_exit(&mut self, n: usize, exit_kind: ExitKind) {
        let pg = &mut self.nodes[n].pg;
        if let Some(data) = pg.data.as_mut() {
            match (exit_kind, pg.in_recovery) {
                (ExitKind::Clean, true) => {
                    data.state = ControlState::ShutDownInRecovery;
                    data.min_recovery = (data.timeline, data.wal_end);
                    data.checkpoint = (data.timeline, data.wal_end);
                }
                (ExitKind::Clean, false) => data.state = ControlState::ShutDown,
                (ExitKind::Abrupt | ExitKind::Killed, _) => {}
            }
        }
        (pg.proc, pg.writable, pg.receiver, pg.kill_queued) = (Proc::Stopped, false, None, false);
        pg.sync = SyncRep::default();
        pg.pid += 1;
        pg.attempts += 1;
        self.trace.line(self.now, || {
            format!("n{}    PostgreSQL is down ({exit_kind:?})", n + 1)
        });
        if std::mem::take(&mut self.nodes[n].manual_restart) && exit_kind == ExitKind::Clean {
            let took = self.slot_rng.range(1, 150);
            self.push(self.now + took, Ev::ManualStart { n });
        }
        self.drop_standbys(n, 10, 200);
    }

    // ---- Replication ----

    fn standbys_of(&self, n: usize) -> impl Iterator<Item = usize> + '_ {
        let pid = self.nodes[n].pg.pid;
        let of = move |r: &Receiver| (r.upstream, r.upstream_pid) == (n, pid);
        (0..self.nodes.len()).filter(move |s| self.nodes[*s].pg.receiver.as_ref().is_some_and(of))
    }

    /// Disconnects the standbys of node `n`. They retry after `soon` to `late` milliseconds.
    pub fn drop_standbys(&mut self, n: usize, soon: u64, late: u64) {
        for s in 0..self.nodes.len() {
            if self.nodes[s].pg.receiver.is_some_and(|r| r.upstream == n) {
                self.nodes[s].pg.receiver = None;
                self.receiver_retry(s, soon, late);
            }
        }
    }

    /// Schedules a connection attempt after `soon` to `late` milliseconds.
    pub fn receiver_retry(&mut self, n: usize, soon: u64, late: u64) {
        let took = self.rng.range(soon, late);
        self.schedule_connect(n, took);
    }

    /// Schedules a connection attempt after `took` milliseconds, and cancels any earlier attempt.
    /// An established connection keeps the WAL that is in transit.
    pub fn schedule_connect(&mut self, n: usize, took: u64) {
        let pg = &mut self.nodes[n].pg;
        if pg.receiver.is_some() {
            return;
        }
        pg.attempts += 1;
        let (pid, attempt) = (pg.pid, pg.attempts);
        self.push(self.now + took, Ev::Receive { n, pid, attempt });
    }

    /// The startup process reloads the configuration and restarts the WAL receiver with the new
    /// parameters.
    pub fn settings_read(&mut self, n: usize) {
        let pg = &mut self.nodes[n].pg;
        if pg.unread.take().is_some() {
            pg.receiver = None;
            self.trace.count("happened:configuration reloaded late");
            self.receiver_retry(n, 10, 100);
        }
    }

    /// The WAL receiver attempts to connect.
    pub fn receive(&mut self, n: usize) {
        let pg = &self.nodes[n].pg;
        let recovers = pg.proc == Proc::Running || pg.needs_wal();
        if !recovers || !pg.in_recovery || pg.receiver.is_some() || self.nodes[n].me.tags.nostream {
            return;
        }
        if pg.outdated_postmaster == Some(pg.pid) {
            return;
        }
        let Some((host, _)) = pg.upstream() else {
            return;
        };
        if host == remote::HOST && self.streams_from_remote(n) {
            self.nodes[n].pg.receiver = Some(Receiver {
                upstream: REMOTE,
                upstream_pid: 0,
                connection: 0,
            });
            return self.ship_remote();
        }
        let upstream = self
            .nodes
            .iter()
            .position(|node| node.me.name.as_str() == host);
        match upstream.filter(|u| self.can_connect(n, *u)) {
            Some(upstream) if !self.is_on_history_of(n, upstream) => {
                self.connect_diverged(n, upstream);
                self.receiver_retry(n, 1000, 5000);
            }
            Some(upstream) => {
                if self.nodes[upstream].pg.in_recovery {
                    self.trace.count("happened:cascading replication");
                }
                self.connect(n, upstream);
                self.ship(upstream);
            }
            None => self.receiver_retry(n, 1000, 5000),
        }
    }

    pub fn is_on_history_of(&self, n: usize, upstream: usize) -> bool {
        let data = |node: usize| self.nodes[node].pg.data.as_ref();
        (data(n).zip(data(upstream))).is_some_and(|(here, there)| here.is_within(there))
    }

    /// The standby must be able to reach the upstream, and have a slot there.
    fn can_connect(&self, n: usize, upstream: usize) -> bool {
        let (theirs, ours) = (&self.nodes[upstream], &self.nodes[n]);
        let (Some(there), Some(here)) = (&theirs.pg.data, &ours.pg.data) else {
            return false;
        };
        let serves = theirs.up
            && theirs.pg.admits_sessions()
            && theirs.pg.stalled_until <= self.now
            && upstream != n;
        let is_taken =
            |it: &Sender| it.standby == n && it.peer == Peer::Foreign { uses_slot: true };
        let slot_is_free = there.slots.contains(&ours.me.name.slot_name())
            && !theirs.pg.sync.senders.iter().any(is_taken);
        let slot = !self.setup.settings.use_slots || here.omits_slot || slot_is_free;
        serves && slot && self.net.both(End::Node(n), End::Node(upstream))
    }

    /// Sends the WAL of node `n` to its standbys.
    pub fn ship(&mut self, n: usize) {
        self.ship_to_foreign_receiver(n);
        let Some(data) = self.nodes[n].pg.data.as_ref() else {
            return;
        };
        let sent = (data.timeline, data.wal_end, Arc::clone(&data.history));
        let vacuumed = data.logical.vacuumed;
        for s in 0..self.nodes.len() {
            if !self.nodes[s]
                .pg
                .receiver
                .is_some_and(|r| r.upstream == n && r.upstream_pid == self.nodes[n].pg.pid)
            {
                continue;
            }
            if self.has_backlog(s, n) {
                self.ship_chunk(s, n);
                continue;
            }
            let senders = self.nodes[n].pg.sync.senders.iter_mut();
            for sender in senders.filter(|sender| sender.standby == s) {
                sender.is_catching_up = false;
            }
            let (pid, attempt) = (self.nodes[s].pg.pid, self.nodes[s].pg.attempts);
            match self.net.delay(&mut self.rng, End::Node(n), End::Node(s)) {
                Some(delay) => {
                    let (timeline, end, history) = sent.clone();
                    self.push(
                        self.now + delay,
                        Ev::Wal {
                            n: s,
                            pid,
                            attempt,
                            timeline,
                            end,
                            history,
                            vacuumed,
                        },
                    );
                }
                None => {
                    self.nodes[s].pg.receiver = None;
                    self.receiver_retry(s, 1000, 5000);
                }
            }
        }
    }

    /// Delivers WAL to a standby.
    pub fn wal(
        &mut self,
        n: usize,
        timeline: Timeline,
        end: u64,
        history: Arc<Vec<HistoryRow>>,
        vacuumed: u64,
    ) {
        let restartpoint = self.rng.permille(30);
        let flush = self.rng.permille(100);
        let pg = &mut self.nodes[n].pg;
        let Some(data) = pg.data.as_mut().filter(|_| pg.receiver.is_some()) else {
            return;
        };
        if (timeline, end) > (data.timeline, data.wal_end) {
            (data.timeline, data.wal_end, data.history) = (timeline, end, history);
        }
        data.logical.vacuumed = data.logical.vacuumed.max(vacuumed);
        if pg.proc == Proc::Starting && data.wal_end >= data.consistent_from {
            let pid = pg.pid;
            self.trace
                .count("happened:standby reached consistency by streaming");
            return self.push(self.now, Ev::PgReady { n, pid });
        }
        let upstream = pg.receiver.map(|receiver| receiver.upstream);
        pg.received = true;
        if flush || restartpoint {
            data.min_recovery = (data.timeline, data.wal_end);
        }
        if restartpoint {
            data.checkpoint = (data.timeline, data.wal_end);
        }
        if self.has_logical_slot()
            && self.slot_rng.permille(500)
            && let Some(upstream) = upstream
        {
            self.feedback(n, upstream);
        }
        self.try_enabling_hot_standby(n);
        self.reply(n);
        if let Some(upstream) = upstream.filter(|it| *it != REMOTE && self.has_backlog(n, *it)) {
            self.ship_chunk(n, upstream);
        }
        if self.standbys_of(n).next().is_some() {
            self.ship(n);
        }
    }
}
