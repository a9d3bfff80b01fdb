//! The problems that the view shows. The coordinator raises a condition for each.

use crate::report::slow_network;
use crate::site_role::{clearance, promotion};
use crate::state::requests::{LEASE, LOCK, RELEASE};
use crate::state::server_history::TimedState;
use crate::{Reason, View, steps};

use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Disk, Error, FailoverKey, Instant, Losses, MemberName, PeerResponse, RunningServer,
    SlowNetwork, err,
};

/// Every member reads every member key. The log and `/patroni` have the full text.
const TROUBLE_CHARS_MAX: usize = 1000;
/// An ordinary start can wait for the primary's next snapshot, which is logged every 15 s.
const WARM_STANDBY_REPORT_DELAY: Duration = Duration::from_secs(20);

/// The most important problem, for `pgherd_reason` in the member key.
pub fn first(view: &View, reason: &Reason, now: Instant) -> Option<Error> {
    publishable(view, reason, now)
        .next()
        .map(|(_, text)| text.truncated(TROUBLE_CHARS_MAX))
}

/// Each problem with its subject, including a refusal of the member key itself.
pub fn all(view: &View, reason: &Reason, now: Instant) -> Vec<(&'static str, Error)> {
    let store = &view.me.store;
    let own_key = view.requests.refusal("members", now).map(|cause| {
        (
            "member key",
            err!("{store} refuses the member key", source = cause),
        )
    });
    publishable(view, reason, now).chain(own_key).collect()
}

fn publishable(
    view: &View,
    reason: &Reason,
    now: Instant,
) -> impl Iterator<Item = (&'static str, Error)> {
    let found = [
        (
            "server",
            clearance::trouble(view, now)
                .or_else(|| promotion::trouble(view, now))
                .or_else(|| trouble(view, reason))
                .or_else(|| dcs_trouble(view, now))
                .or_else(|| server_trouble(view.serving()?))
                .or_else(|| warm_standby(view, now)),
        ),
        ("disk", disk_trouble(view)),
        (
            "network",
            slow_network::warning(view, now).map(SlowNetwork::warning),
        ),
    ];
    found
        .into_iter()
        .filter_map(|(subject, text)| Some((subject, text?)))
}

/// An operation that has failed more than once, until it succeeds or is no longer retried.
pub fn failing_operation(view: &View, now: Instant) -> Option<Error> {
    let last = view.ended.as_ref().filter(|it| it.failures > 1)?;
    let (_, retry_at) = steps::backoff(view, &last.operation)?;
    let is_retried = view.operation.is_some() || now < retry_at + view.settings.loop_wait;
    let (what, cause) = (last.operation.description(), last.end.failure()?);
    is_retried.then(|| err!("{what} keeps failing", source = cause))
}

/// The message of a member's reason, in which a hint has the complete command for a manual failover.
/// `failed` is the result of probing all members. Without it, the hint names another member only if
/// that member has responded in the election.
pub fn message_about(
    view: &View,
    member: &MemberName,
    reason: &Reason,
    failed: Option<&Losses>,
) -> Error {
    let store = &view.me.store;
    let Some(cluster) = view.cluster.get() else {
        return reason.message(store);
    };
    let responds = |name: &MemberName| match failed {
        Some(failed) => Some(!failed.members.contains_key(name)),
        None if name == member => Some(true),
        None => (view.peers.reports().iter())
            .find(|report| report.name == *name)
            .map(|report| !matches!(report.response, PeerResponse::Silent(_))),
    };
    let best = cluster.failover_candidate(|it| responds(&it.name) != Some(false));
    let best = best.map_or(member, |it| &it.name);
    match (responds(best), reason) {
        // The member keys may not show this cause yet, and the election has probed no member.
        (_, Reason::PrimaryMayBeRunning { .. }) => {
            reason.message_with(store, &FailoverKey::command(best, true))
        }
        (Some(true), _) => {
            reason.message_with(store, &cluster.failover_command(&view.settings, best))
        }
        (Some(false) | None, _) => reason.message(store),
    }
}

/// The reasons that `pgherd list` shows to the operator.
fn trouble(view: &View, reason: &Reason) -> Option<Error> {
    match reason {
        Reason::CatchingUp { .. } if !view.serving()?.wal_removed => None,
        Reason::Diverged(_)
        | Reason::CatchingUp { .. }
        | Reason::ForeignData { .. }
        | Reason::DataUnusable { .. }
        | Reason::StartHeldUp { .. }
        | Reason::CrashBackoff { .. }
        | Reason::DataPrecedesRestore
        | Reason::DatabaseMissing
        | Reason::WalRemoved { .. }
        | Reason::WalLost { .. }
        | Reason::BehindShutdown { .. }
        | Reason::ForeignTimeline { .. }
        | Reason::HostUnfit { .. }
        | Reason::DcsRolledBack { .. }
        | Reason::PrimaryMayBeRunning { .. }
        | Reason::RestoreWouldLoseCommits
        | Reason::ReplicationLimitReached { .. }
        | Reason::InitializeIsGarbage => Some(message_about(view, &view.me.name, reason, None)),
        _ => None,
    }
}

/// The most important problem of a running server.
fn server_trouble(serving: &RunningServer) -> Option<Error> {
    let next_start = || {
        let cause = serving.refuses_restart.as_ref()?;
        Some(err!(
            "PostgreSQL would fail to restart",
            source = cause,
            hint = "correct the configuration before the next restart"
        ))
    };
    let replays = || serving.replay_held_up.clone();
    serving
        .refuses
        .clone()
        .or(serving.stream_error.clone())
        .or_else(next_start)
        .or_else(replays)
}

fn warm_standby(view: &View, now: Instant) -> Option<Error> {
    let since = view.server.since(TimedState::WarmStandby)?;
    (now >= since + WARM_STANDBY_REPORT_DELAY).then(|| {
        err!(
            "PostgreSQL accepts no read-only sessions yet, which does not prevent a promotion",
            hint = "wait until it has replayed the end of the primary's transactions that have \
                    more than 64 subtransactions or lock a system catalog"
        )
    })
}

/// A stalled write in PostgreSQL, or else the first disk problem.
fn disk_trouble(view: &View) -> Option<Error> {
    let mut troubles = view.disks.found.iter().filter_map(Disk::trouble);
    let running = view.running();
    let stuck_write = running.and_then(|running| running.stuck_write.clone());
    stuck_write.or_else(|| troubles.next().map(|(_, text)| text.into()))
}

/// A request that the DCS has refused. A failed acquisition no longer matters once there is a leader.
fn dcs_trouble(view: &View, now: Instant) -> Option<Error> {
    let has_leader = view.cluster.get()?.leader.is_some();
    let store = &view.me.store;
    view.requests
        .refusals(now)
        .find_map(|(key, cause)| match key {
            LOCK if has_leader => None,
            LOCK => Some(err!("could not acquire the leader lock", source = cause)),
            RELEASE => Some(err!("could not release the leader lock", source = cause)),
            // The member key could report these only after they have ended.
            LEASE | "members" => None,
            _ => Some(err!("{store} refuses the key {key}", source = cause)),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;

    #[test]
    fn a_warm_standby_is_reported_only_if_it_remains_one() {
        let (view, now) = replica().warm().build();
        let reason = crate::decide(&view, now).reason;
        let trouble = |seconds| first(&view, &reason, now.mono + Duration::from_secs(seconds));
        assert_eq!(trouble(15), None);
        assert!(trouble(20).is_some_and(|it| it.cause().contains("no read-only sessions")));
    }
}
