//! The conditions of the keys `initialize`, `timeline` and `config`.

use super::{Store, claim, end_lease, joined, leader_in};
use crate::common::*;
use pgherd_types::{DcsError, DcsWrite, Initialize, SystemId, Timeline};

pub async fn initialize_is_claimed_finished_dropped_and_adopted(store: &dyn Store) {
    let (a, on_a) = joined(store.client("a")).await;
    let (b, on_b) = joined(store.client("b")).await;
    let id = SystemId(7_123_456_789_012_345_678);
    let refused = Err(DcsError::Conflict);
    for write in [DcsWrite::FinishInitialize(id), DcsWrite::DropInitialize] {
        assert_eq!(
            a.write(Some(on_a), write, soon()).await,
            refused,
            "nothing was claimed"
        );
    }
    claim(store, &a, on_a).await;
    a.renew(on_a, false, soon()).await.unwrap();
    let owner = async |node: &Client| match node.read(soon()).await.unwrap().cluster.initialize {
        Some(Initialize::InProgress { lease: Some(lease) }) => lease,
        other => panic!("{other:?}"),
    };
    assert_eq!(owner(&a).await, on_a);
    if b.capabilities().native_leases {
        assert_eq!(owner(&b).await, on_a);
    } else {
        assert_ne!(owner(&b).await, on_b);
    }
    for write in [
        DcsWrite::ClaimInitialize,
        DcsWrite::FinishInitialize(id),
        DcsWrite::DropInitialize,
        DcsWrite::AdoptInitialize(id),
    ] {
        // If a duplicate of the claim was sent, the key could have been created by the first
        // attempt.
        let result = undelayed(HEDGE_DELAY, async || {
            b.write(Some(on_b), write.clone(), soon()).await
        });
        assert_eq!(result.await, refused, "the claim is a's");
    }
    a.write(Some(on_a), DcsWrite::DropInitialize, soon())
        .await
        .unwrap();
    claim(store, &b, on_b).await;
    b.write(Some(on_b), DcsWrite::FinishInitialize(id), soon())
        .await
        .unwrap();
    // Use a different ID, because the same ID could be mistaken for a duplicate request.
    let other = SystemId(id.0 + 1);
    for write in [
        DcsWrite::FinishInitialize(other),
        DcsWrite::DropInitialize,
        DcsWrite::ClaimInitialize,
    ] {
        assert_eq!(
            b.write(Some(on_b), write, soon()).await,
            refused,
            "it is finished"
        );
    }
    end_lease(store, &b, on_b).await;
    let cluster = a.read(soon()).await.unwrap().cluster;
    assert_eq!(
        (cluster.initialize, cluster.members.len()),
        (Some(Initialize::Done(id)), 1)
    );
    assert_eq!(
        a.write(None, DcsWrite::AdoptInitialize(other), soon())
            .await,
        refused
    );
    assert_eq!(
        store.get("initialize").unwrap(),
        id.to_string(),
        "a finished key is not attached to a lease"
    );
    store.delete("initialize");
    a.write(None, DcsWrite::AdoptInitialize(id), soon())
        .await
        .unwrap();
    assert_eq!(
        a.read(soon()).await.unwrap().cluster.initialize,
        Some(Initialize::Done(id))
    );
}

pub async fn a_timeline_is_reserved_once(store: &dyn Store) {
    let (a, lease) = leader_in(store, "a").await;
    let reserve = |timeline, seen: Option<u32>| {
        let write = DcsWrite::ReserveTimeline {
            timeline: Timeline(timeline),
            seen: seen.map(Timeline),
        };
        a.write(Some(lease), write, soon())
    };
    reserve(2, None).await.unwrap();
    assert_eq!(store.get("timeline").unwrap(), "2");
    assert_eq!(
        reserve(2, None).await,
        Err(DcsError::Conflict),
        "the number is taken, even by ourselves"
    );
    assert_eq!(reserve(4, Some(3)).await, Err(DcsError::Conflict));
    reserve(3, Some(2)).await.unwrap();
    store.put("timeline", "rubbish");
    reserve(4, None)
        .await
        .expect("an invalid value is treated as absent");
}

pub async fn config_is_repaired_but_never_overwritten(store: &dyn Store) {
    let (a, lease) = leader_in(store, "a").await;
    let write = |text: &str| a.write(Some(lease), DcsWrite::Config(text.into()), soon());
    write(r#"{"ttl":30}"#).await.unwrap();
    assert_eq!(write(r#"{"ttl":40}"#).await, Err(DcsError::Conflict));
    assert_eq!(store.get("config").unwrap(), r#"{"ttl":30}"#);
    store.put("config", "[1]");
    write(r#"{"ttl":50}"#).await.unwrap();
    assert_eq!(store.get("config").unwrap(), r#"{"ttl":50}"#);
    assert!(matches!(write("[]").await, Err(DcsError::Denied(_))));
}

pub async fn operator_writes_are_conditional_on_the_revision(store: &dyn Store) {
    let (a, lease) = leader_in(store, "a").await;
    a.write(Some(lease), DcsWrite::Config("{\"ttl\":30}".into()), soon())
        .await
        .unwrap();
    assert_eq!(
        a.write(Some(lease), DcsWrite::Config("{}".into()), soon())
            .await,
        Err(DcsError::Conflict)
    );
    let operator = store.client("");
    let seen = operator
        .read(soon())
        .await
        .unwrap()
        .cluster
        .config
        .unwrap()
        .mod_revision;
    // All characters that are special in forms and URLs.
    let text = "{\"a\":\"x&y=z+ %25 ä#?\"}".to_owned();
    operator
        .write(
            None,
            DcsWrite::ReplaceConfig {
                text: text.clone(),
                seen: Some(seen),
            },
            soon(),
        )
        .await
        .unwrap();
    assert_eq!(store.get("config"), Some(text.clone()));
    assert_eq!(
        operator
            .write(
                None,
                DcsWrite::ReplaceConfig {
                    text,
                    seen: Some(seen)
                },
                soon()
            )
            .await,
        Err(DcsError::Conflict),
        "it was changed since"
    );
    operator.remove_all(soon()).await.unwrap();
    operator
        .remove_all(soon())
        .await
        .expect("removal is idempotent");
    assert_eq!(
        a.renew(lease, true, soon()).await,
        Err(DcsError::KeyMissing)
    );
}
