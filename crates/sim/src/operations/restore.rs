//! The workload of a restore, and its work on one member. The repository is not stored: it has the
//! history of the primary that the restore has stopped.

use super::workload::{ANY_STANDBY, Moment, Work, Workload, ending, triggers};
use crate::client::Ledger;
use crate::postgres::{CHECKPOINT_BYTES, Data, FIRST_LSN};
use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::{Ev, World};
use pgherd_kernel::Observation;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    Ending, HistoryRow, Keep, Lsn, OperationEnd, OperationKind, OperationRequest, RecoveryEnd,
    RestoreFindings, RestorePhase, RestorePoint, RestoreQuery, RestoreStep, RestoreTarget,
    ShutdownCheckpoint, TaskEnd, Timeline,
};
use std::sync::Arc;

/// The probability, in permille, that a step fails before the faults are healed. Two failures in a
/// row must not be rare, because they cause a revert.
const FAILURE_PERMILLE: u64 = 200;

const PHASES: [RestorePhase; 5] = [
    RestorePhase::Checking,
    RestorePhase::Stopping,
    RestorePhase::Keeping,
    RestorePhase::Restoring,
    RestorePhase::Unconfirmed,
];
const ENDS: [RestorePhase; 3] = [
    RestorePhase::Reverting,
    RestorePhase::Reverted,
    RestorePhase::Done,
];

/// The counters that show that every phase was hit by a fault.
pub fn must_happen() -> impl Iterator<Item = String> {
    let moments = PHASES.into_iter().chain(ENDS).map(Moment::Restore);
    let moments = moments.chain([Moment::Work(Work::Recover), Moment::SystemChangeSent]);
    let others = [
        "reached:Restore(Aborted)",
        "happened:kept data resumed",
        "happened:restore without a primary",
        "happened:restore corrected",
    ];
    moments
        .map(|it| format!("fault at:{it:?}"))
        .chain(others.map(str::to_owned))
}

#[derive(Debug, Default)]
pub struct RestoreRun {
    /// The primary's data when its last WAL was archived.
    archived: Option<Data>,
    /// The timeline of the last commit.
    pub timeline: Option<Timeline>,
    /// The commits from before the restore, once it is committed.
    pub previous: Option<Ledger>,
}

impl Setup {
    /// Draws a restore on the cluster of [`Self::with_operation`].
    pub fn with_restore(seed: u64) -> Self {
        let (mut setup, rng) = (
            Self::with_operation(seed),
            &mut Rng::new(seed ^ 0x7E57_0BE5),
        );
        let can_keep = setup.nodes > if setup.settings.sync.strict { 2 } else { 1 };
        let keep = match rng.below(4) {
            1 if can_keep => Keep::Member(ANY_STANDBY.into()),
            2.. if can_keep => Keep::Default,
            _ => Keep::None,
        };
        let moments = PHASES.map(Moment::Restore);
        let (end, at, later) = match rng.below(6) {
            0 | 1 => (Ending::Confirm, &moments[4..], &ENDS[2..]),
            2 => (Ending::Revert, &moments[..], &ENDS[..2]),
            3 => (Ending::RevertFromRepository, &moments[3..], &ENDS[..2]),
            _ => (Ending::Revert, &moments[4..], &ENDS[..2]),
        };
        let without_primary = end == Ending::Confirm && seed.is_multiple_of(2);
        let ending = ending(rng, OperationRequest::End(OperationKind::Restore, end), at);
        let mut passed = moments[..4].to_vec();
        passed.extend([
            Moment::Work(Work::Recover),
            Moment::SystemChangeSent,
            moments[4],
        ]);
        passed.extend(later.iter().copied().map(Moment::Restore));
        if without_primary {
            passed.retain(|it| {
                !matches!(
                    it,
                    Moment::Restore(RestorePhase::Checking | RestorePhase::Keeping)
                )
            });
        }
        let corrects = seed.is_multiple_of(3) && ending.moment == moments[4];
        if corrects {
            passed.splice(
                passed.len() - later.len()..passed.len() - later.len(),
                moments,
            );
        }
        let request = OperationRequest::Restore {
            target: RestoreTarget {
                end: if seed.is_multiple_of(5) {
                    RecoveryEnd::Latest
                } else {
                    RecoveryEnd::Time(0)
                },
                timeline: None,
            },
            keep: if without_primary { Keep::Default } else { keep },
            check_only: false,
        };
        let mut workload = Workload::new(request, Some(ending));
        (workload.without_primary, workload.corrects) = (without_primary, corrects);
        workload.earliest_at = setup.operation.map_or(0, |it| it.earliest_at);
        if setup.random_failures {
            workload.triggers = triggers(rng, &passed, setup.settings.ttl.as_millis() as u64);
        }
        setup.operation = Some(workload);
        setup
    }
}

impl Data {
    fn timeline_at(&self, lsn: Lsn) -> Timeline {
        let row = self.history.iter().find(|row| lsn < row.switch_lsn);
        row.map_or(self.timeline, |row| row.timeline)
    }

    /// A cleanly stopped primary whose new timeline leaves this history at `lsn`.
    fn forked(&self, lsn: Lsn, timeline: Timeline) -> Self {
        let parent = self.timeline_at(lsn);
        let mut history = Vec::clone(&self.history);
        history.retain(|row| row.timeline < parent);
        history.push(HistoryRow {
            timeline: parent,
            switch_lsn: lsn,
            reason: "restore".to_owned(),
            at: None,
            new_leader: None,
        });
        Self {
            timeline,
            history: Arc::new(history),
            wal_end: lsn.0 + CHECKPOINT_BYTES,
            checkpoint: (timeline, lsn.0),
            state: ControlState::ShutDown,
            ..Self::initdb(self.system)
        }
    }
}

impl World {
    /// The target is anywhere in the history from before the first restore.
    pub fn check_restore(&mut self, n: usize, id: u64, query: &RestoreQuery) {
        let original = self.operation.restore.archived.clone();
        let result = match original.or(self.nodes[n].pg.data.clone()) {
            Some(data) if !self.random_failure(FAILURE_PERMILLE / 4) => {
                let lsn = Lsn(match query.target.end {
                    RecoveryEnd::Latest => data.wal_end,
                    _ => self.rng.range(FIRST_LSN, data.wal_end),
                });
                Ok(RestoreFindings {
                    point: RestorePoint {
                        timeline: data.timeline_at(lsn),
                        lsn,
                        ..RestorePoint::default()
                    },
                    current_backup: (!query.without_primary).then(String::new),
                    wal_end: Some(ShutdownCheckpoint {
                        system_id: data.system,
                        timeline: data.timeline,
                        lsn: Lsn(data.wal_end),
                    }),
                    highest_timeline: data.timeline,
                    ..RestoreFindings::default()
                })
            }
            _ => Err("injected failure".into()),
        };
        let end = TaskEnd::CheckRestore(id, result.map(Box::new));
        let fact = Box::new(Observation::TaskEnded(end));
        let (inc, took) = (self.nodes[n].inc, self.rng.range(300, 3000));
        self.push(self.now + took, Ev::Turn { n, inc, fact });
    }

    /// An incomplete data directory is observed as empty.
    pub fn begin_restore_step(&mut self, n: usize, id: u64, step: &RestoreStep) {
        if self.nodes[n].pg.alive() {
            return self.fail(format!("T1: n{} restores a running server", n + 1));
        }
        let took = match step {
            RestoreStep::ArchiveTail => self.rng.range(5, 500),
            // An interrupted replacement moves the previous data back.
            RestoreStep::Resume { .. } | RestoreStep::Replace { .. } => {
                self.begin_work(n, Work::Recover)
            }
            RestoreStep::Recover { .. } => {
                self.nodes[n].pg.data = None;
                self.data_changed();
                self.begin_work(n, Work::Recover)
            }
        };
        let inc = self.nodes[n].inc;
        self.push(self.now + took, Ev::OpStep { n, inc, id });
    }

    pub fn end_restore_step(&mut self, n: usize, step: &RestoreStep, is_cancelled: bool) {
        self.nodes[n].upgrade.work = None;
        if is_cancelled {
            return self.op_ends(n, OperationEnd::Cancelled);
        }
        // A failed correction without a way back needs another request, which this operator
        // does not make.
        let is_last_resort = matches!(step, RestoreStep::Recover { .. })
            && self
                .etcd
                .cluster
                .restore()
                .is_some_and(|it| !it.is_revertible());
        if !is_last_resort && self.random_failure(FAILURE_PERMILLE) {
            return self.op_ends(n, OperationEnd::Failed("injected failure".into()));
        }
        let local = self.nodes[n].pg.data.clone();
        let forked = match step {
            RestoreStep::ArchiveTail => {
                let run = &mut self.operation.restore;
                run.archived = run.timeline.and(run.archived.take()).or(local);
                None
            }
            RestoreStep::Replace {
                point, timeline, ..
            } => {
                self.trace.count("happened:restore without a primary");
                self.operation.restore.archived.clone_from(&local);
                local.map(|it| it.forked(point.lsn, *timeline))
            }
            RestoreStep::Recover { point, timeline } => {
                let archived = self.operation.restore.archived.as_ref();
                archived.map(|it| it.forked(point.lsn, *timeline))
            }
            RestoreStep::Resume { timeline } => {
                self.trace.count("happened:kept data resumed");
                local.map(|it| it.forked(Lsn(it.wal_end), *timeline))
            }
        };
        if forked.is_some() {
            self.nodes[n].pg.data = forked;
            self.data_changed();
        }
        self.op_ends(n, OperationEnd::Done);
    }
}
