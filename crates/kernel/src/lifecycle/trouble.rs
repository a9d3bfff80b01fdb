//! PostgreSQL or its data directory is unusable. Usually the agent can only wait and report.

use crate::leader::{deadline, disk, slow_recovery};
use crate::lineage::{Evidence, Lineage, classify};
use crate::replica::diverged::stop_once_confirmed;
use crate::replica::{lacks_wal, upstream};
use crate::steps::{follow_leader, release_once};
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::borrow::ToOwned;
use pgherd_types::{Cluster, Error, Instant, Operation, OperationEnd, Server};

/// The data directory exists but is unusable. A leader releases the lock unless PostgreSQL is still
/// serving.
pub fn unusable(view: &View, cause: &Error, now: Instant) -> Verdict {
    let reason = Reason::DataUnusable {
        cause: cause.to_owned(),
    };
    let serves = view.serving().is_some();
    if view.leads(now) && !serves {
        release_once(view, now, None, reason)
    } else {
        Verdict::hold(reason)
    }
}

/// The postmaster is running but does not accept connections.
pub fn not_serving(view: &View, cluster: &Cluster, server: &Server, now: Instant) -> Verdict {
    if let Some(verdict) = disk::hangs(view, now) {
        return verdict;
    }
    let verdict = if view.leads(now) && *server == Server::Starting {
        disk::recovery_cannot_succeed(view, now).or_else(|| slow_recovery::fail_over(view, now))
    } else {
        starting_standby(view, cluster, server, now)
    };
    let waiting = Verdict::hold(not_serving_reason(view, server));
    verdict.unwrap_or_else(|| deadline::enforce(view, waiting, now))
}

/// A standby may need WAL to become consistent, for example after `pg_rewind`, and the upstream
/// that it was started with may be gone. Either the current leader has that WAL, or the standby has
/// diverged. Without the DCS, the last known leader is used.
fn starting_standby(
    view: &View,
    cluster: &Cluster,
    server: &Server,
    now: Instant,
) -> Option<Verdict> {
    let control = view.control().filter(|control| control.standby_signal)?;
    let wanted = upstream::wanted(view, cluster).filter(|_| *server == Server::Starting)?;
    let leader = cluster.leader_member()?;
    if let (None, Lineage::Diverged(found)) = (
        view.dcs_lost_since,
        classify(cluster, Evidence::Stopped(view, control, leader)),
    ) {
        return Some(stop_once_confirmed(view, found, now));
    }
    let followed = match view.ended.as_ref().map(|last| (&last.operation, &last.end)) {
        Some((
            Operation::StartReplica { upstream } | Operation::Follow { upstream },
            OperationEnd::Done,
        )) => upstream.as_ref(),
        _ => None,
    };
    if followed != Some(&wanted) {
        return Some(follow_leader(view, now, wanted));
    }
    lacks_wal::starting(view, cluster, leader, now).filter(|_| view.dcs_lost_since.is_none())
}

fn not_serving_reason(view: &View, server: &Server) -> Reason {
    let trouble = view
        .postgres
        .get()
        .and_then(|postgres| postgres.start_trouble.as_ref());
    if let (Server::Starting, Some(trouble)) = (server, trouble) {
        return Reason::StartHeldUp {
            cause: trouble.cause.clone(),
        };
    }
    match server {
        Server::Stopping | Server::Archiving => Reason::StillStopping,
        Server::Unresponsive(cause) => Reason::Unresponsive {
            cause: cause.clone(),
        },
        Server::Starting
        | Server::Stopped
        | Server::Orphaned
        | Server::Running(_)
        | Server::Refusing(_)
        | Server::WarmStandby(_) => Reason::StillStarting,
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{
        DataDirectory, DcsWrite, LeaseId, Lsn, Operation, OperationEnd, Role, Server, SyncMode,
        Timeline, Upstream,
    };
    use std::time::Duration;

    #[test]
    fn a_leader_that_starts_too_slowly_steps_down_if_there_is_a_candidate() {
        let starting = |since_ms| {
            primary()
                .server(Server::Starting)
                .since(since_ms)
                .with_view(|v| {
                    v.settings.primary_start_timeout = Some(Duration::from_secs(20));
                })
        };
        let decision = check(starting(45_000), "Hold", "StartingUntil");
        assert_eq!(decision.reason, crate::Reason::StartingUntil { left_s: 5 });
        check(starting(40_000), "Probe", "LookingForSuccessor");
        let with_candidate = |case: Case| case.peers(vec![("b", responded(1000)), ("c", silent())]);
        let (view, decision) = with_candidate(starting(40_000)).decide();
        assert_eq!(
            (
                name_of(&decision.role).as_str(),
                view.leadership.is_aborting()
            ),
            ("Stop Immediate", true)
        );
        let without_candidate = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
        check(
            without_candidate(starting(40_000)),
            "Hold",
            "StartTimedOutAlone",
        );
        check(
            replica().unlocked().server(Server::Starting),
            "Hold",
            "StillStarting",
        );
    }

    #[test]
    fn a_standby_that_waits_for_wal_follows_the_current_leader() {
        let starting = |from: &str| {
            let upstream = Some(Upstream {
                member: from.into(),
                host: from.into(),
                port: 5432,
                has_slot: true,
            });
            let started = Operation::StartReplica { upstream };
            replica()
                .server(Server::Starting)
                .ended(started, OperationEnd::Done)
        };
        check(starting("b"), "Hold", "StillStarting");
        check(starting("c"), "Start Follow", "ChangingUpstream");
        check(starting("c").unlocked(), "Hold", "StillStarting");
        let beyond = |lsn| {
            let needs = starting("b").with_control(|c| {
                (c.min_recovery_lsn, c.min_recovery_timeline) = (lsn, Timeline(1))
            });
            promoted_elsewhere(needs, 1000)
        };
        check(beyond(Lsn(1000)), "Hold", "StillStarting");
        check(proven(beyond(Lsn(1001)), 1, 2), "Stop Fast", "Diverged");
    }

    #[test]
    fn a_primary_that_rejects_the_agents_connections_stays_primary_and_reports_it() {
        let refusing = || {
            primary()
                .refusing()
                .peers(vec![("b", responded(1000)), ("c", responded(1000))])
        };
        let decision = check(refusing(), "Hold", "LeaderWithLock");
        assert!(
            decision.upkeep.writes.iter().any(
                |write| matches!(write, DcsWrite::Member(doc) if doc.trouble.as_ref().map(ToString::to_string).as_deref() == Some("too many clients")
                && (doc.state.as_str(), doc.role) == ("running", Some(Role::Primary)))
            )
        );
        let (view, now) = refusing().build();
        assert_eq!(
            (view.service.out_since(), view.may_be_writable()),
            (None, true)
        );
        let (mut view, _) = refusing()
            .with_view(|v| v.settings.failsafe_mode = true)
            .build();
        view.apply(crate::Observation::DcsLost { since: now.mono }, now);
        assert_eq!(
            crate::decide(&view, now).reason.id(),
            "LeaderHoldsWithoutDcs"
        );
        check(refusing().unlocked(), "Acquire", "TakingVanishedKeyAgain");
        check(
            refusing().led_by("b", Some(LeaseId::new(99))),
            "Stop Immediate",
            "FencedWithoutLock",
        );
    }

    #[test]
    fn a_standby_that_rejects_the_agents_connections_can_follow_and_be_promoted() {
        check(replica().refusing(), "Hold", "Following");
        let races = || replica().unlocked().refusing();
        check(
            races().peers(vec![("b", silent()), ("c", responded(1000))]),
            "Acquire",
            "Acquiring",
        );
        check(
            races().peers(vec![("b", silent()), ("c", responded(1001))]),
            "Hold",
            "PeerAhead",
        );
        check(
            replica()
                .locked()
                .refusing()
                .with_view(|v| v.leadership.reserve(Some(Timeline(2)))),
            "Start Promote",
            "PromotedByLock",
        );
    }

    #[test]
    fn in_a_synchronous_mode_a_standby_that_rejects_the_agent_is_not_promoted() {
        let refusing = |case: Case| {
            case.refusing()
                .with_view(|v| v.settings.sync.mode = SyncMode::On)
        };
        check(
            refusing(replica().unlocked()),
            "Hold",
            "PreparingSynchronous",
        );
        let elected = replica()
            .locked()
            .with_view(|v| v.leadership.reserve(Some(Timeline(2))));
        check(refusing(elected), "Release", "PreparingSynchronous");
        check(refusing(primary()), "Hold", "LeaderWithLock");
    }

    #[test]
    fn a_leader_with_an_unreadable_data_directory_steps_down_once_it_cannot_commit() {
        let unreadable = |mut case: Case| {
            case.postgres.data = DataDirectory::Unusable("permission denied".into());
            case
        };
        check(unreadable(primary().stopped()), "Release", "DataUnusable");
        check(
            unreadable(primary().server(Server::Unresponsive("x".into()))),
            "Stop Immediate",
            "DataUnusable",
        );
        check(unreadable(primary()), "Hold", "DataUnusable");
        check(unreadable(replica().stopped()), "Hold", "DataUnusable");
    }

    #[test]
    fn a_warm_standby_follows_is_elected_and_is_promoted() {
        let warm = || {
            replica()
                .warm()
                .with_view(|v| v.settings.sync.mode = SyncMode::On)
        };
        let decision = check(warm(), "Hold", "Following");
        let is_published = |write: &DcsWrite| matches!(write, DcsWrite::Member(doc) if !doc.is_running() && doc.is_operational());
        assert!(decision.upkeep.writes.iter().any(is_published));
        let election = |other| {
            warm()
                .unlocked()
                .peers(vec![("b", silent()), ("c", responded(other))])
        };
        check(election(1000), "Acquire", "Acquiring");
        check(election(1001), "Hold", "PeerAhead");
        let elected = |case: Case| {
            case.locked()
                .with_view(|v| v.leadership.reserve(Some(Timeline(2))))
        };
        let decision = check(elected(warm()), "Hold", "PreparingSynchronous");
        assert!(decision.upkeep.sync.is_some());
        check(elected(replica().warm()), "Start Promote", "PromotedByLock");
    }
}
