//! Promotions and rewinds that the recorded positions forbid.

use crate::state::lineage::Protected;
use crate::testing::*;
use crate::{Observation, View, status};
use alloc::sync::Arc;
use pgherd_types::*;

const T1: Timeline = Timeline(1);

fn flushed(case: Case, member: &str, lsn: u64) -> Case {
    case.with_cluster(|it| it.status.flushed.extend([(member.into(), (T1, Lsn(lsn)))]))
}

/// `b` has failed. `a` is at 1000, and in the `sync` key unless the mode is off.
fn election(mode: SyncMode, quorum: u32, standbys: &[&str]) -> Case {
    let case = replica().unlocked().with_server(|it| it.streaming = false);
    let case = case.with_sync_standbys(mode, quorum, standbys);
    case.with_cluster(|it| {
        if let SyncSeen::Valid(key) = &mut it.sync {
            key.leader = Some("b".into());
        }
    })
    .peers(vec![("b", silent()), ("c", silent())])
}

/// `a` is the primary at 5000, and `b` and `c` have flushed and replayed these positions.
fn with_standbys(names: &str, quorum: u32, positions: [(u64, u64); 2]) -> Case {
    let sender = |(pid, (name, (flushed, replayed))): (u32, (&str, (u64, u64)))| WalSender {
        application_name: name.into(),
        state: "streaming".into(),
        sync_state: "quorum".into(),
        pid,
        sent: Some(Lsn(5000)),
        written: Some(Lsn(5000)),
        flushed: Some(Lsn(flushed)),
        replayed: Some(Lsn(replayed)),
        ..WalSender::default()
    };
    let senders = (1..).zip(["b", "c"].into_iter().zip(positions));
    primary()
        .with_sync_standbys(SyncMode::Quorum, quorum, &["b", "c"])
        .with_server(|it| {
            (it.flushed, it.sync.names) = (Lsn(5000), names.into());
            it.walsenders = senders.map(sender).collect();
        })
}

fn published(view: &View) -> StatusKey {
    status::of_running(view, view.cluster.get().unwrap(), view.serving().unwrap())
}

#[test]
fn the_primary_publishes_the_complete_records_that_each_standby_has_flushed() {
    let (view, _) = with_standbys("ANY 1 (b,c)", 1, [(4008, 900), (4096, 3000)]).build();
    let expected = [("b".into(), (T1, Lsn(4008))), ("c".into(), (T1, Lsn(3000)))];
    assert_eq!(published(&view).flushed, expected.into());
}

#[test]
fn the_last_position_of_a_failed_standby_is_read_from_its_slot_and_is_urgent() {
    let slot = |active_pid: Option<u32>, lsn| SeenSlot {
        name: "b".into(),
        physical: true,
        active: active_pid.is_some(),
        active_pid,
        restart_lsn: Some(Lsn(lsn)),
        ..SeenSlot::default()
    };
    let case = with_standbys("ANY 1 (b,c)", 1, [(4008, 4008); 2])
        .with_server(|it| it.slots = vec![slot(Some(1), 4008)]);
    let (mut view, now) = case.clone().build();
    let is_urgent = |view: &View| {
        super::flushed::is_urgent(view, view.cluster.get().unwrap(), &published(view))
    };
    assert!(!is_urgent(&view));
    let failed = case.with_server(|it| {
        it.walsenders.remove(0);
        it.slots = vec![slot(None, 4808)];
    });
    view.apply(Observation::Postgres(Arc::new(failed.postgres)), now);
    assert_eq!(published(&view).flushed[&"b".into()], (T1, Lsn(4808)));
    assert!(is_urgent(&view));
}

#[test]
fn a_new_leader_keeps_the_positions_of_its_predecessor_and_of_the_standbys() {
    let case = flushed(flushed(primary(), "c", 800), "a", 900)
        .with_cluster(|it| it.status.published_by = Some(("b".into(), T1)))
        .with_server(|it| it.timeline = Some(Timeline(2)));
    let expected = [("b".into(), (T1, Lsn(1000))), ("c".into(), (T1, Lsn(800)))];
    assert_eq!(published(&case.build().0).flushed, expected.into());
    let (replaced, _) = flushed(primary(), "c", 9000).build();
    assert_eq!(published(&replaced).flushed, [].into());
}

#[test]
fn a_standby_below_its_flushed_position_needs_a_manual_failover() {
    for mode in [SyncMode::Off, SyncMode::On] {
        let case = |lsn| flushed(election(mode, 0, &["a"]), "a", lsn);
        check(case(1000), "Acquire", "Acquiring");
        check(case(1008), "Hold", "WalLost");
        let forced = with_request(case(1008), None, Some("a"));
        check(forced, "Acquire", "Acquiring");
        let later = case(1008).with_server(|it| it.timeline = Some(Timeline(2)));
        check(later, "Acquire", "Acquiring");
    }
}

#[test]
fn an_observation_from_before_the_position_was_read_shows_no_loss() {
    let mut case = flushed(replica(), "a", 5000);
    case.postgres.observed_at = Instant::from_millis(59_000);
    assert_eq!(case.build().0.lineage.lost_position(), None);
}

#[test]
fn a_lagging_voter_votes_but_a_reverted_one_does_not() {
    let case = |lsn| {
        flushed(election(SyncMode::Quorum, 1, &["a", "c"]), "c", lsn)
            .peers(vec![("b", silent()), ("c", responded(500))])
    };
    check(case(500), "Acquire", "Acquiring");
    check(case(2000), "Hold", "QuorumNotReached");
}

#[test]
fn only_a_standby_that_was_streaming_may_lack_the_end_of_a_clean_shutdown() {
    let case = |mode, has_streamed, last_published| {
        election(mode, 0, &["a"])
            .with_cluster(|it| (it.status.ended_on, it.status.optime) = (Some(T1), Lsn(1200)))
            .with_view(|it| it.lineage.has_streamed = has_streamed)
            .with_view(|it| it.lineage.last_published = Lsn(last_published))
    };
    check(case(SyncMode::On, false, 0), "Hold", "BehindShutdown");
    check(case(SyncMode::On, true, 1100), "Acquire", "Acquiring");
    check(case(SyncMode::Off, false, 0), "Hold", "BehindShutdown");
    check(case(SyncMode::Off, true, 1100), "Hold", "BehindShutdown");
    check(case(SyncMode::Off, true, 1000), "Acquire", "Acquiring");
}

#[test]
fn streaming_from_another_standby_after_the_shutdown_does_not_count() {
    let (view, _) = election(SyncMode::Off, 0, &["a"])
        .with_cluster(|it| (it.status.ended_on, it.status.optime) = (Some(T1), Lsn(1200)))
        .with_server(|it| it.streaming = true)
        .build();
    assert!(!view.lineage.has_streamed);
}

#[test]
fn an_asynchronous_primary_protects_its_wal_while_every_standby_is_stopped() {
    let protected = |stopped: &[&str]| {
        let mut case =
            primary().with_server(|it| (it.flushed, it.walsenders) = (Lsn(5000), vec![]));
        for name in stopped {
            case = case.with_member(name, |doc| doc.shutting_down = true);
        }
        let (view, _) = case.build();
        view.lineage
            .protected()
            .map(|it| (it.lsn, it.is_unreplicated))
    };
    assert_eq!(protected(&["b"]), None);
    assert_eq!(protected(&["b", "c"]), Some((Lsn(u64::MAX), true)));
}

#[test]
fn the_protection_of_a_lone_primary_ends_where_a_standby_returns() {
    let stopped = |doc: &mut pgherd_types::MemberDoc| doc.shutting_down = true;
    let alone = primary()
        .with_member("b", stopped)
        .with_member("c", stopped);
    let lineage = alone.build().0.lineage;
    let (view, _) = primary()
        .with_view(|view| view.lineage = lineage)
        .with_server(|it| it.flushed = Lsn(5000))
        .build();
    assert_eq!(view.lineage.protected().map(|it| it.lsn), Some(Lsn(5000)));
}

#[test]
fn a_superseded_timeline_wins_only_a_synchronous_election() {
    let case = |mode| promoted_elsewhere(election(mode, 0, &["a"]), 1000).unlocked();
    check(case(SyncMode::Off), "Hold", "TimelineBehind");
    check(case(SyncMode::On), "Acquire", "Acquiring");
}

#[test]
fn a_primary_that_pgherd_has_not_promoted_does_not_replace_another() {
    let case = |ours, reserved, primary: &str| {
        election(SyncMode::Off, 0, &[])
            .with_control(|it| (it.was_primary, it.checkpoint_timeline) = (true, Timeline(ours)))
            .with_server(|it| it.timeline = Some(Timeline(ours)))
            .with_cluster(|it| {
                it.status.published_by = Some((primary.into(), Timeline(2)));
                it.timeline_reserved = Some(Timeline(reserved));
            })
    };
    check(case(2, 2, "b"), "Hold", "ForeignTimeline");
    check(case(3, 2, "b"), "Hold", "ForeignTimeline");
    check(case(3, 3, "b"), "Acquire", "Acquiring");
    check(case(2, 2, "a"), "Acquire", "Acquiring");
}

#[test]
fn a_hint_names_the_best_candidate_only_if_it_is_known_to_respond() {
    let (view, _) = replica()
        .unlocked()
        .with_member("c", |doc| doc.xlog_location = Some(Lsn(2000)))
        .with_member("a", |doc| doc.xlog_location = Some(Lsn(1000)))
        .build();
    let reason = crate::Reason::ArchiveSuspended;
    let names = |candidate: &str, failed: Option<&Losses>| {
        let text = crate::report::troubles::message_about(&view, &"a".into(), &reason, failed);
        text.to_string()
            .ends_with(&format!("--candidate {candidate}"))
    };
    let mut failed = Losses::default();
    assert!(names("NAME", None) && names("c", Some(&failed)));
    failed
        .members
        .insert("c".into(), "it is unreachable".into());
    assert!(names("a", Some(&failed)));
}

#[test]
fn wal_is_protected_once_postgresql_and_the_sync_key_both_vouch_for_it() {
    let protected = |names, quorum| {
        let (view, _) = with_standbys(names, quorum, [(4008, 4008), (3000, 3000)]).build();
        view.lineage.protected().map(|it| it.lsn.0)
    };
    assert_eq!(protected("ANY 1 (b,c)", 1), Some(4008));
    assert_eq!(protected("ANY 2 (b,c)", 1), Some(3000));
    assert_eq!(protected("ANY 1 (b,c)", 0), Some(3000));
    assert_eq!(protected("", 1), None);
}

#[test]
fn protected_wal_is_rewound_only_after_a_manual_failover() {
    let case = |lsn| {
        let protected = Protected {
            is_unreplicated: false,
            system: SYSTEM,
            timeline: T1,
            lsn: Lsn(lsn),
        };
        promoted_elsewhere(replica().stopped(), 2000)
            .with_control(|it| (it.standby_signal, it.was_primary) = (false, true))
            .with_control(|it| it.wal_end = Some(Lsn(3000)))
            .with_view(|view| {
                view.settings.sync.mode = SyncMode::On;
                view.settings.rewind.use_pg_rewind = Some(true);
                view.settings.rewind.replace_on_divergence = true;
                view.lineage.protected_up_to(protected);
            })
    };
    check(case(2000), "Start Rewind", "Rewinding");
    check(case(2008), "Hold", "Diverged");
    let accepted = case(2008).with_cluster(|it| it.status.accepted_losses = vec![T1]);
    check(accepted, "Start Rewind", "Rewinding");
}
