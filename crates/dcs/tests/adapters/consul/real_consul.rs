//! Sessions that end early, ACLs and service registration, with a real Consul server.

use super::{open, server};
use crate::common::*;
use crate::contract::consul_store::ConsulStore;
use crate::contract::early_failover::{led_by_a, takeover};
use crate::contract::{Store, joined, leader_in};
use pgherd_dcs::Token;
use pgherd_dcs::consul::{ConsulServer, Service};
use pgherd_testkit::consul::Consul;
use pgherd_types::{DcsError, DcsWrite, MemberDoc, RevisionGuard, Role};
use serde_json::{Value, json};
use std::time::Duration;

const RULES: &str = r#"
    key_prefix "service/main" { policy = "write" }
    session_prefix "" { policy = "write" }
    service_prefix "main" { policy = "write" }"#;
const FREE: RevisionGuard = RevisionGuard::Unguarded;

fn end_leaders_session(consul: &Consul) {
    let key = consul.request("GET", "kv/service/main/leader", "").json();
    let session = key[0]["Session"].as_str().unwrap();
    consul.request("PUT", &format!("session/destroy/{session}"), "");
}

fn member(role: Role, state: &str) -> DcsWrite {
    DcsWrite::Member(Box::new(MemberDoc {
        conn_url: Some("postgres://127.0.0.1:5433/postgres".into()),
        api_url: Some(format!(
            "http://127.0.0.1:{}/patroni",
            pgherd_testkit::ports::lasting_port()
        )),
        state: state.into(),
        role: Some(role),
        ..MemberDoc::default()
    }))
}

fn with_service(consul: &Consul, token: &str) -> ConsulServer {
    ConsulServer {
        token: Some(Token::new(token).unwrap()),
        service: Some(Service {
            tags: vec!["z".into(), "eu".into()],
            check_interval: "24h".into(),
            check_tls_server_name: None,
        }),
        ..server(&consul.url())
    }
}

/// The ID, the tags and the health of each instance in the catalog.
async fn await_instances(consul: &Consul, expected: Value) {
    eventually(PATIENCE, &format!("the instances {expected}"), async || {
        let instances = consul.request("GET", "health/service/main", "").json();
        let describe = |it: &Value| {
            let passing = it["Checks"]
                .as_array()
                .unwrap()
                .iter()
                .all(|check| check["Status"] == "passing");
            json!([it["Service"]["ID"], it["Service"]["Tags"], passing])
        };
        let found: Value = instances.as_array().unwrap().iter().map(describe).collect();
        (found == expected).then_some(())
    })
    .await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn only_the_leader_gets_the_lock_back_after_its_session_has_ended_early() {
    let store = ConsulStore::start();
    let (a, on_a) = leader_in(&store, "a").await;
    let (b, on_b) = joined(store.client("b")).await;
    end_leaders_session(&store.0);
    assert_eq!(store.get("leader"), None);
    assert_eq!(reading(&b).await.cluster.leader.unwrap().lease, Some(on_a));
    assert_eq!(b.acquire(on_b, FREE, soon()).await, Err(DcsError::Conflict));
    assert_eq!(a.renew(on_a, true, soon()).await, Err(DcsError::KeyMissing));
    a.acquire(on_a, FREE, soon()).await.unwrap();
    renewed(&a, on_a, "the lease has a new session").await;
    assert_eq!(reading(&b).await.cluster.leader.unwrap().lease, Some(on_a));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_lock_is_free_one_ttl_after_the_last_heartbeat() {
    let store = ConsulStore::start();
    let (a, (b, on_b)) = (store.client("a"), joined(store.client("b")).await);
    let on_a = a
        .grant(Duration::from_secs(20), soon())
        .await
        .unwrap()
        .lease;
    a.acquire(on_a, FREE, soon()).await.unwrap();
    let grant = a.renew(on_a, true, soon()).await.unwrap();
    end_leaders_session(&store.0);
    let expiry = reading(&b).await.next_expiry.unwrap();
    assert!(expiry >= grant.sent_at + Duration::from_millis(grant.ttl_ms));
    eventually(PATIENCE * 2, "the lock is acquired", async || {
        b.acquire(on_b, FREE, soon()).await.ok()
    })
    .await;
    assert!(boottime() >= expiry);
    assert_eq!(
        a.renew(on_a, true, soon()).await,
        Err(DcsError::LeaseExpired)
    );
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_release_frees_the_lock_even_if_the_session_has_ended() {
    let store = ConsulStore::start();
    let (a, on_a) = leader_in(&store, "a").await;
    end_leaders_session(&store.0);
    assert_eq!(a.release(on_a, None, soon()).await, Err(DcsError::Conflict));
    leader_in(&store, "b").await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_voter_replaces_a_leader_whose_session_has_ended() {
    let store = ConsulStore::start();
    let (a, on_a) = led_by_a(&store).await;
    let (b, on_b) = joined(store.client("b")).await;
    end_leaders_session(&store.0);
    b.take_over(on_b, takeover(&reading(&b).await.cluster), soon())
        .await
        .unwrap();
    assert_eq!(a.renew(on_a, true, soon()).await, Err(DcsError::Conflict));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_next_agent_adopts_the_lease_with_or_without_its_session() {
    let store = ConsulStore::start();
    let (_, on_a) = leader_in(&store, "a").await;
    let (_, on_b) = joined(store.client("b")).await;
    assert_eq!(
        store
            .client("a")
            .renew(on_a, true, soon())
            .await
            .unwrap()
            .ttl_ms,
        TTL_MS
    );
    assert_eq!(
        store
            .client("b")
            .renew(on_b, false, soon())
            .await
            .unwrap()
            .ttl_ms,
        TTL_MS
    );
    end_leaders_session(&store.0);
    let a = store.client("a");
    assert_eq!(a.renew(on_a, true, soon()).await, Err(DcsError::KeyMissing));
    a.acquire(on_a, FREE, soon()).await.unwrap();
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn an_acquisition_that_writes_no_heartbeat_proves_no_later_renewal() {
    let store = ConsulStore::start();
    let (a, on_a) = leader_in(&store, "a").await;
    assert!(a.renewal_is_valid(on_a));
    let acquired_at = boottime();
    eventually(PATIENCE, "a later renewal", async || {
        (a.renew(on_a, false, soon()).await.unwrap().sent_at > acquired_at).then_some(())
    })
    .await;
    a.acquire(on_a, FREE, soon()).await.unwrap();
    assert!(!a.renewal_is_valid(on_a));
    renewed(&a, on_a, "a renewal with a heartbeat").await;
    assert!(a.renewal_is_valid(on_a));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_token_needs_the_documented_rules_and_can_be_reloaded() {
    let consul = Consul::start_with_acls();
    let blind = consul.token("sessions", r#"session_prefix "" { policy = "write" }"#);
    let options = with_service(&consul, &blind).shared();
    let a = open("a", options.clone());
    assert!(matches!(a.read(soon()).await, Err(DcsError::Denied(_))));
    options.store(with_service(&consul, &consul.token("pgherd", RULES)).into());
    script(&a, &open("b", options)).await;
    assert_eq!(a.survey(false, soon()).await.unwrap().members, 1);
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_service_follows_the_role() {
    let consul = Consul::start_with_acls();
    let options = with_service(&consul, &consul.token("pgherd", RULES));
    let shared = options.clone().shared();
    let a = open("a", shared.clone());
    let lease = lease_of(&a).await;
    let publish = async |role, state| {
        a.write(Some(lease), member(role, state), soon())
            .await
            .unwrap()
    };
    publish(Role::Replica, "running").await;
    await_instances(&consul, json!([["main/a", ["eu", "z", "replica"], false]])).await;
    publish(Role::Primary, "running").await;
    await_instances(
        &consul,
        json!([["main/a", ["eu", "z", "primary", "master"], true]]),
    )
    .await;
    publish(Role::Demoted, "stopped").await;
    await_instances(&consul, json!([])).await;
    publish(Role::StandbyLeader, "running").await;
    await_instances(
        &consul,
        json!([["main/a", ["eu", "z", "standby-leader"], true]]),
    )
    .await;
    shared.store(
        ConsulServer {
            service: None,
            ..options
        }
        .into(),
    );
    a.renew(lease, false, soon()).await.unwrap();
    await_instances(&consul, json!([])).await;
    assert_eq!(a.survey(false, soon()).await.unwrap().troubles, []);
}

/// A restarted server can deny that a session exists. The adapter then creates another, while the
/// first still locks the leader key.
#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_lease_continues_with_the_session_that_locks_its_leader_key() {
    let store = ConsulStore::start();
    let (a, lease) = leader_in(&store, "a").await;
    let created = store
        .0
        .request("PUT", "session/create", r#"{"TTL":"300s"}"#);
    let session = created.json()["ID"].as_str().unwrap().to_owned();
    store.0.request("DELETE", "kv/service/main/leader", "");
    let lock = format!("kv/service/main/leader?acquire={session}&flags={lease}");
    assert_eq!(store.0.request("PUT", &lock, "a").json(), true);
    renewed(&a, lease, "the leader key belongs to the lease").await;
}
