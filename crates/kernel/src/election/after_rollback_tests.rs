//! `b` was the leader on timeline 2. The restored keys are from timeline 1, when `a` was the leader.

use crate::View;
use crate::state::dcs_rollback::{DcsProgress, DcsRollback};
use crate::testing::*;
use alloc::sync::Arc;
use pgherd_types::{
    Cluster, DcsWrite, FailoverKey, HistoryRow, Instant, Lsn, PeerResponse, PeerStatus, Revision,
    SyncKey, SyncMode, SyncSeen, Timeline,
};

fn key(leader: &str, standby: &str, revision: i64) -> SyncSeen {
    SyncSeen::Valid(SyncKey {
        mod_revision: Revision::new(revision),
        leader: Some(leader.into()),
        quorum: 0,
        standbys: [standby.into()].into(),
    })
}

/// This node knows nothing of timeline 2.
fn unaware(case: Case) -> Case {
    case.with_view(|view| view.settings.sync.mode = SyncMode::On)
        .with_cluster(|cluster| cluster.sync = key("a", "b", 5))
}

/// This agent, or its predecessor, has seen timeline 2 in the DCS.
fn restored(case: Case) -> Case {
    let progress = DcsProgress {
        system: SYSTEM,
        timeline: Timeline(2),
        sync: None,
        role: Default::default(),
        members: ["a".into(), "b".into(), "c".into()].into(),
    };
    unaware(case)
        .with_view(|view| view.dcs_rollback = DcsRollback::new(Some(progress)))
        .with_server(|server| server.timeline = Some(Timeline(2)))
}

fn on_timeline_2(position: u64) -> PeerResponse {
    PeerResponse::Status(PeerStatus {
        timeline: Some(Timeline(2)),
        ..said(position)
    })
}

fn election(b: PeerResponse, c: PeerResponse) -> Case {
    restored(replica().unlocked()).peers(vec![("b", b), ("c", c)])
}

fn read(view: &mut View, change: impl FnOnce(&mut Cluster)) {
    let (_, mut now) = replica().build();
    now.mono = Instant::from_millis(61_000);
    let mut cluster = Cluster::clone(view.cluster.get().unwrap());
    change(&mut cluster);
    view.read(Arc::new(cluster), now);
}

#[test]
fn the_first_election_after_a_recovery_needs_every_database_that_is_not_named_as_lost() {
    let election = |lost: &[&str], c: PeerResponse| {
        let recovery = pgherd_types::StoreRecovery {
            databases: vec!["a".into(), "b".into(), "c".into()],
            lost: lost.iter().map(|name| (*name).into()).collect(),
        };
        let case = replica()
            .unlocked()
            .with_cluster(|it| it.status.recovery = Some(recovery.into()));
        case.peers(vec![("b", silent()), ("c", c)])
    };
    let at = |position| {
        PeerResponse::Status(PeerStatus {
            timeline: Some(Timeline(1)),
            ..said(position)
        })
    };
    check(election(&[], at(10)), "Hold", "DcsRolledBack");
    check(election(&["b"], silent()), "Hold", "DcsRolledBack");
    check(election(&["b"], at(10)), "Acquire", "Acquiring");
    check(election(&["b", "c"], at(u64::MAX)), "Hold", "PeerAhead");
}

#[test]
fn a_restored_leader_key_is_released_without_being_proven() {
    let case = || restored(replica().led_by("a", Some(LEASE)));
    for case in [case(), case().stopped()] {
        let decision = check(case, "Release", "ReleasingOutdatedLock");
        assert_ne!(decision.upkeep.renew, Some(true));
    }
}

#[test]
fn a_key_that_reappears_after_another_leader_is_outdated_even_without_other_evidence() {
    let (mut view, _) = replica().build();
    read(&mut view, |cluster| {
        let key = cluster.leader.as_mut().unwrap();
        (key.name, key.lease) = ("a".into(), Some(LEASE));
    });
    assert!(view.rollback().is_none() && view.lock_is_outdated());
}

#[test]
fn a_member_that_missed_the_later_term_learns_of_it_from_the_others() {
    let reported = unaware(primary().stopped()).with_cluster(|cluster| {
        let reporter = cluster.members.get_mut(&"c".into()).unwrap();
        reporter.doc.dcs_rollback = Some(Timeline(2));
    });
    check(reported, "Release", "ReleasingOutdatedLock");

    let inherited = |case| {
        unaware(case).with_view(|view| view.leadership.inherited(Instant::from_millis(59_000)))
    };
    let peers = || vec![("b", silent()), ("c", on_timeline_2(1000))];
    check(inherited(replica().locked()), "Probe", "VerifyingWal");
    for case in [replica().locked(), primary().stopped()] {
        let case = inherited(case).peers(peers());
        check(case, "Release", "ReleasingOutdatedLock");
    }
    let election = || unaware(replica().unlocked()).peers(peers());
    check(election(), "Hold", "UnrecordedTimeline");

    let (mut view, now) = election().build();
    let mut round = view.peers.round().unwrap().clone();
    round.reports[1].response = silent();
    view.peers.responded(round.requested_at, round.reports);
    let reason = crate::decide(&view, now).reason;
    assert_eq!(
        reason.id(),
        "UnrecordedTimeline",
        "the member is restarting"
    );
}

#[test]
fn a_member_that_publishes_an_unrecorded_timeline_has_time_to_report_a_rollback() {
    let peers = vec![("b", silent()), ("c", on_timeline_2(1000))];
    let (mut view, _) = unaware(replica().unlocked()).peers(peers).build();
    read(&mut view, |cluster| {
        let member = cluster.members.get_mut(&"c".into()).unwrap();
        member.doc.timeline = Some(Timeline(2));
    });
    let postpones_at = |ms| {
        let (cluster, now) = (view.cluster.get().unwrap(), Instant::from_millis(ms));
        super::after_rollback::unrecorded_timeline(&view, cluster, now).is_some()
    };
    assert!(postpones_at(62_999) && !postpones_at(63_000));
}

#[test]
fn the_election_ignores_the_sync_key_and_needs_every_position() {
    let (level, ahead) = (|| on_timeline_2(1000), || on_timeline_2(2000));
    check(election(level(), level()), "Acquire", "Acquiring");
    check(election(level(), ahead()), "Hold", "PeerAhead");
    check(election(silent(), level()), "Hold", "DcsRolledBack");
    check(election(level(), responded(9000)), "Acquire", "Acquiring");
}

#[test]
fn the_election_needs_the_members_that_the_restored_keys_do_not_show() {
    let case = restored(replica().unlocked())
        .with_cluster(|cluster| drop(cluster.members.remove(&"c".into())))
        .peers(vec![("b", on_timeline_2(1000))]);
    let missing = vec!["c".into()];
    assert_eq!(
        case.decide().1.reason,
        crate::Reason::DcsRolledBack { missing }
    );
}

#[test]
fn the_last_primary_needs_no_other_member() {
    let primary_on = |timeline| {
        election(silent(), silent())
            .with_view(|view| view.leadership.serves_as_primary(Some(Timeline(timeline))))
    };
    check(primary_on(2), "Acquire", "Acquiring");
    check(primary_on(1), "Hold", "DcsRolledBack");
}

#[test]
fn only_a_failover_request_made_after_the_restore_accepts_data_loss() {
    let request = |cluster: &mut Cluster| {
        cluster.failover = Some(FailoverKey {
            candidate: Some("a".into()),
            ..FailoverKey::default()
        });
    };
    let case = || election(silent(), silent());
    check(case().with_cluster(request), "Hold", "DcsRolledBack");
    let (mut view, now) = case().build();
    read(&mut view, request);
    assert_eq!(name_of(&crate::decide(&view, now).role), "Acquire");
}

#[test]
fn a_running_primary_keeps_the_lock_and_voids_the_restored_sync_key() {
    let decision = check(restored(primary()), "Hold", "LeaderWithLock");
    let voids = |it: &DcsWrite| matches!(it, DcsWrite::Sync(key) if key.standbys.is_empty());
    assert!(decision.upkeep.writes.iter().any(voids));
}

#[test]
fn a_rollback_within_one_term_lasts_until_the_leader_has_rewritten_a_key() {
    let published = |cluster: &mut Cluster, optime, sync| {
        cluster.status.published_by = Some(("b".into(), Timeline(1)));
        (cluster.status.optime, cluster.sync) = (Lsn(optime), sync);
    };
    let case = || replica().with_cluster(|cluster| published(cluster, 1000, key("b", "c", 9)));
    for (optime, revision) in [(1000, 5), (500, 12)] {
        let (mut view, _) = case().build();
        read(&mut view, |it| {
            published(it, optime, key("b", "a", revision))
        });
        assert!(view.rollback().is_some());
        read(&mut view, |it| it.sync = key("b", "a", 20));
        assert!(view.rollback().is_some(), "the same value was repeated");
        read(&mut view, |it| it.sync = key("b", "c", 21));
        assert!(view.rollback().is_none());
    }
}

#[test]
fn a_deleted_reservation_is_no_rollback_while_the_history_remains() {
    let row = HistoryRow {
        timeline: Timeline(1),
        switch_lsn: Lsn(500),
        reason: "no recovery target specified".into(),
        at: None,
        new_leader: None,
    };
    let case = restored(replica()).with_cluster(|cluster| {
        (cluster.timeline_reserved, cluster.history) = (None, Some(vec![row]));
    });
    assert!(case.build().0.rollback().is_none());
}

#[test]
fn a_leader_that_cannot_detect_a_rollback_does_not_end_it() {
    let lasts = |detects_rollback| {
        let (mut view, _) = restored(replica()).build();
        read(&mut view, |cluster| {
            cluster.status.published_by = Some(("b".into(), Timeline(3)));
            let leader = cluster.members.get_mut(&"b".into()).unwrap();
            leader.doc.detects_rollback = detects_rollback;
        });
        view.rollback().is_some()
    };
    assert!(lasts(false) && !lasts(true));
}

#[test]
fn a_member_with_nofailover_and_the_most_wal_passes_it_on() {
    let mut ahead = said(2000);
    (ahead.priority, ahead.timeline) = (0, Some(Timeline(2)));
    let case = election(on_timeline_2(1000), PeerResponse::Status(ahead));
    check(case, "Start Follow", "CatchingUp");
}
