//! Expiry, foreign writes, labels and Endpoints, with a real API server.

mod takeover;

use crate::common::*;
use crate::contract::kubernetes_store::{CONFIG_MAPS, ENDPOINTS, KubernetesStore};
use crate::contract::{Server, Store, joined, leader_in};
use pgherd_dcs::kubernetes::{ApiServer, Credentials};
use pgherd_types::{DcsError, DcsWrite, Initialize, Lsn, MemberDoc, RevisionGuard, Role};
use serde_json::{Value, json};
use std::time::Duration;

const FREE: RevisionGuard = RevisionGuard::At(None);

fn member(role: Role, state: &str, position: u64) -> DcsWrite {
    DcsWrite::Member(Box::new(MemberDoc {
        state: state.into(),
        role: Some(role),
        xlog_location: Some(Lsn(position)),
        ..MemberDoc::default()
    }))
}

async fn await_label(store: &KubernetesStore, pod: &str, label: &str, value: Option<&str>) {
    eventually(
        PATIENCE,
        &format!("{label}={value:?} on {pod}"),
        async || {
            let pod = store.read(&format!("pods/{pod}"));
            (pod["metadata"]["labels"][label].as_str() == value).then_some(())
        },
    )
    .await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_lock_the_claim_and_the_label_of_a_dead_member_expire() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, ttl) = (store.client("a"), Duration::from_secs(10));
    let (b, on_b) = joined(store.client("b")).await;
    let on_a = a.grant(ttl, soon()).await.unwrap().lease;
    a.acquire(on_a, FREE, soon()).await.unwrap();
    for write in [
        member(Role::Primary, "running", 1),
        DcsWrite::ClaimInitialize,
    ] {
        a.write(Some(on_a), write, soon()).await.unwrap();
    }
    await_label(&store, "a", "role", Some("primary")).await;
    reading(&b).await;
    let proof = a.renew(on_a, true, soon()).await.unwrap();
    eventually(PATIENCE, "the lock is acquired", async || {
        store.annotate(
            &store.object_of("leader"),
            json!({"at": boottime().as_millis().to_string()}),
        );
        reading(&b).await;
        b.acquire(on_b, FREE, soon()).await.ok()
    })
    .await;
    assert!(boottime() >= proof.sent_at + ttl);
    await_label(&store, "a", "role", None).await;
    await_label(&store, "b", "role", Some("primary")).await;
    eventually(PATIENCE, "the other keys expire", async || {
        let cluster = reading(&b).await.cluster;
        (cluster.initialize.is_none() && cluster.members.len() == 1).then_some(())
    })
    .await;
    let claim = DcsWrite::ClaimInitialize;
    b.write(Some(on_b), claim, soon()).await.unwrap();
    assert_eq!(a.renew(on_a, true, soon()).await, Err(DcsError::Conflict));
    let lease = Some(on_b);
    let initialize = reading(&a).await.cluster.initialize;
    assert_eq!(initialize, Some(Initialize::InProgress { lease }));
    let lock = store.read(&store.object_of("leader"));
    assert_eq!(lock["metadata"]["annotations"]["transitions"], "1");
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_write_of_the_failsafe_list_restarts_the_timer_of_the_lock() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, on_a) = joined(store.client("a")).await;
    a.acquire(on_a, FREE, soon()).await.unwrap();
    let renew_time =
        || store.read(&store.object_of("leader"))["metadata"]["annotations"]["renewTime"].clone();
    let before = renew_time();
    a.write(Some(on_a), DcsWrite::Failsafe([].into()), soon())
        .await
        .unwrap();
    assert_ne!(renew_time(), before);
    renewed(&a, on_a, "the lock is still held").await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn an_expired_lock_can_be_renewed_until_another_member_takes_it() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, command) = (store.client("a"), || store.client(""));
    let on_a = a.grant(Duration::from_secs(1), soon()).await.unwrap().lease;
    a.acquire(on_a, FREE, soon()).await.unwrap();
    eventually(PATIENCE, "a new command sees no leader", async || {
        let cluster = reading(&command()).await.cluster;
        cluster.leader.is_none().then_some(())
    })
    .await;
    renewed(&a, on_a, "the record still names a").await;
    renewed(&store.client("a"), on_a, "the next agent adopts it").await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn annotations_of_an_operator_fail_no_write() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    store.put("config", "{}");
    let (a, lease) = leader_in(&store, "a").await;
    let write = async |write| a.write(Some(lease), write, soon()).await.unwrap();
    write(sync("a", 0, None)).await;
    let before = reading(&a).await.cluster;
    for key in ["leader", "config", "sync"] {
        store.annotate(&store.object_of(key), json!({"owner": "operator"}));
    }
    renewed(&a, lease, "the record is unchanged").await;
    let (text, seen) = (
        r#"{"ttl":40}"#.to_owned(),
        before.config.map(|it| it.mod_revision),
    );
    write(DcsWrite::ReplaceConfig { text, seen }).await;
    write(sync("a", 1, before.sync.revision())).await;
    tokio::join!(
        write(DcsWrite::Status(status(7))),
        renewed(&a, lease, "a concurrent write is no conflict")
    );
    assert!(reading(&store.client("b")).await.cluster.status_is_leaders);
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn an_acquisition_defeats_delayed_writes_of_sync() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, on_a) = leader_in(&store, "a").await;
    let late_create = json!({"metadata": {"name": "main-sync"}});
    let created = store
        .api
        .request("POST", &store.path(CONFIG_MAPS), &late_create);
    assert_eq!((created.status, store.get("sync")), (409, None));
    let object = store.object_of("sync");
    let version = store.read(&object)["metadata"]["resourceVersion"].take();
    a.release(on_a, None, soon()).await.unwrap();
    leader_in(&store, "b").await;
    let late = json!({"metadata": {"resourceVersion": version, "annotations": {"leader": "a"}}});
    assert_eq!(
        store
            .api
            .request("PATCH", &store.path(&object), &late)
            .status,
        409
    );
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn the_next_agent_releases_a_pending_lock() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (_, lease) = leader_in(&store, "a").await;
    let own = json!({"id": format!("{lease:x}"), "leader": "a", "renewTime": "t", "pending": true});
    let pending = json!({"renewTime": "t", "pgherdLease": own.to_string()});
    store.annotate(&store.object_of("leader"), pending);
    let a = store.client("a");
    let write = a.write(Some(lease), sync("a", 0, None), soon());
    assert_eq!(write.await, Err(DcsError::Conflict));
    assert_eq!(
        a.renew(lease, true, soon()).await,
        Err(DcsError::KeyMissing)
    );
    assert_eq!(store.get("leader"), None);
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn endpoints_and_labels_follow_the_lock() {
    let store = KubernetesStore::shared(ENDPOINTS);
    let (a, lease) = joined(store.client("a")).await;
    let write = async |write| a.write(Some(lease), write, soon()).await.unwrap();
    write(member(Role::Uninitialized, "creating replica", 0)).await;
    await_label(&store, "a", "bootstrapping", Some("yes")).await;
    write(member(Role::Replica, "running", 1)).await;
    await_label(&store, "a", "bootstrapping", None).await;
    await_label(&store, "a", "role", Some("replica")).await;
    let status = store.get("members/a").unwrap();
    assert!(status.starts_with(r#"{"state":"running","role":"replica","#));

    a.acquire(lease, FREE, soon()).await.unwrap();
    await_label(&store, "a", "role", Some("primary")).await;
    let uid = store.read("pods/a")["metadata"]["uid"].take();
    let pod = json!({"kind": "Pod", "namespace": store.namespace, "name": "a", "uid": uid});
    let subsets = json!([{
        "addresses": [{"ip": "192.0.2.1", "hostname": "a", "nodeName": "node1", "targetRef": pod}],
        "ports": [{"name": "postgresql", "port": 5432, "protocol": "TCP"}],
    }]);
    assert_eq!(store.read("endpoints/main")["subsets"], subsets);
    let sync = store.read("endpoints/main-sync")["metadata"]["uid"].clone();
    for (name, owner) in [("config", Value::Null), ("sync", sync)] {
        let service = eventually(PATIENCE, "a headless Service", async || {
            Some(store.read(&format!("services/main-{name}")))
                .filter(|it| it["spec"]["clusterIP"] == "None")
        })
        .await;
        assert_eq!(service["metadata"]["ownerReferences"][0]["uid"], owner);
    }
    a.release(lease, None, soon()).await.unwrap();
    assert_eq!(store.read("endpoints/main")["subsets"], Value::Null);
    await_label(&store, "a", "role", Some("replica")).await;

    a.acquire(lease, FREE, soon()).await.unwrap();
    await_label(&store, "a", "role", Some("primary")).await;
    store.put("leader", "patroni");
    reading(&a).await;
    await_label(&store, "a", "role", Some("replica")).await;
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_watch_reports_no_renewal_and_lets_positions_wait() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let (a, lease) = leader_in(&store, "a").await;
    let write = async |write| a.write(Some(lease), write, soon()).await.unwrap();
    write(member(Role::Primary, "running", 1)).await;
    let mut watch = watching(&store.client("b")).await;
    for (state, can_wait) in [("running", true), ("stopping", false)] {
        renewed(&a, lease, "a holds the lock").await;
        write(member(Role::Primary, state, 2)).await;
        let event = tokio::time::timeout(PATIENCE, watch.next()).await;
        assert_eq!(event.unwrap().unwrap().can_wait, can_wait);
    }
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn a_rejected_token_is_read_again() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let file = store.api.file(&store.namespace);
    std::fs::write(&file, "expired").unwrap();
    let server = ApiServer {
        credentials: Credentials::TokenFile(file.clone()),
        ..store.server(&store.url())
    };
    let a = store.client_of("a", server);
    assert!(matches!(a.read(soon()).await, Err(DcsError::Denied(_))));
    assert!(a.login_refused().is_some());
    std::fs::write(&file, store.api.token(&store.namespace)).unwrap();
    a.read(soon()).await.unwrap();
    assert_eq!(a.login_refused(), None);
}

#[actix_rt::test]
#[ignore = "make test SUITE=stores"]
async fn errors_name_the_pod_or_the_labels() {
    let store = KubernetesStore::shared(CONFIG_MAPS);
    let a = store.client_of("a", store.server(&store.url()));
    let lease = lease_of(&a).await;
    let join = async || {
        let result = a.write(Some(lease), DcsWrite::Member(Box::default()), soon());
        result.await.unwrap_err().to_string()
    };
    assert!(join().await.contains("must be the name of its Pod"));
    store.api.create_pod(&store.namespace, "a", &json!({}));
    assert!(join().await.contains("pods a app=pg cluster-name=main`"));
    let unlabeled = json!({"metadata": {"name": "main-leader"}});
    store.api.call("POST", &store.path(CONFIG_MAPS), &unlabeled);
    let error = a.acquire(lease, FREE, soon()).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("main-leader does not have the labels")
    );
}
