use super::super::testing::{key, row, streaming, view};
use super::*;
use crate::sync::Presence;
use pgherd_types::StandbyNames;

fn shown<'a>(names: impl IntoIterator<Item = &'a SyncName>) -> String {
    names
        .into_iter()
        .map(SyncName::as_str)
        .collect::<Vec<_>>()
        .join(",")
}

fn ranked(view: &SyncView) -> String {
    shown(&eligible(view).ranked)
}

fn picked(view: &SyncView) -> String {
    shown(&eligible(view).picked)
}

fn two(mode: SyncMode) -> SyncView {
    streaming(
        view("a", mode),
        &[
            row("b", 1000, SyncState::Async),
            row("c", 900, SyncState::Async),
        ],
    )
}

fn with(mut view: SyncView, change: impl FnOnce(&mut SyncView)) -> SyncView {
    change(&mut view);
    view
}

fn member<'a>(view: &'a mut SyncView, name: &str) -> &'a mut SyncMember {
    view.members.get_mut(&name.into()).unwrap()
}

#[test]
fn a_leaving_standby_stays_until_it_is_replaced() {
    let leaves = |mode, names: &str| {
        with(two(mode), |v| {
            v.names = Some(StandbyNames::read(names));
            member(v, "b").nosync = true;
        })
    };
    let view = leaves(SyncMode::On, "b");
    assert_eq!(
        (ranked(&view).as_str(), picked(&view).as_str()),
        ("b,c", "c"),
        "it stays until c has taken its place"
    );
    assert_eq!(ranked(&leaves(SyncMode::On, "c")), "c");
    assert_eq!(
        ranked(&leaves(SyncMode::Quorum, "ANY 1 (b,c)")),
        "c",
        "the others are enough"
    );
}

#[test]
fn standbys_that_leave_together_are_released_one_at_a_time() {
    for (mode, names, counts) in [
        (SyncMode::On, "2 (b,c)", "c,b"),
        (SyncMode::Quorum, "ANY 1 (b,c)", "c"),
    ] {
        let mut view = with(two(mode), |v| {
            v.names = Some(StandbyNames::read(names));
            member(v, "b").nosync = true;
            member(v, "c").nosync = true;
        });
        let mut listed = eligible(&view);
        listed.ranked.sort_by_key(|name| Reverse(name.clone()));
        assert_eq!(
            (
                shown(&listed.ranked).as_str(),
                shown(&listed.picked).as_str()
            ),
            (counts, "c"),
            "b goes first"
        );
        view.key = key(8, "a", 0, &["b"]);
        assert_eq!(picked(&view), "b", "the removal of c has already begun");
        view.key = key(8, "a", 0, &["b", "c"]);
        assert_eq!(picked(&view), "c");
        member(&mut view, "b").nosync = false;
        assert_eq!(picked(&view), "b", "it is back");
        member(&mut view, "b").nosync = true;
        view.rows.remove(0);
        assert_eq!(picked(&view), "", "no standby is left to wait for");
    }
}

#[test]
fn ineligible_standbys_are_excluded() {
    let of = |change: fn(&mut SyncView)| ranked(&with(two(SyncMode::On), change));
    assert_eq!(of(|_| {}), "b,c");
    assert_eq!(of(|v| member(v, "b").nosync = true), "c");
    assert_eq!(of(|v| member(v, "b").sync_priority = 0), "c");
    assert_eq!(of(|v| member(v, "b").presence = Presence::NotRunning), "c");
    assert_eq!(of(|v| drop(v.members.remove(&"b".into()))), "c");
    assert_eq!(of(|v| v.rows[0].lsn = None), "c");
    assert_eq!(of(|v| v.rows[0].unresponsive = true), "c");
    assert_eq!(of(|v| v.me = "B".into()), "c");
    assert_eq!(
        of(|v| *v = streaming(
            v.clone(),
            &[
                row("x,y", 1, SyncState::Async),
                row("*", 1, SyncState::Async)
            ]
        )),
        ""
    );
}

#[test]
fn a_standby_stays_synchronous_after_its_member_key_expires() {
    let expired = |presence| with(two(SyncMode::On), |v| member(v, "b").presence = presence);
    assert_eq!(ranked(&expired(Presence::SeenRecently)), "b,c");
    assert_eq!(ranked(&expired(Presence::Gone)), "c", "not newly chosen");
    let chosen = with(expired(Presence::Gone), |v| {
        v.names = Some(StandbyNames::read("b"))
    });
    assert_eq!(
        ranked(&chosen),
        "c,b",
        "b stays, but a member with a key ranks higher"
    );
    assert_eq!(
        ranked(&with(chosen, |v| member(v, "c").presence = Presence::Gone)),
        "b"
    );
    assert_eq!(
        ranked(&with(expired(Presence::Gone), |v| v.key = key(4, "a", 0, &["b"]))),
        "c,b"
    );
}

#[test]
fn a_name_that_a_foreign_receiver_uses_is_not_picked() {
    let view = with(two(SyncMode::Quorum), |v| v.foreign.extend(["b".into()]));
    assert_eq!(picked(&view), "c");
}

#[test]
fn an_unverified_connection_only_keeps_a_place_that_the_member_has() {
    let view = with(two(SyncMode::Quorum), |v| v.rows[0].verified = false);
    assert_eq!(picked(&view), "c");
    assert_eq!(
        picked(&with(view, |v| v.key = key(4, "a", 0, &["b"]))),
        "b,c"
    );
}

#[test]
fn cascading_standbys_are_excluded() {
    let to = |from: &'static str, to: &'static str| {
        move |v: &mut SyncView| member(v, from).replicate_from = Some(to.into())
    };
    assert_eq!(ranked(&with(two(SyncMode::On), to("c", "b"))), "b");
    assert_eq!(ranked(&with(two(SyncMode::On), to("c", "a"))), "b,c");
    assert_eq!(ranked(&with(two(SyncMode::On), to("c", "unknown"))), "b,c");
    let through = with(two(SyncMode::On), |v| {
        v.members.insert(
            "d".into(),
            SyncMember {
                replicate_from: Some("b".into()),
                ..SyncMember::default()
            },
        );
    });
    assert_eq!(
        ranked(&with(through, to("c", "d"))),
        "b",
        "through one that is not connected"
    );
    let circle = with(with(two(SyncMode::On), to("c", "e")), |v| {
        v.members.insert(
            "e".into(),
            SyncMember {
                replicate_from: Some("e".into()),
                ..SyncMember::default()
            },
        );
    });
    assert_eq!(ranked(&circle), "b,c");
}

#[test]
fn a_standby_that_bypasses_its_stopped_source_is_eligible() {
    for presence in [Presence::NotRunning, Presence::Gone] {
        let bypassed = with(two(SyncMode::On), |v| {
            let source = SyncMember {
                presence,
                replicate_from: Some("b".into()),
                ..SyncMember::default()
            };
            v.members.insert("d".into(), source);
            member(v, "c").replicate_from = Some("d".into());
        });
        assert_eq!(ranked(&bypassed), "b,c", "{presence:?}");
    }
}

#[test]
fn ranking_order() {
    let rows = [
        row("b", 900, SyncState::Async),
        row("c", 1000, SyncState::Potential),
        row("d", 800, SyncState::Sync),
        row("e", 1000, SyncState::Async),
        row("f", 700, SyncState::Async),
        row("g", 1000, SyncState::Sync),
    ];
    let v = with(streaming(view("a", SyncMode::On), &rows), |v| {
        member(v, "f").sync_priority = 2;
        member(v, "g").nofailover = true;
        v.settings.node_count = 2;
    });
    assert_eq!(
        (ranked(&v), picked(&v)),
        ("f,d,c,e,b,g".to_owned(), "d,f".to_owned())
    );
    // `synchronous_standby_names` lists b, but its `sync_state` has not changed yet.
    let v = with(v, |v| v.names = Some(StandbyNames::read("b")));
    assert_eq!(ranked(&v), "f,d,c,b,e,g");
}

#[test]
fn a_lagging_standby_is_not_picked() {
    let limited = |limit| {
        with(two(SyncMode::Quorum), |v| {
            v.settings.maximum_lag = Some(limit)
        })
    };
    assert_eq!(picked(&limited(100)), "b,c");
    assert_eq!(picked(&limited(99)), "b");
    assert_eq!(picked(&limited(0)), "b,c", "no limit");
    let behind = with(limited(50), |v| v.position = Lsn(5000));
    assert_eq!(
        picked(&behind),
        "b",
        "lag is relative to the most advanced standby"
    );
    let alone = with(behind, |v| drop(v.rows.pop()));
    assert_eq!(
        picked(&alone),
        "",
        "the lag of a single standby is relative to the primary"
    );
}

#[test]
fn quorum_mode_picks_all_promotable_standbys() {
    let v = with(two(SyncMode::Quorum), |v| member(v, "b").nofailover = true);
    assert_eq!(picked(&v), "c");
    assert_eq!(picked(&with(v, |v| v.settings.node_count = 2)), "b,c");
    assert_eq!(picked(&two(SyncMode::On)), "b");
}
