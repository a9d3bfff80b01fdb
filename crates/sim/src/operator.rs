//! The operator actor, which runs one PostgreSQL operation at a time and handles its completion or
//! cancellation.

use crate::checkers::exemptions::Exemption;
use crate::configuration::USER_SLOT;
use crate::hot_standby::REPLAY_POLL_MS;
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::node::Op;
use crate::operations::workload::Work;
use crate::postgres::{Data, OldSettings, Proc};
use crate::remote::{self, REMOTE};
use crate::slots::Slots;
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    CloneMethods, Instant, LeaseId, Lsn, Operation, OperationEnd, OperationId, Promotion, StopMode,
    SystemId, Timeline, Upstream, WalComparison,
};

/// How long a fast shutdown may make no progress.
const FAST_STOP_TIMEOUT_MS: u64 = 30_000;
/// How long a standby without an upstream has to confirm that it no longer receives WAL.
const DETACH_TIMEOUT_MS: u64 = 5_000;
/// The maximum delay of a reload in the startup process, which may exceed that timeout.
const LATE_RELOAD_MAX_MS: u64 = 8_000;
/// A promotion does more work after PostgreSQL accepts writes, so its completion is reported this
/// many times later than that of other operations.
const PROMOTION_REPORT_FACTOR: u64 = 40;
/// After this time the start of a standby is reported as done, even if recovery is not yet
/// consistent.
const START_TIMEOUT_MS: u64 = 20_000;

/// A `pre_promote` script that fences the former primary takes up to this long.
const SLOW_PRE_PROMOTE_MS: u64 = 1_500;

/// A change in the state of the server.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The server accepts connections.
    Ready,
    /// The server has left recovery.
    Promoted,
    /// All processes have exited.
    Dead,
}

impl World {
    fn op_mut(&mut self, n: usize, id: u64) -> Option<&mut Op> {
        self.nodes[n]
            .agent
            .as_mut()?
            .op
            .as_mut()
            .filter(|op| op.id.0 == id)
    }

    /// Finishes the current operation, and schedules the report to the coordinator.
    pub fn op_ends(&mut self, n: usize, end: OperationEnd) {
        let (now, inc) = (self.now, self.nodes[n].inc);
        let Some(op) = self.nodes[n].agent.as_mut().and_then(|a| a.op.take()) else {
            return;
        };
        self.nodes[n].recorded_promotion = false;
        self.trace.detail(now, || {
            format!("n{} {} ended: {end:?}", n + 1, op.operation.name())
        });
        self.trace
            .count(&format!("operation:{} {}", op.operation.name(), kind(&end)));
        let promoted =
            matches!(op.operation, Operation::Promote { .. }) && end == OperationEnd::Done;
        let took = self.rng.range(1, 8) * if promoted { PROMOTION_REPORT_FACTOR } else { 1 };
        self.push(
            now + took,
            Ev::OpEnd {
                n,
                inc,
                id: op.id.0,
                end: Box::new(end),
            },
        );
    }

    /// Notifies the coordinator, ahead of the next health check, that the promotion has made
    /// PostgreSQL writable.
    fn report_promotion(&mut self, n: usize) {
        let (now, inc) = (self.clocks(n), self.nodes[n].inc);
        let state = self.nodes[n].pg.observe(now.mono, now.wall, false);
        if let (Some(control), Some(primary)) = (state.control(), state.serving()) {
            let promotion = Promotion {
                at: now,
                control: control.clone(),
                history: primary.history.clone(),
            };
            let fact = Box::new(Observation::Promoted(promotion));
            self.push(self.now + 1, Ev::Turn { n, inc, fact });
        }
    }

    /// Delivers a health check and then the result of the operation to the coordinator.
    pub fn op_end(&mut self, n: usize, id: u64, end: OperationEnd) {
        self.observe(n);
        self.turn(
            n,
            Some(Observation::OperationFinished {
                id: OperationId(id),
                end,
            }),
        );
    }

    /// Starts a queued operation, unless its deadline has passed.
    pub fn op_begin(&mut self, n: usize, id: u64) {
        let local = self.local(n);
        let obeys = self.setup.injected != Some(InjectedBug::LateCommandNotDropped);
        let Some(op) = self.op_mut(n, id).filter(|op| !op.begun) else {
            return;
        };
        if op.fence.is_some_and(|until| local >= until) {
            if obeys {
                self.trace.count("happened:late command dropped");
                return self.op_ends(n, OperationEnd::TooLate);
            }
            self.trace.count("happened:late command executed");
        }
        let Some(op) = self.op_mut(n, id) else { return };
        op.begun = true;
        let operation = op.operation.clone();
        self.nodes[n].start_blocked_until = 0;
        self.trace.line(self.now, || {
            format!("n{}    begins {}", n + 1, describe(&operation))
        });
        if Self::makes_writable(&operation) {
            self.check_promotion_has_lock(n, &operation);
        }
        match operation {
            Operation::PointInTime(step) => self.begin_restore_step(n, id, &step),
            Operation::Upgrade(step) => self.begin_upgrade_step(n, id, &step),
            Operation::Bootstrap => {
                self.check_directory_is_empty(n);
                self.op_create(n, id, 1500, 4000);
            }
            Operation::Clone { replace: false, .. } => {
                self.check_directory_is_empty(n);
                self.op_create(n, id, 1000, 5000);
            }
            Operation::Clone { replace: true, .. } => self.op_create(n, id, 1000, 5000),
            Operation::Restore => {
                self.check_directory_is_empty(n);
                self.op_create(n, id, 1000, 5000);
            }
            Operation::Rewind { .. } if self.nodes[n].pg.alive() => self.op_ends(
                n,
                OperationEnd::Failed("PostgreSQL was started manually".into()),
            ),
            Operation::Rewind { .. } => self.op_create(n, id, 200, 3000),
            Operation::StartPrimary => self.op_start(n, true),
            Operation::StartReplica { upstream } => {
                // A manually started standby is adopted. A manually started primary is left to
                // fencing.
                let alive = self.nodes[n].pg.alive();
                if let Some(data) = self.nodes[n]
                    .pg
                    .data
                    .as_mut()
                    .filter(|data| !alive || data.standby_signal)
                {
                    data.signal_standby(upstream.is_some());
                    data.omits_slot = upstream.as_ref().is_some_and(|it| !it.has_slot);
                    let before = std::mem::replace(&mut data.upstream, upstream.map(endpoint));
                    data.has_manual_conninfo = false;
                    // The adopted server reloads its configuration, which restarts its receiver.
                    if alive && before != data.upstream {
                        self.nodes[n].pg.receiver = None;
                        self.receiver_retry(n, 10, 100);
                    }
                }
                self.op_start_standby(n, id);
            }
            Operation::Follow { upstream } => self.op_follow(n, id, upstream),
            Operation::CopySlots { from, slots } => self.op_copy_slots(n, &from, &slots),
            Operation::CheckSlotCopy { from, slots } => self.op_check_slot_copy(n, &from, &slots),
            Operation::CompareWal { .. } => self.op_create(n, id, 1, 200),
            Operation::PrePromote => {
                let is_slow = self.random_failure(200);
                self.op_create(n, id, 1, if is_slow { SLOW_PRE_PROMOTE_MS } else { 5 });
            }
            Operation::Promote {
                timeline, min_lsn, ..
            } => self.op_promote(n, timeline, min_lsn),
            Operation::Stop { mode } => self.op_stop(n, id, mode),
        }
    }

    fn op_create(&mut self, n: usize, id: u64, shortest: u64, longest: u64) {
        let took = self.rng.range(shortest, longest);
        let inc = self.nodes[n].inc;
        self.push(self.now + took, Ev::OpStep { n, inc, id });
    }

    /// A standby with much WAL to replay may still be starting when the operation times out.
    fn op_start_standby(&mut self, n: usize, id: u64) {
        self.op_start(n, false);
        let inc = self.nodes[n].inc;
        self.push(self.now + START_TIMEOUT_MS, Ev::OpStep { n, inc, id });
    }

    fn op_start(&mut self, n: usize, primary: bool) {
        let pg = &self.nodes[n].pg;
        if pg.alive()
            && pg.in_recovery != primary
            && matches!(pg.proc, Proc::Starting | Proc::Running)
        {
            self.trace.count("happened:manually started server adopted");
            return if pg.proc == Proc::Running {
                self.op_ends(n, OperationEnd::Done)
            };
        }
        if pg.alive() || pg.data.is_none() {
            return self.op_ends(
                n,
                OperationEnd::Failed("a server is running or the data directory is empty".into()),
            );
        }
        if primary
            && self.nodes[n]
                .pg
                .data
                .as_ref()
                .is_some_and(|d| d.standby_signal)
        {
            return self.op_ends(n, OperationEnd::Failed("standby.signal exists".into()));
        }
        self.pg_start(n, primary);
    }

    fn op_follow(&mut self, n: usize, id: u64, upstream: Option<Upstream>) {
        let has_no_upstream = upstream.is_none();
        let late_by = self.draw_reload_delay(has_no_upstream);
        let pg = &mut self.nodes[n].pg;
        let late_by = late_by.or(pg.has_recovery_conflict().then_some(0));
        let recovers = matches!(pg.proc, Proc::Running | Proc::Starting);
        let Some(data) = pg.data.as_mut().filter(|_| recovers && pg.in_recovery) else {
            return self.op_ends(n, OperationEnd::Failed("no running standby".into()));
        };
        data.signal_standby(upstream.is_some());
        data.omits_slot = upstream.as_ref().is_some_and(|it| !it.has_slot);
        let upstream = std::mem::replace(&mut data.upstream, upstream.map(endpoint));
        data.has_manual_conninfo = false;
        if has_no_upstream && pg.is_warm {
            self.restart_warm_standby(n);
            if let Some(op) = self.op_mut(n, id) {
                op.awaits_restart = true;
            }
            let inc = self.nodes[n].inc;
            return self.push(self.now + START_TIMEOUT_MS, Ev::OpStep { n, inc, id });
        }
        if let Some(late_by) = late_by.filter(|_| pg.unread.is_none()) {
            let (until, pid) = (self.now + late_by, pg.pid);
            pg.unread = Some(OldSettings { upstream, until });
            self.push(until, Ev::SettingsRead { n, pid });
        }
        let read_at = self.nodes[n].pg.unread.as_ref().map(|old| old.until);
        if read_at.is_none() {
            self.nodes[n].pg.receiver = None;
            self.receiver_retry(n, 10, 100);
        }
        let mut ends_at = self.now + self.rng.range(30, 300);
        match read_at.filter(|_| has_no_upstream) {
            // Injected bug: terminate the WAL receiver, and assume that no other one will start.
            Some(_) if self.setup.injected == Some(InjectedBug::StartupProcessNotAwaited) => {
                self.nodes[n].pg.receiver = None;
                self.receiver_retry(n, 100, 5000);
            }
            Some(read_at) => {
                ends_at = ends_at.max(read_at + 1).min(self.now + DETACH_TIMEOUT_MS);
            }
            None => {}
        }
        let inc = self.nodes[n].inc;
        self.push(ends_at, Ev::OpStep { n, inc, id });
    }

    /// Draws the delay of a reload in the startup process, whose replay may be busy or blocked. The
    /// delay matters only if the caller relies on no more WAL being received.
    fn draw_reload_delay(&mut self, has_no_upstream: bool) -> Option<u64> {
        let may_be_late = has_no_upstream
            && self.setup.settings.early_failover
            && self.setup.random_failures
            && self.now < self.setup.heal_at;
        let is_late = may_be_late && self.sync_rng.permille(100);
        let until_heal = self.setup.heal_at.saturating_sub(self.now);
        is_late.then(|| self.sync_rng.range(20, LATE_RELOAD_MAX_MS).min(until_heal))
    }

    fn op_promote(&mut self, n: usize, timeline: Timeline, min_lsn: Lsn) {
        self.check_promotion_floor(n, min_lsn);
        let pg = &self.nodes[n].pg;
        if pg.proc != Proc::Running || !pg.in_recovery || pg.stalled_until > self.now {
            return self.op_ends(
                n,
                OperationEnd::Failed("no responsive standby is running".into()),
            );
        }
        if pg
            .data
            .as_ref()
            .is_some_and(|data| data.timeline >= timeline)
        {
            return self.op_ends(
                n,
                OperationEnd::Failed("the data directory is on a later timeline".into()),
            );
        }
        if pg.data.as_ref().is_some_and(|it| it.wal_end < min_lsn.0) {
            let cause = format!("WAL ends before {min_lsn}");
            return self.op_ends(n, OperationEnd::Failed(cause.into()));
        }
        let pid = pg.pid;
        self.nodes[n].recorded_promotion = true;
        let took = if self.rng.permille(700) {
            self.rng.range(20, 200)
        } else {
            self.rng.range(200, 1500)
        };
        self.push(self.now + took, Ev::PgPromoted { n, pid, timeline });
    }

    fn op_stop(&mut self, n: usize, id: u64, mode: StopMode) {
        if !self.nodes[n].pg.alive() {
            return self.op_ends(n, OperationEnd::Done);
        }
        let inc = self.nodes[n].inc;
        match mode {
            StopMode::Fast => {
                self.pg_stop_fast(n);
                self.push(self.now + FAST_STOP_TIMEOUT_MS, Ev::OpStep { n, inc, id });
            }
            StopMode::Immediate => {
                self.check_kill_ends_no_work(n);
                self.pg_stop_immediately(n);
                let took = self.kill_time()
                    + if self.nodes[n].pg.proc == Proc::Orphaned {
                        0
                    } else {
                        200
                    };
                self.pg_kill(n, took);
            }
        }
    }

    /// Handles the completion or timeout of a long-running operation.
    pub fn op_step(&mut self, n: usize, id: u64) {
        let Some(op) = self.op_mut(n, id).filter(|op| op.begun) else {
            return;
        };
        let (operation, cancelled) = (op.operation.clone(), op.cancelled);
        let awaits_reload = operation == Operation::Follow { upstream: None } && !cancelled;
        let deadline = op.begins_at + DETACH_TIMEOUT_MS;
        let (pg, inc) = (&self.nodes[n].pg, self.nodes[n].inc);
        let is_overdue = pg.unread.as_ref().is_some_and(|it| it.until < self.now);
        if awaits_reload && is_overdue && pg.stalled_until <= self.now && self.now < deadline {
            return self.push(self.now + REPLAY_POLL_MS, Ev::OpStep { n, inc, id });
        }
        let fails = self.random_failure(20);
        match operation {
            Operation::PointInTime(step) => self.end_restore_step(n, &step, cancelled),
            Operation::Upgrade(_) if cancelled => self.end_upgrade_step(n, OperationEnd::Cancelled),
            Operation::Upgrade(step) => self.continue_upgrade_step(n, id, &step),
            Operation::Stop { .. } if cancelled => {}
            _ if cancelled => self.op_ends(n, OperationEnd::Cancelled),
            Operation::Bootstrap
            | Operation::Clone { .. }
            | Operation::Restore
            | Operation::Rewind { .. }
            | Operation::CompareWal { .. }
                if fails =>
            {
                self.op_ends(n, OperationEnd::Failed("injected failure".into()));
            }
            Operation::Bootstrap => {
                let system = SystemId(self.rng.bits());
                let mut data = Data::initdb(system);
                if self.setup.has_user_slot {
                    data.slots.insert(USER_SLOT.to_owned());
                }
                self.nodes[n].pg.data = Some(data);
                self.trace.count("happened:bootstrap");
                self.op_ends(n, OperationEnd::Done);
            }
            Operation::Restore => {
                let end = match self.base_backup.clone() {
                    Some(backup) => self.install_replica(n, backup, None),
                    None => OperationEnd::Failed("no backup to restore from".into()),
                };
                self.op_ends(n, end);
            }
            Operation::Clone { replace: true, .. } if self.nodes[n].pg.alive() => {
                self.op_ends(
                    n,
                    OperationEnd::Failed("PostgreSQL was started manually".into()),
                );
            }
            Operation::Clone {
                from,
                replace,
                methods,
            } => {
                let end = self.clone_from(n, &from, replace, methods);
                self.op_ends(n, end);
            }
            Operation::Rewind { from } => {
                let end = self.rewind_from(n, &from);
                self.op_ends(n, end);
            }
            Operation::CompareWal { from, .. } => {
                let end = self.compare_wal(n, &from);
                self.op_ends(n, end);
            }
            Operation::Follow { upstream: None }
                if self.nodes[n].pg.unread.is_some()
                    && self.setup.injected != Some(InjectedBug::StartupProcessNotAwaited) =>
            {
                self.op_ends(
                    n,
                    OperationEnd::Failed("the configuration has not been reloaded yet".into()),
                );
            }
            Operation::PrePromote if self.nodes[n].pre_promote_fails_until > self.now => {
                self.op_ends(n, OperationEnd::Refused("pre_promote failed".into()));
            }
            Operation::PrePromote | Operation::Follow { .. } => self.op_ends(n, OperationEnd::Done),
            Operation::Stop { .. } if self.nodes[n].pg.proc == Proc::Archiving => {}
            Operation::Stop { .. } if self.checkpointed_within(n, FAST_STOP_TIMEOUT_MS) => {
                self.push(self.now + FAST_STOP_TIMEOUT_MS, Ev::OpStep { n, inc, id })
            }
            Operation::Stop { .. } => self.op_ends(
                n,
                OperationEnd::Failed("PostgreSQL did not stop in time".into()),
            ),
            Operation::StartReplica { .. }
                if self.nodes[n].pg.needs_wal() || self.start_is_delayed(n) =>
            {
                self.op_ends(n, OperationEnd::Done)
            }
            Operation::StartPrimary
            | Operation::StartReplica { .. }
            | Operation::Promote { .. }
            | Operation::CheckSlotCopy { .. }
            | Operation::CopySlots { .. } => {}
        }
    }

    /// Returns the source node and its data, if its server is running and reachable.
    fn data_of(&self, from: &Upstream, n: usize) -> Option<(usize, Data)> {
        if from.host == remote::HOST {
            return Some((REMOTE, self.remote.data.clone()?));
        }
        let source = self
            .nodes
            .iter()
            .position(|node| node.me.name == from.member)?;
        let node = &self.nodes[source];
        let usable =
            node.up && node.pg.admits_sessions() && self.net.both(End::Node(source), End::Node(n));
        Some((source, node.pg.data.clone().filter(|_| usable)?))
    }

    /// Timeline IDs are unique in the model, so only a leader that has lost WAL has a duplicate.
    fn compare_wal(&self, n: usize, from: &Upstream) -> OperationEnd {
        let primary = |(source, _): &(usize, Data)| !self.nodes[*source].pg.in_recovery;
        let (Some(ours), Some((_, theirs))) = (
            &self.nodes[n].pg.data,
            self.data_of(from, n).filter(primary),
        ) else {
            return OperationEnd::Failed("the source is unreachable or not a primary".into());
        };
        OperationEnd::Compared(WalComparison {
            has_duplicate_id: ours.end_on(theirs.timeline) > theirs.wal_end,
            is_disposable: !ours.is_within(&theirs) && !self.has_commit_beyond(ours, &theirs),
        })
    }

    /// Does `ours` have a commit record, acknowledged or not, that `theirs` lacks? All WAL of a remote
    /// primary counts as commits.
    pub fn has_commit_beyond(&self, ours: &Data, theirs: &Data) -> bool {
        let timelines = ours.history.iter().map(|row| row.timeline);
        timelines.chain([ours.timeline]).any(|timeline| {
            let (from, to) = (theirs.end_on(timeline) + 1, ours.end_on(timeline));
            let is_remote = timeline > Timeline(1) && !self.checks.made.contains_key(&timeline);
            let records = || {
                self.checks
                    .commit_records
                    .range((timeline, from)..=(timeline, to))
            };
            from <= to && (is_remote || records().next().is_some())
        })
    }

    fn clone_from(
        &mut self,
        n: usize,
        from: &Upstream,
        replace: bool,
        methods: CloneMethods,
    ) -> OperationEnd {
        let may_restore = methods != CloneMethods::BasebackupOnly;
        let backup = self.base_backup.clone().filter(|_| may_restore);
        let source = self.data_of(from, n).filter(|_| backup.is_none());
        // The clone of a restored disk lacks the same WAL.
        let lost = (source.as_ref()).and_then(|(m, _)| self.nodes.get(*m)?.lost_by_restore.clone());
        let Some(copy) = backup.or(source.map(|(_, data)| data)) else {
            return OperationEnd::Failed("the source is unreachable".into());
        };
        if lost.is_some() {
            self.nodes[n].lost_by_restore = lost;
        }
        let is_requested = std::mem::take(&mut self.checks.evidence[n].reinitialization_requested);
        if replace {
            self.check_replacement(n);
            self.operation.reinitializations += u32::from(self.operation.moment.is_some());
            if is_requested {
                self.note_exemption(Exemption::ManualReinitialization);
                // A manual reinitialization may clone a member that is behind.
                self.checks.timelines[n] = None;
            } else if let Some(leader) = self.etcd.leader().filter(|it| self.nodes[*it].pg.writable)
                && let Some(theirs) = self.nodes[leader].pg.data.clone()
            {
                self.check_no_timeline_is_discarded(n, &theirs);
            }
        } else {
            self.check_directory_is_empty(n);
        }
        self.install_replica(n, copy, Some(from))
    }

    fn install_replica(&mut self, n: usize, copy: Data, from: Option<&Upstream>) -> OperationEnd {
        let end = (copy.timeline, copy.wal_end);
        self.nodes[n].pg.data = Some(Data {
            standby_signal: true,
            former_primary_on: None,
            upstream: from.cloned().map(endpoint),
            min_recovery: end,
            checkpoint: end,
            slots: Default::default(),
            logical: Slots {
                vacuumed: copy.logical.vacuumed,
                ..Slots::default()
            },
            names: None,
            has_manual_conninfo: false,
            ..copy
        });
        self.upgrade_follows_clone(n);
        self.data_changed();
        self.trace.count("happened:clone");
        OperationEnd::Done
    }

    /// Rewinds to the divergence point. The source's later WAL remains to be replayed.
    fn rewind_from(&mut self, n: usize, from: &Upstream) -> OperationEnd {
        let Some((source, theirs)) = self
            .data_of(from, n)
            .filter(|(s, _)| *s == REMOTE || !self.nodes[*s].pg.in_recovery)
        else {
            return OperationEnd::Failed("the source is unreachable or not a primary".into());
        };
        self.check_rewind(n, source, &theirs);
        if source == REMOTE {
            self.trace.count("happened:rewind to the remote primary");
        }
        let end = (theirs.timeline, theirs.wal_end);
        // WAL after the source's checkpoint has to be streamed. A remote source may be gone by
        // then, so all of its WAL is copied.
        let copied = if source == REMOTE {
            end
        } else {
            theirs.checkpoint
        };
        if let Some(data) = self.nodes[n].pg.data.as_mut() {
            *data = Data {
                standby_signal: true,
                former_primary_on: None,
                upstream: Some(endpoint(from.clone())),
                wal_end: copied.1,
                consistent_from: end.1,
                min_recovery: end,
                checkpoint: copied,
                state: ControlState::InArchiveRecovery,
                slots: Default::default(),
                logical: Slots {
                    vacuumed: theirs.logical.vacuumed,
                    ..Slots::default()
                },
                wal_end_found: false,
                names: None,
                has_manual_conninfo: false,
                ..theirs
            };
        }
        self.data_changed();
        self.trace.count("happened:rewind");
        OperationEnd::Done
    }

    pub fn op_cancel(&mut self, n: usize, id: u64) {
        let Some(op) = self.op_mut(n, id) else { return };
        op.cancelled = true;
        let (operation, awaits_restart) = (op.operation.clone(), op.awaits_restart);
        self.trace.count("happened:operation cancelled");
        match operation {
            Operation::Follow { .. } if !awaits_restart => {}
            // Cancellation does not stop the server from starting.
            Operation::StartReplica { .. } | Operation::Follow { .. } => {
                let inc = self.nodes[n].inc;
                self.push(self.now + 10, Ev::OpStep { n, inc, id });
            }
            Operation::StartPrimary | Operation::Promote { .. } | Operation::Stop { .. } => {
                self.check_kill_ends_no_work(n);
                self.pg_stop_immediately(n);
                let took = self.kill_time() + 200;
                self.pg_kill(n, took);
            }
            Operation::Bootstrap
            | Operation::Clone { .. }
            | Operation::Restore
            | Operation::PrePromote
            | Operation::Upgrade(_)
            | Operation::PointInTime(_)
            | Operation::CompareWal { .. }
            | Operation::Rewind { .. } => {
                let inc = self.nodes[n].inc;
                self.push(self.now + 100, Ev::OpStep { n, inc, id });
            }
            Operation::CheckSlotCopy { .. } | Operation::CopySlots { .. } => {}
        }
    }

    /// Extends the deadline of the running operation after a lease renewal.
    pub fn op_extend(&mut self, n: usize, until: Instant) {
        let op = self.nodes[n].agent.as_mut().and_then(|it| it.op.as_mut());
        if let Some(op) = op.filter(|op| op.operation.needs_lock()) {
            op.fence = op.fence.max(Some(until));
        }
    }

    /// Handles a change in the state of the server, which either finishes the current operation or
    /// triggers a health check.
    pub fn op_notice(&mut self, n: usize, notice: Notice) {
        let inc = self.nodes[n].inc;
        let op = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|a| a.op.as_ref())
            .filter(|op| op.begun);
        let copies = op.is_some_and(|op| matches!(op.operation, Operation::CopySlots { .. }));
        if copies && notice == Notice::Dead && self.nodes[n].slots_being_copied.is_some() {
            return self.op_slots_copied(n);
        }
        let end = op.and_then(|op| match (&op.operation, notice) {
            (Operation::StartPrimary | Operation::StartReplica { .. }, Notice::Ready)
                if !op.cancelled =>
            {
                Some(OperationEnd::Done)
            }
            (Operation::Promote { .. }, Notice::Promoted) if !op.cancelled => {
                Some(OperationEnd::Done)
            }
            (_, Notice::Ready) if op.awaits_restart => Some(OperationEnd::Done),
            (Operation::Stop { .. }, Notice::Dead) => Some(OperationEnd::Done),
            (
                Operation::Bootstrap
                | Operation::Clone { .. }
                | Operation::Restore
                | Operation::PrePromote
                | Operation::CompareWal { .. }
                | Operation::Rewind { .. },
                _,
            ) => None,
            (_, Notice::Dead) if op.cancelled => Some(OperationEnd::Cancelled),
            (_, Notice::Dead) => Some(OperationEnd::Failed("PostgreSQL exited".into())),
            _ => None,
        });
        if notice == Notice::Promoted && end == Some(OperationEnd::Done) {
            self.report_promotion(n);
        }
        match end {
            Some(end) => self.op_ends(n, end),
            None => {
                let took = self.rng.range(1, 20);
                self.push(self.now + took, Ev::Observe { n, inc });
            }
        }
    }

    /// The lease of the node's DCS watcher.
    pub fn lease_of(&self, n: usize) -> Option<LeaseId> {
        self.nodes[n].agent.as_ref()?.lease
    }
}

fn endpoint(upstream: Upstream) -> (String, u16) {
    (upstream.host, upstream.port)
}

fn kind(end: &OperationEnd) -> &'static str {
    match end {
        OperationEnd::Done | OperationEnd::Compared(_) => "done",
        OperationEnd::Failed(_) | OperationEnd::Refused(_) => "failed",
        OperationEnd::Cancelled => "cancelled",
        OperationEnd::TooLate => "too late",
    }
}

fn describe(operation: &Operation) -> String {
    match operation {
        Operation::PointInTime(step) => format!("{step:?}"),
        Operation::Upgrade(step) => format!("{:?}", Work::of_step(step)),
        Operation::Bootstrap => "initdb".to_owned(),
        Operation::Clone {
            from,
            replace: false,
            ..
        } => format!("clone of {}", from.member),
        Operation::Clone {
            from,
            replace: true,
            ..
        } => format!("reinitialization from {}", from.member),
        Operation::Restore => "restore without a source".to_owned(),
        Operation::Rewind { from } => format!("rewind from {}", from.member),
        Operation::CompareWal { from, .. } => format!("WAL comparison with {}", from.member),
        Operation::StartPrimary => "start as primary".to_owned(),
        Operation::StartReplica { upstream } => {
            format!(
                "start as standby following {}",
                upstream_name(upstream.as_ref())
            )
        }
        Operation::Follow { upstream } => format!("following {}", upstream_name(upstream.as_ref())),
        Operation::CheckSlotCopy { .. } => "check of the logical slot copy".to_owned(),
        Operation::CopySlots { from, slots } => {
            let names: Vec<&str> = slots.keys().map(String::as_str).collect();
            format!(
                "copy of logical slots {} from {}",
                names.join(", "),
                from.member
            )
        }
        Operation::PrePromote => "pre_promote".to_owned(),
        Operation::Promote { timeline, .. } => format!("promotion to timeline {timeline}"),
        Operation::Stop {
            mode: StopMode::Fast,
        } => "fast shutdown".to_owned(),
        Operation::Stop {
            mode: StopMode::Immediate,
        } => "immediate shutdown".to_owned(),
    }
}

fn upstream_name(upstream: Option<&Upstream>) -> String {
    upstream.map_or_else(|| "no upstream".to_owned(), |u| u.member.to_string())
}
