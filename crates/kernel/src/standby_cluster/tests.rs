//! Decisions in a standby cluster.

use crate::testing::*;
use crate::{Action, Observation, invariants};
use pgherd_types::postgres::ControlState;
use pgherd_types::*;
use pgherd_types::{ChangeIndex, Revision};
use std::time::Duration;

/// The cluster replicates from a remote primary.
fn standby(case: Case) -> Case {
    case.with_view(|v| {
        v.settings.standby_cluster = Some(StandbyCluster {
            host: Some("remote".into()),
            port: 5433,
        })
    })
}
fn archive_only(case: Case) -> Case {
    case.with_view(|v| {
        v.settings.standby_cluster = Some(StandbyCluster {
            host: None,
            port: 5432,
        })
    })
}
fn follows_remote(case: Case) -> Case {
    case.with_server(|s| s.upstream = Some(("remote".into(), 5433)))
}
/// The source's timeline forked at `at`, and this node has replayed up to 1000.
fn forked(case: Case, at: u64) -> Case {
    case.with_server(|s| (s.forked_at, s.streaming) = (Some((Timeline(2), Lsn(at))), false))
}
fn may_rewind(case: Case) -> Case {
    case.with_view(|v| v.settings.rewind.use_pg_rewind = Some(true))
}

#[test]
fn the_lock_holder_follows_the_remote_primary_and_is_not_promoted() {
    let decision = check(
        standby(replica().locked()),
        "Start Follow",
        "PromotedToStandbyLeader",
    );
    let Action::Start {
        operation: Operation::Follow {
            upstream: Some(upstream),
        },
        ..
    } = decision.role
    else {
        panic!()
    };
    assert_eq!((upstream.host.as_str(), upstream.port), ("remote", 5433));
    check(
        follows_remote(standby(replica().locked())),
        "Hold",
        "StandbyLeaderWithLock",
    );
    check(
        archive_only(replica().locked()),
        "Start Follow",
        "PromotedToStandbyLeader",
    );
    check(
        archive_only(replica().locked()).with_server(|s| s.upstream = None),
        "Hold",
        "StandbyLeaderWithLock",
    );
}

#[test]
fn removing_the_standby_cluster_section_promotes_the_standby_leader() {
    let decision = check(
        follows_remote(replica().locked()),
        "Start Follow",
        "LeavingRemotePrimary",
    );
    assert!(matches!(
        decision.role,
        Action::Start {
            operation: Operation::Follow { upstream: None },
            ..
        }
    ));
    let left = |streaming| {
        replica()
            .locked()
            .with_server(move |s| (s.upstream, s.streaming) = (None, streaming))
    };
    let decision = check(left(true), "Hold", "LeavingRemotePrimary");
    assert!(decision.upkeep.observe);
    check(left(false), "Write ReserveTimeline", "ReservingTimeline");
}

#[test]
fn a_candidate_stays_attached_to_a_former_primary_only_after_the_handover() {
    let streams = |ended_on: Option<u32>| {
        let mut case = replica().locked();
        case.cluster.status.ended_on = ended_on.map(Timeline);
        let upstream = case.cluster.members.get_mut(&"b".into()).unwrap();
        for role in [Role::Primary, Role::Replica] {
            (upstream.doc.role, upstream.doc.timeline) = (Some(role), Some(Timeline(1)));
            case.view.peers.member_read(upstream, case.now.mono);
        }
        let (view, now) = case.build();
        let running = view.postgres.get().unwrap().running().unwrap();
        super::leave(&view, running, now.mono).is_none()
    };
    assert_eq!([Some(1), Some(2), None].map(streams), [true, false, false]);
}

/// This agent has never seen the `standby_cluster` section, as after a restart.
#[test]
fn a_disconnected_upstream_is_left_before_promotion_unless_it_is_the_former_primary() {
    let upstream_published = |states: &[(Role, u32)]| {
        let mut case = replica().locked().with_server(|s| s.streaming = false);
        let upstream = case.cluster.members.get_mut(&"b".into()).unwrap();
        for (role, timeline) in states {
            (upstream.doc.role, upstream.doc.timeline) = (Some(*role), Some(Timeline(*timeline)));
            case.view.peers.member_read(upstream, case.now.mono);
        }
        case
    };
    let (primary, standby) = ((Role::Primary, 1), (Role::Replica, 1));
    let standby_leader = (Role::StandbyLeader, 1);
    for states in [
        &[standby_leader][..],
        &[standby],
        &[primary, standby_leader, standby],
        &[primary, (Role::Replica, 7)],
    ] {
        let case = upstream_published(states);
        check(case, "Start Follow", "LeavingRemotePrimary");
    }
    for states in [&[primary][..], &[primary, standby]] {
        let case = upstream_published(states);
        check(case, "Write ReserveTimeline", "ReservingTimeline");
    }
}

#[test]
fn a_primary_shuts_down_cleanly_publishes_its_final_position_and_keeps_the_lock() {
    check(standby(primary()), "Stop Fast", "DemotingToStandbyCluster");
    let down = || {
        standby(
            primary()
                .stopped()
                .with_control(|c| c.state = ControlState::ShutDown),
        )
    };
    let decision = check(down(), "Write Status", "PublishingShutdownCheckpoint");
    assert!(
        matches!(decision.role, Action::Write(DcsWrite::Status(status)) if status.optime == Lsn(900))
    );
    let published = down().with_cluster(|c| c.status.optime = Lsn(900));
    let decision = check(published, "Start StartReplica", "StartingAsStandbyLeader");
    let Action::Start {
        operation: Operation::StartReplica { upstream: Some(to) },
        ..
    } = decision.role
    else {
        panic!()
    };
    assert_eq!(to.host, "remote");
    check(
        standby(primary().stopped()),
        "Start StartReplica",
        "StartingAsStandbyLeader",
    );
}

#[test]
fn the_fence_of_a_primary_does_not_wait_for_its_demotion() {
    let (mut view, now) = standby(primary()).build();
    view.apply(Observation::DcsLost { since: now.mono }, now);
    let late = now.after(Duration::from_secs(60));
    assert_eq!(name_of(&crate::decide(&view, late).role), "Stop Immediate");
}

#[test]
fn a_promotion_violates_an_invariant() {
    let (view, now) = standby(replica().locked())
        .with_view(|v| v.leadership.reserve(Some(Timeline(2))))
        .build();
    let promotion = crate::verdict::Verdict::start(
        &view,
        now.mono,
        Operation::Promote {
            timeline: Timeline(2),
            min_lsn: pgherd_types::Lsn(0),
            switches_wal: false,
            has_all_wal: false,
        },
        crate::Reason::PromotedByLock {
            timeline: Timeline(2),
        },
    );
    let wrong = crate::Decision {
        role: promotion.role,
        ..crate::decide(&view, now)
    };
    assert_eq!(invariants::check(&view, &wrong, now).unwrap_err().id, "S2");
}

#[test]
fn replicas_follow_the_standby_leader_and_report_it() {
    let decision = check(standby(replica()), "Hold", "Following");
    assert!(
        matches!(&decision.reason, crate::Reason::Following { leader, standby: true, .. } if leader.as_str() == "b"),
        "{}",
        decision.reason
    );
    check(standby(replica().empty()), "Start Clone", "Cloning");
    check(
        standby(replica().unlocked().empty()),
        "Hold",
        "WaitingForStandbyLeader",
    );
}

#[test]
fn without_a_leader_members_hold_an_election_and_follow_the_remote_primary() {
    check(
        standby(replica().unlocked()).peers(vec![("b", silent()), ("c", responded(1000))]),
        "Acquire",
        "Acquiring",
    );
    check(
        standby(replica().unlocked()).peers(vec![("b", silent()), ("c", responded(1001))]),
        "Hold",
        "PeerAhead",
    );
    let decision = check(
        standby(replica().unlocked().stopped()),
        "Start StartReplica",
        "StartingAsSecondary",
    );
    assert!(matches!(decision.role,
        Action::Start { operation: Operation::StartReplica { upstream: Some(u) }, .. } if u.host == "remote"));
    let strict = standby(replica().unlocked()).with_view(|v| {
        v.settings.check_timeline = true;
        v.settings.primary_race_backoff = Duration::from_secs(600);
    });
    let old = strict
        .with_server(|s| s.timeline = None)
        .with_cluster(|c| c.leader = None);
    check(old, "Probe", "AskingPeers");
}

#[test]
fn the_first_node_is_created_from_the_remote_primary_or_the_archive() {
    let claimed = || {
        let mine = Some(Initialize::InProgress { lease: Some(LEASE) });
        replica().empty().with_cluster(move |c| {
            *c = Cluster {
                index: ChangeIndex(1),
                initialize: mine,
                ..Cluster::default()
            }
        })
    };
    let decision = check(
        standby(claimed()),
        "Start Clone",
        "BootstrappingStandbyLeader",
    );
    assert!(matches!(decision.role,
        Action::Start { operation: Operation::Clone { from, replace: false, .. }, .. } if from.host == "remote"));
    check(
        archive_only(claimed()),
        "Start Restore",
        "BootstrappingStandbyLeader",
    );
    let from = StandbyCluster {
        host: Some("remote".into()),
        port: 5433,
    }
    .upstream()
    .unwrap();
    let clone = Operation::Clone {
        from,
        replace: false,
        methods: pgherd_types::CloneMethods::Configured,
    };
    let failed = standby(claimed()).ended(clone, OperationEnd::Failed("no route".into()));
    check(failed, "Write DropInitialize", "BootstrapFailed");
}

#[test]
fn a_demoted_primary_stays_synchronous_until_its_shutdown() {
    let synchronous = primary().with_sync_standbys(SyncMode::On, 0, &["b"]);
    let (view, now) = standby(synchronous).build();
    assert_eq!(crate::sync::duty::due(&view, now.mono), None);
}

#[test]
fn a_switchover_needs_no_shutdown() {
    let with_request = |candidate: Option<&str>| {
        let (leader, candidate) = (Some("a".into()), candidate.map(Into::into));
        let key = FailoverKey {
            mod_revision: Revision::new(5),
            leader,
            candidate,
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        };
        follows_remote(standby(replica().locked())).with_cluster(|c| c.failover = Some(key))
    };
    check(with_request(None), "Probe", "LookingForSuccessor");
    let decision = check(
        with_request(None).peers(vec![("b", responded(1000)), ("c", responded(1000))]),
        "Release",
        "HandingOver",
    );
    assert!(matches!(decision.role, Action::Release(Some(status)) if status.optime == Lsn(1000)));
    let mut outdated = with_request(None);
    outdated.postgres.observed_at = Instant::from_millis(55_000);
    let decision = check(outdated, "Hold", "LookingForSuccessor");
    assert!(decision.upkeep.observe, "the position must be current");
    check(
        with_request(Some("z")),
        "Write ClearFailover",
        "ManualRequestCleared",
    );
}

#[test]
fn the_standby_leader_publishes_its_position_and_its_role_but_no_history() {
    let case =
        follows_remote(standby(replica().locked())).with_cluster(|c| c.status.optime = Lsn(1));
    let decision = check(
        case.with_server(|s| s.timeline = Some(Timeline(4))),
        "Hold",
        "StandbyLeaderWithLock",
    );
    let writes = &decision.upkeep.writes;
    assert!(
        writes
            .iter()
            .any(|w| matches!(w, DcsWrite::Status(status) if status.optime == Lsn(1000)))
    );
    assert!(
        writes
            .iter()
            .any(|w| matches!(w, DcsWrite::Member(doc) if doc.role == Some(Role::StandbyLeader)))
    );
    assert!(
        !writes
            .iter()
            .any(|w| matches!(w, DcsWrite::History(_) | DcsWrite::Failsafe(_)))
    );
}

#[test]
fn a_member_that_diverged_from_the_remote_primary_is_rewound() {
    let leader = |at| forked(follows_remote(standby(replica().locked())), at);
    check(may_rewind(leader(1000)), "Hold", "StandbyLeaderWithLock");
    check(may_rewind(leader(999)), "Release", "Diverged");
    check(leader(999), "Hold", "Diverged");
    check(
        may_rewind(forked(standby(replica()), 999)),
        "Stop Fast",
        "Diverged",
    );
    check(
        may_rewind(forked(standby(replica().unlocked()), 999)),
        "Stop Fast",
        "Diverged",
    );
    let (view, _) = may_rewind(forked(standby(replica().unlocked()), 999)).decide();
    let down = |case: Case| {
        may_rewind(standby(case.stopped())).with_view(|v| {
            v.lineage
                .divergence_confirmed(view.lineage.diverged().unwrap().clone())
        })
    };
    let decision = check(down(replica().unlocked()), "Start Rewind", "Rewinding");
    assert!(
        matches!(decision.role, Action::Start { operation: Operation::Rewind { from }, .. } if from.host == "remote")
    );
    check(down(replica()), "Start Rewind", "Rewinding");
    check(down(replica().locked()), "Release", "Diverged");
}

#[test]
fn a_former_primary_is_started_only_after_pg_rewind_has_run() {
    let former = || {
        let led = |c: &mut Cluster| {
            c.members.get_mut(&"b".into()).unwrap().doc.role = Some(Role::StandbyLeader)
        };
        standby(primary().stopped().with_view(|v| v.lease.leader = None))
            .led_by("b", Some(LeaseId::new(99)))
            .with_cluster(led)
    };
    check(
        may_rewind(former()),
        "Start Rewind",
        "ComparingWithRemotePrimary",
    );
    let restored = may_rewind(former()).with_cluster(|cluster| {
        let reporter = cluster.members.get_mut(&"c".into()).unwrap();
        reporter.doc.dcs_rollback = Some(Timeline(2));
    });
    assert_ne!(name_of(&restored.decide().1.role), "Start Rewind");
    check(
        former().with_control(|c| c.wal_end = Some(Lsn(1))),
        "Hold",
        "DivergenceUnknown",
    );
}

#[test]
fn the_standby_leader_keeps_replicating_in_maintenance_mode() {
    let paused = |case: Case| case.with_view(|v| v.settings.pause = true);
    check(
        paused(standby(replica().locked())),
        "Start Follow",
        "PromotedToStandbyLeader",
    );
    check(
        paused(follows_remote(standby(replica().locked()))),
        "Hold",
        "StandbyLeaderWithLock",
    );
    check(paused(standby(primary())), "Hold", "LeaderWithLock");
}

#[test]
fn a_promotion_skips_the_timelines_on_which_other_members_followed_the_source() {
    let next_timeline = |case: Case| {
        let (mut view, now) = case.build();
        let mut cluster = Cluster::clone(view.cluster.get().unwrap());
        // The member publishes no timeline while it is being rewound.
        for timeline in [Some(Timeline(23)), None] {
            cluster.members.get_mut(&"c".into()).unwrap().doc.timeline = timeline;
            view.read(cluster.clone().into(), now);
        }
        view.settings.standby_cluster = None;
        crate::lineage::timelines::unused_timeline(&view, &cluster, Timeline(1))
    };
    assert_eq!(next_timeline(standby(replica())), Timeline(24));
    assert_eq!(next_timeline(replica()), Timeline(2));
}

#[test]
fn the_standby_leader_reserves_the_timeline_on_which_a_member_follows_the_source() {
    let (mut view, now) = follows_remote(standby(replica().locked())).build();
    let mut cluster = Cluster::clone(view.cluster.get().unwrap());
    cluster.members.get_mut(&"c".into()).unwrap().doc.timeline = Some(Timeline(3));
    view.read(cluster.into(), now);
    let (timeline, seen) = (Timeline(3), None);
    let writes = crate::decide(&view, now).upkeep.writes;
    let write = DcsWrite::ReserveTimeline { timeline, seen };
    assert!(writes.contains(&write));
    view.apply(Observation::Written(write), now);
    assert_eq!(view.leadership.reservation(), None, "not for a promotion");
}

#[test]
fn the_standby_leader_of_a_demoted_cluster_registers_new_members() {
    let registers = |key| {
        let case = follows_remote(standby(replica().locked()))
            .with_view(|v| v.settings.failsafe_mode = true)
            .with_cluster(|c| c.failsafe = key);
        let mut writes = case.decide().1.upkeep.writes.into_iter();
        writes.any(|it| matches!(it, DcsWrite::Failsafe(members) if members.len() == 3))
    };
    assert!(registers(Some([("a".into(), "url".into())].into())));
    assert!(!registers(None));
}

#[test]
fn a_cluster_that_a_restored_dcs_has_demoted_is_not_rewound_after_an_agent_restart() {
    let rewinds = |before: Case| {
        let (mut view, now) = before
            .with_cluster(|it| it.timeline_reserved = Some(Timeline(2)))
            .build();
        let mut restarted = may_rewind(standby(forked(replica(), 500)));
        view.apply(Observation::Settings(restarted.view.settings.clone()), now);
        view.read(restarted.cluster.clone().into(), now);
        view.dcs_rollback.repaired(now.mono, Duration::ZERO);
        view.read(restarted.cluster.clone().into(), now);
        // A rewind from another member keeps that member's commits.
        let from = restarted
            .cluster
            .leader_member()
            .unwrap()
            .upstream()
            .unwrap();
        let (id, mut decision) = (OperationId(9), crate::decide(&view, now));
        decision.role = crate::Action::Start {
            id,
            operation: Operation::Rewind { from },
            fence: None,
        };
        view.dispatched(&decision, now);
        view.apply(
            Observation::OperationFinished {
                id,
                end: OperationEnd::Done,
            },
            now,
        );
        let record = view.dcs_rollback.progress().cloned();
        restarted.view.dcs_rollback = crate::state::dcs_rollback::DcsRollback::new(record);
        restarted.decide().1.reason.id() == "Diverged"
    };
    assert!(!rewinds(replica()));
    assert!(rewinds(standby(replica())), "it was never promoted");
}

#[test]
fn a_standby_leader_is_not_promoted_beside_an_eligible_member_with_more_wal() {
    let action = |status: PeerStatus| {
        let case = standby(replica().locked())
            .with_server(|it| (it.upstream, it.streaming) = (None, false));
        let (mut view, now) = case.build();
        view.apply(Observation::Settings(Settings::default()), now);
        let (name, response) = ("c".into(), PeerResponse::Status(status));
        view.peers
            .responded(now.mono, vec![PeerReport { name, response }]);
        name_of(&crate::decide(&view, now).role)
    };
    let later_timeline = PeerStatus {
        timeline: Some(Timeline(2)),
        ..said(1000)
    };
    let ineligible = PeerStatus {
        priority: 0,
        ..said(1001)
    };
    assert_eq!(action(said(1000)), "Write ReserveTimeline");
    assert_eq!(action(said(1001)), "Release");
    assert_eq!(action(later_timeline), "Release");
    assert_eq!(action(ineligible), "Write ReserveTimeline");
    assert_eq!(action(said(0)), "Hold", "its position is not known yet");
}

#[test]
fn a_standby_leader_compares_positions_before_it_may_rewrite_the_sync_key() {
    let case = standby(replica().locked())
        .with_server(|it| (it.upstream, it.streaming) = (None, false))
        .with_view(|view| view.promotion.approved = false);
    let (mut view, now) = case.build();
    view.apply(Observation::Settings(Settings::default()), now);
    assert_eq!(name_of(&crate::decide(&view, now).role), "Probe");
}

#[test]
fn the_standby_leader_deletes_a_sync_key_from_before_the_demotion() {
    let deletes = |case: Case| {
        let case = follows_remote(standby(case));
        let writes = case.decide().1.upkeep.writes;
        (writes.iter()).any(|it| matches!(it, DcsWrite::DropSync { .. }))
    };
    let with_key = |case: Case| case.with_sync_standbys(SyncMode::On, 0, &["b"]);
    assert!(deletes(with_key(replica().locked())));
    assert!(!deletes(with_key(replica())));
    assert!(!deletes(replica().locked()));
}

#[test]
fn a_promotion_skips_a_timeline_that_a_member_has_replayed_but_not_published() {
    let case =
        standby(replica().locked()).with_server(|it| (it.upstream, it.streaming) = (None, false));
    let (mut view, now) = case.build();
    view.apply(Observation::Settings(Settings::default()), now);
    assert_eq!(name_of(&crate::decide(&view, now).role), "Probe");
    // An eligible member on a later timeline would be elected instead.
    let mut status = PeerStatus {
        priority: 0,
        ..said(1000)
    };
    for replayed in [1, 2] {
        status.timeline = Some(Timeline(replayed));
        let (name, response) = ("c".into(), PeerResponse::Status(status.clone()));
        view.peers
            .responded(now.mono, vec![PeerReport { name, response }]);
        let cluster = view.cluster.get().unwrap();
        assert_eq!(
            crate::election::after_rollback::unrecorded_timeline(&view, cluster, now.mono),
            None
        );
        assert_eq!(
            crate::decide(&view, now).reason,
            crate::Reason::ReservingTimeline {
                timeline: Timeline(18)
            }
        );
    }
}

#[test]
fn lag_does_not_bar_a_member_that_streams_from_the_source() {
    for (streams, reason) in [(true, "AskingPeers"), (false, "LagTooLarge")] {
        let case = standby(replica().unlocked()).with_cluster(|it| it.status.optime = Lsn(1 << 30));
        let source = case.view.remote().unwrap();
        let case = case.with_server(|it| {
            (it.streaming, it.upstream) = (streams, Some((source.host, source.port)))
        });
        check(case, "Probe", reason);
    }
}

/// A standby leader whose source has three hosts, and a second observation after `seconds`.
fn with_host_list(seconds: u64, streaming: bool, pause: bool) -> (crate::View, Instant) {
    let (mut view, start) = standby(replica().locked())
        .with_view(|v| {
            v.settings.standby_cluster.as_mut().unwrap().host = Some("a,b,c".into());
            v.settings.pause = pause;
        })
        .with_server(|s| (s.upstream, s.streaming) = (Some(("a,b,c".into(), 5433)), streaming))
        .build();
    let observed_at = start.mono + Duration::from_secs(seconds);
    let postgres = PostgresState {
        observed_at,
        ..view.postgres.get().unwrap().as_ref().clone()
    };
    let now = Now {
        mono: observed_at,
        ..start
    };
    view.apply(Observation::Postgres(postgres.into()), now);
    (view, observed_at)
}

fn next_hosts((view, now): (crate::View, Instant)) -> Option<String> {
    match super::follow_remote(&view, view.running().unwrap(), now).role {
        Action::Start {
            operation: Operation::Follow { upstream },
            ..
        } => upstream.map(|it| it.host),
        _ => None,
    }
}

#[test]
fn a_standby_leader_that_cannot_connect_begins_with_the_next_host() {
    let after = |seconds, streaming, pause| next_hosts(with_host_list(seconds, streaming, pause));
    assert_eq!(after(44, false, false), None);
    assert_eq!(after(45, false, false).unwrap(), "b,c,a");
    assert_eq!(after(45, true, false), None);
    assert_eq!(after(45, false, true), None);
}

#[test]
fn a_reordered_host_list_applies_also_after_a_rotation() {
    for seconds in [0, 45] {
        let (mut view, now) = with_host_list(seconds, false, false);
        view.settings.standby_cluster.as_mut().unwrap().host = Some("c,b,a".into());
        assert_eq!(next_hosts((view, now)).unwrap(), "c,b,a");
    }
}

/// The hosts that the standby leader wants after it has been using `listed`, and `responsive` have
/// responded to a probe.
fn hosts_after_probe(listed: &str, streaming: bool, responsive: &[&str]) -> String {
    let (mut view, now) = standby(replica().locked())
        .with_view(|v| v.settings.standby_cluster.as_mut().unwrap().host = Some("a,b,c".into()))
        .with_server(|s| (s.upstream, s.streaming) = (Some((listed.into(), 5433)), streaming))
        .build();
    let postgres = PostgresState {
        responsive_sources: responsive.iter().map(|host| (*host).into()).collect(),
        ..view.postgres.get().unwrap().as_ref().clone()
    };
    view.apply(Observation::Postgres(postgres.into()), now);
    next_hosts((view, now.mono)).unwrap_or(listed.into())
}

#[test]
fn an_unresponsive_host_is_omitted_if_another_one_responds() {
    for streaming in [false, true] {
        assert_eq!(hosts_after_probe("a,b,c", streaming, &["b", "c"]), "b,c");
        assert_eq!(hosts_after_probe("a,b,c", streaming, &["a", "b"]), "a,b");
        assert_eq!(hosts_after_probe("c", streaming, &["a"]), "a");
        assert_eq!(hosts_after_probe("a,b,c", streaming, &[]), "a,b,c");
    }
}

#[test]
fn an_omitted_host_returns_only_while_the_standby_does_not_stream() {
    assert_eq!(hosts_after_probe("b,c", true, &["a", "b", "c"]), "b,c");
    assert_eq!(hosts_after_probe("b,c", false, &["a", "b", "c"]), "a,b,c");
}

#[test]
fn a_restarted_agent_keeps_the_hosts_of_the_running_standby() {
    assert_eq!(hosts_after_probe("c,b", true, &[]), "c,b");
    assert_eq!(hosts_after_probe("c,d", true, &[]), "a,b,c");
}
