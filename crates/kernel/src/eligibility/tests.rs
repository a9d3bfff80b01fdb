//! Conditions that only the member itself knows.

use crate::View;
use crate::testing::{Case, check, primary, replica, silent};
use core::time::Duration;
use pgherd_types::{DcsWrite, FailoverKey, Instant, Lsn, Revision, SyncName, WalPadding};

fn alone(case: Case) -> Case {
    case.unlocked()
        .peers(vec![("b", silent()), ("c", silent())])
}

#[test]
fn a_restored_backup_is_not_promoted_before_its_archive_is_resumed() {
    let is_delayed = |stage, has_streamed| {
        let (mut view, now) = replica().build();
        view.me.upgrade.stage = stage;
        view.me.upgrade.archive_pending = Some(crate::testing::SYSTEM);
        view.cluster_operation.has_streamed = has_streamed;
        crate::election::race::candidacy(&view, now) == pgherd_types::Candidacy::Barred
    };
    assert!(is_delayed(pgherd_types::Stage::Checked, false));
    assert!(!is_delayed(pgherd_types::Stage::Checked, true));
    assert!(!is_delayed(pgherd_types::Stage::Switched, false));
}

#[test]
fn every_condition_is_published_in_the_member_key() {
    let published = |change: fn(&mut View)| {
        let (_, decision) = replica().with_view(change).decide();
        let mut writes = decision.upkeep.writes.into_iter();
        writes.any(|write| matches!(write, DcsWrite::Member(doc) if doc.ineligible.is_some()))
    };
    assert!(!published(|_| {}));
    assert!(published(|view| view.watchdog_failed = true));
    assert!(published(|view| view
        .leadership
        .promotion_vetoed(Instant::from_millis(59_000))));
    assert!(published(|view| view
        .promotion
        .failed(Instant::from_millis(59_500))));
}

#[test]
fn the_leader_ranks_an_ineligible_standby_like_one_with_nofailover() {
    let case = primary().with_member("c", |doc| doc.ineligible = Some("no watchdog".into()));
    let (view, now) = case.build();
    let members = view.sync_view(now.mono).unwrap().members;
    let ranked_last = |name| members[&SyncName::from(name)].nofailover;
    assert_eq!((ranked_last("b"), ranked_last("c")), (false, true));
}

#[test]
fn the_delay_after_failed_promotions_doubles_up_to_the_ttl() {
    let failed = |times, ago_ms| {
        alone(replica()).with_view(|view| {
            let at = Instant::from_millis(60_000).minus(Duration::from_millis(ago_ms));
            (0..times).for_each(|_| view.promotion.failed(at));
        })
    };
    for (times, delay_ms) in [(1, 1000), (2, 2000), (4, 8000), (100, 30_000)] {
        check(failed(times, delay_ms - 1), "Hold", "PromotionBackoff");
        check(failed(times, delay_ms), "Acquire", "Acquiring");
    }
}

#[test]
fn a_manual_failover_skips_the_delay_only_once() {
    let requested_at = |ms| {
        alone(replica())
            .with_cluster(|cluster| {
                let candidate = Some("a".into());
                cluster.failover = Some(FailoverKey {
                    candidate,
                    ..FailoverKey::default()
                });
            })
            .with_view(|view| {
                view.history
                    .request_seen(Some(Revision::new(0)), Instant::from_millis(ms));
                view.promotion.failed(Instant::from_millis(59_500));
            })
    };
    check(requested_at(59_600), "Acquire", "Acquiring");
    check(requested_at(59_400), "Hold", "PromotionBackoff");
}

#[test]
fn segment_padding_is_not_lag() {
    let lagging = |padding_start| {
        alone(replica()).with_cluster(|cluster| {
            let end = Lsn(16 << 20);
            cluster.status.optime = Lsn(end.0 + 40);
            cluster.status.padding = Some(WalPadding {
                start: Lsn(padding_start),
                end,
            });
        })
    };
    check(lagging(8192), "Acquire", "Acquiring");
    check(lagging(2 << 20), "Hold", "LagTooLarge");
}

#[test]
fn a_member_whose_acquisition_is_refused_keeps_trying_but_is_no_successor() {
    let case =
        alone(replica()).with_cluster(|it| it.members.retain(|name, _| name.as_str() == "a"));
    let (mut view, now) = case.build();
    assert!(crate::explain::successors(&view, &Default::default(), now)[0].could_lead);
    let denied = pgherd_types::DcsError::Denied("permission denied".into());
    view.apply(crate::Observation::AcquireRefused(denied), now);
    assert_eq!(crate::decide(&view, now).role, crate::Action::Acquire);
    assert!(!crate::explain::successors(&view, &Default::default(), now)[0].could_lead);
    assert!(super::table::published(&view, now.mono).is_some());
}

#[test]
fn a_member_that_reports_no_slots_lacks_those_of_consumers() {
    let (view, _) = primary()
        .with_view(|it| it.settings.slots.adopts = true)
        .build();
    let requirements = crate::Requirements {
        settings: &view.settings,
        cluster: view.cluster.get().unwrap(),
        received: crate::Received::CloseTo(pgherd_types::Lsn(0)),
        slots: ["cdc".into()].into(),
        operator_override: false,
        last_resort: None,
    };
    let response = pgherd_types::PeerResponse::Status(pgherd_types::PeerStatus {
        safe_slots: None,
        ..crate::testing::said(1000)
    });
    let report = pgherd_types::PeerReport {
        name: "b".into(),
        response,
    };
    let refusal = requirements.able(&[report], true).unwrap_err();
    assert!(format!("{refusal}").ends_with("logical slots: cdc"));
}
