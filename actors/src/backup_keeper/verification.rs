//! Runs `pgherd backup verify` on the schedule `backup.verify`.
//!
//! Every member derives the same responsible member and the same due time from the member keys, and
//! repeats the latest times in its own key, so that they outlast a restart of the others. A run that
//! was interrupted leaves no record, so whichever member is then responsible repeats it.

use super::{BackupKeeper, Duty, on_thread};
use crate::mailbox;
use actix::prelude::*;
use pgherd_backup::{Verified, remove_abandoned_copy, verify_backup};
use pgherd_clock::wall;
use pgherd_messages::backup_keeper::FinishBackups;
use pgherd_postgres::{OperationControl, time_text};
use pgherd_types::{
    Cluster, Error, Member, MemberName, NodeStatus, PassedVerification, SyncName, Verification,
    WallTime, err,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long an agent that exits waits for the removal of the copy. Its next start removes the rest.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Verifier {
    run: Option<Run>,
    is_exiting: bool,
    ended_at: Option<WallTime>,
    /// Since when this agent has seen that a test is due on any member.
    due_since: Option<WallTime>,
    /// Since when this agent has seen that a test is running on any member.
    running_since: Option<WallTime>,
    /// When and why this member's last scheduled run was skipped.
    skipped: Option<(WallTime, Error)>,
    pub passed: Option<PassedVerification>,
}

struct Run {
    duty: Duty,
    control: Arc<OperationControl>,
    is_interrupted: bool,
    /// Closed once the thread has removed the copy.
    finished: watch::Receiver<()>,
}

impl Verifier {
    pub fn report(&self) -> Verification {
        Verification {
            is_running: self.run.is_some(),
            ended_at: self.ended_at,
            passed: self.passed,
        }
    }

    fn learn(&mut self, cluster: &Cluster) {
        let mut is_running = false;
        for other in cluster.members.values().filter_map(Member::verification) {
            is_running |= other.is_running;
            self.ended_at = self.ended_at.max(other.ended_at);
            self.passed = self.passed.max(other.passed);
        }
        self.running_since = self.running_since.or(Some(wall())).filter(|_| is_running);
    }

    fn end(&mut self, verified: Verified) {
        let is_interrupted = self.run.take().is_some_and(|it| it.is_interrupted);
        self.skipped = match verified {
            Verified::Skipped(_) if is_interrupted => {
                return log::info!("the restore test was interrupted, and will be repeated");
            }
            Verified::Skipped(cause) => Some((wall(), cause)),
            Verified::Failed(cause) => {
                log::error!("the restore test has failed: {cause}");
                None
            }
            Verified::Passed { result, .. } => {
                let seconds = result.recovery_s();
                log::info!("the restore test has passed; the recovery took {seconds} s");
                self.passed = Some(result);
                None
            }
        };
        self.ended_at = Some(wall());
    }
}

/// A standby for which no commit waits, or else another standby, or else the primary.
fn responsible(cluster: &Cluster) -> Option<&MemberName> {
    let is_synchronous = |member: &Member| {
        let key = cluster.sync.active();
        key.is_some_and(|it| it.standbys.contains(&SyncName::from(&member.name)))
    };
    let members = cluster.members.values();
    members
        .filter(|it| it.doc.is_running() && it.verification().is_some())
        .min_by_key(|it| (cluster.is_led_by(&it.name), is_synchronous(it)))
        .map(|it| &it.name)
}

/// A leader change or a cluster operation needs the machine's I/O.
fn calm_cluster(status: &NodeStatus) -> Option<&Cluster> {
    let cluster = status.cluster().filter(|_| status.operation.is_none())?;
    (cluster.running_primary().is_some() && !cluster.has_active_operation()).then_some(cluster)
}

impl BackupKeeper {
    pub(super) fn watch_verification(&mut self, status: &NodeStatus, ctx: &mut Context<Self>) {
        let is_enabled = self.server.dynamic().backup.verify.is_some();
        if let Some(cluster) = status.cluster() {
            self.verifier.learn(cluster);
        }
        let passed_at = self.verifier.passed.map(|it| it.finished_at);
        (self.verifier.skipped).take_if(|(at, _)| !is_enabled || passed_at > Some(*at));
        let last = self.verifier.ended_at.max(passed_at);
        let is_due = (self.server.dynamic().backup).is_verification_due(last, wall());
        self.verifier.due_since = (self.verifier.due_since.or(Some(wall()))).filter(|_| is_due);
        let may_run = is_enabled && self.duty != Duty::None && !self.verifier.is_exiting;
        let cluster = calm_cluster(status).filter(|_| may_run);
        if let Some(run) = &mut self.verifier.run {
            run.is_interrupted |= cluster.is_none() || run.duty != self.duty;
            if run.is_interrupted {
                run.control.cancel();
            }
        } else if cluster.is_some_and(|it| self.is_verification_due(it, &status.name)) {
            self.begin_verification(ctx);
        }
    }

    fn is_verification_due(&self, cluster: &Cluster, me: &MemberName) -> bool {
        // A running backup would soon replace the one under test, and may expire it.
        let primary = cluster
            .running_primary()
            .and_then(|it| it.doc.backup.as_ref());
        let has_backup = primary.is_some_and(|it| it.latest.is_some() && it.running.is_none());
        let mut others = cluster.other_members(me).filter_map(Member::verification);
        has_backup
            && responsible(cluster) == Some(me)
            && others.all(|it| !it.is_running)
            && self.verifier.due_since.is_some()
    }

    /// The primary reports a test that no member finishes, for example because it is always interrupted.
    pub(super) fn skipped_verification(&self) -> Option<Error> {
        if let Some((_, cause)) = &self.verifier.skipped {
            return Some(err!(
                "the scheduled restore test was skipped",
                source = cause
            ));
        }
        let since = self.verifier.due_since?;
        // A test that has begun in time may take as long as the database needs.
        let began_at = self.verifier.running_since.unwrap_or_else(wall);
        let is_overdue = (self.server.dynamic().backup).is_verification_overdue(since, began_at);
        (is_overdue && matches!(self.duty, Duty::Primary(..))).then(|| {
            err!(
                "the restore test that has been due since {} has not finished",
                time_text(since),
                hint = "a leader change or a cluster operation interrupts it; see the members' logs, or run pgherd backup verify"
            )
        })
    }

    fn begin_verification(&mut self, ctx: &mut Context<Self>) {
        log::info!("testing a restore of the latest backup");
        let (options, control) = (self.server.current(), Arc::new(OperationControl::new(None)));
        let (running, finished) = watch::channel(());
        self.verifier.run = Some(Run {
            duty: self.duty,
            control: control.clone(),
            is_interrupted: false,
            finished,
        });
        let work = on_thread(move |_| {
            let _running = running;
            pgherd_process::lower_thread_priority();
            let log = |line| log::info!("restore test: {line}");
            Ok(verify_backup(
                &options,
                &options.verify_dir(),
                None,
                &control,
                &log,
            ))
        });
        mailbox::after(ctx, work, |verified, keeper, _| {
            keeper
                .verifier
                .end(verified.unwrap_or_else(Verified::Skipped));
        });
    }

    /// An agent that was killed has left its copy running.
    pub(super) fn remove_abandoned_verification(&self, ctx: &mut Context<Self>) {
        let dir = self.server.options().verify_dir();
        let work = on_thread(move |_| remove_abandoned_copy(&dir));
        mailbox::after(ctx, work, |result, _, _| {
            if let Err(cause) = result {
                log::warn!("could not remove the copy of an earlier restore test: {cause}");
            }
        });
    }
}

impl Handler<FinishBackups> for BackupKeeper {
    type Result = ResponseFuture<()>;
    fn handle(&mut self, _: FinishBackups, ctx: &mut Self::Context) -> Self::Result {
        self.verifier.is_exiting = true;
        self.watch_verification(&self.status.load_full(), ctx);
        let finished = self.verifier.run.as_ref().map(|it| it.finished.clone());
        Box::pin(async move {
            if let Some(mut finished) = finished {
                let _ = tokio::time::timeout(CLEANUP_TIMEOUT, finished.changed()).await;
            }
        })
    }
}
