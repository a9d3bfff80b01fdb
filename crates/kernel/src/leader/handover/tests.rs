//! Switchovers and manual failovers, from the request to the release of the leader lock.

use super::*;
use crate::decide;
use crate::leader::switchover::CONNECT_TIMEOUT;
use crate::testing::*;
use pgherd_types::Revision;
use pgherd_types::postgres::ControlState;
use pgherd_types::*;

fn with_request(
    case: Case,
    leader: Option<&str>,
    candidate: Option<&str>,
    schedule: Option<Schedule>,
) -> Case {
    let (leader, candidate) = (leader.map(Into::into), candidate.map(Into::into));
    case.with_cluster(|c| {
        c.failover = Some(FailoverKey {
            mod_revision: Revision::new(5),
            leader,
            candidate,
            schedule,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        })
    })
}
fn with_candidate(case: Case) -> Case {
    case.peers(vec![("b", responded(1000)), ("c", responded(1000))])
}
fn at(ms_from_now: i64) -> Option<Schedule> {
    Some(Schedule::At {
        at: WallTime(1_700_000_000_000 + ms_from_now),
        text: "then".into(),
    })
}

#[test]
fn the_leader_probes_for_a_candidate_and_then_shuts_down_cleanly() {
    check(
        with_request(primary(), Some("a"), None, None),
        "Probe",
        "LookingForSuccessor",
    );
    check(
        with_candidate(with_request(primary(), Some("a"), None, None)),
        "Stop Fast",
        "HandingOver",
    );
    check(
        with_candidate(with_request(primary(), None, Some("c"), None)),
        "Stop Fast",
        "HandingOver",
    );
}

#[test]
fn without_a_healthy_successor_the_request_is_removed_and_the_leader_stays() {
    let without_candidate = |case: Case| case.peers(vec![("b", silent()), ("c", silent())]);
    let decision = check(
        without_candidate(with_request(primary(), Some("a"), None, None)),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
    assert!(
        decision.reason.to_string().contains("b is not reachable"),
        "{}",
        decision.reason
    );
    let lagging = with_request(primary(), Some("a"), Some("c"), None)
        .with_server(|s| s.flushed = Lsn(1000 + 1_048_577))
        .peers(vec![("b", responded(1_050_000)), ("c", responded(1000))]);
    check(lagging, "Write ClearFailover", "ManualRequestCleared");
    check(
        with_candidate(with_request(primary(), Some("a"), Some("z"), None)),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
}

#[test]
fn check_timeline_excludes_a_candidate_on_an_old_timeline() {
    let case = |check_timeline| {
        let case = promoted_elsewhere(
            with_candidate(with_request(primary(), Some("a"), Some("c"), None)),
            10,
        );
        case.locked()
            .with_view(move |v| v.settings.check_timeline = check_timeline)
    };
    check(case(false), "Stop Fast", "HandingOver");
    let refused = check(case(true), "Write ClearFailover", "ManualRequestCleared");
    assert!(
        refused
            .reason
            .to_string()
            .contains("Member c is behind the cluster's timeline"),
        "{}",
        refused.reason
    );
}

#[test]
fn the_handover_waits_until_the_candidate_is_streaming() {
    let connecting = |position| {
        PeerResponse::Status(PeerStatus {
            streams: Some(false),
            ..said(position)
        })
    };
    let case = |candidate, c: PeerResponse| {
        let case = with_request(primary(), Some("a"), candidate, None)
            .peers(vec![("b", responded(1000)), ("c", c)]);
        case.with_view(|v| {
            v.history
                .request_seen(Some(Revision::new(5)), Instant::from_millis(59_000))
        })
    };
    check(case(None, connecting(1000)), "Stop Fast", "HandingOver");
    for position in [1000, 0] {
        let (view, now) = case(Some("c"), connecting(position)).build();
        let decision = decide(&view, now);
        assert_eq!(decision.reason.id(), "AwaitingCandidate");
        let later = now.after(CONNECT_TIMEOUT);
        assert_ne!(
            decide(&view, later).reason.id(),
            "AwaitingCandidate",
            "the wait is limited"
        );
    }
    check(case(Some("c"), responded(1000)), "Stop Fast", "HandingOver");
    let archive = case(Some("c"), connecting(1000));
    let archive = archive.with_member("c", |doc| doc.tags.nostream = true);
    check(archive, "Stop Fast", "HandingOver");
}

#[test]
fn responses_to_an_earlier_request_are_ignored() {
    let (mut view, now) = with_request(primary(), Some("a"), Some("c"), None)
        .with_server(|s| s.flushed = Lsn(1000 + 1_048_577))
        .peers(vec![("b", responded(1000)), ("c", responded(1000))])
        .build();
    assert_eq!(name_of(&decide(&view, now).role), "Write ClearFailover");
    let key = FailoverKey {
        mod_revision: Revision::new(6),
        candidate: Some("c".into()),
        ..FailoverKey::default()
    };
    let again = Cluster {
        failover: Some(key),
        ..view.cluster.get().unwrap().as_ref().clone()
    };
    let now = now.after(Duration::from_millis(500));
    view.read(std::sync::Arc::new(again), now);
    let mut observed = primary().postgres;
    observed.observed_at = now.mono;
    view.apply(crate::Observation::Postgres(observed.into()), now);
    assert_eq!(name_of(&decide(&view, now).role), "Probe");
}

#[test]
fn requests_that_are_not_for_this_leader_are_removed() {
    for (leader, candidate) in [(Some("b"), None), (Some("a"), Some("a")), (None, Some("a"))] {
        check(
            with_candidate(with_request(primary(), leader, candidate, None)),
            "Write ClearFailover",
            "ManualRequestCleared",
        );
    }
    check(
        primary().with_cluster(|c| c.failover = Some(FailoverKey::default())),
        "Hold",
        "LeaderWithLock",
    );
}

#[test]
fn a_fulfilled_request_causes_no_warning() {
    let done = |leader, candidate| {
        let decision = check(
            with_candidate(with_request(primary(), leader, candidate, None)),
            "Write ClearFailover",
            "ManualRequestCleared",
        );
        matches!(
            decision.reason,
            Reason::ManualRequestCleared { done: true, .. }
        )
    };
    assert!(done(None, Some("a")) && done(Some("b"), None) && done(Some("b"), Some("a")));
    assert!(!done(Some("a"), Some("a")) && !done(Some("a"), Some("z")));
}

#[test]
fn a_scheduled_request_runs_when_due_and_is_discarded_when_stale() {
    let decision = check(
        with_candidate(with_request(primary(), Some("a"), None, at(3000))),
        "Hold",
        "AwaitingSwitchover",
    );
    assert_eq!(decision.decide_again_at, Instant::from_millis(63_000));
    let decision = check(
        with_candidate(with_request(primary(), Some("a"), None, at(0))),
        "Write SetFailover",
        "HandingOver",
    );
    let Action::Write(DcsWrite::SetFailover { request, guard }) = decision.role else {
        panic!()
    };
    assert_eq!(guard, RevisionGuard::At(Some(Revision::new(5))));
    assert_eq!(
        (request.leader, request.schedule),
        (Some("a".into()), None),
        "the request can no longer be cancelled"
    );
    check(
        with_candidate(with_request(primary(), Some("a"), None, at(-15_001))),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
    let garbage = Some(Schedule::Garbage("soon".into()));
    check(
        with_candidate(with_request(primary(), Some("a"), None, garbage)),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
}

fn handing_over(case: Case) -> Case {
    let request = Some(FailoverKey {
        mod_revision: Revision::new(5),
        leader: Some("a".into()),
        ..FailoverKey::default()
    });
    let case = with_request(case, Some("a"), None, None);
    case.stopped()
        .with_control(|c| (c.checkpoint_lsn, c.state) = (Lsn(1000), ControlState::ShutDown))
        .ended(Operation::FAST_STOP, OperationEnd::Done)
        .with_view(|v| {
            v.leadership
                .begin_handover(request.map_or(Handover::FailedDisk, Handover::Requested))
        })
}

#[test]
fn the_lock_is_released_only_when_a_successor_has_the_shutdown_checkpoint() {
    check(handing_over(primary()), "Probe", "HandingOver");
    let decision = check(
        with_candidate(handing_over(primary())),
        "Release",
        "HandingOver",
    );
    let end = (Lsn(1000), Some(Timeline(1)));
    assert!(
        matches!(decision.role, Action::Release(Some(status)) if (status.optime, status.ended_on) == end)
    );
    let short = || handing_over(primary()).peers(vec![("b", silent()), ("c", responded(999))]);
    check(short(), "Hold", "HandingOver");
    let (view, now) = short().build();
    let later = now.after(SUCCESSOR_TIMEOUT);
    assert_eq!(
        name_of(&decide(&view, later).role),
        "Probe",
        "a final probe precedes abandoning the handover"
    );
}

#[test]
fn a_response_to_a_probe_sent_during_the_shutdown_is_valid() {
    let requested_at = |ms| {
        with_candidate(handing_over(primary())).with_view(move |v| {
            v.ended.as_mut().unwrap().since = Instant::from_millis(59_000);
            probed_at(v, ms);
        })
    };
    check(requested_at(59_000), "Release", "HandingOver");
    check(requested_at(58_999), "Probe", "HandingOver");
}

#[test]
fn slow_responses_do_not_prevent_abandoning_the_handover() {
    let (mut view, now) = handing_over(primary())
        .with_cluster(|c| c.failover = None)
        .build();
    let at = |ms| now.after(Duration::from_millis(ms));
    let mut rounds = 0;
    let abandoned = (0..100).find(|second| {
        let now = at(second * 2000);
        let decision = decide(&view, now);
        view.dispatched(&decision, now);
        let Action::Probe { round, .. } = decision.role else {
            return name_of(&decision.role) == "Start StartPrimary";
        };
        rounds += 1;
        let no_response = |name: &str| PeerReport {
            name: name.into(),
            response: silent(),
        };
        view.apply(
            crate::Observation::Peers {
                round,
                reports: vec![no_response("b"), no_response("c")],
            },
            at(second * 2000 + 1999),
        );
        false
    });
    assert!(
        abandoned.is_some_and(|turns| turns <= 6) && rounds > 1,
        "{abandoned:?} after {rounds} rounds"
    );
}

#[test]
fn no_operation_starts_while_the_outcome_of_the_release_is_unknown() {
    let (mut view, decision) = with_candidate(handing_over(primary())).decide();
    assert_eq!(name_of(&decision.role), "Release");
    let now = Now {
        mono: Instant::from_millis(60_500),
        ..Now::default()
    };
    view.apply(
        crate::Observation::ReleaseRefused(DcsError::OutcomeUnknown("no answer".into())),
        now,
    );
    let wait = decide(&view, now);
    assert_eq!(
        (name_of(&wait.role).as_str(), wait.reason.id()),
        ("Hold", "GivingUpKey")
    );
    let later = Now {
        mono: Instant::from_millis(62_000),
        ..Now::default()
    };
    assert_eq!(
        name_of(&decide(&view, later).role),
        "Release",
        "the release is retried"
    );
    view.apply(
        crate::Observation::ReleaseRefused(DcsError::Denied("no space".into())),
        later,
    );
    assert_eq!(
        view.leadership.releasing(),
        None,
        "the release was denied, so this node still holds the lock"
    );
}

#[test]
fn a_key_that_disappears_after_a_release_request_is_not_reacquired() {
    let (mut view, decision) = with_candidate(handing_over(primary())).decide();
    assert_eq!(name_of(&decision.role), "Release");
    let now = Now {
        mono: Instant::from_millis(60_100),
        ..Now::default()
    };
    let cluster = Cluster {
        leader: None,
        ..view.cluster.get().unwrap().as_ref().clone()
    };
    view.read(std::sync::Arc::new(cluster), now);
    assert_eq!(view.lock(now.mono), crate::LeaderLock::NotHeld);
    let waits = decide(&view, now);
    assert_eq!(
        (name_of(&waits.role).as_str(), waits.reason.id()),
        ("Hold", "AwaitingSuccessor")
    );
    let later = Now {
        mono: Instant::from_millis(61_000),
        ..Now::default()
    };
    assert_eq!(
        name_of(&decide(&view, later).role),
        "Start StartReplica",
        "no member acquired the lock"
    );
}

#[test]
fn an_unclean_shutdown_aborts_the_handover() {
    let unclean = handing_over(primary()).with_control(|c| c.state = ControlState::InProduction);
    check(unclean, "Write ClearFailover", "ManualRequestCleared");
    let cleared = handing_over(primary())
        .with_control(|c| c.state = ControlState::InProduction)
        .with_cluster(|c| c.failover = None);
    check(cleared, "Start StartPrimary", "HandoverGivenUp");
}

#[test]
fn the_leader_remains_if_no_member_has_the_shutdown_checkpoint() {
    let abandoned = handing_over(primary())
        .peers(vec![("b", silent()), ("c", responded(999))])
        .with_view(|v| v.ended.as_mut().unwrap().at = Instant::from_millis(54_000));
    check(abandoned, "Write ClearFailover", "ManualRequestCleared");
    let cleared = handing_over(primary())
        .peers(vec![("b", silent()), ("c", responded(999))])
        .with_cluster(|c| c.failover = None)
        .with_view(|v| v.ended.as_mut().unwrap().at = Instant::from_millis(54_000));
    let (view, decision) = cleared.decide();
    assert_eq!(
        (name_of(&decision.role).as_str(), view.leadership.handover()),
        ("Start StartPrimary", None)
    );
}

#[test]
fn a_successor_that_still_receives_wal_is_awaited() {
    let receiving = handing_over(primary())
        .peers(vec![("b", silent()), ("c", responded(900))])
        .peers(vec![("b", silent()), ("c", responded(999))])
        .with_view(|v| v.ended.as_mut().unwrap().at = Instant::from_millis(20_000));
    check(receiving, "Hold", "HandingOver");
}

#[test]
fn the_end_of_archiving_does_not_restart_the_wait_for_a_successor() {
    let case = handing_over(primary())
        .peers(vec![("b", silent()), ("c", responded(999))])
        .with_cluster(|c| c.failover = None);
    let stopped = case.postgres.clone();
    let (mut view, now) = case.build();
    view.server
        .entered(TimedState::Archiving, now.mono.minus(SUCCESSOR_TIMEOUT));
    view.server.observed(&stopped, false);
    assert_eq!(name_of(&decide(&view, now).role), "Start StartPrimary");
}

#[test]
fn a_check_of_the_other_site_does_not_restart_the_wait_for_a_successor() {
    let (mut view, now) = handing_over(primary())
        .peers(vec![("b", silent()), ("c", responded(999))])
        .with_cluster(|c| c.failover = None)
        .build();
    let stopped_at = now.mono.minus(SUCCESSOR_TIMEOUT);
    view.server.entered(TimedState::Stopped, stopped_at);
    view.ended.as_mut().unwrap().at = stopped_at;
    view.remote_site.cleared_at = None;
    view.settings.remote_site = Some(StandbyCluster {
        host: Some("far".into()),
        port: 5432,
    });
    let decision = decide(&view, now);
    assert_eq!(decision.reason.id(), "CheckingRemoteSite");
    view.dispatched(&decision, now);
    let (report, sent_at) = (Default::default(), now.mono);
    view.apply(crate::Observation::SitesQueried { report, sent_at }, now);
    probed_at(&mut view, 60_000);
    assert_eq!(name_of(&decide(&view, now).role), "Start StartPrimary");
}

#[test]
fn wal_written_since_the_probe_does_not_disqualify_a_candidate() {
    let (mut view, mut now) =
        with_candidate(with_request(primary(), Some("a"), None, None)).build();
    let expected = decide(&view, now).reason;
    now.mono = now.mono + core::time::Duration::from_secs(2);
    let mut later = primary()
        .with_server(|it| it.flushed = Lsn(5 << 20))
        .postgres;
    later.observed_at = now.mono;
    view.apply(crate::Observation::Postgres(later.into()), now);
    assert_ne!(expected.id(), "ManualRequestCleared");
    assert_eq!(decide(&view, now).reason, expected);
}

#[test]
fn a_switchover_is_refused_or_abandoned_if_the_lock_cannot_be_released() {
    let denied = DcsError::Denied("permission denied".into());
    let (_, now) = primary().build();
    let requested = || with_candidate(with_request(primary(), Some("a"), None, None));
    let before = requested().with_view(|view| {
        view.requests
            .note_outcome("status", Some(&denied), now.mono)
    });
    let decision = check(before, "Write ClearFailover", "ManualRequestCleared");
    assert!(decision.reason.to_string().contains("permission denied"));

    let (mut view, _) = requested().stopped().build();
    view.apply(crate::Observation::ReleaseRefused(denied), now);
    let cluster = view.cluster.get().unwrap();
    let handover = Handover::Requested(cluster.manual().unwrap().clone());
    let verdict = await_successor(&view, cluster, &control(), &handover, now.mono);
    assert_eq!(verdict.reason.id(), "ManualRequestCleared");
}

#[test]
fn a_switchover_keeps_the_primary_running_until_its_candidate_has_replayed() {
    let case = |leader, replayed| {
        let mut peer = said(1000);
        peer.replayed = Lsn(replayed);
        with_request(primary(), leader, Some("b"), None)
            .peers(vec![("b", PeerResponse::Status(peer))])
    };
    check(case(Some("a"), 999), "Hold", "AwaitingReplay");
    check(case(Some("a"), 1000), "Stop Fast", "HandingOver");
    check(case(None, 999), "Stop Fast", "HandingOver");
    let (mut view, now) = case(Some("a"), 999).build();
    probed_at(&mut view, 70_000);
    assert_eq!(
        name_of(&crate::decide(&view, now.at_ms(70_000)).role),
        "Write ClearFailover"
    );
}

#[test]
fn lag_does_not_prevent_the_switchover_of_a_terminating_leader() {
    let (mut view, now) = with_request(primary(), Some("a"), Some("b"), None)
        .with_server(|it| it.flushed = Lsn(100 << 20))
        .with_cluster(|it| it.terminating = ["a".into()].into())
        .peers(vec![(
            "b",
            PeerResponse::Status(PeerStatus {
                replayed: Lsn(900),
                ..said(1000)
            }),
        )])
        .build();
    assert_eq!(decide(&view, now).reason.id(), "AwaitingReplay");
    probed_at(&mut view, 70_000);
    assert_eq!(name_of(&decide(&view, now.at_ms(70_000)).role), "Stop Fast");
}

#[test]
fn paused_replay_delays_a_switchover_only_with_a_large_backlog() {
    let case = |written| {
        let peer = PeerStatus {
            replayed: Lsn(900),
            replay_paused: true,
            ..said(written)
        };
        with_request(primary(), Some("a"), Some("b"), None)
            .with_server(|it| it.flushed = Lsn(written))
            .peers(vec![("b", PeerResponse::Status(peer))])
    };
    check(case(1000), "Stop Fast", "HandingOver");
    check(case(100 << 20), "Hold", "AwaitingReplay");
}
