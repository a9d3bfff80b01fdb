use crate::cluster_operation::request::plan;
use crate::cluster_operation::testing::healthy;
use crate::testing::*;
use alloc::sync::Arc;
use pgherd_types::Result;
use pgherd_types::*;

/// A voter in upper case is down.
fn request(
    case: &Case,
    action: MemberAction,
    member: &str,
    voters: &str,
    allow_degraded: bool,
) -> Result<ClusterOperation> {
    let voters = voters
        .chars()
        .map(|it| (MemberName(it.to_lowercase().collect()), it.is_lowercase()))
        .collect();
    let machines = Machines {
        voters,
        ..Machines::default()
    };
    let request = OperationRequest::Member {
        member: member.into(),
        action,
        allow_degraded,
        machines,
    };
    plan(&case.cluster, &Settings::default(), &request, WallTime(1))
}

fn recorded(case: Case, name: &str, state: RecordedState) -> Case {
    case.with_member(name, |doc| doc.tags = doc.tags.drained())
        .with_cluster(|it| it.records.by_name.entry(name.into()).or_default().state = state)
}

#[test]
fn the_quorum_and_the_last_standby_are_given_up_only_on_request() {
    use MemberAction::{Drain, Remove};
    let one_standby = || recorded(healthy(), "c", RecordedState::Drained);
    for (case, action, member, voters, accepted) in [
        (healthy(), Drain, "b", "abc", [true, true]),
        (healthy(), Drain, "b", "abW", [false, true]),
        (healthy(), Remove, "b", "abc", [false, true]),
        (healthy(), Remove, "b", "aBc", [false, true]),
        (healthy(), Remove, "b", "abcw", [true, true]),
        (healthy(), Remove, "w", "abW", [true, true]),
        (healthy(), Remove, "b", "abW", [false, false]),
        (healthy(), Remove, "typo", "", [false, false]),
        (one_standby(), Drain, "b", "", [false, true]),
        (one_standby(), Drain, "a", "", [false, true]),
        (one_standby(), Drain, "c", "", [true, true]),
        (
            recorded(one_standby(), "b", RecordedState::Drained),
            Drain,
            "a",
            "",
            [false, false],
        ),
    ] {
        let results =
            [false, true].map(|it| request(&case, action.clone(), member, voters, it).is_ok());
        assert_eq!(results, accepted, "{action:?} {member} {voters}");
    }
}

#[test]
fn a_member_is_removed_only_after_it_has_left_the_sync_key() {
    for (standby, expected) in [("b", None), ("c", Some(RecordedState::Removed))] {
        let case = recorded(healthy(), "b", RecordedState::Drained).with_sync_standbys(
            SyncMode::On,
            0,
            &[standby],
        );
        let operation = request(&case, MemberAction::Remove, "b", "", false).ok();
        let case = case.with_view(|it| {
            it.cluster_operation
                .operation_read(operation.as_ref(), it.began)
        });
        let (_, decision) = case.with_cluster(|it| it.operation = operation).decide();
        let written = decision.upkeep.writes.iter().find_map(|it| match it {
            DcsWrite::Records(records) => Some(records.state("b")),
            _ => None,
        });
        assert_eq!(written, expected);
    }
}

#[test]
fn a_reload_does_not_undrain_a_member() {
    let (mut view, now) = replica().build();
    view.read(
        Arc::new(recorded(replica(), "a", RecordedState::Drained).cluster),
        now,
    );
    let configured = Tags {
        failover_priority: Some(5),
        ..Tags::default()
    };
    view.apply(crate::Observation::Tags(configured.clone()), now);
    assert!(!view.me.tags.allows_promotion());
    view.read(Arc::new(replica().cluster), now);
    assert_eq!(view.me.tags, configured);
}

#[test]
fn a_removed_member_stays_stopped() {
    let (_, decision) =
        recorded(replica().unlocked().stopped(), "a", RecordedState::Removed).decide();
    assert_eq!(
        (decision.role, decision.reason.id()),
        (crate::Action::Hold, "MemberRemoved")
    );
}

#[test]
fn without_a_leader_a_member_undrains_itself() {
    for name in ["a", "b"] {
        let mut case = replica();
        case.cluster = recorded(healthy(), name, RecordedState::Drained).cluster;
        case.cluster.leader = None;
        assert!(request(&case, MemberAction::Drain, name, "", true).is_err());
        let operation = request(&case, MemberAction::Undrain, name, "", false).unwrap();
        let (view, decision) = case
            .with_view(|it| {
                it.cluster_operation
                    .operation_read(Some(&operation), it.began)
            })
            .with_cluster(|it| it.operation = Some(operation))
            .decide();
        let undrains = |it: &DcsWrite| matches!(it, DcsWrite::Records(new) if new.is_active(name));
        assert_eq!(
            decision.upkeep.writes.iter().any(undrains),
            view.me.name.as_str() == name
        );
    }
}

#[test]
fn a_drain_that_would_block_commits_is_refused_or_can_be_cancelled() {
    let mut case = healthy()
        .with_sync_standbys(SyncMode::Quorum, 1, &["b", "c"])
        .with_member("a", |it| {
            it.replication_state = None;
            it.standbys.entry("c".into()).or_default().receive.bytes = 20 << 20;
        });
    let mut settings = Settings::default();
    settings.sync.mode = SyncMode::Quorum;
    let drain = |member: &str, allow_degraded| {
        let request = OperationRequest::Member {
            member: member.into(),
            action: MemberAction::Drain,
            allow_degraded,
            machines: Machines::default(),
        };
        plan(&case.cluster, &settings, &request, WallTime(1))
    };
    assert!(drain("c", false).is_ok() && drain("b", false).is_err());
    case.cluster.operation = Some(drain("b", true).unwrap());
    let undrains = |name| request(&case, MemberAction::Undrain, name, "", false).is_ok();
    assert!(undrains("b") && !undrains("c"));
}

#[test]
fn a_strict_cluster_keeps_its_last_standby_even_on_request() {
    let mut settings = Settings::default();
    (settings.sync.mode, settings.sync.strict) = (SyncMode::Quorum, true);
    let three = || healthy().with_sync_standbys(SyncMode::Quorum, 1, &["b", "c"]);
    let two = || {
        recorded(healthy(), "c", RecordedState::Drained).with_sync_standbys(
            SyncMode::Quorum,
            0,
            &["b"],
        )
    };
    let stopped = |case: Case| case.with_member("b", |it| it.replication_state = None);
    for (case, member, is_accepted) in [
        (three(), "a", true),
        (three(), "b", true),
        (stopped(three()), "b", true),
        (stopped(three()), "c", false),
        (two(), "a", false),
        (two(), "b", false),
        (two(), "c", true),
        (stopped(two()), "b", false),
    ] {
        for action in [MemberAction::Drain, MemberAction::Remove] {
            let request = OperationRequest::Member {
                member: member.into(),
                action,
                allow_degraded: true,
                machines: Machines::default(),
            };
            let result = plan(&case.cluster, &settings, &request, WallTime(1));
            assert_eq!(result.is_ok(), is_accepted, "{request:?}: {result:?}");
        }
    }
}

#[test]
fn a_name_must_match_exactly_unless_only_its_slot_remains() {
    let case = healthy().with_cluster(|it| {
        it.status.retain_slots = ["b", "long_gone"].map(Into::into).into();
    });
    let drain = |name| request(&case, MemberAction::Drain, name, "", true);
    assert_eq!(drain("B").unwrap_err().hint().unwrap(), "did you mean b?");
    assert!(drain("long-gone").is_ok());
}
