//! Tests of the ZooKeeper client beyond the contract.

use crate::common::*;
use crate::contract::zookeeper_store::{ZooKeeperStore, servers};
use crate::contract::{Server, Store, leader_in};
use pgherd_dcs::DcsOptions;
use pgherd_dcs::zookeeper::{Acl, Credential};
use pgherd_testkit::postgres::TestDir;
use pgherd_testkit::proxy::Proxy;
use pgherd_testkit::zookeeper::{SASL_LOGIN, ZooKeeper};
use pgherd_types::{DcsError, DcsWrite, MemberDoc, RevisionGuard};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const NO_SYNC_KEY: RevisionGuard = RevisionGuard::At(None);

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_next_agent_resumes_the_session_only_with_the_state_directory() {
    let (store, directory) = (ZooKeeperStore::shared(), TestDir::new());
    let options = DcsOptions {
        state_dir: Some(directory.path().to_owned()),
        ..store.options("a", servers([store.port()]))
    };
    let first = options.open();
    let lease = lease_of(&first).await;
    first.acquire(lease, NO_SYNC_KEY, soon()).await.unwrap();
    drop(first);
    let file = std::fs::metadata(directory.path().join("zookeeper_sessions")).unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);

    let without_file = store.client("a").renew(lease, true, soon()).await;
    assert_eq!(without_file, Err(DcsError::LeaseExpired));
    let next = options.open();
    assert_eq!(
        next.renew(lease, true, soon()).await.unwrap().ttl_ms,
        TTL_MS
    );
    next.revoke(lease, soon()).await;
    assert_eq!(store.get("leader"), None);
    let closed = options.open().renew(lease, true, soon()).await;
    assert_eq!(closed, Err(DcsError::LeaseExpired));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn only_renewals_keep_a_session_alive_for_the_granted_timeout() {
    let store = ZooKeeperStore::on(ZooKeeper::start_with("maxSessionTimeout=6000"));
    let (a, b) = (store.client("a"), store.client("b"));
    let grant = a.grant(TTL, soon()).await.unwrap();
    assert_eq!((grant.ttl_ms, grant.requested_ttl_ms), (6000, Some(TTL_MS)));
    a.acquire(grant.lease, NO_SYNC_KEY, soon()).await.unwrap();
    let troubles = b.survey(false, soon()).await.unwrap().troubles;
    assert!(
        troubles[0].to_string().contains("session to 6 s"),
        "{troubles:?}"
    );

    let _watch = watching(&a).await;
    eventually(PATIENCE, "the session expires", async || {
        let doc = MemberDoc {
            state: boottime().as_millis().to_string(),
            ..MemberDoc::default()
        };
        let write = DcsWrite::Member(Box::new(doc));
        let _ = a.write(Some(grant.lease), write, soon()).await;
        reading(&a).await.cluster.leader.is_none().then_some(())
    })
    .await;
    assert!(boottime().since(grant.sent_at) >= Duration::from_secs(6));
    let renewed = a.renew(grant.lease, false, soon()).await;
    assert_eq!(renewed, Err(DcsError::LeaseExpired));
}

/// Only a resumption restarts the timer of the ensemble's leader before the response is sent.
#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_renewal_requires_a_new_connection() {
    let store = ZooKeeperStore::shared();
    let proxy = Proxy::start(store.port());
    let a = store.client_at("a", &[proxy.url()]);
    let lease = lease_of(&a).await;
    proxy.refuse_new();
    eventually(PATIENCE, "the listener is closed", async || {
        let connected = std::net::TcpStream::connect(("127.0.0.1", proxy.port()));
        connected.is_err().then_some(())
    })
    .await;
    let renewed = a.renew(lease, false, in_ms(500)).await;
    assert!(matches!(renewed, Err(DcsError::OutcomeUnknown(_))));
    proxy.heal();
    assert!(a.renew(lease, false, soon()).await.is_ok());
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_recreated_sync_key_with_the_same_version_fails_every_condition() {
    let store = ZooKeeperStore::shared();
    let (a, on_a) = leader_in(&store, "a").await;
    let write = async |write| a.write(Some(on_a), write, soon()).await.unwrap();
    write(sync("a", 0, None)).await;
    let (b, c) = (store.client("b"), store.client("c"));
    let (on_b, seen) = (
        lease_of(&b).await,
        reading(&b).await.cluster.sync.revision(),
    );
    reading(&c).await;
    write(DcsWrite::DropSync {
        seen: seen.unwrap(),
    })
    .await;
    write(sync("a", 1, None)).await;

    let DcsWrite::Sync(outdated) = sync("a", 0, seen) else {
        unreachable!()
    };
    let repeated = c.repeat_sync(outdated, soon()).await;
    assert_eq!(repeated, Err(DcsError::Conflict));
    a.release(on_a, None, soon()).await.unwrap();
    let acquired = b.acquire(on_b, RevisionGuard::At(seen), soon()).await;
    assert_eq!(acquired, Err(DcsError::Conflict));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_leader_node_that_another_product_recreated_is_not_ours() {
    let store = ZooKeeperStore::shared();
    let (a, lease) = leader_in(&store, "a").await;
    store.delete("leader");
    store.put("leader", "b");
    let written = a.write(Some(lease), sync("a", 0, None), soon()).await;
    assert_eq!(
        (written, store.get("sync")),
        (Err(DcsError::Conflict), None)
    );
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn credentials_give_access_to_nodes_with_an_acl() {
    for (scheme, secret, (acl_scheme, id)) in [
        ("digest", "bob:secret", ("auth", "")),
        ("sasl", SASL_LOGIN, ("sasl", "alice")),
    ] {
        let store = ZooKeeperStore::shared();
        let client = |secret: &str| {
            let mut server = servers([store.port()]);
            server.credentials = vec![Credential {
                scheme: scheme.to_owned(),
                secret: secret.to_owned(),
            }];
            server.acl = vec![Acl {
                scheme: acl_scheme.to_owned(),
                id: id.to_owned(),
                permissions: 31,
            }];
            store.options("a", server).open()
        };
        let a = client(secret);
        let lease = lease_of(&a).await;
        a.acquire(lease, NO_SYNC_KEY, soon()).await.unwrap();
        renewed(&a, lease, scheme).await;
        assert!(reading(&client(secret)).await.cluster.leader.is_some());
        let wrong = client(&format!("{secret}x"));
        for other in [&wrong, &store.client("b")] {
            let Err(DcsError::Denied(cause)) = other.read(soon()).await else {
                panic!("{scheme}: the read must be denied");
            };
            assert!(
                cause.to_string().contains("zookeeper.auth_data")
                    && !cause.to_string().contains(secret)
            );
        }
        assert_eq!(wrong.login_refused().is_some(), scheme == "sasl");
    }
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_value_above_the_limit_of_the_server_is_refused() {
    let store = ZooKeeperStore::shared();
    let text = format!("{{\"a\":\"{}\"}}", "x".repeat(1 << 20));
    let write = DcsWrite::ReplaceConfig { text, seen: None };
    let result = store.client("").write(None, write, soon()).await;
    assert!(matches!(result, Err(DcsError::Denied(cause)) if cause.to_string().contains("limit")));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_keys_of_an_adopted_lease_without_a_password_move_to_the_next_lease() {
    let store = ZooKeeperStore::shared();
    let (_predecessor, old) = leader_in(&store, "a").await;
    let unrelated = store.client("a");
    let lease = lease_of(&unrelated).await;
    let proven = unrelated.renew(lease, true, soon()).await;
    assert_eq!(proven, Err(DcsError::Conflict), "it has adopted nothing");

    let a = store.client("a");
    assert_eq!(
        a.renew(old, false, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    let new = lease_of(&a).await;
    renewed(&a, new, "the leader key has moved").await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn an_unreadable_node_fails_a_read_only_if_it_is_a_key() {
    for (name, is_key) in [("backup_lock", false), ("sync", true), ("members/x", true)] {
        let store = ZooKeeperStore::shared();
        store.put(name, "{}");
        store.deny(name);
        match store.client("a").read(soon()).await {
            Err(DcsError::Denied(cause)) => {
                assert!(is_key && cause.to_string().contains(name), "{cause}")
            }
            other => assert!(!is_key && other.is_ok(), "{name}: {other:?}"),
        }
    }
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_shortened_lease_is_reported_for_replacement_once_the_limit_is_raised() {
    let mut store = ZooKeeperStore::on(ZooKeeper::start_with("maxSessionTimeout=90000"));
    let (a, lease) = leader_in(&store, "a").await;
    let renew = async || {
        reading(&a).await;
        let grant = a.renew(lease, true, soon()).await.unwrap();
        (grant.ttl_ms, grant.requested_ttl_ms)
    };
    assert_eq!(renew().await, (90_000, None));
    store
        .exclusive_server()
        .configure("maxSessionTimeout=600000");
    store.restart();
    assert_eq!(renew().await, (90_000, Some(90_000)));
}
