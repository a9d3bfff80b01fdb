//! The two transactions of an early failover. Each condition alone rejects the takeover.

use super::{Store, leader_in};
use crate::common::*;
use pgherd_types::{
    Cluster, DcsError, DcsWrite, LeaderKey, LeaseId, RevisionGuard, SyncWrite, TakeOver, Timeline,
};

/// `a` is the leader, and `b` and `c` are its voters.
pub async fn led_by_a(store: &dyn Store) -> (Client, LeaseId) {
    store.put("config", r#"{"ttl":30}"#);
    let (a, on_a) = leader_in(store, "a").await;
    let sync = SyncWrite {
        leader: "a".into(),
        quorum: 1,
        standbys: ["b".into(), "c".into()].into(),
        seen: None,
    };
    a.write(Some(on_a), DcsWrite::Sync(sync), soon())
        .await
        .unwrap();
    (a, on_a)
}

async fn seen(node: &Client) -> Cluster {
    reading(node).await.cluster
}

/// The takeover that `b` requests based on this cluster state.
pub fn takeover(cluster: &Cluster) -> TakeOver {
    TakeOver {
        from: cluster.leader.clone().expect("a leader"),
        config: cluster.config.as_ref().map(|config| config.mod_revision),
        sync: SyncWrite {
            leader: "b".into(),
            quorum: 1,
            standbys: ["a".into(), "c".into()].into(),
            seen: cluster.sync.revision(),
        },
    }
}

pub async fn a_voter_takes_both_keys_while_the_old_lease_is_valid(store: &dyn Store) {
    let (a, on_a) = led_by_a(store).await;
    a.write(Some(on_a), DcsWrite::Status(status(7)), soon())
        .await
        .unwrap();
    let reserve = |timeline, seen: Option<u32>| DcsWrite::ReserveTimeline {
        timeline: Timeline(timeline),
        seen: seen.map(Timeline),
    };
    a.write(Some(on_a), reserve(2, None), soon()).await.unwrap();
    let b = store.client("b");
    let (on_b, before) = (lease_of(&b).await, seen(&b).await);
    assert!(before.status_is_leaders);

    let revision = b
        .take_over(on_b, takeover(&before), soon())
        .await
        .expect("nothing has changed");
    let after = seen(&b).await;
    let new_leader = LeaderKey {
        name: "b".into(),
        lease: Some(on_b),
    };
    assert_eq!(after.leader, Some(new_leader));
    assert_eq!(after.sync.revision(), Some(revision));
    let sync = after.sync.active().expect("a sync key");
    assert_eq!(sync.leader, Some("b".into()));
    assert!(
        !after.status_is_leaders,
        "the status is that of the old leader"
    );

    // The old leader still has its lease, but cannot write.
    assert!(a.renew(on_a, false, soon()).await.is_ok());
    assert_eq!(a.renew(on_a, true, soon()).await, Err(DcsError::Conflict));
    let refused = Err(DcsError::Conflict);
    assert_eq!(a.release(on_a, None, soon()).await, refused);
    for late in [DcsWrite::Status(status(9)), reserve(3, Some(2))] {
        assert_eq!(a.write(Some(on_a), late, soon()).await, refused);
    }
    assert!(b.renew(on_b, true, soon()).await.is_ok());
    b.write(Some(on_b), reserve(3, Some(2)), soon())
        .await
        .unwrap();
}

pub async fn any_change_rejects_the_takeover(store: &dyn Store) {
    let (a, on_a) = led_by_a(store).await;
    let b = store.client("b");
    let (on_b, before) = (lease_of(&b).await, seen(&b).await);
    let refused = async |takeover: TakeOver, what: &str| {
        let keys = seen(&b).await;
        let result = b.take_over(on_b, takeover, soon()).await;
        assert_eq!(result, Err(DcsError::Conflict), "{what}");
        assert_eq!(seen(&b).await, keys, "{what}: nothing is written");
    };
    let other = |change: fn(&mut TakeOver)| {
        let mut takeover = takeover(&before);
        change(&mut takeover);
        takeover
    };
    refused(other(|it| it.from.name = "c".into()), "another leader").await;
    refused(
        other(|it| it.from.lease = Some(LeaseId::new(777))),
        "another lease",
    )
    .await;
    refused(other(|it| it.from.lease = None), "no lease").await;
    refused(other(|it| it.config = None), "there is a configuration").await;
    refused(other(|it| it.sync.seen = None), "there is a sync key").await;

    store.put("config", r#"{"ttl":30,"pause":true}"#);
    refused(takeover(&before), "the configuration was changed").await;
    let unchanged = SyncWrite {
        leader: "a".into(),
        standbys: ["b".into(), "c".into()].into(),
        ..takeover(&before).sync
    };
    let before = seen(&b).await;
    // Any member may rewrite the key, even without a lease.
    let c = store.client("c");
    c.repeat_sync(unchanged.clone(), soon()).await.unwrap();
    refused(takeover(&before), "a fencing vote was withdrawn").await;
    assert_eq!(
        c.repeat_sync(unchanged, soon()).await,
        Err(DcsError::Conflict),
        "the revision has changed"
    );
    let before = seen(&b).await;
    a.release(on_a, None, soon()).await.unwrap();
    refused(takeover(&before), "the cluster has no leader").await;
    a.acquire(on_a, RevisionGuard::Unguarded, soon())
        .await
        .unwrap();
    b.revoke(on_b, soon()).await;
    assert_eq!(
        b.take_over(on_b, takeover(&seen(&b).await), soon()).await,
        Err(DcsError::LeaseExpired)
    );
}

pub async fn rewriting_the_sync_key_changes_only_its_revision(store: &dyn Store) {
    let (a, _) = led_by_a(store).await;
    let (text, before) = (store.get("sync"), seen(&a).await);
    let sync = before.sync.active().expect("a sync key");
    let write = SyncWrite {
        leader: "a".into(),
        quorum: sync.quorum,
        standbys: sync.standbys.clone(),
        seen: Some(sync.mod_revision),
    };
    a.repeat_sync(write, soon()).await.unwrap();
    assert_eq!(store.get("sync"), text);
    assert!(
        seen(&a)
            .await
            .sync
            .revision()
            .unwrap()
            .is_written_after(before.sync.revision())
    );
}

pub async fn both_transactions_are_rejected(b: &Client) {
    let from = LeaderKey {
        name: "a".into(),
        lease: None,
    };
    let cluster = Cluster {
        leader: Some(from),
        ..Cluster::default()
    };
    let takeover = takeover(&cluster);
    let repeated = b.repeat_sync(takeover.sync.clone(), soon()).await;
    assert!(matches!(repeated, Err(DcsError::Denied(_))));
    let taken = b.take_over(LeaseId::new(1), takeover, soon()).await;
    assert!(matches!(taken, Err(DcsError::Denied(_))));
}
