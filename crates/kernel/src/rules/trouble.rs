//! States in which waiting, and saying so, is all that can be done.

use crate::candidates::{ASK_AGAIN, CandidateCriteria, CandidateSearch, find, somebody_else};
use crate::divergence::{Standing, of_stopped};
use crate::rules::diverged::stop_once_proven;
use crate::rules::{disk, lacks_wal, release_once, start_unless_failing, upstream};
use crate::verdict::Verdict;
use crate::view::ViewUpdate;
use crate::{Reason, View};
use alloc::borrow::ToOwned;
use pgherd_types::{Cluster, Instant, Operation, OperationEnd, Server, StopMode};

/// The data directory is there but cannot be used: a leader makes room for another, unless its server goes on serving.
pub fn unusable(view: &View, why: &str, now: Instant) -> Verdict {
    let reason = Reason::DataUnusable {
        why: why.to_owned(),
    };
    let serves = view.postgres.get().is_some_and(|p| p.serving().is_some());
    if view.leads(now) && !serves {
        release_once(view, now, None, reason)
    } else {
        Verdict::hold(reason)
    }
}

/// A postmaster is there, but nobody can use it yet, or any more. A leader that does not answer for a whole ttl makes
/// room, if somebody else could serve.
pub fn not_serving(view: &View, cluster: &Cluster, server: &Server, now: Instant) -> Verdict {
    if let Some(verdict) = disk::hangs(view, now) {
        return verdict;
    }
    if let (true, Some(since)) = (view.leads(now), view.unresponsive_since) {
        let timeout_ends = since + view.settings.ttl;
        if now < timeout_ends {
            return Verdict {
                again_at: Some(timeout_ends),
                ..Verdict::hold(words(view, server))
            };
        }
        let known = cluster.status.optime;
        match find(
            view,
            cluster,
            &CandidateCriteria::by(None, known, Instant::default()),
            now,
        ) {
            CandidateSearch::Asking(step) => return *step,
            CandidateSearch::Nobody(_) => {}
            CandidateSearch::Able(_) => {
                let stop = Operation::Stop {
                    mode: StopMode::Immediate,
                };
                let verdict = start_unless_failing(view, now, stop, Reason::UnresponsiveMakesRoom);
                return Verdict {
                    update: Some(ViewUpdate::ShouldStepDown),
                    ..verdict
                };
            }
        }
    }
    match view.starting_since.filter(|_| view.leads(now)) {
        Some(since) => {
            disk::recovers_in_vain(view, now).unwrap_or_else(|| starts_long(view, since, now))
        }
        None => standby_starts(view, cluster, server, now)
            .unwrap_or_else(|| Verdict::hold(words(view, server))),
    }
}

/// A standby may need WAL before it can serve, after pg_rewind for one. It asks whom it was started to follow, who may be gone
/// by now. The one who leads instead has that WAL, or it is on no history any more. Without the DCS that is the last known
/// leader.
fn standby_starts(
    view: &View,
    cluster: &Cluster,
    server: &Server,
    now: Instant,
) -> Option<Verdict> {
    let control = view
        .postgres
        .get()?
        .control()
        .filter(|control| control.standby_signal)?;
    let wanted = upstream::wanted(view, cluster).filter(|_| *server == Server::Starting)?;
    let leader = cluster.leader_member()?;
    if let (None, Standing::Diverged(found)) = (
        view.dcs_lost_since,
        of_stopped(view, cluster, leader, control),
    ) {
        return Some(stop_once_proven(view, found, now));
    }
    let followed = match view.ended.as_ref().map(|last| (&last.operation, &last.end)) {
        Some((
            Operation::StartReplica { upstream } | Operation::Follow { upstream },
            OperationEnd::Done,
        )) => upstream.as_ref(),
        _ => None,
    };
    if followed != Some(&wanted) {
        let reason = Reason::ChangingUpstream {
            leader: leader.name.clone(),
        };
        return Some(start_unless_failing(
            view,
            now,
            Operation::Follow {
                upstream: Some(wanted),
            },
            reason,
        ));
    }
    lacks_wal::starting(view, cluster, leader, now).filter(|_| view.dcs_lost_since.is_none())
}

/// A server that a leader started goes on starting: its recovery takes long, or is held up.
fn starts_long(view: &View, since: Instant, now: Instant) -> Verdict {
    let until = since + view.start_timeout();
    if now < until {
        return Verdict::hold_until(
            Reason::StartingUntil {
                left_s: now.until(until).as_secs(),
            },
            until,
        );
    }
    match somebody_else(view, now) {
        CandidateSearch::Asking(step) => *step,
        CandidateSearch::Nobody(_) => {
            Verdict::hold_until(Reason::StartTimedOutAlone, now + ASK_AGAIN)
        }
        CandidateSearch::Able(_) => {
            let stop = Operation::Stop {
                mode: StopMode::Immediate,
            };
            let verdict = start_unless_failing(view, now, stop, Reason::StartTimedOut);
            Verdict {
                update: Some(ViewUpdate::ShouldStepDown),
                ..verdict
            }
        }
    }
}

fn words(view: &View, server: &Server) -> Reason {
    let trouble = view
        .postgres
        .get()
        .and_then(|postgres| postgres.start_trouble.as_ref());
    if let (Server::Starting, Some(trouble)) = (server, trouble) {
        return Reason::StartHeldUp {
            why: trouble.why.clone(),
        };
    }
    match server {
        Server::Stopping | Server::Archiving => Reason::StillStopping,
        Server::Unresponsive(why) => Reason::Unresponsive { why: why.clone() },
        Server::Starting
        | Server::Stopped
        | Server::Orphaned
        | Server::Running(_)
        | Server::Refusing(_) => Reason::StillStarting,
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use pgherd_types::{
        DataDirectory, DcsWrite, Instant, LeaseId, Lsn, Operation, OperationEnd, Role, Server,
        SyncMode, Timeline, Upstream,
    };
    use std::time::Duration;

    #[test]
    fn a_leader_that_goes_on_starting_makes_room_if_somebody_could_lead() {
        let starting = |since_ms| {
            primary().server(Server::Starting).with_view(move |v| {
                v.starting_since = Some(Instant::from_millis(since_ms));
                v.settings.primary_start_timeout = Duration::from_secs(20);
            })
        };
        let decision = check(starting(45_000), "Hold", "StartingUntil");
        assert_eq!(
            decision.reason.to_string(),
            "PostgreSQL is still starting up, 5 seconds until timeout"
        );
        check(starting(40_000), "Probe", "LookingForSuccessor");
        let able = |case: Case| case.peers(vec![("b", answered(1000)), ("c", silent())]);
        let (view, decision) = able(starting(40_000)).decide();
        assert_eq!(
            (name_of(&decision.role).as_str(), view.should_step_down),
            ("Stop Immediate", true)
        );
        let nobody = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
        check(nobody(starting(40_000)), "Hold", "StartTimedOutAlone");
        check(
            replica().unlocked().server(Server::Starting),
            "Hold",
            "StillStarting",
        );
    }

    #[test]
    fn a_standby_that_waits_for_wal_gets_it_from_whoever_leads() {
        let starting = |from: &str| {
            let upstream = Some(Upstream {
                member: from.into(),
                host: from.into(),
                port: 5432,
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
    fn a_primary_that_refuses_the_agents_login_stays_primary_however_long_and_says_so() {
        let refusing = || {
            primary()
                .refusing()
                .peers(vec![("b", answered(1000)), ("c", answered(1000))])
        };
        let decision = check(refusing(), "Hold", "LeaderWithLock");
        assert!(
            decision.upkeep.writes.iter().any(
                |write| matches!(write, DcsWrite::Member(doc) if doc.trouble.as_deref() == Some("too many clients")
                && (doc.state.as_str(), doc.role) == ("running", Some(Role::Primary)))
            )
        );
        let (view, now) = refusing().build();
        assert_eq!(
            (view.unresponsive_since, view.may_be_writable()),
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
            refusing().led_by("b", Some(LeaseId(99))),
            "Stop Immediate",
            "FencedWithoutLock",
        );
    }

    #[test]
    fn a_standby_that_refuses_the_agents_login_follows_races_and_is_promoted() {
        check(replica().refusing(), "Hold", "Following");
        let races = || replica().unlocked().refusing();
        check(
            races().peers(vec![("b", silent()), ("c", answered(1000))]),
            "Acquire",
            "Acquiring",
        );
        check(
            races().peers(vec![("b", silent()), ("c", answered(1001))]),
            "Hold",
            "PeerAhead",
        );
        check(
            replica()
                .locked()
                .refusing()
                .with_view(|v| v.reservation = Some(Timeline(2))),
            "Start Promote",
            "PromotedByLock",
        );
    }

    #[test]
    fn in_a_synchronous_mode_it_leaves_the_lead_to_others() {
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
            .with_view(|v| v.reservation = Some(Timeline(2)));
        check(refusing(elected), "Release", "PreparingSynchronous");
        check(refusing(primary()), "Hold", "LeaderWithLock");
    }

    #[test]
    fn a_leader_whose_data_cannot_be_read_makes_room_once_nothing_can_be_committed() {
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
}
