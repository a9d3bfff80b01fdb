//! Snapshots of the REST documents, byte for byte. Other agents, Patroni and scripts read them, so
//! a difference is a change of the API. `UPDATE_EXPECT=1` rewrites the snapshots.

mod actors;
mod fixtures;
mod recorder;

use pgherd_types::*;
use recorder::Recorder;
use serde_json::json;

#[actix_rt::test]
async fn status() {
    let mut api = Recorder::start();
    for (name, status) in fixtures::statuses() {
        api.publish(name, status);
        api.get("/patroni").await;
    }
    api.get("/primary").await;
    api.expect("status");
}

#[actix_rt::test]
async fn cluster() {
    let mut api = Recorder::start();
    for (name, status) in fixtures::clusters() {
        api.publish(name, status);
        for path in ["/cluster", "/history", "/config", "/failsafe"] {
            api.get(path).await;
        }
    }
    api.expect("cluster");
}

#[actix_rt::test]
async fn summary() {
    let mut api = Recorder::start();
    api.event("member.lost", json!({"member": "pg9"}));
    for (name, status) in fixtures::clusters() {
        api.publish(name, status);
        api.get("/summary").await;
    }
    api.publish("during an upgrade", fixtures::running(fixtures::upgrade()));
    api.get("/summary").await;
    api.expect("summary");
}

#[actix_rt::test]
async fn explain_and_store() {
    let mut api = Recorder::start();
    api.get("/explain").await;
    api.publish("the quorum depends on the leader", fixtures::replica());
    api.get("/explain?if=leader-lost").await;
    api.get("/store").await;
    api.post("/store", r#"{"signature":"00","message":"{}"}"#)
        .await;
    api.expect("explain_and_store");
}

#[actix_rt::test]
async fn cluster_operations() {
    let mut api = Recorder::start();
    for (name, plan) in [
        ("a new upgrade", Plan::Upgrade(Upgrade::default())),
        ("an unconfirmed upgrade", fixtures::upgrade()),
        ("a rolling restart", fixtures::rolling_restart(None)),
        (
            "a failed restart",
            fixtures::rolling_restart(Some("timeout")),
        ),
    ] {
        api.publish(name, fixtures::running(plan));
        api.get("/upgrade").await;
        api.get("/rolling-restart").await;
    }
    api.expect("cluster_operations");
}

#[actix_rt::test]
async fn early_failover() {
    let mut api = Recorder::start();
    api.publish("a voter", fixtures::replica());
    for leader in ["reachable", "unreachable", "unknown", "other", ""] {
        api.post("/reach", &json!({"leader": leader}).to_string())
            .await;
    }
    for revision in [json!(7), json!(8), json!(9), json!(10), json!("7")] {
        let body = json!({"leader": "pg1", "revision": revision});
        api.post("/pledge", &body.to_string()).await;
    }
    api.post("/pledge", r#"{"leader":1,"revision":7}"#).await;
    api.expect("early_failover");
}

#[actix_rt::test]
async fn messages() {
    let mut api = Recorder::start();
    api.post("/sigterm", "").await;
    for body in [
        r#"{"name":"pg1","conn_url":"c","api_url":"a","slots":{"s":1}}"#,
        r#"{"name":"pg1","conn_url":"c","api_url":"a","slots":null}"#,
        r#"{"name":"pg1","conn_url":"c","api_url":"a","slots":{"s":"1"}}"#,
        r#"{"name":"pg1","conn_url":1}"#,
    ] {
        api.post("/failsafe", body).await;
    }
    api.expect("messages");
}

#[actix_rt::test]
async fn events() {
    let mut api = Recorder::start();
    api.get("/events").await;
    api.event("leader.elected", json!({"leader": "pg1", "former": null}));
    api.event("member.lost", json!({"member": "pg9"}));
    api.get("/events").await;
    api.get("/events?since=0.0&limit=1").await;
    api.expect("events");
}

#[actix_rt::test]
async fn background_operations() {
    let mut api = Recorder::start();
    api.publish("cloning", fixtures::cloning());
    let done = api.begin("/restart").await;
    api.await_end(&done).await;
    let running = api.begin("/reinitialize").await;
    api.event("operation.started", json!({"operation": "clone"}));
    for id in ["1-1", "1-2"] {
        let data = json!({"id": id, "operation": "restart", "from": "10.0.0.9"});
        api.event("request.accepted", data);
    }
    let end = json!({"id": "1-2", "state": "failed", "status": 503, "text": "no", "took_ms": 7});
    api.event("request.ended", end);
    for path in [
        "/operations",
        &done,
        &running,
        "/operations/1-1",
        "/operations/1-2",
    ] {
        api.get(path).await;
    }
    api.expect("background_operations");
}

#[actix_rt::test]
async fn stand_in() {
    let mut api = Recorder::start_stand_in();
    api.get("/primary").await;
    api.get("/patroni").await;
    api.expect("stand_in");
}
