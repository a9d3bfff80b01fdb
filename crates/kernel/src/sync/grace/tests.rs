use super::DeadlineCause;
use crate::Observation;
use crate::sync::{SyncStep, next_step, testing::key};
use crate::testing::*;
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

/// The only synchronous standby, `b`, is not connected.
fn leader() -> Case {
    primary()
        .with_view(|view| view.settings.sync.mode = SyncMode::On)
        .with_cluster(|cluster| cluster.sync = key(7, "a", 0, &["b"]))
        .with_server(|server| (server.sync.names, server.sync.managed) = ("b".into(), true))
}

#[derive(Clone, Copy, PartialEq)]
enum Leader {
    Healthy,
    Frozen,
    WithoutDcs,
}

/// `state` describes the leader in each second.
fn dropped_after_s(case: Case, state: impl Fn(u64) -> Leader) -> Option<u64> {
    let (mut view, start) = case.build();
    (0..100)
        .filter(|it| state(*it) != Leader::Frozen)
        .find(|second| {
            let at = start.mono + Duration::from_secs(*second);
            let now = Now { mono: at, ..start };
            let postgres = PostgresState {
                observed_at: at,
                ..view.postgres.get().unwrap().as_ref().clone()
            };
            view.apply(Observation::Postgres(Arc::new(postgres)), now);
            if state(*second) == Leader::WithoutDcs {
                view.apply(Observation::DcsLost { since: at }, now);
                return false;
            }
            let cluster = view.cluster.get().unwrap().clone();
            view.apply(
                Observation::Cluster {
                    cluster,
                    read_at: at,
                },
                now,
            );
            matches!(
                next_step(&view.sync_view(at).unwrap()),
                SyncStep::WriteKey(_)
            )
        })
}

#[test]
fn the_last_standby_is_dropped_after_ten_seconds_or_the_configured_tolerance() {
    let after = |case| dropped_after_s(case, |_| Leader::Healthy);
    let seconds = Duration::from_secs;
    assert_eq!(
        after(leader().with_view(|it| it.settings.loop_wait = seconds(1))),
        Some(10)
    );
    assert_eq!(
        after(leader().with_view(|it| it.settings.ttl = seconds(5))),
        Some(5)
    );
    assert_eq!(
        after(leader().with_view(|it| it.settings.early_failover_timeout = seconds(15))),
        Some(15)
    );
}

#[test]
fn a_standby_that_has_requested_its_removal_is_not_waited_for() {
    let leaving = leader().with_member("b", |doc| doc.tags.nosync = true);
    assert_eq!(dropped_after_s(leaving, |_| Leader::Healthy), Some(0));
}

#[test]
fn the_leaders_own_outage_is_not_counted() {
    for outage in [Leader::Frozen, Leader::WithoutDcs] {
        let after = |end| {
            dropped_after_s(leader(), |second| {
                if (1..end).contains(&second) {
                    outage
                } else {
                    Leader::Healthy
                }
            })
        };
        assert_eq!(after(4), Some(14));
        assert_eq!(after(14), Some(35), "TCP retransmits after 25 s");
    }
}

#[test]
fn recurring_outages_do_not_block_commits_forever() {
    let flapping = |second| match second % 4 {
        0 => Leader::WithoutDcs,
        _ => Leader::Healthy,
    };
    assert_eq!(dropped_after_s(leader(), flapping), Some(75));
}

#[test]
fn a_retained_standby_gets_ten_seconds_although_the_key_was_emptied() {
    let (mut view, now) = leader()
        .with_cluster(|cluster| cluster.sync = key(7, "a", 0, &[]))
        .build();
    let applies_after = |view: &crate::View, seconds| {
        let planned = view.sync_view(now.mono).unwrap();
        super::awaited(view, &planned, now.mono + Duration::from_secs(seconds)).is_some()
    };
    assert!(!applies_after(&view, 3));
    view.sync.retained = ["b".into()].into();
    assert!(applies_after(&view, 9) && !applies_after(&view, 10));
}

/// The standby `b` is one WAL segment behind, and is in no `sync` key yet.
fn behind(state: &str, names: &str, limit: Option<u64>) -> Case {
    let sender = WalSender {
        application_name: "b".into(),
        state: state.into(),
        flushed: Some(Lsn(1000)),
        replied_ms_ago: Some(0),
        ..WalSender::default()
    };
    leader()
        .with_view(|view| view.settings.sync.maximum_lag = limit)
        .with_cluster(|cluster| cluster.sync = key(7, "a", 0, &[]))
        .with_server(|server| {
            (server.flushed, server.walsenders) = (Lsn(16 << 20), vec![sender]);
            server.sync.names = names.into();
        })
}

fn step_after(case: Case, seconds: u64) -> SyncStep {
    let (view, now) = case.build();
    let planned = view.sync_view(now.mono + Duration::from_secs(seconds));
    next_step(&planned.unwrap())
}

#[test]
fn the_last_standby_is_not_released_during_a_checkpoint() {
    let (mut view, now) = behind("streaming", "b", None)
        .with_member("b", |doc| doc.tags.nosync = true)
        .build();
    let cause = |view: &crate::View| {
        let later = now.mono + Duration::from_secs(30);
        let planned = view.sync_view(now.mono).unwrap();
        super::awaited(view, &planned, later).map(|deadline| deadline.cause)
    };
    assert_eq!(cause(&view), None);
    view.checkpoints.requested(now.mono);
    assert_eq!(cause(&view), Some(DeadlineCause::Checkpoint));
}

#[test]
fn a_new_primary_waits_ten_seconds_for_its_standby_to_catch_up() {
    for (state, limit) in [("catchup", None), ("streaming", Some(1 << 20))] {
        let after = |seconds| step_after(behind(state, "b", limit), seconds);
        assert!(matches!(after(9), SyncStep::Wait(_)), "{state}");
        assert!(matches!(after(10), SyncStep::SetNames(_)), "{state}");
    }
}

#[test]
fn a_new_primary_waits_ten_seconds_for_a_connected_standby_without_progress() {
    let (view, now) = behind("streaming", "b", None).build();
    let mut planned = view.sync_view(now.mono).unwrap();
    planned.rows[0].unresponsive = true;
    let after = |seconds| {
        super::awaited(&view, &planned, now.mono + Duration::from_secs(seconds)).is_some()
    };
    assert!(after(9) && !after(10));
}

#[test]
fn a_restarted_agent_does_not_choose_a_lagging_standby() {
    let case = behind("streaming", "", Some(1 << 20));
    assert_eq!(step_after(case, 0), SyncStep::Nothing);
}

const MB: u64 = 1 << 20;

/// The primary is 400 MB ahead of `b`, and a commit waits. `update` changes the walsender in each
/// second. Returns the second in which `b` is dropped, and the last cause.
fn dropped(
    state: &str,
    level: &str,
    update: impl Fn(&mut WalSender, u64),
) -> Option<(u64, DeadlineCause)> {
    let case = behind(state, "b", Some(MB)).with_server(|server| {
        (server.flushed, server.sync.commit) = (Lsn(400 * MB), level.into());
        server.sync.waiting = vec![(1, "began".into())];
    });
    let mut postgres = case.postgres.clone();
    let (mut view, start) = case.build();
    let mut cause = None;
    for second in 0..100 {
        let at = start.mono + Duration::from_secs(second);
        let Server::Running(server) = &mut postgres.server else {
            panic!("PostgreSQL is not running");
        };
        update(&mut server.walsenders[0], second);
        postgres.observed_at = at;
        let now = Now { mono: at, ..start };
        view.apply(Observation::Postgres(Arc::new(postgres.clone())), now);
        let mut planned = view.sync_view(at).unwrap();
        // The identity of the connection has its own tests.
        planned.foreign.clear();
        if !matches!(next_step(&planned), SyncStep::Wait(_)) {
            return Some((second, cause?));
        }
        cause = super::awaited(&view, &planned, at).map(|deadline| deadline.cause);
    }
    None
}

fn receives(megabytes: impl Fn(u64) -> u64) -> impl Fn(&mut WalSender, u64) {
    move |sender, second| {
        let position = Some(Lsn(1000 + megabytes(second) * MB));
        (sender.written, sender.flushed) = (position, position);
        sender.replayed = Some(Lsn(1000));
    }
}

#[test]
fn a_standby_is_dropped_ten_seconds_after_it_last_advanced() {
    for state in ["catchup", "streaming"] {
        let stalls = receives(|second| 12 * second.min(30));
        let result = dropped(state, "on", stalls);
        assert_eq!(result, Some((40, DeadlineCause::NoProgress)), "{state}");
    }
}

#[test]
fn wal_that_is_only_sent_is_no_progress() {
    let sends = |sender: &mut WalSender, second| sender.sent = Some(Lsn(second * MB));
    assert_eq!(dropped("catchup", "on", sends).unwrap().0, 10);
}

#[test]
fn receiving_a_segment_again_is_progress() {
    let rewrites = |sender: &mut WalSender, second: u64| {
        sender.flushed = Some(Lsn(399 * MB));
        sender.written = Some(Lsn((384 + second.min(14)) * MB));
    };
    assert_eq!(dropped("catchup", "on", rewrites).unwrap().0, 24);
}

#[test]
fn a_standby_that_keeps_reconnecting_does_not_advance() {
    let reconnects = |sender: &mut WalSender, second: u64| {
        sender.pid = u32::try_from(second).unwrap();
        sender.written = Some(Lsn((390 + second % 2 * 9) * MB));
    };
    assert_eq!(dropped("catchup", "on", reconnects).unwrap().0, 10);
}

#[test]
fn the_wait_for_a_standby_that_is_far_behind_is_bounded() {
    let slow = dropped("catchup", "on", receives(|second| 2 * second));
    assert_eq!(slow, Some((10, DeadlineCause::TooFarBehind)));
    let never_done = receives(|second| (8 * second).min(340 + second));
    assert_eq!(dropped("catchup", "on", never_done).unwrap().0, 60);
}

#[test]
fn with_remote_apply_the_speed_of_replay_applies() {
    let result = dropped("streaming", "remote_apply", receives(|second| 12 * second));
    assert_eq!(result, Some((10, DeadlineCause::TooFarBehind)));
}
