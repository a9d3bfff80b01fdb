//! Behavior of specific etcd releases, according to their source, and requests that must not be
//! sent to them.

use crate::common::scripted::{Received, Scripted, ScriptedResponse};
use crate::common::{HEDGE_DELAY, in_ms, node, node_at, server, soon, status, undelayed};
use pgherd_dcs::etcd::{EtcdLogin, EtcdServer};
use pgherd_types::{DcsError, DcsWrite, LeaseId, RevisionGuard, Timeline};
use std::sync::atomic::{AtomicU64, Ordering};

const LEASE: LeaseId = LeaseId::new(777);
const LEADER: &str = "L3NlcnZpY2UvbWFpbi9sZWFkZXI=";

fn header(term: u64) -> String {
    format!(r#""header":{{"cluster_id":"1","member_id":"1","revision":"5","raft_term":"{term}"}}"#)
}

/// Responds as an etcd in the given term whose leader key is attached to the lease.
fn led(asked: &Received, term: u64) -> ScriptedResponse {
    let header = header(term);
    let body = match asked.path.as_str() {
        "/v3/lease/keepalive" => format!(r#"{{"result":{{{header},"ID":"777","TTL":"30"}}}}"#),
        "/v3/kv/txn" => format!(r#"{{{header},"succeeded":true}}"#),
        "/v3/kv/range" => {
            let key = format!(
                r#"{{"key":"{LEADER}","value":"YQ==","create_revision":"2","mod_revision":"2","lease":"777"}}"#
            );
            format!(r#"{{{header},"count":"1","kvs":[{key}]}}"#)
        }
        _ => return Some((404, "Not Found".into())),
    };
    Some((200, body))
}

fn refusal(status: u16, code: u64, message: &str) -> ScriptedResponse {
    Some((
        status,
        format!(r#"{{"error":"{message}","message":"{message}","code":{code}}}"#),
    ))
}

/// 0 the first time, then 1, 2 …
fn counted(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Ordering::SeqCst)
}

#[actix_rt::test]
async fn a_learner_is_skipped_when_a_voter_is_slow() {
    let asked = AtomicU64::new(0);
    let voter = Scripted::start(move |request| {
        if counted(&asked) == 0 {
            None
        } else {
            led(request, 2)
        }
    });
    let learner = Scripted::start(|_| refusal(400, 9, "etcdserver: rpc not supported for learner"));
    let a = node("a", &[voter.url.clone(), learner.url.clone()]);
    assert_eq!(
        a.renew(LEASE, true, soon()).await.map(|grant| grant.ttl_ms),
        Ok(30_000)
    );
    assert!(
        !learner.asked().is_empty(),
        "the learner was tried, and its error was not final"
    );
}

#[actix_rt::test]
async fn learners_are_not_endpoints_and_root_only_requests_are_optional() {
    let learner = Scripted::start(|_| refusal(400, 9, "etcdserver: rpc not supported for learner"));
    let url = learner.url.clone();
    let requests = AtomicU64::new(0);
    let voter = Scripted::start(move |request| match request.path.as_str() {
        "/v3/cluster/member/list" => {
            let member =
                format!(r#"{{"ID":"2","name":"l","clientURLs":["{url}"],"isLearner":true}}"#);
            Some((200, format!(r#"{{{},"members":[{member}]}}"#, header(2))))
        }
        "/v3/maintenance/status" => refusal(403, 7, "etcdserver: permission denied"),
        _ if counted(&requests) == 0 => None,
        _ => led(request, 2),
    });
    let a = node_at(
        "a",
        EtcdServer {
            discover: true,
            ..server(std::slice::from_ref(&voter.url))
        },
    );
    let survey = a.survey(true, soon()).await.unwrap();
    assert_eq!((survey.members, survey.leader_here), (1, None));
    a.read(soon()).await.unwrap();
    assert!(
        learner.asked().is_empty(),
        "not even while the voter is unresponsive"
    );

    let denying = Scripted::start(|_| refusal(403, 7, "etcdserver: permission denied"));
    let survey = node("a", std::slice::from_ref(&denying.url))
        .survey(true, soon())
        .await;
    assert_eq!(survey.map(|survey| survey.members), Ok(0));
}

/// With `--listen-client-http-urls`, the gRPC port closes the connection of an HTTP/1.1 client.
#[actix_rt::test]
async fn a_grpc_only_port_is_not_an_endpoint() {
    let grpc = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, asked) = (
        format!("http://{}", grpc.local_addr().unwrap()),
        std::sync::Arc::new(AtomicU64::new(0)),
    );
    let connections = asked.clone();
    std::thread::spawn(move || {
        for connection in grpc.incoming() {
            // Count the connection before the client sees it close.
            counted(&connections);
            drop(connection);
        }
    });
    let requests = AtomicU64::new(0);
    let http = Scripted::start(move |request| match request.path.as_str() {
        "/v3/cluster/member/list" => {
            let member = format!(r#"{{"ID":"1","name":"m","clientURLs":["{url}"]}}"#);
            Some((200, format!(r#"{{{},"members":[{member}]}}"#, header(2))))
        }
        "/v3/maintenance/status" => Some((200, format!("{{{}}}", header(2)))),
        "/v3/kv/range" if counted(&requests) == 0 => None,
        _ => led(request, 2),
    });
    let a = node_at(
        "a",
        EtcdServer {
            discover: true,
            ..server(std::slice::from_ref(&http.url))
        },
    );
    a.survey(false, soon()).await.unwrap();
    let tried = asked.load(Ordering::SeqCst);
    a.read(soon()).await.unwrap();
    assert_eq!(
        (tried, asked.load(Ordering::SeqCst)),
        (1, 1),
        "not even while the HTTP port is unresponsive"
    );
}

#[actix_rt::test]
async fn a_disabled_gateway_is_reported() {
    let etcd = Scripted::start(|request| match request.path.as_str() {
        "/version" => Some((
            200,
            r#"{"etcdserver":"3.4.23","etcdcluster":"3.4.0"}"#.into(),
        )),
        _ => Some((404, "404 page not found".into())),
    });
    let refused = node("a", std::slice::from_ref(&etcd.url))
        .read(soon())
        .await;
    assert!(
        matches!(&refused, Err(DcsError::OutcomeUnknown(cause)) if cause.to_string().contains("enable-grpc-gateway: true")),
        "{refused:?}"
    );
}

/// etcd 3.5.0 with JWT tokens after `etcdctl user add`.
#[actix_rt::test]
async fn a_token_from_before_a_change_of_users_is_replaced() {
    let logins = AtomicU64::new(0);
    let etcd = Scripted::start(move |request| match request.path.as_str() {
        "/v3/auth/authenticate" => {
            let token = counted(&logins);
            Some((200, format!(r#"{{{},"token":"jwt.{token}"}}"#, header(2))))
        }
        _ if logins.load(Ordering::SeqCst) < 2 => {
            refusal(500, 2, "auth: revision in header is old")
        }
        _ => led(request, 2),
    });
    let login = EtcdLogin {
        username: "u".into(),
        password: "p".into(),
    };
    let a = node_at(
        "a",
        EtcdServer {
            login: Some(login),
            ..server(std::slice::from_ref(&etcd.url))
        },
    );
    assert_eq!(
        a.renew(LEASE, true, soon()).await.map(|grant| grant.ttl_ms),
        Ok(30_000)
    );
    assert_eq!(etcd.count("/v3/auth/authenticate"), 2);
}

/// A frozen former etcd leader acknowledges keepalives until it learns of its successor, which
/// never receives them.
#[actix_rt::test]
async fn a_keepalive_from_an_earlier_term_is_not_valid() {
    let (asked, holds, holds_later) = undelayed(HEDGE_DELAY, async || {
        let keepalives = AtomicU64::new(0);
        let etcd = Scripted::start(move |request| match request.path.as_str() {
            "/v3/lease/keepalive" if counted(&keepalives).is_multiple_of(2) => led(request, 2),
            _ => led(request, 3),
        });
        let a = node("a", std::slice::from_ref(&etcd.url));
        a.renew(LEASE, true, soon()).await.unwrap();
        let (asked, holds) = (etcd.count("/v3/lease/keepalive"), a.renewal_is_valid(LEASE));
        a.renew(LEASE, false, soon()).await.unwrap();
        a.acquire(LEASE, RevisionGuard::Unguarded, soon())
            .await
            .unwrap();
        (asked, holds, a.renewal_is_valid(LEASE))
    })
    .await;
    assert_eq!((asked, holds), (2, true), "it is renewed again");
    assert!(!holds_later, "acquiring the key also detects the new term");
}

/// etcd 3.5.0 to 3.5.6 crash if the client disconnects during a read-only transaction.
#[actix_rt::test]
async fn no_transaction_is_read_only() {
    let etcd = Scripted::start(|request| led(request, 2));
    let a = node("a", std::slice::from_ref(&etcd.url));
    a.renew(LEASE, true, soon()).await.unwrap();
    a.acquire(LEASE, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    a.write(
        Some(LEASE),
        DcsWrite::ReserveTimeline {
            timeline: Timeline(2),
            seen: None,
        },
        soon(),
    )
    .await
    .unwrap();
    a.write(Some(LEASE), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    a.release(LEASE, Some(status(2)), soon()).await.unwrap();
    let transactions: Vec<_> = etcd
        .asked()
        .into_iter()
        .filter(|asked| asked.path == "/v3/kv/txn")
        .collect();
    assert!(transactions.len() >= 4);
    assert!(
        transactions
            .iter()
            .all(|txn| txn.body.contains("request_put") || txn.body.contains("request_delete"))
    );
}

/// The request that exceeds the space quota is applied but reported as failed.
#[actix_rt::test]
async fn a_full_etcd_may_apply_a_write_that_it_rejects() {
    let etcd = Scripted::start(|request| match request.path.as_str() {
        "/v3/kv/txn" => refusal(429, 8, "etcdserver: mvcc: database space exceeded"),
        _ => led(request, 2),
    });
    let a = node("a", std::slice::from_ref(&etcd.url));
    assert_eq!(
        a.acquire(LEASE, RevisionGuard::Unguarded, soon()).await,
        Ok(()),
        "the key is attached to this lease"
    );
    let other = a
        .acquire(LeaseId::new(778), RevisionGuard::Unguarded, soon())
        .await;
    assert_eq!(other, Err(DcsError::Conflict));
    let blind = Scripted::start(|request| match request.path.as_str() {
        "/v3/kv/txn" => refusal(429, 8, "etcdserver: mvcc: database space exceeded"),
        _ => None,
    });
    let unknown = node("a", std::slice::from_ref(&blind.url))
        .acquire(LEASE, RevisionGuard::Unguarded, in_ms(400))
        .await;
    assert!(
        matches!(unknown, Err(DcsError::OutcomeUnknown(_))),
        "{unknown:?}"
    );
}
