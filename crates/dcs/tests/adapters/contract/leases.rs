//! Leases, and the keys that are attached to them.

use super::{Store, claim, end_lease, leader_in};
use crate::common::*;
use pgherd_types::{DcsError, DcsWrite, LeaseId, MemberDoc, RevisionGuard, Role};
use std::time::Duration;

const GONE: LeaseId = LeaseId::new(777);

pub async fn another_member_reads_a_lower_bound_of_the_leaders_lease(store: &dyn Store) {
    let before = boottime();
    let (a, lease) = leader_in(store, "a").await;
    let b = store.client("b");
    let remaining = b
        .leader_lease_remaining(lease, soon())
        .await
        .unwrap()
        .unwrap();
    let at_least = TTL.saturating_sub(boottime().since(before));
    if b.capabilities().native_leases {
        let rounded_down = at_least.saturating_sub(Duration::from_secs(1));
        let is_unchanged = store.times_leases_locally() && remaining == TTL;
        assert!(
            (rounded_down..TTL).contains(&remaining) || is_unchanged,
            "{remaining:?}"
        );
        a.revoke(lease, soon()).await;
    } else {
        // The key lives longer than the lease that the leader relies on.
        assert!((at_least..=TTL).contains(&remaining), "{remaining:?}");
        a.release(lease, None, soon()).await.unwrap();
    }
    assert_eq!(b.leader_lease_remaining(lease, soon()).await, Ok(None));
}

pub async fn a_lease_is_renewed_and_its_loss_is_detected(store: &dyn Store) {
    let a = store.client("a");
    let before = boottime();
    let grant = a.grant(TTL, soon()).await.unwrap();
    assert!(grant.sent_at >= before && grant.sent_at <= boottime());
    assert_eq!(grant.ttl_ms, TTL_MS);
    let renewed = a.renew(grant.lease, false, soon()).await.unwrap();
    assert_eq!((renewed.lease, renewed.ttl_ms), (grant.lease, TTL_MS));
    assert!(renewed.sent_at >= grant.sent_at);
    end_lease(store, &a, grant.lease).await;
    assert_eq!(
        a.renew(grant.lease, false, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.renew(grant.lease, true, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.acquire(grant.lease, RevisionGuard::At(None), soon())
            .await,
        Err(DcsError::LeaseExpired)
    );
}

pub async fn the_granted_ttl_overrides_the_requested_ttl(store: &dyn Store) {
    let grant = store
        .client("a")
        .grant(Duration::from_millis(300), soon())
        .await
        .unwrap();
    assert!(grant.ttl_ms >= 1000, "{grant:?}");
}

pub async fn a_member_key_is_attached_to_its_lease(store: &dyn Store) {
    let a = store.client("a");
    let lease = lease_of(&a).await;
    let doc = MemberDoc {
        state: "running".into(),
        role: Some(Role::Replica),
        ..MemberDoc::default()
    };
    let write = DcsWrite::Member(Box::new(doc.clone()));
    a.write(Some(lease), write.clone(), soon()).await.unwrap();
    let member = a.read(soon()).await.unwrap().cluster.members[&"a".into()].clone();
    assert_eq!((member.doc, member.lease), (doc, Some(lease)));
    assert_eq!(
        a.write(Some(GONE), write, soon()).await,
        Err(DcsError::LeaseExpired)
    );
}

pub async fn a_bootstrap_claim_expires_with_its_lease(store: &dyn Store) {
    let a = store.client("a");
    let lease = lease_of(&a).await;
    claim(store, &a, lease).await;
    end_lease(store, &a, lease).await;
    assert_eq!(a.read(soon()).await.unwrap().cluster.initialize, None);
}

pub async fn both_keys_move_to_another_lease(store: &dyn Store) {
    let (a, old) = leader_in(store, "a").await;
    a.write(Some(old), DcsWrite::Member(Box::default()), soon())
        .await
        .unwrap();
    let before = a.read(soon()).await.unwrap().cluster;
    let new = a.grant(Duration::from_secs(90), soon()).await.unwrap();
    assert_eq!((new.ttl_ms, new.requested_ttl_ms), (90_000, Some(90_000)));
    a.move_keys(old, new.lease, true, soon()).await.unwrap();
    let after = a.read(soon()).await.unwrap().cluster;
    let on = |cluster: &pgherd_types::Cluster| {
        (
            cluster.leader.as_ref().unwrap().lease.unwrap(),
            cluster.members[&"a".into()].lease.unwrap(),
        )
    };
    assert_eq!(
        (on(&before), on(&after)),
        ((old, old), (new.lease, new.lease))
    );
    assert_eq!(
        after.members[&"a".into()].doc,
        before.members[&"a".into()].doc
    );
    assert_eq!(store.get("leader").unwrap(), "a");
    a.revoke(old, soon()).await;
    assert_eq!(
        a.renew(old, false, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.renew(new.lease, true, soon()).await.unwrap().ttl_ms,
        90_000
    );
    assert_eq!(
        a.move_keys(old, new.lease, true, soon()).await,
        Ok(()),
        "moving is idempotent"
    );
    assert_eq!(
        a.move_keys(new.lease, GONE, true, soon()).await,
        Err(DcsError::LeaseExpired)
    );
}

pub async fn a_key_that_is_not_ours_does_not_move(store: &dyn Store) {
    let (b, on_b) = leader_in(store, "b").await;
    let a = store.client("a");
    let (old, new) = (lease_of(&a).await, lease_of(&a).await);
    a.write(Some(old), DcsWrite::Member(Box::default()), soon())
        .await
        .unwrap();
    assert_eq!(
        a.move_keys(old, new, true, soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.read(soon()).await.unwrap().cluster.members[&"a".into()].lease,
        Some(old),
        "neither key moves"
    );
    a.move_keys(old, new, false, soon()).await.unwrap();
    assert_eq!(
        a.read(soon()).await.unwrap().cluster.members[&"a".into()].lease,
        Some(new)
    );
    assert!(b.renew(on_b, true, soon()).await.is_ok());
    store.delete("leader");
    assert_eq!(
        a.move_keys(new, old, true, soon()).await,
        Err(DcsError::KeyMissing)
    );
}
