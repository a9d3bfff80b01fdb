//! Tests of the v3 client against real servers: compaction, quorum, and the read-back of each write
//! whose response was lost. `contract` covers the rest.

use crate::common::*;
use crate::contract::early_failover::{led_by_a, takeover};
use crate::contract::etcd_store::EtcdStore;
use pgherd_dcs::WatchEnded;
use pgherd_dcs::etcd::EtcdApi;
use pgherd_testkit::etcd::Etcd;
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{
    ChangeIndex, DcsError, DcsWrite, Initialize, RevisionGuard, SystemId, Timeline,
};

#[actix_rt::test]
async fn a_move_with_a_lost_response_is_read_back() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let a = node("a", &[proxy.url()]);
    let (old, new) = (lease_of(&a).await, lease_of(&a).await);
    a.acquire(old, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    proxy.cut_one_reply(1);
    assert_eq!(a.move_keys(old, new, true, soon()).await, Ok(()));
    assert!(proxy.has_healed());
    assert!(a.renew(new, true, soon()).await.is_ok());
    proxy.stall_replies();
    let unknown = a.move_keys(new, old, true, in_ms(1500)).await;
    assert!(
        matches!(unknown, Err(DcsError::OutcomeUnknown(_))),
        "{unknown:?}"
    );
    proxy.heal();
    assert_eq!(
        a.move_keys(new, old, true, soon()).await,
        Ok(()),
        "whether or not the first request was applied"
    );
    assert!(a.renew(old, true, soon()).await.is_ok());
}

#[actix_rt::test]
async fn a_watch_sees_changes_of_the_prefix_only() {
    let etcd = Etcd::start();
    let a = node("a", &[etcd.url()]);
    let mut watch = watching(&a).await;
    etcd.put("/service/other/leader", "x");
    etcd.put(&key("leader"), "x");
    let event = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(event.index, a.read(soon()).await.unwrap().cluster.index);
    etcd.put(&key("status"), &"x".repeat(300_000)[..100_000]);
    let event = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(event.index, a.read(soon()).await.unwrap().cluster.index);
}

#[actix_rt::test]
async fn a_watch_from_a_compacted_revision_ends_and_a_new_one_works() {
    let etcd = Etcd::start();
    let a = node("a", &[etcd.url()]);
    for n in 0..5 {
        etcd.put(&key("leader"), &n.to_string());
    }
    let revision = a.read(soon()).await.unwrap().cluster.index;
    etcd.ctl(&["compact", &revision.to_string()]);
    assert_eq!(
        watch_refused(&a, Some(ChangeIndex(1))).await,
        WatchEnded::Compacted { oldest: revision }
    );
    let mut watch = a.watch(Some(revision), soon()).await.unwrap();
    etcd.put(&key("leader"), "x");
    assert_eq!(
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .unwrap()
            .index,
        ChangeIndex(revision.0 + 1)
    );
}

#[actix_rt::test]
async fn an_open_watch_survives_a_compaction() {
    let etcd = Etcd::start();
    let a = node("a", &[etcd.url()]);
    let mut watch = watching(&a).await;
    for n in 0..3 {
        etcd.put(&key("leader"), &n.to_string());
    }
    let revision = a.read(soon()).await.unwrap().cluster.index;
    etcd.ctl(&["compact", &revision.to_string()]);
    etcd.put(&key("leader"), "x");
    let mut seen = ChangeIndex(0);
    while seen <= revision {
        seen = tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .unwrap()
            .index;
    }
}

#[actix_rt::test]
async fn a_decreased_revision_is_detected() {
    let etcd = Etcd::start();
    let ended = watch_refused(&node("a", &[etcd.url()]), Some(ChangeIndex(1000))).await;
    assert!(
        matches!(ended, WatchEnded::WentBack { index } if index.0 < 1000),
        "{ended:?}"
    );
}

#[actix_rt::test]
async fn writes_with_lost_responses_are_read_back() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let a = node("a", &[proxy.url()]);
    let lease = lease_of(&a).await;
    // A condition that fails because of our own first attempt is not a conflict. Each write loses
    // the response to its transaction, after the given number of preceding reads.
    proxy.cut_one_reply(0);
    assert_eq!(
        a.acquire(lease, RevisionGuard::At(None), soon()).await,
        Ok(())
    );
    assert!(proxy.has_healed());
    let id = SystemId(7_123_456_789_012_345_678);
    let timeline = Timeline(2);
    for (write, reads) in [
        (DcsWrite::ClaimInitialize, 0),
        (DcsWrite::DropInitialize, 1),
        (DcsWrite::ClaimInitialize, 0),
        (DcsWrite::FinishInitialize(id), 0),
        (
            DcsWrite::ReserveTimeline {
                timeline,
                seen: None,
            },
            1,
        ),
        (DcsWrite::Config("{}".into()), 1),
        (DcsWrite::Status(status(3)), 0),
        (DcsWrite::History(rows()), 0),
        (DcsWrite::Member(Box::default()), 0),
    ] {
        proxy.cut_one_reply(reads);
        assert_eq!(
            a.write(Some(lease), write.clone(), soon()).await,
            Ok(()),
            "{write:?}"
        );
        assert!(proxy.has_healed(), "{write:?}");
    }
    proxy.cut_one_reply(0);
    assert!(a.renew(lease, true, soon()).await.is_ok());
    proxy.cut_one_reply(1);
    assert_eq!(a.release(lease, Some(status(4)), soon()).await, Ok(()));
    assert!(proxy.has_healed());
    let cluster = a.read(soon()).await.unwrap().cluster;
    assert_eq!((cluster.leader, cluster.status), (None, status(4)));
    assert_eq!(
        (cluster.initialize, cluster.timeline_reserved),
        (Some(Initialize::Done(id)), Some(timeline))
    );
}

#[actix_rt::test]
async fn a_member_without_a_majority_proves_nothing() {
    let etcds = Etcd::start_cluster(3);
    let (a, lease) = leader("a", &etcds[0]).await;
    assert!(a.renew(lease, true, soon()).await.is_ok());
    etcds[1].freeze();
    etcds[2].freeze();
    // A transaction that only compares is served from local state, so it proves nothing.
    let compare_only = r#"{"compare":[{"target":"CREATE","key":"YWJz","create_revision":"0"}]}"#;
    let (status, body) = etcds[0].call("/v3/kv/txn", compare_only).unwrap();
    assert!(status == 200 && body.contains("succeeded"), "{body}");
    let refused = a.renew(lease, true, in_ms(2000)).await;
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(_))),
        "{refused:?}"
    );
    assert!(a.read(in_ms(500)).await.is_err());
    etcds[1].thaw();
    assert!(a.renew(lease, true, soon()).await.is_ok());
}

#[actix_rt::test]
async fn removing_a_cluster_removes_all_of_it_and_nothing_else() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let (a, lease) = leader("a", &etcd).await;
    a.write(Some(lease), DcsWrite::Member(Box::default()), soon())
        .await
        .unwrap();
    etcd.put(&key("config"), "{}");
    etcd.put(&key("members/x/y"), "a leftover");
    let others = [
        "/service/main2/config",
        "/service/mai",
        "/service/main",
        "/service/main0",
    ];
    others.iter().for_each(|key| etcd.put(key, "x"));
    // The response to the first request is lost, but the keys are removed.
    let operator = node("", &[proxy.url()]);
    proxy.cut_one_reply(0);
    operator.remove_all(soon()).await.unwrap();
    assert!(proxy.has_healed());
    assert_eq!(
        etcd.ctl(&["get", "--prefix", "--keys-only", "/service/main/"]),
        ""
    );
    assert!(others.iter().all(|key| etcd.get(key).is_some()));
    operator
        .remove_all(soon())
        .await
        .expect("removal is idempotent");
    drop(etcd);
    assert!(matches!(
        operator.remove_all(in_ms(500)).await,
        Err(DcsError::OutcomeUnknown(_))
    ));
}

#[actix_rt::test]
async fn a_takeover_with_a_lost_response_is_read_back() {
    let store = EtcdStore::start(EtcdApi::V3);
    led_by_a(&store).await;
    let proxy = Proxy::start(store.etcd.port());
    let b = node("b", &[proxy.url()]);
    let (on_b, before) = (lease_of(&b).await, reading(&b).await.cluster);
    proxy.cut_one_reply(0);
    let revision = b.take_over(on_b, takeover(&before), soon()).await;
    assert!(proxy.has_healed());
    assert_eq!(revision.ok(), reading(&b).await.cluster.sync.revision());
}
