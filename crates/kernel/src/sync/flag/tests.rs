use super::*;
use crate::sync::{SyncStep, duty};
use crate::testing::*;

fn standby(is_alone: bool) -> Case {
    replica()
        .with_view(|it| it.settings.sync.mode = SyncMode::Quorum)
        .with_cluster(|it| {
            it.members
                .retain(|name, _| !is_alone || name.as_str() != "c")
        })
}

fn flag(case: Case) -> Option<bool> {
    wanted(&case.build().0)
}

#[test]
fn the_flag_is_on_if_the_first_commits_would_have_a_standby() {
    assert_eq!(flag(standby(false)), Some(true));
    assert_eq!(flag(standby(true)), Some(false));
    assert_eq!(
        flag(with_request(standby(true), Some("b"), None)),
        Some(true)
    );
    assert_eq!(
        flag(standby(true).with_view(|it| it.settings.sync.strict = true)),
        Some(true)
    );
    assert_eq!(
        flag(standby(false).with_view(|it| it.settings.pause = true)),
        Some(false)
    );
}

#[test]
fn the_flag_of_a_leader_or_a_deposed_primary_is_left_alone() {
    assert_eq!(flag(standby(false).locked()), None);
    assert_eq!(
        flag(standby(false).with_server(|it| it.in_recovery = false)),
        None
    );
}

#[test]
fn a_promotion_with_an_unproven_flag_guarantees_nothing_or_waits_in_strict_mode() {
    let step = |strict| {
        let (mut view, now) = standby(false)
            .locked()
            .with_sync_standbys(SyncMode::Quorum, 0, &["c"])
            .with_view(|it| it.settings.sync.strict = strict)
            .with_server(|it| {
                (it.sync.names, it.sync.managed) = ("ANY 1 (__pgherd_pending__c)".into(), true);
                it.sync.flag = SyncFlag::Unproven;
            })
            .build();
        (view.promotion.approved, view.sync.expected) = (true, ["c".into()].into());
        duty::due(&view, now.mono)
    };
    assert!(matches!(step(false), Some(SyncStep::WriteKey(key)) if key.standbys.is_empty()));
    assert!(matches!(step(true), Some(SyncStep::SetNames(_))));
}
