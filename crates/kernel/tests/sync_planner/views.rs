//! The planner returns a deterministic and well-formed step for any view.

use pgherd_kernel::sync::{
    Presence, ReadyMemory, StandbyRow, SyncMember, SyncState, SyncStep, SyncView, Waiting,
    before_promotion, eligible, next_step,
};
use pgherd_types::{
    Lsn, Revision, StandbyNames, SyncKey, SyncKind, SyncMode, SyncName, SyncSeen, SyncSettings,
};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeMap;

/// The largest number that PostgreSQL accepts.
const NUMBER_MAX: u32 = i32::MAX as u32;

fn name() -> impl Strategy<Value = SyncName> {
    prop::sample::select(&["a", "B", "c", "d", "p", "*", "x,y", ""][..]).prop_map(SyncName::from)
}

fn any_names() -> impl Strategy<Value = StandbyNames> {
    let text = prop::sample::select(
        &[
            "",
            "*",
            "a",
            "FIRST 1 (a,b)",
            "ANY 9 (a,c,d)",
            "ANY 2 (*, a)",
            "p",
            "3 (p,b,zz)",
        ][..],
    );
    prop_oneof![
        4 => text.prop_map(StandbyNames::read),
        1 => Just(StandbyNames::blocked(SyncKind::Any)),
        2 => (0..=NUMBER_MAX, prop::collection::btree_set(name(), 0..4)).prop_map(|(number, names)| StandbyNames {
            kind: SyncKind::First, number, names, ..StandbyNames::none()
        }),
    ]
}

fn any_key() -> impl Strategy<Value = SyncSeen> {
    let valid = (
        prop::option::of(name()),
        prop_oneof![0..4_u32, any::<u32>()],
        prop::collection::btree_set(name(), 0..5),
    );
    prop_oneof![
        Just(SyncSeen::Absent),
        Just(SyncSeen::Garbage {
            mod_revision: Revision::new(5)
        }),
        valid.prop_map(|(leader, quorum, standbys)| SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(5),
            leader: leader.map(|name| name.member().clone()),
            quorum,
            standbys,
        })),
    ]
}

fn any_row() -> impl Strategy<Value = StandbyRow> {
    let state = prop::sample::select(
        &[
            SyncState::Async,
            SyncState::Potential,
            SyncState::Quorum,
            SyncState::Sync,
        ][..],
    );
    let position = prop::option::of(prop::sample::select(&[0, 99, 100, 101, u64::MAX][..]));
    (
        name(),
        1..4_u32,
        position,
        state,
        prop::bool::weighted(0.9),
        prop::bool::weighted(0.1),
    )
        .prop_map(
            |(name, pid, lsn, sync_state, verified, unresponsive)| StandbyRow {
                name,
                pid,
                lsn: lsn.map(Lsn),
                sync_state,
                verified,
                unresponsive,
            },
        )
}

fn any_member() -> impl Strategy<Value = SyncMember> {
    let presence = prop::sample::select(
        &[
            Presence::Running,
            Presence::SeenRecently,
            Presence::Gone,
            Presence::NotRunning,
        ][..],
    );
    (
        presence,
        prop::bool::weighted(0.2),
        any::<bool>(),
        -1..3_i32,
        prop::option::of(name()),
    )
        .prop_map(
            |(presence, nosync, nofailover, sync_priority, replicate_from)| SyncMember {
                presence,
                nosync,
                nofailover,
                sync_priority,
                replicate_from,
                ..SyncMember::default()
            },
        )
}

prop_compose! {
    fn any_view()(
        mode in prop::sample::select(&[SyncMode::Off, SyncMode::On, SyncMode::Quorum][..]),
        (strict, reconnect_grace, no_commits_yet) in any::<(bool, bool, bool)>(),
        (node_count, spare_count) in (prop_oneof![0..4_u32, Just(u32::MAX)], prop::option::of(0..2_u32)),
        maximum_lag in prop::option::of(prop::sample::select(&[0, 1, u64::MAX][..])),
        key in any_key(),
        in_doubt in prop::option::of(prop::option::of(4..6_i64)),
        names in prop::option::of(any_names()),
        user_names in any_names(),
        rows in prop::collection::vec(any_row(), 0..6),
        members in prop::collection::btree_map(name(), any_member(), 0..6),
        looks in prop::collection::vec((any_names(), 99..102_u64), 0..3),
    ) -> SyncView {
        let mut ready = ReadyMemory::default();
        for (names, position) in looks.into_iter().chain(names.clone().map(|names| (names, 100))) {
            ready.observe(&names, Lsn(position), &rows);
        }
        let settings = SyncSettings { mode, strict, node_count, spare_count, maximum_lag, cross_site: Default::default() };
        SyncView {
            me: "p".into(),
            site: None,
            settings,
            key,
            in_doubt: in_doubt.map(|seen| seen.map(Revision::new)),
            names,
            user_names,
            rows,
            foreign: Default::default(),
            members: BTreeMap::from_iter(members),
            position: Lsn(100),
            ready,
            reconnect_grace,
            expected: Default::default(),
            no_commits_yet,
caught_up: Default::default(),
}
    }
}

fn next_sensible(step: &SyncStep, view: &SyncView) -> Result<(), TestCaseError> {
    match step {
        SyncStep::WriteKey(write) => {
            prop_assert_eq!(write.seen, view.key.revision());
            let again = view.in_doubt == Some(view.key.revision());
            prop_assert!(again || write.leader == "p".into());
            prop_assert!(
                again || write.quorum == 0 || (write.quorum as usize) < write.standbys.len(),
                "{:?}",
                write
            );
            prop_assert!(
                again || !write.standbys.contains(&"p".into()),
                "{:?}",
                write
            );
        }
        SyncStep::SetNames(names) => {
            prop_assert_ne!(Some(names), view.names.as_ref());
            prop_assert!(
                !names.names.contains(&"p".into()),
                "waits for itself: {}",
                names
            );
            prop_assert_eq!(
                &StandbyNames::read(&names.to_string()),
                names,
                "cannot be written"
            );
        }
        SyncStep::Wait(Waiting::Proof(names)) => prop_assert!(!names.is_empty()),
        SyncStep::DeleteKey { seen } => prop_assert_eq!(Some(*seen), view.key.revision()),
        SyncStep::Nothing
        | SyncStep::SetUserNames
        | SyncStep::ForceWal
        | SyncStep::Wait(Waiting::Names | Waiting::Reconnect | Waiting::Standby) => {}
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3000, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
    #[test]
    fn every_view_has_a_sensible_next_step(view in any_view()) {
        let chosen = eligible(&view);
        prop_assert!(chosen.picked.iter().all(|name| chosen.ranked.contains(name) && name.is_usable()));
        for ask in [next_step, before_promotion] {
            let step = ask(&view);
            prop_assert_eq!(&step, &ask(&view));
            next_sensible(&step, &view)?;
        }
    }
}
