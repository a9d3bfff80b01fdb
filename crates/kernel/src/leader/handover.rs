//! Transfers leadership after a clean shutdown, on request, or because the leader's disk has failed
//! or its server is unresponsive.
//!
//! The order of the steps preserves every commit: find a successor, shut PostgreSQL down cleanly
//! (the walsenders send the shutdown checkpoint), confirm that a successor has that checkpoint, and
//! only then release the leader lock and publish the final position in one transaction. If no
//! successor has the checkpoint, this node remains the leader. If the shutdown was killed, a failover
//! replaces the crash recovery only if it loses no commit, or for an unresponsive server no more than
//! `maximum_lag_on_failover`.
//!
//! - The leader first runs checkpoints (`checkpoint`), so that the shutdown checkpoint has little
//!   to write.
//! - The leader does not wait for the postmaster to exit, because archiving or unmapping a large
//!   `shared_buffers` can take longer than all other phases.
//! - The release compares the key's lease and revision, so a delayed duplicate cannot delete a lock
//!   that has been acquired again. Until the DCS confirms the release or the lease expires,
//!   PostgreSQL stays down, because another member may hold the lock.
//! - After SIGTERM, the leader waits for a successor's confirmation only if PostgreSQL is still
//!   archiving, because stopping a service should not depend on another node.

use crate::leader::candidates::{CandidateCriteria, CandidateSearch, find, probe_again};
use crate::leader::switchover::{clear, release_obstacle};
use crate::leader::{disk, slow_recovery};
use crate::state::leadership::Handover;
use crate::state::peers::PROBE_INTERVAL;
use crate::state::server_history::TimedState;
use crate::state::update::ViewUpdate;
use crate::state::view::RunningOperation;
use crate::steps::release_once;
use crate::verdict::Verdict;
use crate::{Action, Reason, View, status};
use core::time::Duration;
use pgherd_types::postgres::ControlState;
use pgherd_types::{Cluster, ControlData, Error, Instant, Operation, Server, StatusKey, err};

/// How long after the shutdown a successor that lacks the shutdown checkpoint may receive no WAL.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// How far a handover has progressed. The phase is derived rather than stored, so that it cannot
/// disagree with the last observation of PostgreSQL.
#[derive(Debug)]
enum Phase<'v> {
    /// Clients may still commit.
    ShuttingDown,
    /// The shutdown checkpoint is written. PostgreSQL has stopped or is only archiving.
    AwaitingSuccessor(&'v ControlData),
    /// PostgreSQL has exited without a shutdown checkpoint.
    Crashed,
    /// A successor has all WAL, and the release of the lock is unconfirmed.
    Releasing(&'v Option<StatusKey>),
}

impl<'v> Phase<'v> {
    fn of(view: &'v View) -> Self {
        if let Some(status) = view.leadership.releasing() {
            return Self::Releasing(status);
        }
        if let Some(running) = &view.operation {
            let control = shutdown_checkpoint(view, running).filter(|_| !running.cancelled);
            return control.map_or(Self::ShuttingDown, Self::AwaitingSuccessor);
        }
        match view.control().filter(|_| view.is_stopped()) {
            Some(control) if control.state == ControlState::ShutDown => {
                Self::AwaitingSuccessor(control)
            }
            Some(_) => Self::Crashed,
            None => Self::ShuttingDown,
        }
    }
}

/// The next step of the lock holder. `None` without a handover, or while PostgreSQL shuts down.
pub fn advance(view: &View, now: Instant) -> Option<Verdict> {
    let (handover, cluster) = (view.leadership.handover()?, view.cluster.get()?);
    match Phase::of(view) {
        Phase::ShuttingDown => None,
        Phase::AwaitingSuccessor(control) => {
            Some(await_successor(view, cluster, control, handover, now))
        }
        Phase::Crashed => {
            let failover = match handover {
                // An operator who requests a switchover expects that no commit is lost.
                Handover::Requested(_) => disk::await_standby_reports(view, now)
                    .or_else(|| slow_recovery::fail_over(view, now)),
                Handover::FailedDisk => disk::crashed_in_handover(view, now),
                Handover::Unresponsive => fail_over_within_lag_limit(view, cluster, now),
            };
            let cause = err!("PostgreSQL did not shut down cleanly");
            failover.or_else(|| Some(abandon(view, cluster, handover, cause, now)))
        }
        Phase::Releasing(status) => {
            Some(release_once(view, now, status.clone(), Reason::GivingUpKey))
        }
    }
}

/// The control data, if PostgreSQL was observed archiving after this stop began.
pub fn shutdown_checkpoint<'v>(
    view: &'v View,
    running: &RunningOperation,
) -> Option<&'v ControlData> {
    let state = view
        .postgres
        .get()
        .filter(|state| running.is_stop() && state.observed_at >= running.since)?;
    let archives = state.server == Server::Archiving;
    state
        .control()
        .filter(|control| archives && control.state == ControlState::ShutDown)
}

fn await_successor(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    handover: &Handover,
    now: Instant,
) -> Verdict {
    let kind = handover.kind();
    let reason = Reason::HandingOver { kind };
    if let Some(cause) = release_obstacle(view, now).filter(|_| handover.request().is_some()) {
        return abandon(view, cluster, handover, cause, now);
    }
    let since = stop_began_at(view, now);
    let wanted = CandidateCriteria::after_shutdown(handover.request(), control, since);
    let advanced_at = stopped_at(view, now).max(view.peers.received_wal_at().unwrap_or_default());
    match find(view, cluster, &wanted, now) {
        CandidateSearch::Able(_) => {
            let status = status::of_release(view, &cluster.status, control);
            release_once(view, now, Some(status), reason)
                .with_update_on_release(ViewUpdate::StepsDown)
        }
        CandidateSearch::Probing(step) => Verdict { reason, ..*step },
        CandidateSearch::NoCandidate(cause) if now >= advanced_at + SUCCESSOR_TIMEOUT => {
            abandon(view, cluster, handover, cause.into(), now)
        }
        CandidateSearch::NoCandidate(_) => {
            probe_again(view, cluster, wanted, PROBE_INTERVAL, reason, now)
        }
    }
}

/// The published position is as old as the last successful health check, so the lag limit is applied
/// to the real end of the WAL. `None` if no member is within it, or that end is not found in `ttl`.
fn fail_over_within_lag_limit(view: &View, cluster: &Cluster, now: Instant) -> Option<Verdict> {
    let (control, stopped_at) = (view.control()?, stopped_at(view, now));
    let Some(wal_end) = control.wal_end else {
        let until = stopped_at + view.settings.ttl;
        return (now < until).then(|| Verdict::hold_until(Reason::VerifyingWal, until));
    };
    match find(
        view,
        cluster,
        &CandidateCriteria::by(None, wal_end, stopped_at),
        now,
    ) {
        CandidateSearch::Probing(step) => Some(*step),
        CandidateSearch::NoCandidate(_) => None,
        CandidateSearch::Able(_) => {
            let status = StatusKey {
                optime: wal_end.max(cluster.status.optime),
                ..status::of_stopped(view, &cluster.status, control)
            };
            let release = release_once(view, now, Some(status), Reason::StoppedToFailOver);
            Some(release.with_update_on_release(ViewUpdate::CannotServe))
        }
    }
}

/// When commits became impossible: the shutdown checkpoint was observed during archiving, or the
/// server stopped. A later operation, such as a check of the other site, must not restart the wait.
fn stopped_at(view: &View, now: Instant) -> Instant {
    let stop = (view.ended.as_ref()).filter(|it| matches!(it.operation, Operation::Stop { .. }));
    view.server
        .shutdown_checkpoint_at()
        .or(stop.map(|it| it.at))
        .or(view.server.since(TimedState::Stopped))
        .unwrap_or(now)
}

/// A member that has the shutdown checkpoint keeps it, so responses to probes sent during the
/// shutdown are valid.
fn stop_began_at(view: &View, now: Instant) -> Instant {
    let running = view.operation.as_ref().map(|running| running.since);
    let ended = view.ended.as_ref().map(|ended| ended.since);
    running.or(ended).unwrap_or(now)
}

/// Abandons the handover, usually because no member is known to have all WAL. Keeping the current leader is
/// preferable to losing the last commits.
fn abandon(
    view: &View,
    cluster: &Cluster,
    handover: &Handover,
    cause: Error,
    now: Instant,
) -> Verdict {
    if let (Some(key), Some(_)) = (cluster.manual(), handover.request()) {
        return clear(view, key, cause, now);
    }
    let reason = Reason::HandoverGivenUp { cause };
    let step = match &view.operation {
        // PostgreSQL is still archiving, which must not delay its restart as the primary.
        Some(running) => Verdict::act(Action::Cancel(running.id), reason),
        None => Verdict::start(view, now, Operation::StartPrimary, reason),
    };
    step.with_update(ViewUpdate::HandoverAbandoned)
}

#[cfg(test)]
mod tests;
