//! The leader lock, and the writes that require it.

use super::{Store, joined, leader_in};
use crate::common::*;
use pgherd_types::{DcsError, DcsWrite, RevisionGuard, Timeline};

pub async fn the_script_works(store: &dyn Store) {
    script(&store.client("a"), &store.client("b")).await;
}

pub async fn one_of_two_gets_the_leader_key_and_only_that_one_can_prove_it(store: &dyn Store) {
    let (a, on_a) = leader_in(store, "a").await;
    let b = store.client("b");
    let on_b = lease_of(&b).await;
    assert_eq!(
        b.acquire(on_b, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.acquire(on_a, RevisionGuard::At(None), soon()).await,
        Ok(()),
        "acquiring a held lock succeeds"
    );
    assert_eq!(a.renew(on_a, true, soon()).await.unwrap().lease, on_a);
    assert_eq!(b.renew(on_b, true, soon()).await, Err(DcsError::Conflict));
    assert!(b.renew(on_b, false, soon()).await.is_ok());
    assert_eq!(store.get("leader").unwrap(), "a");
    store.delete("leader");
    assert_eq!(
        a.renew(on_a, true, soon()).await,
        Err(DcsError::KeyMissing),
        "the lease is valid but the key was deleted"
    );
}

pub async fn our_name_on_a_foreign_lease_is_not_our_key(store: &dyn Store) {
    let (_clone, _) = leader_in(store, "a").await;
    let a = store.client("a");
    let lease = lease_of(&a).await;
    assert_eq!(a.renew(lease, true, soon()).await, Err(DcsError::Conflict));
    assert_eq!(
        a.acquire(lease, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.release(lease, None, soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.write(Some(lease), DcsWrite::Status(status(1)), soon())
            .await,
        Err(DcsError::Conflict)
    );
}

pub async fn release_writes_status_and_frees_the_key(store: &dyn Store) {
    let (a, on_a) = leader_in(store, "a").await;
    let b = store.client("b");
    let on_b = lease_of(&b).await;
    assert_eq!(
        b.release(on_b, Some(status(5)), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(store.get("status"), None);
    a.release(on_a, Some(status(7)), soon()).await.unwrap();
    assert_eq!(store.get("status").unwrap(), r#"{"optime":7}"#);
    assert_eq!(store.get("leader"), None);
    b.acquire(on_b, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert_eq!(
        a.release(on_a, Some(status(9)), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(store.get("status").unwrap(), r#"{"optime":7}"#);
}

pub async fn a_deposed_leader_writes_nothing(store: &dyn Store) {
    let (a, on_a) = leader_in(store, "a").await;
    a.write(Some(on_a), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    a.write(Some(on_a), DcsWrite::History(rows()), soon())
        .await
        .unwrap();
    let reserve = |timeline, seen: Option<u32>| DcsWrite::ReserveTimeline {
        timeline: Timeline(timeline),
        seen: seen.map(Timeline),
    };
    a.write(Some(on_a), reserve(2, None), soon()).await.unwrap();
    a.release(on_a, None, soon()).await.unwrap();
    let (b, on_b) = leader_in(store, "b").await;
    let late = [
        DcsWrite::Status(status(99)),
        DcsWrite::History(Vec::new()),
        reserve(3, Some(2)),
        DcsWrite::Config("{}".into()),
    ];
    for write in late {
        assert_eq!(
            a.write(Some(on_a), write.clone(), soon()).await,
            Err(DcsError::Conflict),
            "{write:?}"
        );
        assert_eq!(
            a.write(None, write.clone(), soon()).await,
            Err(DcsError::LeaseExpired),
            "{write:?}"
        );
    }
    let cluster = b.read(soon()).await.unwrap().cluster;
    assert_eq!((cluster.status, cluster.history), (status(1), Some(rows())));
    assert_eq!(
        (cluster.timeline_reserved, cluster.config),
        (Some(Timeline(2)), None)
    );
    b.write(Some(on_b), reserve(3, Some(2)), soon())
        .await
        .unwrap();
}

pub async fn acquisition_requires_an_unchanged_sync_key(store: &dyn Store) {
    let (a, on_a) = leader_in(store, "a").await;
    let (b, on_b) = joined(store.client("b")).await;
    a.write(Some(on_a), sync("a", 0, None), soon())
        .await
        .unwrap();
    let judged_by = b.read(soon()).await.unwrap().cluster.sync.revision();
    a.write(Some(on_a), sync("a", 1, judged_by), soon())
        .await
        .unwrap();
    store.delete("leader");
    for guard in [RevisionGuard::At(judged_by), RevisionGuard::At(None)] {
        assert_eq!(
            b.acquire(on_b, guard, soon()).await,
            Err(DcsError::Conflict)
        );
        assert_eq!(store.get("leader"), None, "no leader key remains");
    }
    let judged_by = b.read(soon()).await.unwrap().cluster.sync.revision();
    b.acquire(on_b, RevisionGuard::At(judged_by), soon())
        .await
        .unwrap();
    b.write(Some(on_b), sync("b", 2, judged_by), soon())
        .await
        .expect("the sync key is unchanged since the leader race");
    assert!(
        store.get("sync").unwrap().contains("\"quorum\":2"),
        "it is the new leader's"
    );
    assert_eq!(
        b.write(
            Some(on_b),
            DcsWrite::DropSync {
                seen: judged_by.unwrap()
            },
            soon()
        )
        .await,
        Err(DcsError::Conflict)
    );
    let seen = b
        .read(soon())
        .await
        .unwrap()
        .cluster
        .sync
        .revision()
        .unwrap();
    b.write(Some(on_b), DcsWrite::DropSync { seen }, soon())
        .await
        .unwrap();
    assert_eq!(store.get("sync"), None);
}
