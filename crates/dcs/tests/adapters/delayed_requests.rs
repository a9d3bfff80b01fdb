//! A duplicate of a request can reach etcd long after the original has succeeded.

use crate::common::*;
use pgherd_testkit::etcd::Etcd;
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{DcsWrite, Lsn, RevisionGuard};

#[actix_rt::test]
async fn a_delayed_release_does_not_delete_a_lock_reacquired_on_the_same_lease() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let a = node("a", &[proxy.url()]);
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    a.release(lease, None, soon()).await.unwrap();
    let is_release = |chunk: &String| chunk.contains("request_delete_range");
    let request = proxy.recently_sent().into_iter().rfind(is_release).unwrap();
    let body = &request[request.find('{').unwrap()..];
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();

    let (status, response) = etcd.call("/v3/kv/txn", body).unwrap();

    assert_eq!(status, 200, "{response}");
    assert_eq!(etcd.get(&key("leader")).as_deref(), Some("a"));
}

#[actix_rt::test]
async fn a_delayed_write_of_the_leader_does_not_overwrite_a_later_one() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let a = node("a", &[proxy.url()]);
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    let write = |position| a.write(Some(lease), DcsWrite::LegacyOptime(Lsn(position)), soon());
    write(1).await.unwrap();
    let is_put = |chunk: &String| chunk.contains("request_put");
    let request = proxy.recently_sent().into_iter().rfind(is_put).unwrap();
    let body = &request[request.find('{').unwrap()..];
    write(2).await.unwrap();

    let (status, response) = etcd.call("/v3/kv/txn", body).unwrap();

    assert_eq!(status, 200, "{response}");
    assert_eq!(etcd.get(&key("optime/leader")).as_deref(), Some("2"));
}
