//! Tests against a scripted server, for responses that a healthy etcd 3.4 never sends.

use crate::common::scripted::Scripted;
use crate::common::{Client, HEDGE_DELAY, PATIENCE, eventually, in_ms, node_at, soon, undelayed};
use pgherd_dcs::etcd::{EtcdLogin, EtcdServer};
use pgherd_types::{DcsError, DcsWrite, Instant, LeaseId, StatusKey};
use std::time::Duration;

/// HTTP status and body for a path.
type Script = fn(&str) -> Option<(u16, &'static str)>;

struct Server(Scripted);

impl Server {
    fn start(script: Script) -> Self {
        Self(Scripted::start(move |asked| {
            script(&asked.path).map(|(status, body)| (status, body.to_owned()))
        }))
    }
    fn asked(&self) -> Vec<String> {
        self.0.paths()
    }
}

fn node(servers: &[&Server]) -> Client {
    crate::common::node(
        "a",
        &servers
            .iter()
            .map(|server| server.0.url.clone())
            .collect::<Vec<_>>(),
    )
}

fn shortly() -> Instant {
    in_ms(400)
}

const LEASE: LeaseId = LeaseId::new(777);
const STATUS: DcsWrite = DcsWrite::Status(StatusKey {
    optime: pgherd_types::Lsn(1),
    slots: std::collections::BTreeMap::new(),
    retain_slots: Vec::new(),
    consumer_slots: std::collections::BTreeMap::new(),
    blocked_ms: 0,
    stopped_slots: std::collections::BTreeMap::new(),
    system: None,
    ended_on: None,
    shut_down_on: None,
    published_by: None,
    is_unfenced: false,
    flushed: std::collections::BTreeMap::new(),
    accepted_losses: Vec::new(),
    padding: None,
    early_failovers: Vec::new(),
    abandoned_timelines: Vec::new(),
    origins: Vec::new(),
    recovery: None,
    site: None,
});

/// The leader key, on the lease.
const LED: &str = r#"{"header":{"revision":"5"},"count":"1","kvs":[{"key":"L3NlcnZpY2UvbWFpbi9sZWFkZXI=","value":"YQ==",
    "create_revision":"2","mod_revision":"2","lease":"777"}]}"#;

fn healthy(path: &str) -> Option<(u16, &'static str)> {
    Some(match path {
        "/v3/lease/keepalive" => (
            200,
            r#"{"result":{"header":{"revision":"5"},"ID":"777","TTL":"30"}}"#,
        ),
        "/v3/kv/txn" => (200, r#"{"header":{"revision":"5"},"succeeded":true}"#),
        "/v3/kv/range" => (200, LED),
        _ => (404, "Not Found"),
    })
}

#[actix_rt::test]
async fn member_specific_errors_fail_over_to_the_next_endpoint() {
    let failing: [Script; 10] = [
        |_| Some((200, "<html>hello</html>")),
        |_| Some((200, "{}")),
        |_| {
            Some((
                500,
                r#"{"error":"context deadline exceeded","message":"context deadline exceeded","code":2}"#,
            ))
        },
        |_| Some((504, r#"{"code":4,"message":"context deadline exceeded"}"#)),
        |_| {
            Some((
                503,
                r#"{"error":{"grpc_code":14,"http_code":503,"message":"no leader","http_status":"x"}}"#,
            ))
        },
        |_| {
            Some((
                200,
                r#"{"error":{"grpc_code":14,"http_code":503,"message":"no leader","http_status":"x"}}"#,
            ))
        },
        |_| {
            Some((
                500,
                r#"{"error":"not a primary lessor","message":"not a primary lessor","code":2}"#,
            ))
        },
        |_| Some((502, "<html>bad gateway</html>")),
        |_| Some((404, "404 page not found")),
        |_| None,
    ];
    for (number, script) in failing.into_iter().enumerate() {
        let (failing, working) = (Server::start(script), Server::start(healthy));
        let a = node(&[&failing, &working]);
        assert_eq!(
            a.renew(LEASE, true, soon()).await.map(|grant| grant.ttl_ms),
            Ok(30_000),
            "script {number}"
        );
        assert_eq!(a.read(soon()).await.unwrap().cluster.index.0, 5);
        assert!(!failing.asked().is_empty());
        let alone = node(&[&failing]).renew(LEASE, false, shortly()).await;
        assert!(
            matches!(alone, Err(DcsError::OutcomeUnknown(_))),
            "script {number}: {alone:?}"
        );
    }
}

#[actix_rt::test]
async fn the_endpoint_that_responded_last_is_tried_first() {
    let asked = undelayed(HEDGE_DELAY, async || {
        let (failing, working) = (
            Server::start(|_| Some((503, "x"))),
            Server::start(|_| Some((200, r#"{"header":{"revision":"5"}}"#))),
        );
        let a = node(&[&failing, &working]);
        for _ in 0..5 {
            a.read(soon()).await.unwrap();
        }
        (failing.asked().len(), working.asked().len())
    });
    assert_eq!(asked.await, (1, 5));
}

#[actix_rt::test]
async fn refusals_are_final_and_keep_their_reason() {
    let full: Script = |path| match path {
        "/v3/kv/range" => Some((200, LED)),
        _ => Some((
            429,
            r#"{"code":8,"message":"etcdserver: mvcc: database space exceeded"}"#,
        )),
    };
    let denying: Script = |_| {
        Some((
            403,
            r#"{"error":"e","message":"etcdserver: permission denied","code":7}"#,
        ))
    };
    for (script, reason, asked) in [
        (full, "space exceeded", &["/v3/kv/txn", "/v3/kv/range"][..]),
        (denying, "permission denied", &["/v3/kv/txn"][..]),
    ] {
        let (result, paths) = undelayed(HEDGE_DELAY, async || {
            let server = Server::start(script);
            let result = node(&[&server]).write(Some(LEASE), STATUS, soon()).await;
            (result.unwrap_err(), server.asked())
        })
        .await;
        assert!(
            matches!(&result, DcsError::Denied(cause) if cause.to_string().contains(reason)),
            "{result:?}"
        );
        assert_eq!(paths, asked, "a rejected request is not retried");
    }
}

/// A lost lease is accepted only after a valid read shows that none of our keys is attached to it.
#[actix_rt::test]
async fn a_lost_lease_is_verified() {
    let gone: Script = |_| {
        Some((
            404,
            r#"{"code":5,"message":"etcdserver: requested lease not found"}"#,
        ))
    };
    let server = Server::start(gone);
    let result = node(&[&server]).write(Some(LEASE), STATUS, shortly()).await;
    assert!(
        matches!(result, Err(DcsError::OutcomeUnknown(_))),
        "this error is invalid for a read: {result:?}"
    );
    let result = node(&[&server]).renew(LEASE, true, shortly()).await;
    assert!(
        matches!(result, Err(DcsError::OutcomeUnknown(_))),
        "{result:?}"
    );
}

/// A burst of rejected tokens must neither be treated as a lost lease nor cause a flood of
/// authentication requests.
#[actix_rt::test]
async fn rejected_tokens_cause_backoff_and_no_lease_loss() {
    let server = Server::start(|path| match path {
        "/v3/auth/authenticate" => Some((200, r#"{"header":{"revision":"5"},"token":"t.1"}"#)),
        _ => Some((
            401,
            r#"{"error":"x","message":"etcdserver: invalid auth token","code":16}"#,
        )),
    });
    let login = EtcdLogin {
        username: "u".into(),
        password: "p".into(),
    };
    let a = node_at(
        "a",
        EtcdServer {
            login: Some(login),
            ..crate::common::server(std::slice::from_ref(&server.0.url))
        },
    );
    let deadline = || in_ms(1000);
    // On a slow machine the deadline can pass before any request is sent.
    let logins = eventually(PATIENCE, "the client authenticates", async || {
        let (renewed, read, written) = tokio::join!(
            a.renew(LEASE, true, deadline()),
            a.read(deadline()),
            a.write(Some(LEASE), STATUS, deadline())
        );
        for result in [renewed.map(drop), read.map(drop), written] {
            assert!(
                matches!(result, Err(DcsError::OutcomeUnknown(_))),
                "{result:?}"
            );
        }
        let asked = server.asked().into_iter();
        let logins = asked.filter(|path| path.ends_with("authenticate")).count();
        (logins > 0).then_some(logins)
    })
    .await;
    assert!(
        (1..=6).contains(&logins),
        "{logins} authentication attempts in a second"
    );
}

#[actix_rt::test]
async fn a_keepalive_response_without_ttl_is_a_lost_lease() {
    let server = Server::start(|path| match path {
        "/v3/lease/keepalive" => {
            Some((200, r#"{"result":{"header":{"revision":"5"},"ID":"777"}}"#))
        }
        _ => Some((200, r#"{"header":{"revision":"5"}}"#)),
    });
    let a = node(&[&server]);
    assert_eq!(
        a.renew(LEASE, false, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.renew(LEASE, true, soon()).await,
        Err(DcsError::LeaseExpired)
    );
}

/// A newly elected etcd leader may not yet know a lease that has keys.
#[actix_rt::test]
async fn a_lease_with_the_leader_key_attached_is_not_lost() {
    let server = Server::start(|path| match path {
        "/v3/lease/keepalive" => {
            Some((200, r#"{"result":{"header":{"revision":"5"},"ID":"777"}}"#))
        }
        _ => Some((200, LED)),
    });
    let refused = node(&[&server]).renew(LEASE, true, shortly()).await;
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(_))),
        "{refused:?}"
    );
}

#[actix_rt::test]
async fn etcd_3_3_uses_the_v3beta_path() {
    let asked = undelayed(HEDGE_DELAY, async || {
        let server = Server::start(|path| match path {
            "/version" => Some((200, r#"{"etcdserver":"3.3.27","etcdcluster":"3.3.0"}"#)),
            "/v3beta/kv/range" => Some((200, r#"{"header":{"revision":"5"}}"#)),
            _ => Some((404, "404 page not found")),
        });
        let a = node(&[&server]);
        assert_eq!(a.read(soon()).await.unwrap().cluster.index.0, 5);
        a.read(soon()).await.unwrap();
        server.asked()
    });
    assert_eq!(
        asked.await,
        [
            "/v3/kv/range",
            "/version",
            "/v3beta/kv/range",
            "/v3beta/kv/range"
        ]
    );
}

#[actix_rt::test]
async fn invalid_responses_leave_the_outcome_unknown() {
    let scripts: [Script; 6] = [
        |_| Some((200, "{}")),
        |_| Some((200, "hello")),
        |_| Some((200, "[]")),
        |_| {
            Some((
                200,
                r#"{"result":{"TTL":"soon"},"kvs":[{"key":"?"}],"succeeded":7}"#,
            ))
        },
        |_| Some((200, "")),
        |_| {
            Some((
                400,
                "CommonName of client sending a request against gateway will be ignored",
            ))
        },
    ];
    for (number, script) in scripts.into_iter().enumerate() {
        let server = Server::start(script);
        let a = node(&[&server]);
        let results = [
            a.renew(LEASE, true, shortly()).await.map(drop),
            a.write(Some(LEASE), STATUS, shortly()).await,
            a.grant(Duration::from_secs(30), shortly()).await.map(drop),
            a.read(shortly()).await.map(drop),
        ];
        for result in results {
            assert!(
                matches!(result, Err(DcsError::OutcomeUnknown(_))),
                "script {number}: {result:?}"
            );
        }
    }
}

#[actix_rt::test]
async fn without_endpoints_nothing_is_reachable() {
    let refused = node(&[]).read(soon()).await.map(drop);
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(cause)) if cause.to_string().contains("endpoint"))
    );
}
