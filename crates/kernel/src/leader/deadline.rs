//! The deadline of a leader whose PostgreSQL is alive but does not serve: `ttl` without progress.
//!
//! The leader then steps down if another member can take over, and otherwise restarts PostgreSQL.
//! If the server can still shut down cleanly, the restart comes first, because it loses nothing. A
//! server whose sessions are still active is shut down cleanly if a failover could lose their commits. A
//! start that makes progress is never repeated, but is abandoned for a successor after
//! `primary_start_timeout`.

use crate::leader::step_down::{Cause, step_down};
use crate::state::operator_requests::PendingRequest;
use crate::steps::start_unless_failing;
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use core::time::Duration;
use pgherd_types::{Instant, Operation, Server};

/// Why the leader does not serve.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Outage {
    Starting,
    Promoting,
    Unresponsive,
    /// A shutdown that the agent has not requested. A smart shutdown waits for every session.
    Stopping,
    Broken,
}

impl Outage {
    /// The outage and its beginning. Other operations have their own timeouts.
    fn of(view: &View) -> Option<(Self, Instant)> {
        let server = &view.postgres.get()?.server;
        let is_primary = view.serving().is_some_and(|it| !it.in_recovery);
        if let Some(running) = &view.operation {
            let outage = match running.operation {
                _ if running.cancelled || is_primary => return None,
                Operation::StartPrimary | Operation::StartReplica { .. } => Self::Starting,
                Operation::Promote { .. } => Self::Promoting,
                _ => return None,
            };
            return Some((outage, running.since));
        }
        let outage = match server {
            Server::Stopped | Server::Orphaned => return None,
            Server::Starting => Self::Starting,
            Server::Unresponsive(_) => Self::Unresponsive,
            Server::Stopping | Server::Archiving => Self::Stopping,
            _ if is_primary => Self::Broken,
            // The promotion is being prepared, and the last operation was `pre_promote`.
            _ => return Some((Self::Promoting, view.ended.as_ref()?.at)),
        };
        Some((outage, view.service.out_since()?))
    }

    fn description(self) -> &'static str {
        match self {
            Self::Starting => "makes no progress with its startup",
            Self::Promoting => "makes no progress with its promotion",
            Self::Unresponsive => "is not responding",
            Self::Stopping => "makes no progress with its shutdown",
            Self::Broken => Reason::BROKEN,
        }
    }
}

/// Returns `waiting` unless this node is a leader whose deadline has passed, or that must obey a
/// manual failover. Maintenance mode suspends only the deadline.
pub fn enforce(view: &View, waiting: Verdict, now: Instant) -> Verdict {
    let Some((outage, since)) = Outage::of(view).filter(|_| view.leads(now)) else {
        return waiting;
    };
    let obeys_failover = match outage {
        Outage::Unresponsive => true,
        // An older request may be one whose candidate has just failed to take over.
        Outage::Starting | Outage::Promoting => view.history.request_seen_at() >= Some(since),
        // Open sessions still commit, so the request needs a clean handover.
        Outage::Stopping | Outage::Broken => false,
    };
    if obeys_failover && let Some(verdict) = step_down(view, Cause::Requested, now) {
        return verdict;
    }
    if view.settings.pause {
        return waiting;
    }
    let allowed = match (outage, configured_start_timeout(view)) {
        (Outage::Starting, Some(timeout)) => timeout.max(view.settings.ttl),
        _ => view.settings.ttl,
    };
    let active_at = view.postgres.get().and_then(|it| it.active_at);
    let stalled_at = active_at.map_or(since, |at| at.max(since)) + allowed;
    let is_stalled = now >= stalled_at;
    let start_timeout = configured_start_timeout(view).unwrap_or(view.settings.start_timeout());
    let state = outage.description();
    let yield_or_restart = |cause| {
        step_down(view, cause, now).or_else(|| restart(view, outage, now).filter(|_| is_stalled))
    };
    let verdict = match outage {
        // The work of existing sessions does not help new ones, so it only prevents a restart.
        Outage::Unresponsive if now >= since + allowed => {
            let may_lose_commits = active_at > Some(since)
                && view.may_be_writable()
                && !view.failover_keeps_all_commits();
            yield_or_restart(match may_lose_commits {
                true => Cause::UnresponsiveWithCommits,
                false => Cause::Unresponsive,
            })
        }
        Outage::Starting | Outage::Promoting if is_stalled => {
            yield_or_restart(Cause::Stalled(state))
        }
        Outage::Starting if now >= since + start_timeout => {
            step_down(view, Cause::StartTimedOut, now)
        }
        Outage::Starting if view.operation.is_none() => {
            let left_s = now.until(since + start_timeout).as_secs();
            Some(Verdict::hold(Reason::StartingUntil { left_s }))
        }
        _ if !is_stalled => None,
        Outage::Broken if view.service.needs_restart_since().is_none() => {
            step_down(view, Cause::Broken, now)
        }
        _ => restart(view, outage, now),
    };
    let deadlines = [since + allowed, stalled_at, since + start_timeout];
    deadlines
        .into_iter()
        .filter(|at| now < *at)
        .fold(verdict.unwrap_or(waiting), Verdict::again_by)
}

fn configured_start_timeout(view: &View) -> Option<Duration> {
    match view.operator.pending() {
        Some(PendingRequest::Restart {
            timeout: Some(timeout),
            ..
        }) => Some(*timeout),
        _ => view
            .settings
            .primary_start_timeout
            .filter(|it| !it.is_zero()),
    }
}

/// Stops PostgreSQL, which the rule for a stopped server then starts. That may need the DCS.
fn restart(view: &View, outage: Outage, now: Instant) -> Option<Verdict> {
    view.reachable_cluster()?;
    let reason = Reason::RestartingStalled {
        state: outage.description(),
    };
    if let Some(running) = &view.operation {
        return Some(Verdict::act(Action::Cancel(running.id), reason));
    }
    let needs_checkpoint =
        matches!(outage, Outage::Broken | Outage::Stopping) && view.may_be_writable();
    let stop = if needs_checkpoint {
        Operation::FAST_STOP
    } else {
        Operation::IMMEDIATE_STOP
    };
    Some(start_unless_failing(view, now, stop, reason))
}

#[cfg(test)]
mod tests;
