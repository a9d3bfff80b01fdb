//! A leader whose data directory is older than what it has flushed.

use crate::testing::{Case, check, primary, replica, responded, silent};
use crate::{Action, Upkeep};
use pgherd_types::{Revision, *};

/// A new agent holds the lock, and the WAL of its stopped primary ends at 1000.
fn restarted() -> Case {
    let case = primary()
        .stopped()
        .with_view(|view| view.lineage.primary_checked(false));
    case.with_control(|control| {
        (control.wal_end, control.wal_extent) = (Some(Lsn(1000)), Some(Lsn(1000)))
    })
}

fn published(case: Case, optime: u64) -> Case {
    case.with_cluster(|cluster| {
        cluster.status.optime = Lsn(optime);
        cluster.status.published_by = Some(("a".into(), Timeline(1)));
    })
}

fn synchronous(case: Case) -> Case {
    let case = case.with_view(|view| view.settings.sync.mode = SyncMode::On);
    case.with_cluster(|cluster| {
        cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(5),
            leader: Some("a".into()),
            quorum: 0,
            standbys: SyncNames::from(["c".into()]),
        });
    })
}

#[test]
fn a_primary_that_rejects_the_agent_has_lost_wal_only_if_its_position_shows_it() {
    for was_verified in [true, false] {
        let case = || {
            published(primary(), 5000).with_view(|view| view.lineage.primary_checked(was_verified))
        };
        let unknown = || case().with_server(|it| it.flushed = Lsn(0)).refusing();
        check(unknown(), "Hold", "LeaderWithLock");
        assert_eq!(unknown().build().0.lineage.primary_verified(), was_verified);
        check(case().refusing(), "Stop Immediate", "WalLost");
    }
}

#[test]
fn a_restarted_agent_probes_the_standbys_before_it_starts_the_primary() {
    check(restarted(), "Probe", "VerifyingWal");
    for response in [responded(1000), silent()] {
        let case = restarted().peers(vec![("c", response)]);
        check(case, "Start StartPrimary", "StartingPrimary");
    }
}

#[test]
fn a_standby_without_a_member_key_is_probed_at_its_address_in_the_failsafe_key() {
    let case = restarted()
        .with_view(|view| view.settings.failsafe_mode = true)
        .with_cluster(|cluster| {
            let members = cluster.members.values();
            let listed = members.map(|it| (it.name.clone(), it.doc.api_url.clone().unwrap()));
            cluster.failsafe = Some(listed.collect());
            cluster.members.retain(|name, _| *name == "a".into());
        });
    check(case, "Probe", "VerifyingWal");
}

#[test]
fn a_standby_with_more_wal_makes_the_leader_release_the_lock_and_publish_that_position() {
    let decision = check(
        restarted().peers(vec![("c", responded(5000))]),
        "Release",
        "WalLost",
    );
    let Action::Release(Some(status)) = decision.role else {
        panic!("no status is published");
    };
    let publisher = Some(("a".into(), Timeline(1)));
    assert_eq!((status.optime, status.published_by), (Lsn(5000), publisher));
}

#[test]
fn published_positions_apply_when_no_standby_responds() {
    let unreachable = || restarted().peers(vec![("c", silent())]);
    check(published(unreachable(), 5000), "Release", "WalLost");
    let in_member_key = unreachable().with_member("c", |doc| doc.receive_lsn = Some(Lsn(5000)));
    check(in_member_key, "Release", "WalLost");
}

#[test]
fn an_incomplete_last_record_is_not_lost_wal() {
    let case = published(restarted(), 8192).peers(vec![("c", responded(8192))]);
    let case = case.with_control(|control| control.wal_extent = Some(Lsn(8192)));
    check(case, "Start StartPrimary", "StartingPrimary");
    check(published(primary(), 8192), "Hold", "LeaderWithLock");
}

#[test]
fn the_position_of_a_predecessor_does_not_apply() {
    let case = restarted()
        .peers(vec![("c", silent())])
        .with_cluster(|cluster| {
            cluster.status.optime = Lsn(5000);
            cluster.status.published_by = Some(("b".into(), Timeline(1)));
        });
    check(case, "Start StartPrimary", "StartingPrimary");
}

#[test]
fn a_running_primary_that_has_lost_wal_is_stopped_and_changes_no_key() {
    let decision = check(
        synchronous(published(primary(), 5000)),
        "Stop Immediate",
        "WalLost",
    );
    let Upkeep { writes, sync, .. } = decision.upkeep;
    assert!(
        writes
            .iter()
            .all(|write| matches!(write, DcsWrite::Member(_))),
        "{writes:?}"
    );
    assert_eq!(sync, None);
}

#[test]
fn a_later_timeline_and_maintenance_mode_are_the_operators_decision() {
    let recovered = published(primary(), 5000).with_server(|it| it.timeline = Some(Timeline(2)));
    check(recovered, "Hold", "LeaderWithLock");
    let paused = published(primary(), 5000).with_view(|view| view.settings.pause = true);
    check(paused, "Hold", "LeaderWithLock");
}

#[test]
fn restored_data_is_not_promoted_in_a_synchronous_mode_unless_an_operator_requests_it() {
    check(published(replica().locked(), 5000), "Release", "WalLost");
    let candidate = || synchronous(published(replica().unlocked(), 5000));
    check(candidate(), "Hold", "WalLost");
    let requested = candidate().with_cluster(|cluster| {
        cluster.failover = Some(FailoverKey {
            candidate: Some("a".into()),
            ..FailoverKey::default()
        });
    });
    check(requested, "Acquire", "Acquiring");
    let elected = published(replica().locked(), 5000);
    let elected = elected.with_view(|view| view.promotion.reset(Lsn(1000)));
    check(elected, "Start PrePromote", "RunningPrePromote");
}

#[test]
fn restored_data_stays_ineligible_after_another_leader_has_published_its_position() {
    let (restored, _) = published(restarted(), 5000).build();
    let candidate = |timeline| {
        let case = synchronous(replica().unlocked()).peers(vec![("b", silent()), ("c", silent())]);
        case.with_view(|view| view.lineage.lost(restored.lineage.lost_position()))
            .with_server(|server| server.timeline = Some(Timeline(timeline)))
    };
    check(candidate(1), "Hold", "WalLost");
    check(candidate(2), "Acquire", "Acquiring");
}

#[test]
fn a_position_from_before_the_stop_does_not_show_that_the_data_is_current() {
    let outdated = PeerResponse::Status(PeerStatus {
        observed_at: Instant::from_millis(52_000),
        ..crate::testing::said(1000)
    });
    check(
        restarted().peers(vec![("c", outdated)]),
        "Hold",
        "VerifyingWal",
    );
}

#[test]
fn a_promotion_that_ended_below_the_elected_position_is_not_repeated() {
    let after_promotion_to = |end| {
        let promote = Operation::Promote {
            timeline: Timeline(2),
            min_lsn: Lsn(5000),
            switches_wal: false,
            has_all_wal: false,
        };
        let failed = synchronous(primary().stopped())
            .with_control(|control| control.min_recovery_timeline = Timeline(2))
            .ended(promote, OperationEnd::Failed("lost WAL".into()))
            .with_view(|view| {
                view.lineage.primary_checked(false);
                view.leadership.reserve(Some(Timeline(2)));
                view.promotion.reset(Lsn(5000));
                view.promotion
                    .attempt_ended(Some(&"lost WAL".into()), Instant::default());
            });
        let (view, decision) = failed.decide();
        assert!(matches!(decision.role, Action::Release(_)));
        synchronous(replica().unlocked())
            .with_view(|candidate| candidate.lineage.lost(view.lineage.lost_position()))
            .with_server(|it| (it.timeline, it.received) = (Some(Timeline(2)), Lsn(end)))
    };
    check(after_promotion_to(1200), "Hold", "WalLost");
    check(after_promotion_to(5200), "Probe", "AskingPeers");
}

#[test]
fn overlapping_observations_do_not_look_like_a_loss_of_wal() {
    let is_lost = |delay_ms| {
        let (mut view, mut now) = published(primary(), 5000).build();
        let (first_began, step) = (now.mono, core::time::Duration::from_millis);
        for (began_ms, flushed, received_ms) in [(0, 5000, 50), (delay_ms, 4000, 100)] {
            let mut state = PostgresState::clone(view.postgres.get().unwrap());
            state.observed_at = first_began + step(began_ms);
            state.server = Server::Running(RunningServer {
                flushed: Lsn(flushed),
                ..state.running().unwrap().clone()
            });
            now.mono = first_began + step(received_ms);
            view.apply(crate::Observation::Postgres(state.into()), now);
        }
        let reason = crate::decide(&view, now).reason;
        matches!(reason, crate::Reason::WalLost { .. })
    };
    assert!(!is_lost(10), "the second began before the first had ended");
    assert!(is_lost(60));
}
