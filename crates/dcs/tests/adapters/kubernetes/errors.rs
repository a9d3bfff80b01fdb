//! Responses that a healthy API server does not send on demand, from a scripted server.

use super::{objects, open, server};
use crate::common::scripted::{Received, Scripted};
use crate::common::*;
use pgherd_dcs::WatchEnded;
use pgherd_dcs::kubernetes::ApiServer;
use pgherd_testkit::eventually::eventually_blocking;
use pgherd_types::{DcsError, DcsWrite, LeaseId, MemberDoc, RevisionGuard};
use serde_json::{Value, json};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LEASE: LeaseId = LeaseId::new(0xab);

fn client(member: &str, scripted: &Scripted) -> Client {
    open(member, server(&scripted.url), objects("db", "configmaps"))
}

fn object(name: &str, version: u32, annotations: Value) -> Value {
    json!({"metadata": {
        "name": name,
        "resourceVersion": version.to_string(),
        "labels": {"app": "pg", "cluster-name": "main"},
        "annotations": annotations,
    }})
}

fn lock(holder: &str, version: u32, time: &str) -> Value {
    let lease = json!({"id": "ab", "leader": holder, "renewTime": time}).to_string();
    let annotations =
        json!({"leader": holder, "ttl": "30", "renewTime": time, "pgherdLease": lease});
    object("main-leader", version, annotations)
}

/// A list with these ConfigMaps, or without Pods.
fn list(request: &Received, version: u32, items: &[Value]) -> Option<(u16, String)> {
    let items = if request.path.contains("/pods") {
        &[]
    } else {
        items
    };
    let list = json!({"metadata": {"resourceVersion": version.to_string()}, "items": items});
    Some((200, list.to_string()))
}

fn error(code: u16, message: &str) -> Option<(u16, String)> {
    Some((code, json!({"code": code, "message": message}).to_string()))
}

#[actix_rt::test]
async fn errors_name_the_missing_right_and_only_401_is_fatal() {
    let forbidden = Scripted::start(|_| error(403, "User \"x\" cannot list resource"));
    let a = client("a", &forbidden);
    let Err(DcsError::Denied(cause)) = a.survey(false, soon()).await else {
        panic!("the request is denied");
    };
    let hint = "hint: grant the RBAC right to list configmaps in namespace db";
    assert!(cause.to_string().ends_with(hint), "{cause}");
    assert_eq!(a.login_refused(), None);

    let unauthorized = Scripted::start(|_| error(401, "Unauthorized"));
    let a = client("a", &unauthorized);
    let cause = a.survey(false, soon()).await.unwrap_err().to_string();
    assert_eq!(a.login_refused(), Some(cause.into()));
}

#[actix_rt::test]
async fn a_response_that_is_no_list_is_not_an_empty_cluster() {
    let scripted = Scripted::start(|_| Some((200, "{}".into())));
    let result = client("a", &scripted).read(soon()).await;
    assert!(matches!(result, Err(DcsError::OutcomeUnknown(_))));
}

#[actix_rt::test]
async fn server_errors_and_configured_codes_are_retried() {
    let codes = Mutex::new(vec![500, 503, 504, 429, 418]);
    let scripted = Scripted::start(move |request| match codes.lock().unwrap().pop() {
        Some(code) => error(code, "later"),
        None => list(request, 7, &[]),
    });
    let server = ApiServer {
        retriable_http_codes: vec![418],
        ..server(&scripted.url)
    };
    let a = open("a", server, objects("db", "configmaps"));
    a.read(soon()).await.unwrap();
    let path = "/api/v1/namespaces/db/configmaps?labelSelector=app%3Dpg%2Ccluster-name%3Dmain";
    assert!(scripted.count(path) > 0, "{:?}", scripted.paths());
}

#[actix_rt::test]
async fn retry_after_is_obeyed_until_the_deadline() {
    let scripted = Scripted::with_headers("Retry-After: 600\r\n", |_| error(400, "later"));
    let deadline = in_ms(1000);
    let result = client("a", &scripted).survey(false, deadline).await;
    assert!(matches!(result, Err(DcsError::OutcomeUnknown(_))));
    assert!(boottime() + Duration::from_millis(10) >= deadline);
}

#[actix_rt::test]
async fn a_failed_renewal_is_a_loss_only_if_a_list_names_another_holder() {
    static TAKEN: AtomicBool = AtomicBool::new(false);
    let version = Mutex::new(1);
    let scripted = Scripted::start(move |request| {
        if !request.body.is_empty() {
            return error(409, "the object has been modified");
        }
        let mut version = version.lock().unwrap();
        *version += 1;
        let holder = if TAKEN.load(Ordering::SeqCst) {
            "b"
        } else {
            "a"
        };
        list(request, *version, &[lock(holder, *version, "t1")])
    });
    let a = client("a", &scripted);
    a.renew(LEASE, false, soon()).await.unwrap();
    let result = a.renew(LEASE, true, in_ms(1000)).await;
    assert!(
        matches!(result, Err(DcsError::OutcomeUnknown(_))),
        "{result:?}"
    );
    TAKEN.store(true, Ordering::SeqCst);
    assert_eq!(a.renew(LEASE, true, soon()).await, Err(DcsError::Conflict));
}

#[actix_rt::test]
async fn the_lock_is_released_if_sync_is_written_during_the_acquisition() {
    let stored: Mutex<Vec<Value>> = Mutex::default();
    let scripted = Scripted::start(move |request| {
        let mut stored = stored.lock().unwrap();
        let body: Value = serde_json::from_str(&request.body).unwrap_or_default();
        let metadata = &body["metadata"];
        if body.is_null() && request.path.contains('?') {
            return list(request, 10 + 10 * stored.len() as u32, &stored);
        }
        match metadata["name"].as_str() {
            Some("main-leader") if stored.is_empty() => {
                stored.push(object("main-leader", 11, metadata["annotations"].clone()));
                stored.push(object("main-sync", 12, json!({"leader": "former"})));
                Some((201, stored[0].to_string()))
            }
            None if metadata["resourceVersion"] == "11" => {
                stored[0] = object("main-leader", 31, json!({}));
                stored.push(object("unrelated", 32, json!({})));
                Some((200, stored[0].to_string()))
            }
            _ => error(409, "already exists"),
        }
    });
    let a = client("a", &scripted);
    let lease = lease_of(&a).await;
    let result = a.acquire(lease, RevisionGuard::At(None), soon()).await;
    assert_eq!(result, Err(DcsError::Conflict));
    let is_release = |it: &Received| it.body.contains(r#""leader":null"#);
    assert!(scripted.asked().iter().any(is_release));
    assert_eq!(
        a.renew(lease, true, soon()).await,
        Err(DcsError::KeyMissing)
    );
}

#[actix_rt::test]
async fn only_a_command_judges_the_lock_by_its_timestamp() {
    for (time, is_held) in [("11:59:40", true), ("11:59:00", false)] {
        let date = "Date: Sun, 01 Mar 2026 12:00:00 GMT\r\n";
        let scripted = Scripted::with_headers(date, move |request| {
            let time = format!("2026-03-01T{time}.000000+00:00");
            list(request, 7, &[lock("a", 5, &time)])
        });
        let command = reading(&client("", &scripted)).await;
        assert_eq!(command.cluster.leader.is_some(), is_held);
        let before = boottime();
        let agent = reading(&client("b", &scripted)).await;
        assert!(agent.next_expiry >= Some(before + Duration::from_secs(30)));
    }
}

#[actix_rt::test]
async fn a_watch_ends_with_the_servers_error() {
    let event = |code: u16| {
        let event = json!({"type": "ERROR", "object": {"code": code, "message": "no"}});
        Some((200, format!("{event}\n")))
    };
    for (response, is_compacted) in [
        (error(410, "no"), true),
        (event(410), true),
        (event(500), false),
    ] {
        let scripted = Scripted::start(move |request| match request.path.contains("watch=true") {
            true if request.path.contains("/pods") => None,
            true => response.clone(),
            false => list(request, 7, &[]),
        });
        match watch_refused(&client("a", &scripted), None).await {
            WatchEnded::Compacted { .. } if is_compacted => {}
            WatchEnded::Canceled(cause) if !is_compacted => assert_eq!(cause.to_string(), "no"),
            other => panic!("{other:?}"),
        }
    }
}

#[actix_rt::test]
async fn a_watch_that_misses_a_change_is_broken() {
    static RENEWED: AtomicBool = AtomicBool::new(false);
    let scripted = Scripted::start(|request| match RENEWED.load(Ordering::SeqCst) {
        _ if request.path.contains("watch=true") => None,
        false => list(request, 7, &[lock("b", 5, "t1")]),
        true => list(request, 9, &[lock("b", 8, "t2")]),
    });
    let a = client("a", &scripted);
    let mut watch = watching(&a).await;
    RENEWED.store(true, Ordering::SeqCst);
    reading(&a).await;
    let ended = async {
        loop {
            if let Err(ended) = watch.next().await {
                return ended;
            }
        }
    };
    let ended = tokio::time::timeout(PATIENCE, ended).await.unwrap();
    assert!(
        ended.to_string().contains("configmaps was not reported"),
        "{ended}"
    );
}

#[actix_rt::test]
async fn bypass_api_service_uses_the_addresses_of_the_service() {
    let direct = Scripted::start(|request| list(request, 7, &[]));
    let port: u16 = direct.url.rsplit_once(':').unwrap().1.parse().unwrap();
    static IS_BYPASSED: AtomicBool = AtomicBool::new(false);
    let service = Scripted::start(move |request| {
        // The watch begins before the discovery, and gets its response afterwards.
        if request.path.contains("watch=true") {
            eventually_blocking(PATIENCE, "the discovery", || {
                IS_BYPASSED.load(Ordering::Relaxed).then_some(())
            });
        }
        if request.path != "/api/v1/namespaces/default/endpoints/kubernetes" {
            return list(request, 7, &[]);
        }
        let ports = json!([{"name": "https", "port": port}]);
        let subsets = json!([{"addresses": [{"ip": "127.0.0.1"}], "ports": ports}]);
        Some((200, json!({"subsets": subsets}).to_string()))
    });
    let server = ApiServer {
        bypass_api_service: true,
        ..server(&service.url)
    };
    let a = open("a", server, objects("db", "configmaps"));
    let index = reading(&a).await.cluster.index;
    let discovery = async {
        eventually(PATIENCE, "a direct request", async || {
            reading(&a).await;
            direct.asked().pop()
        })
        .await;
        IS_BYPASSED.store(true, Ordering::Relaxed);
    };
    let (watch, ()) = futures_util::future::join(a.watch(Some(index), soon()), discovery).await;
    assert!(watch.is_ok());
    let requests = direct.asked().len();
    reading(&a).await;
    assert!(direct.asked().len() > requests, "the Service is used again");
}

#[test]
fn the_description_has_kubectl_commands() {
    let options = pgherd_dcs::DcsOptions {
        backend: pgherd_dcs::Backend::Kubernetes {
            server: server("https://localhost").shared(),
            objects: Box::new(objects("db", "endpoints")),
        },
        namespace: "db".into(),
        scope: "main".into(),
        member: "a".into(),
        state_dir: None,
    };
    assert_eq!(
        ["leader", "initialize"].map(|key| options.description().delete_command(key)),
        [
            "kubectl annotate -n db endpoints main leader-",
            "kubectl annotate -n db endpoints main-config initialize- pgherdClaim-"
        ]
    );
}

#[actix_rt::test]
async fn a_read_omits_a_heartbeat_that_was_written_after_it_began() {
    let scripted = Scripted::start(|request| {
        let Ok(patch) = serde_json::from_str::<Value>(&request.body) else {
            return list(request, 7, &[]);
        };
        let pod = object("a", 8, patch["metadata"]["annotations"].clone());
        Some((200, pod.to_string()))
    });
    let a = client("a", &scripted);
    let lease = lease_of(&a).await;
    let mut slow_read = a.read(soon());
    std::future::poll_fn(|context| {
        assert!(slow_read.as_mut().poll(context).is_pending());
        std::task::Poll::Ready(())
    })
    .await;
    let doc = MemberDoc {
        heartbeat: Some(1),
        ..MemberDoc::default()
    };
    a.write(Some(lease), DcsWrite::Member(Box::new(doc)), soon())
        .await
        .unwrap();
    let cluster = slow_read.await.unwrap().cluster;
    assert_eq!(cluster.members[&"a".into()].doc.heartbeat, None);
}
