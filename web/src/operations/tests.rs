//! Tests the mutating endpoints over real sockets, with mock actors that record requests and return
//! scripted replies.

use super::*;
use crate::auth::BasicLogin;
use crate::requests::Requests;
use crate::{AccessOptions, ApiOptions, ApiServer, ChangeAccess};
use actix::{Actor, Context, Handler};
use arc_swap::ArcSwap;
use pgherd_messages::cluster_requests::{Reply, RequestFailover};
use pgherd_messages::coordinator::{RequestFencingVote, RequestReach};
use pgherd_testkit::patroni_strings;
use pgherd_testkit::status::primary;
use pgherd_types::{FencingVote, Lsn, Reach, Revision, Timeline};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Remembers every message as text.
#[derive(Clone)]
struct MockActors {
    asked: Arc<Mutex<Vec<String>>>,
    failsafe: FailsafeResponse,
}

impl MockActors {
    fn note(&self, what: impl std::fmt::Debug) {
        self.asked.lock().unwrap().push(format!("{what:?}"));
    }
}

impl Actor for MockActors {
    type Context = Context<Self>;
}

macro_rules! handle {
    ($message:ty, $this:ident, $result:expr) => {
        impl Handler<$message> for MockActors {
            type Result = actix::MessageResult<$message>;
            fn handle(&mut self, message: $message, _: &mut Self::Context) -> Self::Result {
                self.note(&message);
                let $this = self;
                actix::MessageResult($result)
            }
        }
    };
}

handle!(
    RequestFailover,
    _this,
    Reply::new(200, r#"Successfully switched over to "pg2""#)
);
handle!(
    RequestCancelSwitchover,
    _this,
    Reply::new(404, patroni_strings::NO_SWITCHOVER_SCHEDULED)
);
handle!(RequestNodeOperation, _this, NodeRequestResult::Done);
handle!(RequestFailsafe, this, this.failsafe);
handle!(ReloadRequested, _this, true);
handle!(RequestReach, _this, Reach::No { lacks_slots: false });
handle!(
    RequestFencingVote,
    _this,
    Ok(FencingVote {
        voter: "pg1".into(),
        revision: Revision::new(7),
        timeline: Some(Timeline(3)),
        position: Lsn(1000),
    })
);

impl Handler<RequestConfig> for MockActors {
    type Result = actix::MessageResult<RequestConfig>;
    fn handle(&mut self, message: RequestConfig, _: &mut Self::Context) -> Self::Result {
        self.note(&message.edit);
        actix::MessageResult(match message.edit {
            ConfigEdit::Patch(_) => Reply::new(200, r#"{"ttl":30}"#),
            ConfigEdit::Replace(_) | ConfigEdit::Revert(_) => Reply::new(409, "concurrent change"),
        })
    }
}

pub(super) struct Served {
    server: actix::Addr<ApiServer>,
    pub(super) address: SocketAddr,
    asked: Arc<Mutex<Vec<String>>>,
}

fn serve(access: AccessOptions, failsafe: FailsafeResponse) -> Served {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let all = MockActors {
        asked: asked.clone(),
        failsafe,
    }
    .start();
    let requests = Requests {
        store: None,
        cluster_operation: None,
        overrides: None,
        backup: None,
        backups: None,
        bundle: None,
        failover: Some(all.clone().recipient()),
        cancel_switchover: Some(all.clone().recipient()),
        paused: None,
        config: Some(all.clone().recipient()),
        node_request: Some(all.clone().recipient()),
        failsafe: Some(all.clone().recipient()),
        reach: Some(all.clone().recipient()),
        fencing_vote: Some(all.clone().recipient()),
        observe: None,
        explain: None,
        survey: None,
        events: None,
        reload: Some(all.recipient()),
    };
    let shared = SharedRequests::default();
    assert!(shared.set(requests).is_ok());
    serve_with(access, shared, asked)
}

fn serve_with(
    access: AccessOptions,
    requests: SharedRequests,
    asked: Arc<Mutex<Vec<String>>>,
) -> Served {
    let options = ApiOptions {
        host: "127.0.0.1".into(),
        port: 0,
        access,
        ..ApiOptions::default()
    };
    let status = Arc::new(ArcSwap::from_pointee(primary()));
    let server = ApiServer::bind(&options, status, EventFeed::default(), requests).unwrap();
    let address = server.addresses()[0];
    Served {
        server: server.start(),
        address,
        asked,
    }
}

pub(super) fn open() -> Served {
    serve(AccessOptions::default(), FailsafeResponse::Off)
}

impl Served {
    async fn raw(&self, request: &str) -> String {
        let talk = async {
            let mut stream = TcpStream::connect(self.address).await.unwrap();
            let _ = stream.write_all(request.as_bytes()).await;
            let mut response = String::new();
            let _ = stream.read_to_string(&mut response).await;
            response
        };
        tokio::time::timeout(Duration::from_secs(30), talk)
            .await
            .expect("an answer in time")
    }

    /// Sends a body with these extra header lines, a `Content-Length` and no content type.
    pub(super) async fn full(&self, request: &str, head: &str, body: &str) -> String {
        let length = body.len();
        self.raw(&format!(
            "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{head}Content-Length: {length}\r\n\r\n{body}"
        ))
        .await
    }

    pub(super) async fn send(&self, request: &str, body: &str) -> (u16, String) {
        split(&self.full(request, "", body).await)
    }

    pub(super) fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.asked.lock().unwrap())
    }
}

pub(super) fn split(response: &str) -> (u16, String) {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((response, ""));
    (
        head.split(' ')
            .nth(1)
            .and_then(|code| code.parse().ok())
            .unwrap_or(0),
        body.to_owned(),
    )
}

#[actix_rt::test]
async fn every_operation_reaches_its_actor_and_returns_the_reply() {
    let api = open();
    for (request, body, code, text, asked) in [
        (
            "POST /switchover",
            r#"{"leader":"pg1"}"#,
            200,
            r#"Successfully switched over to "pg2""#,
            "RequestFailover",
        ),
        (
            "POST //failover/x",
            r#"{"candidate":"pg2"}"#,
            200,
            r#"Successfully switched over to "pg2""#,
            "failover",
        ),
        (
            "DELETE /switchover",
            "",
            404,
            patroni_strings::NO_SWITCHOVER_SCHEDULED,
            "RequestCancelSwitchover",
        ),
        (
            "PATCH /config",
            r#"{"ttl":30}"#,
            200,
            r#"{"ttl": 30}"#,
            "Patch",
        ),
        (
            "PUT /config",
            r#"{"ttl":30}"#,
            409,
            "concurrent change",
            "Replace",
        ),
        (
            "POST /restart",
            "",
            200,
            patroni_strings::RESTARTED,
            "Restart",
        ),
        (
            "POST /restart",
            r#"{"restart_pending":true}"#,
            200,
            patroni_strings::RESTARTED,
            "pending_only: true",
        ),
        (
            "DELETE /restart",
            "",
            200,
            patroni_strings::RESTART_DELETED,
            "CancelRestart",
        ),
        (
            "POST /reinitialize",
            r#"{"force":true}"#,
            200,
            patroni_strings::REINITIALIZE_STARTED,
            "force: true",
        ),
        (
            "POST /reload",
            "",
            202,
            patroni_strings::RELOAD_SCHEDULED,
            "ReloadRequested",
        ),
        (
            "POST /reach",
            r#"{"leader":"pg9"}"#,
            200,
            r#"{"member":"pg1","reaches_leader":false,"not_leader":false,"lacks_slots":false}"#,
            "RequestReach",
        ),
        (
            "POST /pledge",
            r#"{"leader":"pg9","revision":7}"#,
            200,
            r#"{"member":"pg1","revision":7,"timeline":3,"position":1000}"#,
            "revision: Revision(7)",
        ),
    ] {
        assert_eq!(
            api.send(request, body).await,
            (code, text.to_owned()),
            "{request}"
        );
        let asks = api.asked();
        assert!(
            asks.len() == 1 && asks[0].contains(asked),
            "{request}: {asks:?}"
        );
    }
    assert_eq!(
        api.send("POST /sigterm", "").await,
        (202, patroni_strings::SHUTDOWN_SCHEDULED.to_owned())
    );
    assert_eq!(api.asked().len(), 0);
    for request in [
        "DELETE /failover",
        "POST /config",
        "POST /unknown",
        "POST /citus",
        "POST /mpp",
        "PUT /restart",
    ] {
        let (code, body) = api.send(request, "{}").await;
        assert!(
            code == 501 && body.contains(patroni_strings::UNSUPPORTED_OPERATION),
            "{request}: {code} {body}"
        );
    }
    assert_eq!(
        api.send("GET /switchover", "").await.0,
        503,
        "a health check that fails"
    );
}

#[actix_rt::test]
async fn invalid_requests_are_rejected_and_reach_no_actor() {
    let api = open();
    let large = format!(r#"{{"x":"{}"}}"#, "x".repeat(body::BODY_BYTES_MAX));
    for (request, body, code) in [
        ("POST /switchover", "", 400),
        ("POST /switchover", "{}", 400),
        ("POST /switchover", "[]", 400),
        ("POST /switchover", "{", 400),
        ("POST /switchover", r#"{"candidate":"pg2"}"#, 400),
        ("PATCH /config", "", 400),
        ("PATCH /config", "{}", 400),
        ("PATCH /config", "null", 400),
        ("PATCH /config", &large, 413),
        ("PUT /config", r#"["ttl"]"#, 400),
        ("POST /restart", "{", 400),
        ("POST /restart", "7", 400),
        ("POST /reinitialize", "{force", 400),
        ("POST /reinitialize", "[true]", 400),
        ("POST /failsafe", "{}", 400),
        ("POST /reach", r#"{"leader":""}"#, 400),
        ("POST /pledge", r#"{"leader":"pg9"}"#, 400),
        ("POST /pledge", r#"{"revision":7}"#, 400),
        ("POST /pledge", r#"{"leader":"pg9","revision":"7"}"#, 400),
        ("POST /failsafe", r#"{"name":"pg2","conn_url":"x"}"#, 400),
        (
            "POST /failsafe",
            r#"{"name":"pg2","conn_url":"x","api_url":"y","slots":{"a":"5"}}"#,
            400,
        ),
        (
            "POST /failsafe",
            r#"{"name":"pg2","conn_url":"x","api_url":"y","slots":[5]}"#,
            400,
        ),
    ] {
        let (got, text) = api.send(request, body).await;
        assert_eq!(
            got,
            code,
            "{request} {}: {text}",
            &body[..body.len().min(40)]
        );
    }
    for request in [
        "POST /switchover",
        "PATCH /config",
        "PUT /config",
        "POST /failsafe",
    ] {
        let response = api
            .raw(&format!(
                "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
            ))
            .await;
        assert_eq!(split(&response).0, 411, "{request}");
    }
    assert_eq!(api.asked(), Vec::<String>::new());
    let response = api
        .raw("POST /restart HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .await;
    assert_eq!(split(&response).0, 200, "no body is needed here");
}

#[actix_rt::test]
async fn bodies_may_be_of_any_type_and_in_chunks() {
    let api = open();
    let form = "Content-Type: application/x-www-form-urlencoded\r\n";
    assert_eq!(
        split(&api.full("PATCH /config", form, r#"{"ttl":30}"#).await).0,
        200
    );
    let chunks = "PATCH /config HTTP/1.1\r\nHost: x\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n\
                  6\r\n{\"ttl\"\r\n4\r\n:30}\r\n0\r\n\r\n";
    assert_eq!(split(&api.raw(chunks).await).0, 200);
    assert_eq!(api.asked(), vec![r#"Patch({"ttl": Number(30)})"#; 2]);
}

#[actix_rt::test]
async fn failsafe_requests_return_the_coordinators_verdict() {
    let body = r#"{"name":"pg2","conn_url":"postgres://b:5432/postgres","api_url":"http://b:8008/patroni","slots":{"x":5}}"#;
    for (reply, code, text, header) in [
        (
            FailsafeResponse::Accepted {
                position: Lsn(67_109_040),
            },
            200,
            "Accepted",
            Some("\r\nlsn: 67109040\r\n"),
        ),
        (
            FailsafeResponse::Accepted { position: Lsn(0) },
            200,
            "Accepted",
            None,
        ),
        (
            FailsafeResponse::OtherLeader,
            500,
            "The DCS names another member as the leader",
            None,
        ),
        (
            FailsafeResponse::Leading,
            500,
            patroni_strings::RUNNING_AS_LEADER,
            None,
        ),
        (
            FailsafeResponse::Off,
            502,
            patroni_strings::FAILSAFE_DISABLED,
            None,
        ),
    ] {
        let api = serve(AccessOptions::default(), reply);
        let response = api.full("POST /failsafe", "", body).await;
        assert_eq!(split(&response), (code, text.to_owned()));
        assert_eq!(
            response.contains("\r\nlsn:"),
            header.is_some(),
            "{response}"
        );
        assert!(
            header.is_none_or(|header| response.contains(header)),
            "{response}"
        );
        let asked = api.asked().remove(0);
        assert!(
            asked.contains("http://b:8008/patroni") && asked.contains(r#"slots: {"x": Lsn(5)}"#),
            "{asked}"
        );
    }
}

#[actix_rt::test]
async fn access_is_checked_before_the_body_is_read_and_only_for_changes() {
    let login = Some(BasicLogin::new("admin", "secret"));
    let api = serve(
        AccessOptions {
            login,
            ..AccessOptions::default()
        },
        FailsafeResponse::Off,
    );
    // The body is never sent, so a server that waited for it would not respond.
    let head = "POST /reinitialize HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 100\r\n\r\n";
    let response = api.raw(head).await;
    assert_eq!(
        split(&response),
        (401, patroni_strings::NO_AUTH_HEADER.to_owned())
    );
    assert!(
        response
            .to_lowercase()
            .contains("\r\nwww-authenticate: basic realm=\"patroni\"\r\n"),
        "{response}"
    );
    let wrong = api
        .full(
            "POST /sigterm",
            "Authorization: Basic YWRtaW46d3Jvbmc=\r\n",
            "",
        )
        .await;
    assert_eq!(
        split(&wrong),
        (401, patroni_strings::NOT_AUTHENTICATED.to_owned())
    );
    assert_eq!(api.asked(), Vec::<String>::new());
    let right = api
        .full(
            "POST /restart",
            "Authorization: Basic YWRtaW46c2VjcmV0\r\n",
            "",
        )
        .await;
    assert_eq!(split(&right).0, 200);
    for request in [
        "GET /cluster",
        "HEAD /primary",
        "OPTIONS /config",
        "GET /patroni",
    ] {
        assert_ne!(api.send(request, "").await.0, 401, "{request}");
    }
}

#[actix_rt::test]
async fn rules_can_be_changed_while_it_serves() {
    let listed = |item: &str| AccessOptions {
        allowlist: vec![item.to_owned()],
        ..AccessOptions::default()
    };
    let api = serve(listed("10.9.9.0/24"), FailsafeResponse::Off);
    assert_eq!(
        api.send("POST /restart", "").await,
        (403, patroni_strings::ACCESS_DENIED.to_owned())
    );
    assert_eq!(api.send("GET /cluster", "").await.0, 200);
    api.server
        .send(ChangeAccess(listed("127.0.0.1")))
        .await
        .unwrap();
    assert_eq!(api.send("POST /restart", "").await.0, 200);
    api.server
        .send(ChangeAccess(listed("nonsense/8")))
        .await
        .unwrap();
    assert_eq!(api.send("POST /restart", "").await.0, 403);
    api.server
        .send(ChangeAccess(listed("localhost")))
        .await
        .unwrap();
    let looked_up = async { while api.send("POST /restart", "").await.0 != 200 {} };
    tokio::time::timeout(Duration::from_secs(30), looked_up)
        .await
        .expect("the name is looked up");
}

#[actix_rt::test]
async fn requests_without_a_handler_yield_503() {
    let requests = SharedRequests::default();
    let api = serve_with(AccessOptions::default(), requests.clone(), Arc::default());
    let (code, text) = api.send("POST /restart", "").await;
    assert!(code == 503 && text.contains("starting"), "{code} {text}");
    assert!(requests.set(Requests::default()).is_ok());
    for request in [
        "POST /restart",
        "POST /reload",
        "DELETE /switchover",
        "DELETE /restart",
    ] {
        let (code, text) = api.send(request, "").await;
        assert!(
            code == 503 && text.contains("handle"),
            "{request}: {code} {text}"
        );
    }
}

#[actix_rt::test]
async fn a_request_for_another_member_is_rejected_and_an_unaddressed_one_is_not() {
    let api = open();
    let send = async |request: &str, member: &str| {
        let head = if member.is_empty() {
            String::new()
        } else {
            format!("X-Pgherd-Member: {member}\r\n")
        };
        api.full(request, &head, "").await
    };
    for request in [
        "POST /reinitialize",
        "POST /restart",
        "GET /patroni",
        "DELETE /restart",
        "GET /events",
    ] {
        for other in ["pg2", "demo/pg2", "other/pg1"] {
            let response = send(request, other).await;
            let (code, text) = split(&response);
            assert!(
                code == 421 && text.contains("this is the member demo/pg1"),
                "{request} {other}: {response}"
            );
        }
    }
    assert_eq!(api.asked(), [""; 0]);
    for (member, signed) in [("pg1", true), ("demo/pg1", true), ("", false)] {
        let response = send("POST /reinitialize", member).await;
        assert_eq!(
            (
                split(&response).0,
                response.contains("x-pgherd-member: demo/pg1")
            ),
            (200, signed),
            "{response}"
        );
    }
    assert_eq!(api.asked().len(), 3);
}
