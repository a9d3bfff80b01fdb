//! The steps and tasks of a major upgrade on one member. The record (`Me::upgrade`) and the staged
//! data directory survive crashes of the agent and of the host.

use super::workload::{Moment, NEW_VERSION, Work};
use crate::archive::SEGMENT_BYTES;
use crate::network::End;
use crate::postgres::{CHECKPOINT_BYTES, Data, Proc};
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    Converted, MemberName, OperationEnd, Stage, SystemId, TaskEnd, Timeline, UpgradeRecord,
    UpgradeStep, UpgradeTask,
};
use std::sync::Arc;

/// The probability, in permille, that a step or task fails before the faults are healed.
const FAILURE_PERMILLE: u64 = 30;
const OLD_VERSION: u32 = 15;

#[derive(Debug, Default)]
pub struct UpgradeFiles {
    /// The new data directory, until the switch.
    staged: Option<Data>,
    /// Leader only: the new cluster as `pg_upgrade` left it.
    bundle: Option<Data>,
    /// The step or task that is running.
    pub work: Option<Work>,
    /// The value of `OperationRun::system_changes` when `after_upgrade` last succeeded.
    pub archive_prepared_at: u32,
    /// The same value when the running task began.
    task_began_at: u32,
}

impl Data {
    /// A new data directory with the catalog of `bundle`, and with the tables and configuration
    /// files of this one. The tables are taken as they are, even if WAL is missing.
    fn linked_to(&self, bundle: &Self) -> Self {
        Self {
            standby_signal: self.standby_signal,
            upstream: self.upstream.clone(),
            names: self.names.clone(),
            upgraded_from: Some(Arc::new(self.clone())),
            ..bundle.clone()
        }
    }
}

impl World {
    pub fn begin_upgrade_step(&mut self, n: usize, id: u64, step: &UpgradeStep) {
        if self.nodes[n].pg.alive() {
            return self.fail(format!("U1: n{} upgrades a running server", n + 1));
        }
        let work = Work::of_step(step);
        if let (Work::Convert, Some(data)) = (work, self.nodes[n].pg.data.as_mut()) {
            // pg_upgrade starts and stops the old server, which no standby can connect to.
            data.wal_end += 2 * CHECKPOINT_BYTES;
            data.checkpoint = (data.timeline, data.wal_end);
        }
        let (inc, took) = (self.nodes[n].inc, self.begin_work(n, work));
        self.push(self.now + took, Ev::OpStep { n, inc, id });
    }

    /// Returns the duration.
    pub(super) fn begin_work(&mut self, n: usize, work: Work) -> u64 {
        if let Some(other) = self.nodes[n].upgrade.work.replace(work) {
            self.fail(format!("U1: n{} begins {work:?} during {other:?}", n + 1));
        }
        self.reach(Moment::Work(work), Some(n));
        let longest = work.duration_max_ms();
        self.rng.range(longest / 10, longest)
    }

    pub fn continue_upgrade_step(&mut self, n: usize, id: u64, step: &UpgradeStep) {
        let result = match step {
            _ if self.random_failure(FAILURE_PERMILLE) => Err("injected failure"),
            UpgradeStep::Convert { id } => self.convert(n, *id),
            UpgradeStep::Link {
                id,
                source,
                converted,
                ..
            } => self.link(n, *id, &source.0, converted),
            UpgradeStep::SuspendArchive { id, .. } => {
                self.suspend_archive(n, *id);
                Ok(())
            }
            UpgradeStep::Switch if self.is_upgraded(n) => {
                self.suspend_archive(n, self.nodes[n].me.upgrade.id);
                self.nodes[n].me.upgrade.stage = Stage::Switched;
                Ok(())
            }
            UpgradeStep::Switch => match self.swap(n) {
                // A crash can separate the swap from its record.
                Ok(()) => {
                    let (inc, took) = (self.nodes[n].inc, self.rng.range(5, 100));
                    return self.push(self.now + took, Ev::OpStep { n, inc, id });
                }
                failed => failed,
            },
        };
        let failed = |cause: &str| OperationEnd::Failed(cause.into());
        self.end_upgrade_step(n, result.map_or_else(failed, |()| OperationEnd::Done));
    }

    pub fn end_upgrade_step(&mut self, n: usize, end: OperationEnd) {
        if end != OperationEnd::Done {
            self.interrupt_upgrade_work(n);
        }
        self.report_record(n);
        self.op_ends(n, end);
    }

    fn report_record(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.upgrade.work = None;
        let fact = Box::new(Observation::UpgradeRecorded(node.me.upgrade.clone()));
        let inc = node.inc;
        self.push(self.now, Ev::Turn { n, inc, fact });
    }

    /// An interrupted `pg_upgrade` may have been running the old server, which is killed.
    pub fn interrupt_upgrade_work(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        if node.upgrade.work.take() == Some(Work::Convert)
            && self.rng.permille(500)
            && let Some(data) = node.pg.data.as_mut()
        {
            data.state = ControlState::InProduction;
        }
    }

    /// A starting agent discards a check that did not complete.
    pub fn recover_upgrade_record(&mut self, n: usize) {
        if self.nodes[n].me.upgrade.stage == Stage::Waiting {
            self.discard(n);
        }
    }

    fn suspend_archive(&mut self, n: usize, id: u64) {
        let node = &mut self.nodes[n];
        let record = &mut node.me.upgrade;
        (record.id, record.stage) = (id, record.stage.max(Stage::Checked));
        record.archive_pending = node.pg.data.as_ref().map(|it| it.system);
    }

    /// A clone of an upgraded or reverted cluster contains the marker of that upgrade.
    pub fn upgrade_follows_clone(&mut self, n: usize) {
        if self.nodes[n].upgrade.archive_prepared_at == self.operation.system_changes {
            return;
        }
        if self.nodes[n].me.upgrade.stage < Stage::Switched {
            let node = &mut self.nodes[n];
            (node.me.upgrade, node.upgrade.staged) = Default::default();
        }
        self.suspend_archive(n, self.operation.upgrade_id);
        let fact = Observation::UpgradeRecorded(self.nodes[n].me.upgrade.clone());
        let (inc, fact) = (self.nodes[n].inc, Box::new(fact));
        self.push(self.now, Ev::Turn { n, inc, fact });
    }

    fn is_upgraded(&self, n: usize) -> bool {
        let data = self.nodes[n].pg.data.as_ref();
        data.is_some_and(|it| it.upgraded_from.is_some())
    }

    fn convert(&mut self, n: usize, id: u64) -> Result<(), &'static str> {
        let (system_id, node) = (SystemId(self.rng.bits()), &mut self.nodes[n]);
        let old = node.pg.data.as_ref().ok_or("no data directory")?;
        if node.me.upgrade.id != id {
            return Err("the check has not run");
        }
        // The timelines restart at 1, but WAL continues in a later segment.
        let wal_end = (old.wal_end + 1).next_multiple_of(SEGMENT_BYTES) + CHECKPOINT_BYTES;
        let bundle = Data {
            wal_end,
            checkpoint: (Timeline(1), wal_end),
            ..Data::initdb(system_id)
        };
        node.upgrade.staged = Some(old.linked_to(&bundle));
        node.upgrade.bundle = Some(bundle);
        node.me.upgrade.stage = Stage::Linked;
        node.me.upgrade.converted = Some(Converted {
            system_id,
            checkpoint: None,
            bundle_bytes: 1,
            bundle_sha256: String::new(),
            linked_bytes: 1,
            took_ms: 1,
        });
        Ok(())
    }

    /// Unlike the real link, this one trusts the kernel about the shutdown checkpoint.
    fn link(
        &mut self,
        n: usize,
        id: u64,
        source: &MemberName,
        converted: &Converted,
    ) -> Result<(), &'static str> {
        self.check_standby_can_be_linked(n);
        let responds = |m: &usize| {
            let node = &self.nodes[*m];
            node.agent.is_some()
                && node.paused_until <= self.now
                && self.net.both(End::Node(n), End::Node(*m))
        };
        let source = self.node_named(source).filter(responds);
        let bundle = source.and_then(|it| self.nodes[it].upgrade.bundle.clone());
        let bundle = bundle.ok_or("cannot download the bundle")?;
        let node = &mut self.nodes[n];
        let old = node.pg.data.as_ref().ok_or("no data directory")?;
        node.upgrade.staged = Some(old.linked_to(&bundle));
        node.me.upgrade = UpgradeRecord {
            stage: Stage::Linked,
            converted: Some(converted.clone()),
            ..record(id)
        };
        Ok(())
    }

    fn swap(&mut self, n: usize) -> Result<(), &'static str> {
        let node = &mut self.nodes[n];
        let state = |data: &Data| (data.checkpoint, data.state);
        let old = node.pg.data.as_ref().map(state);
        let is_current = |new: &mut Data| new.upgraded_from.as_deref().map(state) == old;
        let new = node.upgrade.staged.take_if(is_current);
        node.pg.data = Some(new.ok_or("the old data directory has changed")?);
        self.check_switch_follows_commit(n);
        self.data_changed();
        Ok(())
    }

    pub fn begin_upgrade_task(&mut self, n: usize, task: UpgradeTask) {
        self.trace
            .line(self.now, || format!("n{}    begins {task:?}", n + 1));
        self.nodes[n].upgrade.task_began_at = self.operation.system_changes;
        let (inc, took) = (self.nodes[n].inc, self.begin_work(n, Work::of_task(&task)));
        self.push(self.now + took, Ev::UpgradeTaskEnd { n, inc, task });
    }

    pub fn end_upgrade_task(&mut self, n: usize, task: UpgradeTask) {
        let needs_server = matches!(
            task,
            UpgradeTask::Check { .. } | UpgradeTask::Finish { is_primary: true }
        );
        let fails = self.random_failure(FAILURE_PERMILLE)
            || (needs_server && self.nodes[n].pg.proc != Proc::Running);
        match task {
            UpgradeTask::Check { id, .. } if fails => self.nodes[n].me.upgrade = record(id),
            _ if fails => {}
            UpgradeTask::Check { id, is_leader, .. } => {
                self.nodes[n].me.upgrade = UpgradeRecord {
                    stage: Stage::Checked,
                    estimate_ms: is_leader.then_some(Work::Convert.duration_max_ms()),
                    ..record(id)
                };
            }
            UpgradeTask::Finish { .. } => {
                let node = &mut self.nodes[n];
                (node.me.upgrade.stage, node.me.upgrade.archive_pending) = (Stage::Finished, None);
                node.upgrade.archive_prepared_at = node.upgrade.task_began_at;
            }
            UpgradeTask::Discard => self.discard(n),
        }
        self.report_record(n);
        let result = if fails {
            Err("injected failure".into())
        } else {
            Ok(())
        };
        let fact = Box::new(Observation::TaskEnded(TaskEnd::Upgrade(result)));
        let inc = self.nodes[n].inc;
        self.push(self.now, Ev::Turn { n, inc, fact });
    }

    fn discard(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        (node.me.upgrade, node.upgrade.staged, node.upgrade.bundle) = Default::default();
    }
}

fn record(id: u64) -> UpgradeRecord {
    UpgradeRecord {
        id,
        from: OLD_VERSION,
        to: NEW_VERSION,
        ..UpgradeRecord::default()
    }
}
