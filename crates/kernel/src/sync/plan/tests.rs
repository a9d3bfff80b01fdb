use super::super::ready::SyncState;
use super::super::testing::{key, row, streaming, view};
use super::*;
use pgherd_types::{Lsn, Revision, SyncMode::Off, SyncMode::On, SyncMode::Quorum};

fn names(list: &str) -> SyncNames {
    StandbyNames::read(list).names
}

fn write(quorum: u32, standbys: &str, seen: Option<i64>) -> SyncStep {
    SyncStep::WriteKey(KeyWrite {
        leader: "a".into(),
        quorum,
        standbys: names(standbys),
        seen: seen.map(Revision::new),
    })
}

/// Executes the step as the driver would, with PostgreSQL applying it immediately.
fn perform(view: &mut SyncView, step: SyncStep) {
    match step {
        SyncStep::WriteKey(write) => {
            assert_eq!(write.seen, view.key.revision());
            let mod_revision = Revision::new(write.seen.map_or(10, Revision::number) + 1);
            let (leader, quorum) = (Some(write.leader), write.quorum);
            view.key = SyncSeen::Valid(SyncKey {
                mod_revision,
                leader,
                quorum,
                standbys: write.standbys,
            });
        }
        SyncStep::SetNames(names) => {
            let state = if names.kind == SyncKind::Any {
                SyncState::Quorum
            } else {
                SyncState::Sync
            };
            for row in &mut view.rows {
                row.sync_state = if names.names.contains(&row.name) {
                    state
                } else {
                    SyncState::Async
                };
            }
            view.names = Some(names);
            observe(view);
        }
        SyncStep::ForceWal => view.ready.forced(),
        SyncStep::DeleteKey { seen } => {
            assert_eq!(Some(seen), view.key.revision());
            view.key = SyncSeen::Absent;
        }
        SyncStep::SetUserNames => view.names = Some(view.user_names.clone()),
        SyncStep::Nothing | SyncStep::Wait(_) => {}
    }
}

fn observe(view: &mut SyncView) {
    view.ready
        .observe(view.names.as_ref().unwrap(), view.position, &view.rows);
}

/// Executes and returns the steps until the planner is idle or waits.
fn play(view: &mut SyncView) -> Vec<SyncStep> {
    let mut steps = Vec::new();
    for _ in 0..12 {
        let step = next_step(view);
        let ends = matches!(step, SyncStep::Nothing | SyncStep::Wait(_));
        steps.push(step.clone());
        if ends {
            return steps;
        }
        perform(view, step);
    }
    panic!("does not terminate: {steps:?}")
}

#[test]
fn enabling_synchronous_mode_matches_patroni() {
    let mut v = streaming(view("a", On), &[row("c", 900, SyncState::Async)]);
    let set = SyncStep::SetNames(StandbyNames::read("c"));
    let proof = SyncStep::Wait(Waiting::Proof(names("c")));
    assert_eq!(
        play(&mut v),
        [write(0, "", None), set, SyncStep::ForceWal, proof]
    );
    v.rows[0].lsn = Some(Lsn(1000));
    observe(&mut v);
    assert_eq!(play(&mut v), [write(0, "c", Some(11)), SyncStep::Nothing]);
}

#[test]
fn from_priority_to_quorum_and_back() {
    let rows = [
        row("b", 1000, SyncState::Sync),
        row("c", 1000, SyncState::Async),
    ];
    let mut v = streaming(view("a", On), &rows);
    (v.key, v.names) = (key(4, "a", 0, &["b"]), Some(StandbyNames::read("b")));
    observe(&mut v);
    assert_eq!(play(&mut v), [SyncStep::Nothing]);
    v.settings.mode = Quorum;
    let set = |text: &str| SyncStep::SetNames(StandbyNames::read(text));
    assert_eq!(
        play(&mut v),
        [
            write(1, "b,c", Some(4)),
            set("ANY 1 (b,c)"),
            SyncStep::Nothing
        ]
    );
    v.settings.mode = On;
    assert_eq!(
        play(&mut v),
        [
            set("2 (b,c)"),
            write(0, "b", Some(5)),
            set("2 (b)"),
            set("b"),
            SyncStep::Nothing
        ]
    );
}

#[test]
fn the_parameter_syntax_is_normalized_last() {
    let mut v = streaming(view("a", Quorum), &[row("b", 1000, SyncState::Sync)]);
    (v.key, v.names) = (key(4, "a", 0, &["b"]), Some(StandbyNames::read("b")));
    assert_eq!(
        play(&mut v),
        [
            SyncStep::SetNames(StandbyNames::read("ANY 1 (b)")),
            SyncStep::Nothing
        ]
    );
    v.names = Some(StandbyNames::read("ANY 7 (b)"));
    assert_eq!(
        next_step(&v),
        SyncStep::SetNames(StandbyNames::read("ANY 1 (b)"))
    );
    // With `*`, it is unknown which standbys acknowledged the commits.
    v.names = Some(StandbyNames::read("ANY 1 (b, *)"));
    let set = SyncStep::SetNames(StandbyNames::read("ANY 1 (b)"));
    assert_eq!(
        play(&mut v),
        [
            write(0, "", Some(4)),
            set,
            write(0, "b", Some(5)),
            SyncStep::Nothing
        ]
    );
}

#[test]
fn disabling_synchronous_mode_deletes_the_key_first() {
    for seen in [
        key(4, "x", 1, &["b"]),
        SyncSeen::Garbage {
            mod_revision: Revision::new(4),
        },
    ] {
        let mut v = view("a", Off);
        (v.key, v.names, v.user_names) = (
            seen,
            Some(StandbyNames::read("b")),
            StandbyNames::read("ANY 1 (*)"),
        );
        assert_eq!(
            play(&mut v),
            [
                SyncStep::DeleteKey {
                    seen: Revision::new(4)
                },
                SyncStep::SetUserNames,
                SyncStep::Nothing
            ]
        );
    }
    let mut v = view("a", Off);
    v.names = None;
    assert_eq!(next_step(&v), SyncStep::Wait(Waiting::Names));
}

#[test]
fn strict_mode_without_a_standby() {
    for (mode, text) in [(On, "1"), (Quorum, "ANY 1")] {
        let mut v = view("a", mode);
        v.settings.strict = true;
        let blocked = StandbyNames::read(&format!("{text} ({})", pgherd_types::sync::PLACEHOLDER));
        let (set, wait) = (
            SyncStep::SetNames(blocked),
            SyncStep::Wait(Waiting::Standby),
        );
        assert_eq!(play(&mut v), [write(0, "", None), set, wait], "{mode:?}");
        v.settings.strict = false;
        assert_eq!(
            play(&mut v),
            [SyncStep::SetNames(StandbyNames::none()), SyncStep::Nothing],
            "{mode:?}"
        );
    }
}

#[test]
fn an_invalid_key_is_replaced() {
    let mut v = view("a", On);
    v.key = SyncSeen::Garbage {
        mod_revision: Revision::new(7),
    };
    assert_eq!(play(&mut v), [write(0, "", Some(7)), SyncStep::Nothing]);
}

/// A delayed write that lets b win alone must not be applied after PostgreSQL has begun to accept
/// acknowledgements from c as well.
#[test]
fn an_in_doubt_write_is_invalidated_first() {
    let rows = [
        row("b", 1000, SyncState::Quorum),
        row("c", 1000, SyncState::Async),
    ];
    let mut v = streaming(view("a", Quorum), &rows);
    (v.key, v.names) = (
        key(4, "a", 1, &["b", "c"]),
        Some(StandbyNames::read("ANY 1 (b)")),
    );
    observe(&mut v);
    let grow = SyncStep::SetNames(StandbyNames::read("ANY 1 (b,c)"));
    assert_eq!(next_step(&v), grow);
    v.in_doubt = Some(Some(Revision::new(4)));
    assert_eq!(
        next_step(&v),
        write(1, "b,c", Some(4)),
        "the key is rewritten unchanged"
    );
    v.in_doubt = Some(Some(Revision::new(3)));
    assert_eq!(next_step(&v), grow, "it cannot find its revision any more");
    v.in_doubt = Some(None);
    assert_eq!(next_step(&v), grow);
    v.key = SyncSeen::Absent;
    assert_eq!(next_step(&v), write(0, "", None));
}

#[test]
fn a_proof_does_not_carry_over_to_another_connection() {
    let mut v = streaming(view("a", On), &[row("c", 1000, SyncState::Sync)]);
    (v.key, v.names) = (key(4, "a", 0, &[]), Some(StandbyNames::read("c")));
    observe(&mut v);
    v.rows[0].pid += 1;
    assert_eq!(next_step(&v), SyncStep::ForceWal);
    v.rows[0].pid -= 1;
    assert_eq!(next_step(&v), write(0, "c", Some(4)));
}
