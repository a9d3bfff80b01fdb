use super::{clearance, promotion, record};
use crate::testing::*;
use crate::{Action, Observation, View, decide};
use core::time::Duration;
use pgherd_types::site_record::{
    SiteRecord, SiteReport, SiteResponse, SiteRole, SiteSample, SiteServer, SiteTerm, Successor,
};
use pgherd_types::{Lsn, Now, Operation, Revision, StandbyCluster, Timeline, WallTime};

fn far() -> Option<StandbyCluster> {
    Some(StandbyCluster {
        host: Some("far".into()),
        port: 5432,
    })
}

fn term(promoted_from: u32) -> SiteTerm {
    SiteTerm {
        promoted_from,
        since: WallTime(5),
    }
}

fn with_record(case: Case, change: impl FnOnce(&mut SiteRecord)) -> Case {
    let mut record = SiteRecord {
        system: Some(SYSTEM),
        known_hosts: [("far".into(), "dr".into())].into(),
        revision: Some(Revision::new(1)),
        ..SiteRecord::default()
    };
    change(&mut record);
    case.with_cluster(|it| it.site = record)
        .with_view(|view| view.settings.remote_site = far())
}

fn sample(in_recovery: bool, role: Option<SiteRole>, position: u64) -> SiteResponse {
    SiteResponse::Sample(SiteSample {
        system_id: SYSTEM,
        cluster_name: "dr".into(),
        in_recovery,
        timeline: Timeline(1),
        position: Lsn(position),
        role,
    })
}

fn unreachable() -> SiteResponse {
    SiteResponse::Unreachable("no response".into())
}

fn report(view: &mut View, response: SiteResponse, ends_with_shutdown: bool, now: Now) {
    let server = SiteServer {
        host: "far".into(),
        listed: ("far".into(), 5432),
        response,
    };
    let report = SiteReport {
        servers: vec![server],
        ends_with_shutdown: Some(ends_with_shutdown),
    };
    let sent_at = now.mono;
    view.remote_site.query_sent_at = Some(sent_at);
    view.apply(Observation::SitesQueried { report, sent_at }, now);
}

fn reported(case: Case, response: SiteResponse) -> (View, Now) {
    let (mut view, now) = case.build();
    report(&mut view, response, false, now);
    (view, now)
}

/// A standby leader whose section has been removed from the configuration.
fn promoting(primary_is_down: bool) -> Case {
    let case = replica().locked();
    let case = case.with_view(|view| view.settings.standby_cluster = far());
    with_record(case, |it| {
        (it.source, it.primary_is_down) = (Some("{}".into()), primary_is_down)
    })
}

fn booted(change: impl FnOnce(&mut SiteRecord)) -> Case {
    let peers = vec![("b", silent()), ("c", silent())];
    with_record(replica().unlocked().peers(peers), change)
}

#[test]
fn a_promotion_needs_a_fenced_source_or_a_statement_that_nothing_contradicts() {
    let primary = Some(SiteRole::Primary(term(0)));
    let demoted = Some(SiteRole::StandbyLeader);
    let (approved, refused, waits) = (Some(true), Some(false), None);
    for (response, without_statement, with_statement) in [
        (sample(false, primary, 1000), refused, refused),
        (sample(false, None, 1000), refused, refused),
        (sample(false, demoted, 1000), waits, waits),
        (sample(true, demoted, 1000), approved, approved),
        (sample(true, demoted, 1001), waits, waits),
        (sample(true, primary, 1000), refused, approved),
        (SiteResponse::Closed, refused, approved),
        (SiteResponse::NotReady, waits, approved),
        (unreachable(), refused, approved),
    ] {
        for (is_stated, expected) in [(false, without_statement), (true, with_statement)] {
            let (view, now) = reported(promoting(is_stated), response.clone());
            let written = record::change(&view, now);
            let is_approved = written.as_ref().map(|it| it.source.is_none());
            assert_eq!(is_approved, expected, "{response:?}, {is_stated}");
            if let Some(it) = written {
                assert!(!it.primary_is_down, "a statement applies once");
                assert_eq!(it.refusal.is_none(), it.term > term(0));
                let replaces_lost_site = is_stated && it.refusal.is_none();
                assert_eq!(it.known_hosts.is_empty(), replaces_lost_site);
            }
        }
    }
}

#[test]
fn a_clean_shutdown_is_evidence_once_the_source_has_stayed_a_standby() {
    let (mut view, mut now) = promoting(false).build();
    report(&mut view, SiteResponse::Closed, true, now);
    assert!(matches!(promotion::decision(&view, now.mono), Some(Err(_))));
    report(&mut view, sample(true, None, 1000), true, now);
    assert_eq!(promotion::decision(&view, now.mono), None);
    now.mono = now.mono + Duration::from_secs(15);
    report(&mut view, sample(true, None, 1000), true, now);
    assert_eq!(promotion::decision(&view, now.mono), Some(Ok(())));
}

#[test]
fn a_promotion_waits_for_as_long_as_replay_advances() {
    let lagging = |replayed| promoting(false).with_server(|it| it.replayed = Lsn(replayed));
    let SiteResponse::Sample(mut source) = sample(true, Some(SiteRole::StandbyLeader), 1000) else {
        unreachable!()
    };
    source.timeline = Timeline(2);
    let source = SiteResponse::Sample(source);
    let (mut view, now) = reported(lagging(100), source.clone());
    for (replayed, is_refused) in [(200, false), (300, false), (300, true)] {
        let pending = view.remote_site.promotion.as_mut().unwrap();
        pending.progress.1 = now.mono.minus(Duration::from_secs(60));
        view.postgres = lagging(replayed).build().0.postgres;
        report(&mut view, source.clone(), false, now);
        let decision = promotion::decision(&view, now.mono);
        assert_eq!(decision.is_some_and(|it| it.is_err()), is_refused);
    }
}

#[test]
fn a_refused_promotion_is_reported_and_not_evaluated_again() {
    let case = promoting(false).with_cluster(|it| it.site.refusal = Some("refused".into()));
    let (view, now) = reported(case, sample(true, Some(SiteRole::StandbyLeader), 1000));
    assert_eq!(record::change(&view, now), None);
    assert!(promotion::trouble(&view, now.mono).is_some());
}

#[test]
fn only_the_site_with_the_earlier_term_stops_whatever_its_timeline() {
    for (ours, theirs) in [(0, 1), (1, 0), (1, 18), (18, 1)] {
        let case = with_record(primary(), |it| it.term = term(ours))
            .with_server(|it| it.timeline = Some(Timeline(40)));
        let role = Some(SiteRole::Primary(term(theirs)));
        let (view, now) = reported(case, sample(false, role, 1000));
        let role = decide(&view, now).role;
        let stops =
            matches!(role, Action::Start { operation, .. } if operation == Operation::FAST_STOP);
        assert_eq!(stops, ours < theirs);
        let is_recorded = record::change(&view, now).is_some_and(|it| it.superseded_by.is_some());
        assert_eq!(is_recorded, stops);
    }
}

#[test]
fn a_site_that_boots_must_reach_the_other_one_if_that_was_ever_set_up() {
    let acquires = |case, response| {
        let (view, now) = reported(case, response);
        decide(&view, now).role == Action::Acquire
    };
    let (view, now) = booted(|_| ()).build();
    assert_eq!(decide(&view, now).reason.id(), "CheckingRemoteSite");
    assert!(!acquires(booted(|_| ()), unreachable()));
    assert!(!acquires(booted(|_| ()), sample(false, None, 0)));
    let role = |role| sample(true, Some(role), 0);
    assert!(!acquires(booted(|_| ()), role(SiteRole::Promoting)));
    assert!(!acquires(booted(|_| ()), role(SiteRole::Primary(term(1)))));
    assert!(acquires(booted(|_| ()), role(SiteRole::Standby)));
    assert!(acquires(booted(|it| it.known_hosts.clear()), unreachable()));
}

#[test]
fn a_heartbeat_shows_a_rebooted_member_that_its_site_has_kept_running() {
    for (gap_s, is_granted) in [(5, true), (500, false)] {
        let (mut view, mut now) = booted(|_| ()).build();
        let mut cluster = pgherd_types::Cluster::clone(view.cluster.get().unwrap());
        cluster.site.heartbeat += 1;
        now.mono = now.mono + Duration::from_secs(gap_s);
        view.read(cluster.into(), now);
        report(&mut view, unreachable(), false, now);
        let clearance = clearance::of(&view, now.mono);
        assert_eq!(clearance == clearance::Clearance::Granted, is_granted);
    }
}

#[test]
fn a_long_outage_of_the_dcs_is_an_outage_of_the_site() {
    let (mut view, mut now) = booted(|_| ()).build();
    view.remote_site.clear(now.mono);
    now.mono = now.mono + Duration::from_secs(500);
    report(&mut view, unreachable(), false, now);
    view.read(view.cluster.get().unwrap().clone(), now);
    assert!(clearance::trouble(&view, now.mono).is_some());
}

#[test]
fn an_ordinary_failover_is_not_delayed() {
    let (mut view, now) = booted(|_| ()).build();
    view.remote_site.clear(now.mono);
    assert_eq!(decide(&view, now).role, Action::Acquire);
}

#[test]
fn a_term_from_before_the_record_was_created_does_not_overrule_a_later_timeline() {
    let case = with_record(primary(), |it| it.term.since = WallTime(6));
    let case = case.with_server(|it| it.timeline = Some(Timeline(3)));
    let role = Some(SiteRole::Primary(term(1)));
    let (view, _) = reported(case, sample(false, role, 1000));
    assert_eq!(clearance::successor(&view), None);
}

#[test]
fn a_superseded_site_stays_read_only_until_a_statement_gives_it_a_later_term() {
    let superseded = |primary_is_down| {
        booted(|it| {
            let (host, term) = ("far".into(), term(7));
            it.superseded_by = Some(Successor { host, term });
            it.primary_is_down = primary_is_down;
        })
    };
    let (mut view, now) = superseded(false).build();
    view.remote_site.clear(now.mono);
    assert_eq!(decide(&view, now).reason.id(), "BlockedByRemoteSite");

    let (view, now) = reported(superseded(true), sample(false, None, 0));
    let refused = record::change(&view, now).unwrap();
    assert!(refused.superseded_by.is_some() && !refused.primary_is_down);
    let (view, now) = reported(superseded(true), unreachable());
    let accepted = record::change(&view, now).unwrap();
    assert!(accepted.superseded_by.is_none() && accepted.term > term(7));
}
