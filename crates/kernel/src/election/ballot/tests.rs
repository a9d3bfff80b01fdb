//! Eligibility for election, switchover and promotion in a synchronous mode.

use crate::testing::*;
use crate::{Action, Observation, decide, invariants};
use pgherd_types::{Revision, *};
use std::time::Duration;

fn mode(case: Case, mode: SyncMode) -> Case {
    case.with_view(move |v| v.settings.sync.mode = mode)
}
fn key(case: Case, leader: &str, quorum: u32, standbys: &[&str]) -> Case {
    let standbys = standbys.iter().map(|name| SyncName::from(*name)).collect();
    let key = SyncKey {
        mod_revision: Revision::new(8),
        leader: Some(leader.into()),
        quorum,
        standbys,
    };
    case.with_cluster(move |c| c.sync = SyncSeen::Valid(key))
}
/// The leader `b` was lost; `a` is this node.
fn lost(sync: SyncMode, quorum: u32, standbys: &[&str]) -> Case {
    key(mode(replica().unlocked(), sync), "b", quorum, standbys)
}
fn responses(case: Case, c: PeerResponse) -> Case {
    case.peers(vec![("b", silent()), ("c", c)])
}

#[test]
fn only_members_of_the_sync_key_are_candidates_and_are_ranked_among_themselves() {
    check(
        responses(lost(SyncMode::On, 0, &["a"]), responded(5000)),
        "Acquire",
        "Acquiring",
    );
    check(
        responses(lost(SyncMode::On, 0, &["c"]), silent()),
        "Hold",
        "NotSynchronous",
    );
    check(
        responses(lost(SyncMode::On, 0, &["a", "c"]), responded(1001)),
        "Hold",
        "PeerAhead",
    );
    check(
        responses(lost(SyncMode::Off, 0, &["c"]), silent()),
        "Acquire",
        "Acquiring",
    );
    let alive = PeerResponse::Status(PeerStatus {
        is_primary: true,
        ..said(1)
    });
    check(
        responses(lost(SyncMode::On, 0, &["a"]), alive),
        "Hold",
        "PrimaryStillAlive",
    );
}

#[test]
fn a_synchronous_standby_may_lag_behind_unacknowledged_wal() {
    let far = lost(SyncMode::On, 0, &["a"]).with_cluster(|c| c.status.optime = Lsn(1 << 40));
    check(responses(far, silent()), "Acquire", "Acquiring");
}

#[test]
fn a_quorum_of_positions_from_after_the_loss_is_needed() {
    let case = || lost(SyncMode::Quorum, 1, &["a", "c"]);
    check(responses(case(), responded(1000)), "Acquire", "Acquiring");
    let decision = check(responses(case(), silent()), "Hold", "QuorumNotReached");
    assert_eq!(
        decision.reason,
        crate::Reason::QuorumNotReached {
            votes: 0,
            needed: 1,
            missing: vec!["b".into(), "c".into()]
        }
    );
    let stale = PeerResponse::Status(PeerStatus {
        observed_at: Instant::from_millis(59_000),
        ..said(900)
    });
    check(
        responses(case(), stale.clone()),
        "Hold",
        "AwaitingPeerPosition",
    );
    let older = PeerResponse::Status(PeerStatus {
        observed_at: Instant::from_millis(57_000),
        ..said(900)
    });
    let (mut view, now) = responses(case(), older).build();
    view.history.election_begins(Instant::from_millis(57_500));
    probed_at(&mut view, 59_940);
    assert_eq!(
        name_of(&decide(&view, now).role),
        "Probe",
        "a stale position never becomes a vote"
    );
    check(
        responses(lost(SyncMode::Quorum, 1, &["c", "d"]), responded(1000)),
        "Hold",
        "QuorumNotReached",
    );
}

#[test]
fn a_member_without_a_position_has_no_vote_and_is_awaited_like_a_stale_response() {
    let case = |quorum, lost_ms| {
        let case = responses(lost(SyncMode::Quorum, quorum, &["a", "c"]), responded(0));
        case.with_view(move |v| v.history.election_begins(Instant::from_millis(lost_ms)))
    };
    check(case(0, 58_001), "Hold", "AwaitingPeerPosition");
    check(case(0, 58_000), "Acquire", "Acquiring");
    check(case(1, 58_001), "Hold", "AwaitingPeerPosition");
    check(case(1, 58_000), "Hold", "QuorumNotReached");
}

#[test]
fn an_invalid_or_deleted_sync_key_makes_no_member_eligible() {
    let bad = |sync: SyncSeen| {
        let (mut view, now) = responses(lost(SyncMode::On, 0, &["c"]), silent()).build();
        let mut cluster = view.cluster.get().unwrap().as_ref().clone();
        cluster.sync = sync;
        view.read(cluster.into(), now);
        decide(&view, now)
    };
    for (sync, fragment) in [
        (
            SyncSeen::Garbage {
                mod_revision: Revision::new(9),
            },
            "could not parse",
        ),
        (SyncSeen::Absent, "was deleted"),
    ] {
        let decision = bad(sync);
        assert_eq!(
            (name_of(&decision.role).as_str(), decision.reason.id()),
            ("Hold", "NotSynchronous")
        );
        assert!(
            decision.reason.to_string().contains(fragment),
            "{}",
            decision.reason
        );
    }
    check(
        responses(mode(replica().unlocked(), SyncMode::On), silent()),
        "Acquire",
        "Acquiring",
    );
}

#[test]
fn a_switchover_requires_a_synchronous_standby_but_a_manual_failover_does_not() {
    let requested = |leader: Option<&str>, sync: SyncMode| {
        let manual = FailoverKey {
            mod_revision: Revision::new(5),
            leader: leader.map(Into::into),
            candidate: Some("a".into()),
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        };
        responses(lost(sync, 0, &["c"]), responded(10)).with_cluster(|c| c.failover = Some(manual))
    };
    check(requested(None, SyncMode::On), "Acquire", "Acquiring");
    check(requested(Some("b"), SyncMode::On), "Hold", "NotSynchronous");
    check(
        requested(Some("b"), SyncMode::Quorum),
        "Hold",
        "NotSynchronous",
    );
}

/// `a` is the leader and has received a switchover or failover request.
fn leader_with_request(
    sync: SyncMode,
    quorum: u32,
    standbys: &[&str],
    candidate: Option<&str>,
    leader: Option<&str>,
) -> Case {
    let manual = FailoverKey {
        mod_revision: Revision::new(5),
        leader: leader.map(Into::into),
        candidate: candidate.map(Into::into),
        schedule: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    };
    let case = key(mode(primary(), sync), "a", quorum, standbys)
        .with_cluster(|c| c.failover = Some(manual));
    case.peers(vec![("b", responded(1000)), ("c", responded(1000))])
}

#[test]
fn a_leader_hands_over_only_to_eligible_members() {
    check(
        leader_with_request(SyncMode::On, 0, &["b"], None, Some("a")),
        "Stop Fast",
        "HandingOver",
    );
    check(
        leader_with_request(SyncMode::On, 0, &[], None, Some("a")),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
    check(
        leader_with_request(SyncMode::On, 0, &["b"], Some("c"), Some("a")),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
    check(
        leader_with_request(SyncMode::On, 0, &["b"], Some("c"), None),
        "Stop Fast",
        "HandingOver",
    );
    check(
        leader_with_request(SyncMode::Quorum, 1, &["b", "c"], None, Some("a")),
        "Stop Fast",
        "HandingOver",
    );
    let decision = check(
        leader_with_request(SyncMode::Quorum, 2, &["b", "c"], None, Some("a")),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
    assert!(
        decision.reason.to_string().contains("Quorum requirement 2"),
        "{}",
        decision.reason
    );
}

/// After a failover, either standby may be ahead of the new primary.
const PENDING_NAMES: &str = "ANY 1 (__pgherd_pending__b,__pgherd_pending__c)";

#[test]
fn a_promotion_waits_for_the_sync_state_and_a_changed_key_restarts_the_election() {
    let elected = || {
        let case = lost(SyncMode::Quorum, 1, &["a", "c"])
            .locked()
            .with_server(|s| s.streaming = false);
        case.with_view(|v| v.leadership.reserve(Some(Timeline(2))))
    };
    let decision = check(elected(), "Hold", "PreparingSynchronous");
    let names = StandbyNames::read(PENDING_NAMES);
    assert_eq!(
        decision.upkeep.sync.map(|(_, order)| order),
        Some(SyncApply::Names(names.clone()))
    );
    let named =
        || elected().with_server(|s| (s.sync.names, s.sync.managed) = (PENDING_NAMES.into(), true));
    let decision = check(named(), "Hold", "PreparingSynchronous");
    let written = decision.upkeep.writes.iter().find_map(|w| {
        if let DcsWrite::Sync(w) = w {
            Some(w)
        } else {
            None
        }
    });
    let written = written.expect("the key");
    assert_eq!(
        (written.leader.as_str(), written.quorum, written.seen),
        ("a", 1, Some(Revision::new(8)))
    );
    check(
        key(named(), "a", 1, &["b", "c"]),
        "Start Promote",
        "PromotedByLock",
    );
    check(
        named().with_view(|v| v.sync.refused = true),
        "Release",
        "PostponingPromotion",
    );
    let (view, now) = named().build();
    let promote = Action::Start {
        id: OperationId(1),
        operation: Operation::Promote {
            timeline: Timeline(2),
            min_lsn: pgherd_types::Lsn(0),
            switches_wal: false,
            has_all_wal: false,
        },
        fence: Some(Instant::from_millis(85_000)),
    };
    let early = crate::Decision {
        role: promote,
        ..decide(&view, now)
    };
    assert_eq!(invariants::check(&view, &early, now).unwrap_err().id, "S5");
}

#[test]
fn a_synchronous_standby_is_released_before_it_stops() {
    let listed = |standbys: &[&str]| key(mode(replica(), SyncMode::On), "b", 0, standbys);
    let shutting_down =
        |case: Case| case.with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)));
    let decision = check(shutting_down(listed(&["a"])), "Hold", "AwaitingSyncRelease");
    assert_eq!(
        decision.decide_again_at,
        Instant::from_millis(60_000).max(decision.decide_again_at)
    );
    let nosync = |w: &DcsWrite| matches!(w, DcsWrite::Member(doc) if doc.tags.nosync && doc.tags.sync_rank() == 0);
    assert!(decision.upkeep.writes.iter().any(nosync));
    check(shutting_down(listed(&["c"])), "Stop Fast", "ShuttingDown");
    let waited_for = |names: &'static str| {
        shutting_down(listed(&["c"]))
            .with_member("b", |doc| doc.sync_names = Some(names.to_owned()))
    };
    check(waited_for("2 (a,c)"), "Hold", "AwaitingSyncRelease");
    check(waited_for("c"), "Stop Fast", "ShuttingDown");
    let long_ago = listed(&["a"]).with_view(|v| v.shutdown = Some(Instant::from_millis(40_000)));
    check(long_ago, "Stop Fast", "ShuttingDown");
    let (mut view, now) = shutting_down(listed(&["a"])).build();
    view.apply(Observation::DcsLost { since: now.mono }, now);
    assert_eq!(
        name_of(&decide(&view, now).role),
        "Stop Fast",
        "the wait is skipped without the DCS"
    );
    let node_requests = |request: NodeRequest| {
        listed(&["a"]).with_view(|v| {
            let at = Now {
                mono: Instant::from_millis(59_000),
                ..Now::default()
            };
            v.apply(
                Observation::NodeRequested {
                    id: RequestId(1),
                    request,
                },
                at,
            );
        })
    };
    check(
        node_requests(NodeRequest::Restart(RestartRequest::default())),
        "Hold",
        "AwaitingSyncRelease",
    );
    check(
        node_requests(NodeRequest::Reinitialize {
            force: false,
            from_leader: false,
        }),
        "Hold",
        "AwaitingSyncRelease",
    );
}

#[test]
fn a_primary_in_a_synchronous_mode_plans_one_step_at_a_time() {
    let sender = |name: &str, pid| WalSender {
        usename: "replicator".into(),
        application_name: name.into(),
        client_addr: None,
        state: "streaming".into(),
        sync_state: "async".into(),
        sync_priority: 0,
        pid,
        sent: None,
        written: Some(Lsn(1000)),
        flushed: Some(Lsn(1000)),
        replayed: Some(Lsn(1000)),
        replied_ms_ago: Some(10),
        flush_lag_ms: None,
        replay_lag_ms: None,
    };
    let case = || {
        mode(primary(), SyncMode::On).with_server(|s| {
            s.walsenders = vec![sender("b", 7), sender("c", 8)];
        })
    };
    let decision = check(case(), "Hold", "LeaderWithLock");
    let first = decision
        .upkeep
        .writes
        .iter()
        .any(|w| matches!(w, DcsWrite::Sync(w) if w.standbys.is_empty()));
    assert!(
        first && decision.upkeep.sync.is_none(),
        "the key first: {:?}",
        decision.upkeep
    );
    let (mut view, now) = key(case(), "a", 0, &[]).build();
    let decision = decide(&view, now);
    let (round, order) = decision.upkeep.sync.clone().expect("then names");
    assert_eq!(order, SyncApply::Names(StandbyNames::read("b")));
    view.dispatched(&decision, now);
    let again = decide(&view, now);
    assert!(
        again.upkeep.sync.is_none() && again.upkeep.writes.iter().all(|w| w.key() != "sync"),
        "{again:?}"
    );
    let later = now.after(Duration::from_millis(200));
    view.apply(Observation::SyncAligned { round, ok: false }, later);
    let much_later = now.after(Duration::from_millis(1300));
    let mut state = view.postgres.get().unwrap().as_ref().clone();
    state.observed_at = much_later.mono;
    view.apply(Observation::Postgres(state.into()), much_later);
    let repeated = decide(&view, much_later)
        .upkeep
        .sync
        .expect("the change may be pending, so it is repeated")
        .1;
    assert_eq!(repeated, SyncApply::Names(StandbyNames::read("b")));
}

#[test]
fn a_renamed_member_is_recognized_by_its_former_name_in_the_key() {
    let renamed = |case: Case| case.with_view(|v| v.me.former_name = Some("old".into()));
    let alone = |mode| {
        key(self::mode(replica().unlocked(), mode), "old", 0, &[])
            .with_cluster(|c| c.members.clear())
    };
    for mode in [SyncMode::On, SyncMode::Quorum] {
        check(renamed(alone(mode)), "Acquire", "Acquiring");
    }
    check(
        responses(alone(SyncMode::On), silent()),
        "Hold",
        "NotSynchronous",
    );
    let left_over = |c: &mut Cluster| {
        let mut own = c.members[&MemberName::from("a")].clone();
        own.name = "old".into();
        c.members = [("old".into(), own)].into();
    };
    let before_expiry =
        key(mode(replica().unlocked(), SyncMode::On), "old", 0, &[]).with_cluster(left_over);
    check(renamed(before_expiry), "Acquire", "Acquiring");
    let taken = |c: &mut Cluster| {
        drop(
            c.members
                .insert("old".into(), c.members[&MemberName::from("c")].clone()),
        )
    };
    let name_reused =
        key(mode(replica().unlocked(), SyncMode::On), "old", 0, &[]).with_cluster(taken);
    check(
        responses(renamed(name_reused), silent()),
        "Hold",
        "NotSynchronous",
    );
}

#[test]
fn the_key_is_rewritten_before_a_renamed_member_is_promoted() {
    let case = key(
        mode(
            replica()
                .with_server(|server| {
                    (server.sync.names, server.sync.managed) = (PENDING_NAMES.into(), true)
                })
                .locked(),
            SyncMode::Quorum,
        ),
        "old",
        1,
        &["c"],
    );
    let decision = check(
        case.with_view(|v| v.me.former_name = Some("old".into())),
        "Write ReserveTimeline",
        "ReservingTimeline",
    );
    let written = |w: &DcsWrite| matches!(w, DcsWrite::Sync(w) if w.leader == "a".into() && w.standbys.is_empty());
    assert!(
        decision.upkeep.writes.iter().any(written),
        "{:?}",
        decision.upkeep.writes
    );
}

#[test]
fn a_member_outside_the_key_stands_in_for_an_ineligible_one_with_no_more_wal() {
    let case = |ineligible: Option<&'static str>, response| {
        let case = key(mode(replica().unlocked(), SyncMode::On), "c", 0, &[]);
        responses(case, response).with_cluster(|cluster| {
            let listed = cluster.members.get_mut(&"c".into()).unwrap();
            listed.doc.ineligible = ineligible.map(Into::into);
        })
    };
    let barred = |position| {
        PeerResponse::Status(PeerStatus {
            candidacy: Candidacy::Barred,
            ..said(position)
        })
    };
    check(case(Some("refused"), barred(1000)), "Acquire", "Acquiring");
    check(
        case(Some("refused"), barred(1001)),
        "Start Follow",
        "CatchingUp",
    );
    check(case(Some("refused"), silent()), "Hold", "NotSynchronous");
    check(case(None, responded(1000)), "Hold", "NotSynchronous");
}

#[test]
fn a_former_primary_that_has_lost_wal_has_no_vote() {
    let case = |optime| {
        let case = lost(SyncMode::Quorum, 1, &["a", "c"]).with_cluster(|cluster| {
            cluster.status.optime = Lsn(optime);
            cluster.status.published_by = Some(("b".into(), Timeline(1)));
        });
        case.peers(vec![("b", responded(1000)), ("c", silent())])
    };
    check(case(1000), "Acquire", "Acquiring");
    check(case(5000), "Hold", "QuorumNotReached");
}

#[test]
fn the_sync_key_is_not_changed_before_pre_promote_has_succeeded() {
    let case = key(mode(replica().locked(), SyncMode::On), "a", 0, &["b"]);
    let case = case.with_view(|view| view.promotion.approved = false);
    let decision = check(case, "Start PrePromote", "RunningPrePromote");
    let writes = &decision.upkeep.writes;
    assert!(
        !writes
            .iter()
            .any(|write| matches!(write, DcsWrite::Sync(_)))
    );
}

#[test]
fn a_standby_with_an_unusable_watchdog_votes() {
    let case = |position| {
        let without_watchdog = PeerResponse::Status(PeerStatus {
            watchdog_failed: true,
            ..said(position)
        });
        lost(SyncMode::Quorum, 1, &["a", "c"]).peers(vec![("b", silent()), ("c", without_watchdog)])
    };
    check(case(1000), "Acquire", "Acquiring");
    check(case(1001), "Start Follow", "CatchingUp");
}

#[test]
fn a_former_primary_that_has_lost_wal_does_not_keep_a_substitute_out() {
    let case = key(mode(replica().unlocked(), SyncMode::On), "b", 0, &["c"]);
    let case = case.with_cluster(|cluster| {
        cluster.status.optime = Lsn(1000);
        cluster.status.published_by = Some(("b".into(), Timeline(1)));
        let restored = &mut cluster.members.get_mut(&"b".into()).unwrap().doc;
        (restored.timeline, restored.xlog_location) = (Some(Timeline(1)), Some(Lsn(500)));
        cluster.members.get_mut(&"c".into()).unwrap().doc.ineligible = Some("refused".into());
    });
    let barred = PeerResponse::Status(PeerStatus {
        candidacy: Candidacy::Barred,
        ..said(1000)
    });
    let case = case.peers(vec![("b", responded(500)), ("c", barred)]);
    check(case, "Acquire", "Acquiring");
}

#[test]
fn an_election_does_not_wait_for_the_position_of_a_crashed_last_resort() {
    let recovering = |candidacy| {
        let status = PeerStatus {
            candidacy,
            ..said(0)
        };
        lost(SyncMode::On, 0, &["a"])
            .peers(vec![("b", PeerResponse::Status(status)), ("c", silent())])
            .with_view(|v| v.history.election_begins(Instant::from_millis(59_000)))
    };
    check(recovering(Candidacy::Runs), "Hold", "AwaitingPeerPosition");
    check(recovering(Candidacy::LastResort), "Acquire", "Acquiring");
}

#[test]
fn a_member_with_nofailover_votes() {
    let case = responses(
        lost(SyncMode::Quorum, 1, &["a", "c"]),
        with_nofailover(1000),
    );
    check(case, "Acquire", "Acquiring");
}

fn with_nofailover(position: u64) -> PeerResponse {
    PeerResponse::Status(PeerStatus {
        priority: 0,
        ..said(position)
    })
}

#[test]
fn the_best_candidate_fetches_the_wal_that_a_quorum_needs_from_an_ineligible_member() {
    let case = |quorum| lost(SyncMode::Quorum, quorum, &["a", "c"]);
    let ahead = |case| responses(case, with_nofailover(2000));
    check(ahead(case(1)), "Start Follow", "CatchingUp");
    check(ahead(case(0)), "Acquire", "Acquiring");
    let attached = case(1).with_server(|it| it.upstream = Some(("c".into(), 5432)));
    check(ahead(attached), "Hold", "CatchingUp");
    let both = vec![("b", responded(1500)), ("c", with_nofailover(2000))];
    check(case(1).peers(both), "Hold", "QuorumNotReached");
}

/// `c` is the only standby in the key, and has the tag `nofailover`.
fn behind_a_tagged_standby() -> Case {
    let case = lost(SyncMode::On, 0, &["c"]).with_cluster(|cluster| {
        cluster.members.remove(&"b".into());
        let doc = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
        (doc.tags.nofailover, doc.xlog_location) = (true, Some(Lsn(2000)));
    });
    responses(case, with_nofailover(2000))
}

#[test]
fn a_member_outside_the_key_stands_in_for_one_with_nofailover() {
    check(behind_a_tagged_standby(), "Start Follow", "CatchingUp");
}

#[test]
fn a_candidate_that_cannot_catch_up_is_no_successor() {
    let could_lead = |trouble: Option<&str>| {
        let case = mode(behind_a_tagged_standby(), SyncMode::Quorum).with_cluster(|cluster| {
            cluster.members.get_mut(&"a".into()).unwrap().doc.trouble = trouble.map(Into::into);
        });
        let (view, now) = case.build();
        crate::explain::successors(&view, &Default::default(), now)[0].could_lead
    };
    assert!(could_lead(None));
    assert!(!could_lead(Some("the WAL segment has been removed")));
}

#[test]
fn a_candidate_publishes_that_its_source_has_removed_the_wal() {
    let case = behind_a_tagged_standby().with_server(|it| {
        (it.upstream, it.streaming, it.wal_removed) = (Some(("c".into(), 5432)), false, true);
    });
    let (view, now) = case.build();
    let verdict = crate::verdict::Verdict::hold(crate::decide(&view, now).reason);
    let doc = crate::report::member::member_doc(&view, &verdict, now.mono).unwrap();
    assert!(doc.trouble.unwrap().to_string().contains("nofailover"));
}

#[test]
fn a_synchronous_standby_without_the_dcs_vouches_for_another_standby() {
    let reason = |response| {
        let case = responses(lost(SyncMode::On, 0, &["c"]), response);
        let mut cluster = case.cluster.clone();
        let (mut view, now) = case.build();
        cluster.members.retain(|name, _| name.as_str() == "a");
        view.read(cluster.into(), now);
        decide(&view, now).reason.id()
    };
    let without_dcs = |position| {
        PeerResponse::Status(PeerStatus {
            candidacy: Candidacy::Barred,
            ..said(position)
        })
    };
    assert_eq!(reason(without_dcs(1000)), "Acquiring");
    assert_eq!(reason(without_dcs(1001)), "NotSynchronous");
    assert_eq!(reason(silent()), "NotSynchronous");
}
