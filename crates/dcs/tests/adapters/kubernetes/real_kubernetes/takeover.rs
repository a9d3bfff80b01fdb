//! The state between the two writes of a takeover, and the Pod of the former leader.

use super::{await_label, member};
use crate::common::*;
use crate::contract::early_failover::{led_by_a, takeover};
use crate::contract::kubernetes_store::{CONFIG_MAPS, ENDPOINTS, KubernetesStore};
use crate::contract::{Store, joined};
use pgherd_types::{DcsError, DcsWrite, LeaseId, RevisionGuard, Role};
use serde_json::json;

const REFUSED: Result<(), DcsError> = Err(DcsError::Conflict);

/// The API server rejects the second write, because Endpoints must not have a loopback address.
async fn interrupted_takeover(store: &KubernetesStore) -> (Client, LeaseId) {
    let b = store.client("b");
    let status = json!({"status": {"podIP": "127.0.0.1", "podIPs": [{"ip": "127.0.0.1"}]}});
    store
        .api
        .call("PATCH", &store.path("pods/b/status"), &status);
    let (b, on_b) = joined(b).await;
    let request = takeover(&reading(&b).await.cluster);
    let result = b.take_over(on_b, request, soon()).await;
    assert!(
        matches!(result, Err(DcsError::OutcomeUnknown(_))),
        "{result:?}"
    );
    assert_eq!(store.get("leader").as_deref(), Some("a"));
    // A new client also restores the Pod's address.
    (store.client("b"), on_b)
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_first_write_deposes_the_leader_and_a_renewal_completes_the_takeover() {
    let store = KubernetesStore::shared(ENDPOINTS);
    let (a, on_a) = led_by_a(&store).await;
    await_label(&store, "a", "role", Some("primary")).await;
    let (b, on_b) = interrupted_takeover(&store).await;
    let (c, on_c) = joined(store.client("c")).await;
    renewed(&a, on_a, "the cache of a lacks the takeover").await;
    let cluster = reading(&c).await.cluster;
    let leader = cluster.leader.clone().unwrap();
    assert_eq!((leader.name.as_str(), leader.lease), ("b", Some(on_b)));
    let alone = sync("a", 0, cluster.sync.revision());
    assert_eq!(a.write(Some(on_a), alone, soon()).await, REFUSED);
    assert_eq!(a.release(on_a, None, soon()).await, REFUSED);
    assert_eq!(b.release(on_b, None, soon()).await, REFUSED);
    assert_eq!(
        b.write(Some(on_b), DcsWrite::Status(status(7)), soon())
            .await,
        REFUSED
    );
    assert_eq!(
        c.take_over(on_c, takeover(&cluster), soon())
            .await
            .map(drop),
        REFUSED
    );
    assert_eq!(
        c.acquire(on_c, RevisionGuard::Unguarded, soon()).await,
        REFUSED
    );

    renewed(&b, on_b, "the takeover is completed").await;
    let endpoints = store.read("endpoints/main");
    assert_eq!(endpoints["subsets"][0]["addresses"][0]["hostname"], "b");
    await_label(&store, "b", "role", Some("primary")).await;
    await_label(&store, "a", "role", None).await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn after_a_change_of_config_the_lock_expires_with_the_former_lease() {
    let store = KubernetesStore::shared(ENDPOINTS);
    let (a, on_a) = led_by_a(&store).await;
    let (b, on_b) = interrupted_takeover(&store).await;
    reading(&b).await;
    store.put("config", r#"{"pause":true}"#);
    assert_eq!(b.renew(on_b, true, soon()).await.map(drop), REFUSED);
    b.revoke(on_b, soon()).await;
    assert_eq!(store.get("leader").as_deref(), Some("a"));
    assert_eq!(reading(&a).await.cluster.leader.unwrap().name.as_str(), "b");
    assert_eq!(a.renew(on_a, true, soon()).await.map(drop), REFUSED);

    store.annotate(&store.object_of("leader"), json!({"ttl": "1"}));
    let (c, on_c) = joined(store.client("c")).await;
    let cluster = eventually(PATIENCE, "the lock expires", async || {
        Some(reading(&c).await.cluster).filter(|it| it.leader.is_none())
    })
    .await;
    let guard = RevisionGuard::At(cluster.sync.revision());
    c.acquire(on_c, guard, soon()).await.unwrap();
    assert_eq!(reading(&a).await.cluster.leader.unwrap().lease, Some(on_c));
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn votes_for_another_tools_write_of_sync_must_be_repeated() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    led_by_a(&store).await;
    store.put("sync", r#"{"leader":"a","sync_standby":"b"}"#);
    let (b, on_b) = joined(store.client("b")).await;
    for expected in [REFUSED, Ok(())] {
        let request = takeover(&reading(&b).await.cluster);
        assert_eq!(b.take_over(on_b, request, soon()).await.map(drop), expected);
    }
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_deposed_leader_with_a_stale_cache_does_not_restore_its_label() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, on_a) = led_by_a(&store).await;
    await_label(&store, "a", "role", Some("primary")).await;
    let (b, on_b) = joined(store.client("b")).await;
    let request = takeover(&reading(&b).await.cluster);
    b.take_over(on_b, request, soon()).await.unwrap();
    await_label(&store, "a", "role", None).await;
    let running = member(Role::Replica, "running", 2);
    a.write(Some(on_a), running, soon()).await.unwrap();
    let label = eventually(PATIENCE, "a labels its Pod", async || {
        let labels = store.read("pods/a")["metadata"]["labels"].take();
        labels["role"].as_str().map(str::to_owned)
    })
    .await;
    assert_eq!(label, "replica");
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn only_the_leaders_member_key_outlives_its_pod_and_only_until_an_election() {
    for takes_over in [true, false] {
        let store = KubernetesStore::shared(CONFIG_MAPS);
        let (a, on_a) = led_by_a(&store).await;
        let (b, on_b) = joined(store.client("b")).await;
        let (c, on_c) = joined(store.client("c")).await;
        for (client, lease, role) in [(&a, on_a, Role::Primary), (&c, on_c, Role::Replica)] {
            let write = member(role, "running", 1);
            client.write(Some(lease), write, soon()).await.unwrap();
        }
        let listed = async || {
            let members = reading(&b).await.cluster.members;
            ["a", "c"].map(|name| members.contains_key(&name.into()))
        };
        assert_eq!(listed().await, [true, true]);
        for pod in ["pods/a", "pods/c"] {
            let force = json!({"gracePeriodSeconds": 0});
            store.api.call("DELETE", &store.path(pod), &force);
        }
        assert_eq!(listed().await, [true, false]);
        if takes_over {
            let request = takeover(&reading(&b).await.cluster);
            b.take_over(on_b, request, soon()).await.unwrap();
        } else {
            a.release(on_a, None, soon()).await.unwrap();
        }
        assert_eq!(listed().await, [takes_over, false]);
    }
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_new_pod_with_the_leaders_name_is_listed_once_the_lock_has_changed_hands() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, on_a) = led_by_a(&store).await;
    let (b, on_b) = joined(store.client("b")).await;
    let running = member(Role::Primary, "running", 1);
    a.write(Some(on_a), running, soon()).await.unwrap();
    let listed = async || reading(&b).await.cluster.members[&"a".into()].lease;
    assert_eq!(listed().await, Some(on_a));
    let force = json!({"gracePeriodSeconds": 0});
    store.api.call("DELETE", &store.path("pods/a"), &force);
    let (new, on_new) = joined(store.client("a")).await;
    let stopped = member(Role::Replica, "stopped", 1);
    new.write(Some(on_new), stopped, soon()).await.unwrap();
    assert_eq!(listed().await, Some(on_a));
    let request = takeover(&reading(&b).await.cluster);
    b.take_over(on_b, request, soon()).await.unwrap();
    assert_eq!(listed().await, Some(on_new));
}
