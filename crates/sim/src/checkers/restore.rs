//! T1 to T4: a restore. The other checkers start afresh at its commit, and ignore the data
//! directories on lower timelines.

use crate::operations::workload::Moment;
use crate::world::World;
use pgherd_types::{Ending, OperationKind, OperationRequest, RecoveryEnd, RestorePhase};
use std::mem::take;

impl World {
    /// Notes that node `n` has committed the restore or its revert. T3: a revert, and a restore to the
    /// end of the WAL, return every commit from before the restore, in every mode.
    pub fn restore_committed(&mut self, n: usize) {
        let left = take(&mut self.ledger);
        self.ledger.commits = left.commits;
        let previous = self.operation.restore.previous.take().unwrap_or(left);
        let (data, cluster) = (self.nodes[n].pg.data.as_ref(), &self.etcd.cluster);
        let timeline = cluster.restored_timeline();
        // Without a primary, a member that is down may have had the last commits.
        let is_lossless = cluster.restore().is_some_and(|it| {
            let is_complete = !(it.keeps_all && self.setup.random_failures);
            it.phase == RestorePhase::Reverted
                || (it.target.end == RecoveryEnd::Latest && is_complete)
        });
        if is_lossless && data.is_none_or(|it| !previous.is_within(it)) {
            self.fail(format!("T3: the recovery on n{} loses commits", n + 1));
        }
        if timeline <= self.checks.made.keys().next_back().copied() {
            self.fail("S4: the restored timeline is not the highest".to_owned());
        }
        self.operation.restore.previous = Some(previous);
        self.operation.restore.timeline = timeline;
        self.forget_history();
    }

    /// Runs after every event. T2: data from before the restore never accepts writes. T3: the kept
    /// standby has every commit until the restore has ended.
    pub fn check_restore_invariants(&mut self) {
        let (run, Some(restore)) = (&self.operation.restore, self.etcd.cluster.restore()) else {
            return;
        };
        let is_replacing = matches!(
            restore.phase,
            RestorePhase::Restoring | RestorePhase::Reverting
        );
        let is_outdated = |n: &usize| {
            let pg = &self.nodes[*n].pg;
            let is_old = pg.data.as_ref().map(|it| it.timeline) < run.timeline;
            pg.writable && (is_old || restore.phase == RestorePhase::Restoring)
        };
        if let Some(n) = (0..self.nodes.len()).find(is_outdated) {
            return self.fail(format!("T2: n{} accepts writes on replaced data", n + 1));
        }
        let previous = run.previous.as_ref().unwrap_or(&self.ledger);
        if let Some(n) = self.kept()
            && (is_replacing
                || restore.corrected.is_some()
                || restore.phase == RestorePhase::Unconfirmed)
            && (self.nodes[n].pg.data.as_ref()).is_none_or(|it| !previous.is_within(it))
        {
            self.fail(format!("T3: n{} has not kept the previous data", n + 1));
        }
    }

    /// T4: without faults, the restore ends as the operator has requested.
    pub fn check_restore_outcome(&mut self, ending: Option<&OperationRequest>) {
        let expected: &[RestorePhase] = match ending {
            Some(OperationRequest::End(OperationKind::Restore, Ending::Confirm)) => {
                &[RestorePhase::Done]
            }
            _ => &[RestorePhase::Reverted, RestorePhase::Aborted],
        };
        let moment = self.operation.moment;
        let is_expected = expected
            .iter()
            .any(|it| moment == Some(Moment::Restore(*it)));
        let is_as_requested = is_expected && self.operation.was_ended;
        if !self.setup.random_failures && !is_as_requested {
            self.fail(format!(
                "T4: expected one of {expected:?} without faults, but found {moment:?}"
            ));
        }
    }
}
