//! The `operation` key, and the transaction that commits or reverts a major upgrade.

use super::Store;
use super::early_failover::led_by_a;
use crate::common::*;
use pgherd_types::{
    ClusterOperation, DcsError, DcsWrite, FailoverKey, HistoryRow, Initialize, Lsn, Plan, Revision,
    RevisionGuard, StatusKey, SyncWrite, SystemChange, SystemId, Timeline, Upgrade, UpgradePhase,
};

fn upgrade(phase: UpgradePhase, revision: Option<Revision>) -> ClusterOperation {
    ClusterOperation {
        lineage: None,
        restored: None,
        id: 7,
        plan: Plan::Upgrade(Upgrade {
            phase,
            ..Upgrade::default()
        }),
        revision,
    }
}

pub async fn the_operation_key_is_replaced_by_compare_and_swap(store: &dyn Store) {
    let (operator, reader) = (store.client(""), store.client("b"));
    let write = async |phase, revision| {
        let write = DcsWrite::Operation(Box::new(upgrade(phase, revision)));
        operator.write(None, write, soon()).await
    };
    write(UpgradePhase::Checking, None).await.unwrap();
    let first = reading(&reader).await.cluster.operation_revision;
    let conflict = Err(DcsError::Conflict);
    assert_eq!(write(UpgradePhase::Aborted, None).await, conflict);
    write(UpgradePhase::Stopping, first).await.unwrap();
    assert_eq!(write(UpgradePhase::Aborted, first).await, conflict);

    let after = reading(&reader).await.cluster;
    assert_ne!(after.operation_revision, first);
    let expected = upgrade(UpgradePhase::Stopping, after.operation_revision);
    assert_eq!(after.operation, Some(expected));
}

pub async fn a_system_change_needs_the_lock_and_an_unchanged_operation(store: &dyn Store) {
    let (a, on_a) = led_by_a(store).await;
    let old_system = [
        DcsWrite::AdoptInitialize(SystemId(7_000_000_000_000_000_001)),
        DcsWrite::Operation(Box::new(upgrade(UpgradePhase::Linking, None))),
        DcsWrite::Status(status(7)),
        DcsWrite::History(vec![HistoryRow {
            timeline: Timeline(1),
            switch_lsn: Lsn(5),
            reason: "no recovery target specified".into(),
            at: None,
            new_leader: None,
        }]),
        DcsWrite::ReserveTimeline {
            timeline: Timeline(2),
            seen: None,
        },
        DcsWrite::SetFailover {
            request: FailoverKey {
                candidate: Some("b".into()),
                ..FailoverKey::default()
            },
            guard: RevisionGuard::Unguarded,
        },
    ];
    for write in old_system {
        a.write(Some(on_a), write, soon()).await.unwrap();
    }
    let b = store.client("b");
    let (on_b, before) = (lease_of(&b).await, reading(&b).await.cluster);
    let system_id = SystemId(7_000_000_000_000_000_002);
    let commit = |revision| {
        DcsWrite::ChangeSystem(Box::new(SystemChange {
            operation: upgrade(UpgradePhase::Switching, revision),
            system_id,
            sync: Some(SyncWrite {
                leader: "a".into(),
                quorum: 0,
                standbys: ["b".into()].into(),
                seen: before.sync.revision(),
            }),
        }))
    };
    let (current, conflict) = (before.operation_revision, Err(DcsError::Conflict));
    assert_eq!(b.write(Some(on_b), commit(current), soon()).await, conflict);
    assert_eq!(a.write(Some(on_a), commit(None), soon()).await, conflict);
    assert_eq!(reading(&b).await.cluster.initialize, before.initialize);

    a.write(Some(on_a), commit(current), soon()).await.unwrap();
    let after = reading(&b).await.cluster;
    let expected = upgrade(UpgradePhase::Switching, after.operation_revision);
    assert_eq!(after.operation, Some(expected));
    assert_eq!(after.initialize, Some(Initialize::Done(system_id)));
    let sync = after.sync.active().expect("a sync key");
    assert_eq!((sync.quorum, &sync.standbys), (0, &["b".into()].into()));
    assert_eq!(after.leader, before.leader);
    assert_eq!(after.status, StatusKey::default());
    assert_eq!(
        (after.history, after.timeline_reserved, after.failover),
        (None, None, None)
    );
}
