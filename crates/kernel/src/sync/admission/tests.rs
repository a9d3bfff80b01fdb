use crate::View;
use crate::sync::{SyncStep, duty, testing::key};
use crate::testing::*;
use pgherd_types::*;
use std::time::Duration;

const PENDING: &str = "__pgherd_pending__b";

/// A primary at 1000 whose timeline began at 500. `b` reports `position` after WAL up to `sent`.
fn promoted(names: &str, sent: u64, position: u64) -> Case {
    let sender = WalSender {
        application_name: "b".into(),
        state: "streaming".into(),
        sent: Some(Lsn(sent)),
        flushed: Some(Lsn(position)),
        replayed: Some(Lsn(position)),
        ..WalSender::default()
    };
    let parent = HistoryRow {
        timeline: Timeline(1),
        switch_lsn: Lsn(500),
        reason: String::new(),
        at: None,
        new_leader: None,
    };
    primary()
        .with_view(|view| view.settings.sync.mode = SyncMode::On)
        .with_cluster(|cluster| cluster.sync = key(7, "a", 0, &["b"]))
        .with_server(|server| {
            (server.timeline, server.history) = (Some(Timeline(2)), vec![parent]);
            (server.sync.names, server.sync.managed) = (names.into(), true);
            server.walsenders = vec![sender];
        })
}

fn new_names(case: Case) -> Option<String> {
    let (view, now) = case.build();
    match duty::due(&view, now.mono)? {
        SyncStep::SetNames(names) => Some(names.to_string()),
        _ => None,
    }
}

#[test]
fn only_a_standby_that_has_replayed_the_new_timeline_is_admitted() {
    let after = |sent, position| new_names(promoted(PENDING, sent, position));
    assert_eq!(after(500, 900), None, "it has diverged");
    assert_eq!(after(600, 900), None, "an incomplete record was sent");
    assert_eq!(after(1000, 500), None, "it may have WAL left to replay");
    assert_eq!(after(1000, 620).as_deref(), Some("b"));
}

#[test]
fn an_admission_outlasts_the_connection_and_the_agent() {
    assert_eq!(new_names(promoted("b", 0, 900)), None);
}

#[test]
fn an_admission_needs_no_dcs() {
    let (mut view, now) = promoted(PENDING, 1000, 620).build();
    view.dcs_lost_since = Some(now.mono);
    let admitted = SyncStep::SetNames(StandbyNames::read("b"));
    assert_eq!(duty::due(&view, now.mono), Some(admitted));
}

#[test]
fn strict_mode_lists_a_missing_voter_as_pending() {
    let case = promoted(sync::PLACEHOLDER, 500, 900).with_view(|it| it.settings.sync.strict = true);
    assert_eq!(new_names(case).as_deref(), Some(PENDING));
}

/// A standby at 1000 on timeline 2 that lists `c`, and whose primary has failed or handed over.
fn leaderless(case: Case, handed_over_at: Option<u64>) -> View {
    let (mut view, now) = case
        .with_server(|server| {
            (server.timeline, server.sync.names) = (Some(Timeline(2)), "c".into());
        })
        .build();
    let mut cluster = view.cluster.get().unwrap().as_ref().clone();
    cluster.leader = None;
    if let Some(lsn) = handed_over_at {
        (cluster.status.ended_on, cluster.status.optime) = (Some(Timeline(2)), Lsn(lsn));
    }
    view.read(cluster.into(), now.after(Duration::from_millis(1)));
    view
}

#[test]
fn a_failover_switches_the_wal_segment_only_for_the_users_own_names() {
    let switches = |mode, handed_over_at| {
        let case = replica().with_view(|view| view.settings.sync.mode = mode);
        let view = leaderless(case, handed_over_at);
        super::must_switch_wal(&view, view.running().unwrap())
    };
    assert!(switches(SyncMode::Off, None));
    assert!(switches(SyncMode::Off, Some(1000)));
    assert!(!switches(SyncMode::Off, Some(880)));
    assert!(!switches(SyncMode::On, None));
    let (asynchronous, _) = replica().build();
    let standby = asynchronous.running().unwrap();
    assert!(!super::must_switch_wal(&asynchronous, standby));
}

#[test]
fn a_promotion_admits_a_standby_only_after_a_handover_of_its_timeline() {
    let is_admitted = |handed_over_at, timeline| {
        let case = replica()
            .with_view(|view| view.settings.sync.mode = SyncMode::On)
            .with_member("c", |doc| doc.timeline = Some(Timeline(timeline)));
        let view = leaderless(case, handed_over_at);
        super::due(&view, view.running().unwrap()).is_none()
    };
    assert!(is_admitted(Some(880), 2));
    assert!(!is_admitted(None, 2));
    assert!(!is_admitted(Some(1000), 2), "the checkpoint is missing");
    assert!(!is_admitted(Some(880), 1), "it may have diverged earlier");
}
