//! Graceful shutdown of the agent: a fast shutdown of PostgreSQL, then the release of the leader
//! lock, so that a replica can take over immediately without data loss. A fast shutdown waits until
//! the connected standbys have received the shutdown checkpoint.

use crate::leader::archiving::archiving;
use crate::poolers::pause::{Pausing, pause_first};
use crate::steps::release_once;
use crate::sync::duty;
use crate::verdict::Verdict;
use crate::{Action, LeaderLock, Reason, View, poolers, status};
use core::time::Duration;
use pgherd_types::{
    Instant, Member, Operation, Server, ServerPhase, StatusKey, StopMode, SyncMode,
};

/// How long publishing the state `stopped` in the member key may delay the exit.
const FINAL_STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// For a former leader, this includes the promotion of its successor.
const FAILSAFE_REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The least time that a former leader with poolers waits for another member to acquire the lock.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// How long it waits in total if the new leader is still being promoted.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(300);

/// The next step of the shutdown.
pub fn shut_down(view: &View, now: Instant) -> Verdict {
    if view.server_outlives_agent() && view.operation.is_none() {
        return Verdict::act(Action::Exit, Reason::LeftPaused);
    }

    if view.is_left_running() && view.operation.is_none() && !view.is_stopped() {
        return Verdict::act(Action::Exit, Reason::LeftUnmanaged);
    }
    if let Some(running) = &view.operation {
        if let Some(verdict) = archiving(view, running, now) {
            return verdict;
        }
        let step = match running.is_stop() {
            true => "waiting for PostgreSQL to stop",
            false => "cancelling the running operation",
        };
        let reason = Reason::ShuttingDown { step };
        return if running.is_stop() || running.cancelled {
            Verdict::hold(reason)
        } else {
            Verdict::act(Action::Cancel(running.id), reason)
        };
    }
    let down = view
        .postgres
        .get()
        .is_none_or(|p| p.server == Server::Stopped);
    if let Some(until) = view
        .shutdown
        .and_then(|since| duty::awaits_sync_release(view, since, now))
    {
        return Verdict::hold_until(Reason::AwaitingSyncRelease, until);
    }
    if !down
        && has_possible_successor(view)
        && let Pausing::Step(step) = pause_first(view, now)
    {
        return *step;
    }
    if !down {
        let mode = if failed_to_stop(view) {
            StopMode::Immediate
        } else {
            StopMode::Fast
        };
        return Verdict::start(
            view,
            now,
            Operation::Stop { mode },
            Reason::ShuttingDown {
                step: "stopping PostgreSQL",
            },
        );
    }
    let may_own_key = view.lock(now) != LeaderLock::NotHeld || view.key_is_ours();
    if may_own_key && !view.leadership.has_released() && view.dcs_lost_since.is_none() {
        let reason = Reason::ShuttingDown {
            step: "releasing the leader lock",
        };
        return release_once(view, now, last_position(view), reason);
    }
    if let Some(until) = clients_wait_until(view, now) {
        let step = "waiting for the next leader to resume PgBouncer clients";
        return Verdict::hold_until(Reason::ShuttingDown { step }, until);
    }
    if let Some(until) = awaits_failsafe_removal(view).filter(|until| now < *until) {
        let step = "waiting for the leader to remove this member from the failsafe key";
        return Verdict::hold_until(Reason::ShuttingDown { step }, until);
    }
    if final_status_pending(view, now) {
        return Verdict::hold_until(
            Reason::ShuttingDown {
                step: "publishing the stopped state in the member key",
            },
            now + Duration::from_millis(50),
        );
    }
    Verdict::act(Action::Exit, Reason::ShuttingDown { step: "done" })
}

/// Without a member that can be promoted, pausing the clients is pointless.
fn has_possible_successor(view: &View) -> bool {
    let others = view.members();
    others
        .filter(|member| member.name != view.me.name)
        .any(|member| member.doc.tags.allows_promotion())
}

/// Only this agent can point its poolers at the next leader, and extend the pause of the other
/// members' poolers. It does not wait if the whole cluster is being stopped.
fn clients_wait_until(view: &View, now: Instant) -> Option<Instant> {
    let cluster = view.reachable_cluster()?;
    let route = poolers::route(view, now).filter(|_| view.poolers.settings.count > 0);
    let routes_here = route.is_some_and(|route| route.target.member == view.me.name);
    if !routes_here && poolers::current(view, now).is_none() {
        return None;
    }
    let mut others = cluster.other_members(&view.me.name);
    let timeout = if cluster
        .leader_member()
        .is_some_and(|it| it.name != view.me.name)
    {
        PROMOTION_TIMEOUT
    } else if others.any(|member| {
        member.doc.tags.allows_promotion() && member.doc.state != ServerPhase::Stopped.as_str()
    }) {
        // If no member can be elected, this wait delays a restart of the agent, and prolongs the
        // outage.
        ELECTION_TIMEOUT_MIN.max(2 * view.settings.loop_wait) + view.settings.primary_race_backoff
    } else {
        return None;
    };
    Some(stopped_at(view)? + timeout).filter(|until| now < *until)
}

/// The machine may also run a member of the DCS. If the quorum is lost with it, the primary can
/// continue only if it needs no failsafe acknowledgement from here.
fn awaits_failsafe_removal(view: &View) -> Option<Instant> {
    let cluster = view.reachable_cluster()?;
    cluster.listed_members(&view.settings)?.get(&view.me.name)?;
    let stays =
        |it: &&Member| it.name != view.me.name && it.doc.pgherd.is_some() && !it.doc.shutting_down;
    let mut others = cluster.members.values().filter(stays);
    // In strict mode, commits wait for the last standby to restart, so its shutdown is not delayed.
    let is_needed = view.settings.sync.strict && others.clone().count() < 2;
    let is_expected = match cluster.other_leader(&view.me.name) {
        Some(leader) => others.any(|it| it.name == leader.name),
        None => view.leadership.has_released() && others.any(|it| it.doc.tags.allows_promotion()),
    };
    let until = stopped_at(view)? + FAILSAFE_REMOVAL_TIMEOUT;
    (is_expected && !is_needed && view.settings.sync_mode() != SyncMode::Off).then_some(until)
}

fn stopped_at(view: &View) -> Option<Instant> {
    view.ended.as_ref().map(|it| it.at).max(view.shutdown)
}

fn failed_to_stop(view: &View) -> bool {
    crate::steps::failed(view, |operation| {
        matches!(operation, Operation::Stop { .. })
    })
}

/// The position of the shutdown checkpoint, against which the other members measure their lag.
fn last_position(view: &View) -> Option<StatusKey> {
    let control = view.control()?;
    let known = view
        .cluster
        .get()
        .map(|c| c.status.clone())
        .unwrap_or_default();
    Some(status::of_release(view, &known, control))
}

/// The member key does not show `stopped` yet, the DCS is reachable, and the timeout has not
/// elapsed.
fn final_status_pending(view: &View, now: Instant) -> bool {
    let deadline = stopped_at(view).map(|at| at + FINAL_STATUS_TIMEOUT);
    let is_published = view
        .requests
        .published_member()
        .is_some_and(|doc| doc.state == "stopped");
    !is_published
        && view.dcs_lost_since.is_none()
        && view.lease.current.is_some()
        && deadline.is_some_and(|at| now < at)
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Action, Observation};
    use pgherd_types::*;

    fn shutting_down(case: Case) -> Case {
        case.with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)))
    }

    #[test]
    fn postgresql_stops_before_the_lock_is_released() {
        check(shutting_down(primary()), "Stop Fast", "ShuttingDown");
        let decision = check(
            shutting_down(primary().stopped()),
            "Release",
            "ShuttingDown",
        );
        assert!(
            matches!(decision.role, Action::Release(Some(status)) if status.optime == Lsn(900))
        );
        check(shutting_down(replica()), "Stop Fast", "ShuttingDown");
    }

    #[test]
    fn a_member_leaves_the_failsafe_key_before_it_exits() {
        let synchronous =
            |case: Case| case.with_view(|it| it.settings.sync.mode = super::SyncMode::On);
        let waits = |listed: &[&str], leader_stops| {
            let case = replica().stopped().with_cluster(|cluster| {
                cluster.failsafe = Some(
                    listed
                        .iter()
                        .map(|it| ((*it).into(), String::new()))
                        .collect(),
                );
                let leader = &mut cluster.members.get_mut(&"b".into()).unwrap().doc;
                (leader.pgherd, leader.shutting_down) = (Some("1".into()), leader_stops);
            });
            let case = shutting_down(case).with_view(|it| it.settings.failsafe_mode = true);
            super::awaits_failsafe_removal(&synchronous(case).build().0).is_some()
        };
        assert!(waits(&["a", "b"], false));
        assert!(!waits(&["b"], false) && !waits(&["a", "b"], true));

        let is_listed = |leader: Case| {
            let (view, now) = leader
                .with_member("b", |doc| doc.shutting_down = true)
                .build();
            crate::registry::members_to_list(&view, view.cluster.get().unwrap(), now.mono)
                .contains_key(&"b".into())
        };
        assert!(!is_listed(synchronous(primary())));
        assert!(is_listed(shutting_down(synchronous(primary()))));
        assert!(
            is_listed(primary()),
            "an asynchronous standby stays a candidate"
        );
    }

    #[test]
    fn the_agent_exits_once_its_state_is_published_or_the_dcs_is_unreachable() {
        let done = |case: Case| case.ended(Operation::FAST_STOP, OperationEnd::Done);
        let decision = check(
            shutting_down(done(replica().stopped())),
            "Hold",
            "ShuttingDown",
        );
        assert!(
            decision
                .upkeep
                .writes
                .iter()
                .any(|w| matches!(w, DcsWrite::Member(doc) if doc.state == "stopped"))
        );
        let (mut view, now) = shutting_down(done(replica().stopped())).build();
        view.apply(Observation::DcsLost { since: now.mono }, now);
        assert_eq!(crate::decide(&view, now).role, Action::Exit);
    }
}
