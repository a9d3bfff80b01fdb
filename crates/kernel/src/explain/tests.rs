//! Tests for the evaluation of other members as candidates.

use super::*;
use crate::testing::*;
use pgherd_types::{Initialize, Lag, Revision, Role, StandbyLag, SyncKey, SyncMode, SyncSeen};

/// `a` and `c` follow `b`, and their member keys show these positions.
fn following(of_a: u64, of_c: u64) -> Case {
    replica()
        .with_server(move |it| (it.received, it.replayed) = (Lsn(of_a), Lsn(of_a)))
        .with_cluster(move |cluster| {
            for (name, position) in [("a", of_a), ("c", of_c)] {
                let doc = &mut cluster.members.get_mut(&name.into()).unwrap().doc;
                (doc.receive_lsn, doc.replay_lsn) = (Some(Lsn(position)), Some(Lsn(position)));
            }
        })
}

/// `b:leads a:Acquiring c:!PeerAhead`, by name.
fn shown(candidates: &[Candidate]) -> String {
    let one = |candidate: &Candidate| {
        let sign = match (candidate.leads, candidate.could_lead) {
            (true, _) => "leads ",
            (false, true) => "",
            (false, false) => "!",
        };
        format!("{}:{sign}{}", candidate.name, candidate.reason.id())
    };
    candidates.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn now(case: Case) -> String {
    let (view, now) = case.build();
    shown(&candidates(&view, now))
}

#[test]
fn the_member_with_the_most_wal_is_eligible_and_the_other_gets_a_reason() {
    assert_eq!(
        now(following(1000, 900)),
        "a:Acquiring b:leads LeaderWithLock c:!PeerAhead"
    );
    assert_eq!(
        now(following(900, 1000)),
        "a:!PeerAhead b:leads LeaderWithLock c:Acquiring"
    );
    assert_eq!(
        now(following(1000, 1000)),
        "a:Acquiring b:leads LeaderWithLock c:Acquiring",
        "either may win"
    );
}

#[test]
fn the_record_of_the_dcs_does_not_hold_back_another_member() {
    let (mut view, now) = following(900, 1000).build();
    view.me.dcs_location = "etcd3:/service/demo/".into();
    view.remember_cluster(now.mono);
    assert_eq!(
        shown(&candidates(&view, now)),
        "a:!PeerAhead b:leads LeaderWithLock c:Acquiring"
    );
}

#[test]
fn every_cause_of_ineligibility_is_reported() {
    let tagged = |name: &'static str| {
        following(1000, 1000).with_cluster(move |cluster| {
            cluster
                .members
                .get_mut(&name.into())
                .unwrap()
                .doc
                .tags
                .nofailover = true;
        })
    };
    assert_eq!(
        now(tagged("c")),
        "a:Acquiring b:leads LeaderWithLock c:!NotAllowedToPromote"
    );
    let own = following(1000, 1000).with_view(|view| view.me.tags.nofailover = true);
    assert_eq!(
        now(own),
        "a:!NotAllowedToPromote b:leads LeaderWithLock c:Acquiring"
    );
    let far_behind =
        following(1000, 1000).with_cluster(|cluster| cluster.status.optime = Lsn(1 << 40));
    assert_eq!(
        now(far_behind),
        "a:!LagTooLarge b:leads LeaderWithLock c:!LagTooLarge"
    );
    let garbage = following(1000, 1000)
        .with_cluster(|cluster| cluster.initialize = Some(Initialize::Garbage));
    assert_eq!(
        now(garbage),
        "a:!InitializeIsGarbage b:leads LeaderWithLock c:!InitializeIsGarbage"
    );
    let watchdog = following(1000, 1000).with_view(|view| view.watchdog_failed = true);
    assert_eq!(
        now(watchdog),
        "a:!WatchdogUnusable b:leads LeaderWithLock c:Acquiring",
        "the watchdog state of other members is unknown"
    );
    let down = following(1000, 1000).with_member("c", |doc| doc.state = "stopped".into());
    assert_eq!(
        now(down),
        "a:Acquiring b:leads LeaderWithLock c:!Ineligible"
    );
}

fn synchronous(mode: SyncMode, quorum: u32, standbys: &'static [&'static str]) -> Case {
    following(1000, 2000)
        .with_view(move |view| view.settings.sync.mode = mode)
        .with_cluster(move |cluster| {
            let standbys = standbys.iter().map(|name| (*name).into()).collect();
            cluster.sync = SyncSeen::Valid(SyncKey {
                mod_revision: Revision::new(3),
                leader: Some("b".into()),
                quorum,
                standbys,
            });
        })
}

#[test]
fn in_a_synchronous_mode_only_members_of_the_sync_key_are_eligible() {
    assert_eq!(
        now(synchronous(SyncMode::On, 0, &["a"])),
        "a:Acquiring b:leads LeaderWithLock c:!NotSynchronous",
        "c has more WAL, but is not guaranteed to have every acknowledged commit"
    );
    assert_eq!(
        now(synchronous(SyncMode::Quorum, 1, &["a", "c"])),
        "a:!PeerAhead b:leads LeaderWithLock c:Acquiring"
    );
}

#[test]
fn a_member_that_has_failed_with_its_key_intact_neither_wins_nor_votes() {
    let without_c = |case: Case| {
        let (view, now) = case.build();
        let members = [("c".into(), "it is unreachable".into())].into();
        let losses = Losses {
            site: None,
            members,
        };
        let successors = successors(&view, &losses, now);
        Vec::from_iter(successors.iter().map(|member| member.could_lead))
    };
    assert_eq!(without_c(following(900, 1000)), [true, false]);
    let quorum = synchronous(SyncMode::Quorum, 1, &["a", "c"]);
    assert_eq!(without_c(quorum), [false, false]);
}

#[test]
fn the_failed_leader_is_not_evaluated() {
    let (view, now) = following(1000, 900).build();
    assert_eq!(
        shown(&successors(&view, &Losses::default(), now)),
        "a:Acquiring c:!PeerAhead"
    );
    let decision = without_leader(&view, now).unwrap();
    assert_eq!(
        (decision.role, decision.reason.id()),
        (Action::Acquire, "Acquiring")
    );
    let leading = primary().with_cluster(|cluster| {
        for name in ["b", "c"] {
            let doc = &mut cluster.members.get_mut(&name.into()).unwrap().doc;
            (doc.role, doc.receive_lsn) = (Some(Role::Replica), Some(Lsn(1000)));
        }
    });
    let (view, now) = leading.build();
    assert_eq!(
        shown(&candidates(&view, now)),
        "a:leads LeaderWithLock b:Acquiring c:Acquiring"
    );
    assert_eq!(
        shown(&successors(&view, &Losses::default(), now)),
        "b:Acquiring c:Acquiring"
    );
    assert_eq!(
        without_leader(&view, now),
        None,
        "this node is the failed leader"
    );
    assert_eq!(
        candidates(&View::default(), now),
        [],
        "nothing was read yet"
    );
}

#[test]
fn explaining_does_not_change_the_view() {
    let (view, now) = following(1000, 900).build();
    let before = format!("{view:?}");
    let _ = (
        candidates(&view, now),
        successors(&view, &Losses::default(), now),
        without_leader(&view, now),
    );
    assert_eq!(format!("{view:?}"), before);
}

/// The leader has published 9 MB, and has measured these receive lags as `(bytes, ms)`. The keys
/// of `a` and `c` are older.
fn under_load(of_a: (u64, u64), of_c: (u64, u64)) -> Case {
    following(2 << 20, 5 << 20).with_cluster(move |cluster| {
        cluster.status.optime = Lsn(9 << 20);
        for (name, (bytes, ms)) in [("a", of_a), ("c", of_c)] {
            let standby = cluster.members.get_mut(&name.into()).unwrap();
            standby.doc.replication_state = Some("streaming".into());
            let receive = Lag {
                bytes,
                ms,
                stalled_at: None,
            };
            let lag = StandbyLag {
                receive,
                replay: receive,
            };
            let leader = cluster.members.get_mut(&"b".into()).unwrap();
            leader.doc.standbys.insert(name.into(), lag);
        }
    })
}

#[test]
fn wal_written_since_a_member_published_its_position_is_not_lag() {
    let case = || under_load((26_000, 3), (0, 0));
    assert_eq!(
        now(case()),
        "a:Acquiring b:leads LeaderWithLock c:Acquiring"
    );
    let (view, now) = case().build();
    assert_eq!(without_leader(&view, now).unwrap().role, Action::Acquire);
}

#[test]
fn real_lag_decides_the_prediction() {
    assert_eq!(
        now(under_load((0, 0), (2 << 20, 3))),
        "a:Acquiring b:leads LeaderWithLock c:!LagTooLarge"
    );
    assert_eq!(
        now(under_load((500, 10_000), (26_000, 3))),
        "a:!PeerAhead b:leads LeaderWithLock c:Acquiring"
    );
    let disconnected_at = |position: u64| {
        under_load((0, 0), (0, 0)).with_cluster(move |cluster| {
            let doc = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
            (doc.replication_state, doc.receive_lsn) = (None, Some(Lsn(position)));
        })
    };
    assert_eq!(
        now(disconnected_at(5 << 20)),
        "a:Acquiring b:leads LeaderWithLock c:!LagTooLarge"
    );
    assert_eq!(
        now(disconnected_at(10 << 20)),
        "a:Acquiring b:leads LeaderWithLock c:Acquiring",
        "a has received at least what c has"
    );
}

#[test]
fn the_outdated_key_of_a_former_primary_blocks_no_member() {
    let case = following(1000, 2000).with_member("c", |doc| doc.role = Some(Role::Primary));
    assert_eq!(
        now(case),
        "a:Acquiring b:leads LeaderWithLock c:!Ineligible"
    );
}
