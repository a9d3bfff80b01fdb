//! `b` has reserved timeline 2 and failed. This node is still on timeline 1.

use crate::testing::*;
use crate::{Observation, decide, status};
use alloc::vec::Vec;
use pgherd_types::{DcsWrite, FailoverKey, LocalCommits, SyncKey, SyncMode, SyncSeen, Timeline};

fn election() -> Case {
    replica()
        .unlocked()
        .peers(vec![("b", silent()), ("c", responded(1000))])
        .with_view(|view| view.settings.sync.mode = SyncMode::Quorum)
        .with_cluster(|cluster| {
            cluster.timeline_reserved = Some(Timeline(2));
            cluster.sync = SyncSeen::Valid(SyncKey {
                leader: Some("b".into()),
                quorum: 1,
                standbys: ["a".into(), "c".into()].into(),
                ..SyncKey::default()
            });
        })
}

/// What this node publishes after it has won the election and reserved a timeline.
fn abandoned(case: Case) -> Vec<Timeline> {
    abandoned_after(case, None)
}

fn abandoned_after(case: Case, observed: Option<Case>) -> Vec<Timeline> {
    let (mut view, now) = case.build();
    let decision = decide(&view, now);
    assert_eq!(name_of(&decision.role), "Acquire");
    view.dispatched(&decision, now);
    let (timeline, seen) = (Timeline(3), Some(Timeline(2)));
    let write = DcsWrite::ReserveTimeline { timeline, seen };
    view.apply(Observation::Written(write), now);
    if let Some(later) = observed {
        view.apply(Observation::Postgres(later.postgres.into()), now);
    }
    status::of_running(&view, view.cluster.get().unwrap(), &server(false)).abandoned_timelines
}

#[test]
fn only_a_synchronous_election_proves_that_a_skipped_timeline_has_no_commit() {
    assert_eq!(abandoned(election()), [Timeline(2)]);
    let asynchronous = election().with_view(|view| view.settings.sync.mode = SyncMode::Off);
    let continued = election().with_server(|server| server.timeline = Some(Timeline(2)));
    let manual = election().with_cluster(|cluster| {
        cluster.failover = Some(FailoverKey {
            candidate: Some("a".into()),
            ..FailoverKey::default()
        });
    });
    let local = election().with_server(|it| it.sync.local_commits = vec![LocalCommits::Unknown]);
    for case in [asynchronous, continued, manual, local] {
        assert_eq!(abandoned(case), []);
    }
}

#[test]
fn fencing_votes_also_cover_a_timeline_that_was_reserved_during_the_takeover() {
    let unaware = || election().with_cluster(|cluster| cluster.timeline_reserved = None);
    assert_eq!(abandoned(unaware()), []);
    let takeover = unaware().with_view(|view| view.leadership.took_over(Some(Timeline(1))));
    assert_eq!(abandoned(takeover), [Timeline(2)]);
}

#[test]
fn a_standby_without_sessions_completes_the_proof_with_its_first_session() {
    let warm = || {
        election()
            .warm()
            .with_view(|view| view.server = Default::default())
    };
    let local = election().with_server(|it| it.sync.local_commits = vec![LocalCommits::Unknown]);
    assert_eq!(abandoned(warm()), []);
    assert_eq!(abandoned_after(warm(), Some(local)), []);
    assert_eq!(abandoned_after(warm(), Some(election())), [Timeline(2)]);
}
