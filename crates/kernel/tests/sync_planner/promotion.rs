//! Checks `before_promotion` for every key and mode. The nodes are n0 (the winner) to n4.

use crate::model::{Commits, commits, winning_sets};
use pgherd_kernel::sync::{ReadyMemory, SyncStep, SyncView, before_promotion};
use pgherd_types::{
    Lsn, Revision, StandbyNames, SyncKey, SyncMode, SyncName, SyncNames, SyncSeen, SyncSettings,
};

fn names(mask: u8) -> SyncNames {
    (0..5)
        .filter(|node| mask & 1 << node != 0)
        .map(|node| SyncName::from(format!("n{node}").as_str()))
        .collect()
}

fn mask<'a>(names: impl IntoIterator<Item = &'a SyncName>) -> u8 {
    names
        .into_iter()
        .map(|name| 1_u8 << name.as_str()[1..].parse::<u8>().unwrap())
        .sum()
}

fn view(settings: SyncSettings, key: SyncKey, expected: SyncNames) -> SyncView {
    SyncView {
        expected,
        foreign: Default::default(),
        me: "n0".into(),
        settings,
        key: SyncSeen::Valid(key),
        in_doubt: None,
        names: Some(StandbyNames::none()),
        user_names: StandbyNames::none(),
        rows: Vec::new(),
        members: names(0b11110)
            .into_iter()
            .map(|it| (it, Default::default()))
            .collect(),
        position: Lsn(1),
        ready: ReadyMemory::default(),
        reconnect_grace: true,
        no_commits_yet: true,
        site: None,
        caught_up: Default::default(),
    }
}

/// The commits that n0 has and that a possible winner under this key lacks.
fn lost_under(key: &SyncKey) -> Commits {
    let leader = SyncName::from(key.leader.as_ref().unwrap());
    let voters = mask(&key.standbys) | mask([&leader]);
    commits(|holders| winning_sets(key.quorum, voters).any(|set| set & (holders | 1) == 0))
}

fn acknowledged(names: &StandbyNames) -> Commits {
    if names.is_blocked() {
        return 0;
    }
    commits(|holders| (holders & mask(&names.names)).count_ones() >= names.number)
}

/// The key and `synchronous_standby_names` at promotion. Checks every key written on the way.
fn prepare_promotion(mut view: SyncView, earlier: Commits) -> (SyncKey, StandbyNames) {
    for _ in 0..3 {
        match before_promotion(&view) {
            SyncStep::SetNames(names) => view.names = Some(names),
            SyncStep::WriteKey(write) => {
                let (leader, quorum, standbys) = (Some(write.leader), write.quorum, write.standbys);
                let key = SyncKey {
                    mod_revision: Revision::new(2),
                    leader,
                    quorum,
                    standbys,
                };
                assert_eq!(lost_under(&key) & earlier, 0, "{key:?} in {view:?}");
                view.key = SyncSeen::Valid(key);
            }
            SyncStep::Nothing => return (view.key.active().unwrap().clone(), view.names.unwrap()),
            other => panic!("{other:?} in {view:?}"),
        }
    }
    panic!("does not terminate: {view:?}")
}

#[test]
fn no_promotion_loses_an_acknowledged_commit() {
    let mut tried = 0;
    for (voters, leader, quorum) in
        (0..32).flat_map(|v| (0..5_u8).flat_map(move |l| (0..5_u32).map(move |q| (v, l, q))))
    {
        let leader = SyncName::from(format!("n{leader}").as_str());
        let standbys: SyncNames = names(voters)
            .into_iter()
            .filter(|name| *name != leader)
            .collect();
        let key = SyncKey {
            mod_revision: Revision::new(1),
            leader: Some(leader.member().clone()),
            quorum,
            standbys,
        };
        let earlier = !lost_under(&key); // This node has these commits, or it would not have won.
        for (((mode, strict), alive), caught_up) in [SyncMode::On, SyncMode::Quorum]
            .into_iter()
            .flat_map(|m| [(m, false), (m, true)])
            .flat_map(|it| (0..16).map(move |alive| (it, alive << 1)))
            .flat_map(|it| [0, 0b00100, 0b11000].map(|caught_up| (it, caught_up)))
        {
            let settings = SyncSettings {
                mode,
                strict,
                ..SyncSettings::default()
            };
            let mut view = view(settings, key.clone(), names(alive));
            view.caught_up = names(caught_up);
            let earlier = earlier & commits(|holders| holders & caught_up == caught_up);
            let (first, names) = prepare_promotion(view, earlier);
            assert_eq!(first.leader, Some("n0".into()));
            assert_eq!(
                lost_under(&first) & acknowledged(&names),
                0,
                "{first:?} {names}, was {key:?}"
            );
            assert!(
                !names.names.contains(&"n0".into()),
                "waits for itself: {names}"
            );
            assert!(
                (!strict && alive == 0) || !names.is_none(),
                "runs without a synchronous standby: {key:?}"
            );
            assert!(
                first.quorum == 0 || (first.quorum as usize) < first.standbys.len(),
                "{first:?}"
            );
            tried += 1;
        }
    }
    assert!(tried > 3000, "{tried}");
}
