//! A sequence of calls that must have the same results with every DCS and configuration.

use super::*;
use pgherd_types::{
    DcsError, DcsWrite, MemberDoc, RevisionGuard, Role, SyncNames, SyncWrite, Timeline,
};

/// Runs two members of one cluster, starting and ending with no keys.
pub async fn script(a: &Client, b: &Client) {
    let (on_a, on_b) = (
        a.grant(TTL, soon()).await.unwrap().lease,
        b.grant(TTL, soon()).await.unwrap().lease,
    );
    assert_eq!(
        a.renew(on_a, true, soon()).await.map(|grant| grant.ttl_ms),
        Err(DcsError::KeyMissing)
    );
    assert_eq!(
        a.renew(on_a, false, soon()).await.map(|grant| grant.ttl_ms),
        Ok(TTL_MS)
    );
    let mut watch = watching(b).await;

    a.acquire(on_a, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert_eq!(
        b.acquire(on_b, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        b.renew(on_b, true, soon()).await.map(drop),
        Err(DcsError::Conflict)
    );
    a.renew(on_a, true, soon()).await.unwrap();
    let since = watch.created_at();
    let next = tokio::time::timeout(PATIENCE, watch.next()).await;
    let event = next.expect("an event in time").unwrap();
    assert!(event.index > since);

    let doc = MemberDoc {
        state: "running".into(),
        role: Some(Role::Primary),
        ..MemberDoc::default()
    };
    a.write(Some(on_a), DcsWrite::Member(Box::new(doc.clone())), soon())
        .await
        .unwrap();
    a.write(Some(on_a), DcsWrite::Status(status(7)), soon())
        .await
        .unwrap();
    a.write(Some(on_a), DcsWrite::Config("{\"ttl\":30}".into()), soon())
        .await
        .unwrap();
    let reserve = DcsWrite::ReserveTimeline {
        timeline: Timeline(2),
        seen: None,
    };
    a.write(Some(on_a), reserve.clone(), soon()).await.unwrap();
    assert_eq!(
        b.write(Some(on_b), reserve, soon()).await,
        Err(DcsError::Conflict)
    );
    let sync = SyncWrite {
        leader: "a".into(),
        quorum: 0,
        standbys: SyncNames::default(),
        seen: None,
    };
    a.write(Some(on_a), DcsWrite::Sync(sync.clone()), soon())
        .await
        .unwrap();
    // Use a different value, because the same value could be mistaken for a duplicate request.
    let other = SyncWrite { quorum: 1, ..sync };
    assert_eq!(
        a.write(Some(on_a), DcsWrite::Sync(other), soon()).await,
        Err(DcsError::Conflict),
        "the key already exists"
    );

    let seen = reading(b).await.cluster;
    assert_eq!(seen, reading(b).await.cluster, "nothing changed");
    assert_eq!(
        (&seen.status, seen.timeline_reserved),
        (&status(7), Some(Timeline(2)))
    );
    assert_eq!(
        (&seen.members[&"a".into()].doc, seen.members.len()),
        (&doc, 1)
    );
    let judged_by = seen.sync.revision();
    assert!(judged_by.is_some());

    let moved = a.grant(TTL, soon()).await.unwrap().lease;
    a.move_keys(on_a, moved, true, soon()).await.unwrap();
    // The client does not retry a revocation, because the lease would expire anyway.
    eventually(PATIENCE, "the lease is gone", async || {
        a.revoke(on_a, soon()).await;
        let renewed = a.renew(on_a, true, soon()).await.map(drop);
        (renewed == Err(DcsError::LeaseExpired)).then_some(())
    })
    .await;
    a.renew(moved, true, soon()).await.unwrap();

    a.release(moved, Some(status(9)), soon()).await.unwrap();
    assert_eq!(
        b.acquire(on_b, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict),
        "the sync key has changed"
    );
    b.acquire(on_b, RevisionGuard::At(judged_by), soon())
        .await
        .unwrap();
    assert_eq!(
        a.write(Some(moved), DcsWrite::Status(status(1)), soon())
            .await,
        Err(DcsError::Conflict)
    );
    let seen = reading(b).await.cluster;
    assert_eq!(
        (seen.status, seen.leader.map(|key| key.lease)),
        (status(9), Some(Some(on_b)))
    );
    eventually(
        PATIENCE,
        "the member key is removed with its lease",
        async || {
            a.revoke(moved, soon()).await;
            reading(b).await.cluster.members.is_empty().then_some(())
        },
    )
    .await;

    b.remove_all(soon()).await.unwrap();
    assert_eq!(reading(b).await.changed_at, ChangeIndex::default());
}
