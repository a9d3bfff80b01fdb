//! Tests the real server on a free port, over plain sockets.

use super::*;
use pgherd_testkit::status::{primary, replica};
use pgherd_types::node_status::NodeStatus;
use std::net::Ipv4Addr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);

fn options() -> ApiOptions {
    ApiOptions {
        host: "127.0.0.1".into(),
        port: 0,
        // clients of a busy machine are slow
        client_request_timeout: TIMEOUT * 4,
        max_connections: 300,
        ..ApiOptions::default()
    }
}

/// The status with its instants moved to the present.
fn as_of_now(status: NodeStatus) -> NodeStatus {
    let now = pgherd_clock::boottime();
    let postgres = status.postgres.map(|mut looked| {
        Arc::make_mut(&mut looked).observed_at = now;
        looked
    });
    let leader_until = status.leader_until.map(|_| now + TIMEOUT * 4);
    NodeStatus {
        turned_at: now,
        postgres,
        leader_until,
        ..status
    }
}

fn start(status: NodeStatus) -> (actix::Addr<ApiServer>, SocketAddr, PublishedStatus) {
    start_with(&options(), status)
}

fn start_with(
    options: &ApiOptions,
    status: NodeStatus,
) -> (actix::Addr<ApiServer>, SocketAddr, PublishedStatus) {
    let status = Arc::new(ArcSwap::from_pointee(as_of_now(status)));
    let server = ApiServer::bind(
        options,
        status.clone(),
        EventFeed::default(),
        SharedRequests::default(),
    )
    .unwrap();
    let address = server.addresses()[0];
    (server.start(), address, status)
}

/// One request on its own connection: everything the server sends until it closes.
async fn exchange(address: SocketAddr, head: &str, body: &str) -> String {
    let talk = async {
        let mut stream = TcpStream::connect(address).await.unwrap();
        // The server may hang up before it has read everything.
        let _ = stream
            .write_all(format!("{head}\r\nHost: x\r\nConnection: close\r\n\r\n{body}").as_bytes())
            .await;
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response).await;
        response
    };
    timeout(TIMEOUT, talk).await.expect("an answer in time")
}

/// The status code, and the body.
async fn ask(address: SocketAddr, request: &str) -> (u16, String) {
    let response = exchange(address, &format!("{request} HTTP/1.1"), "").await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    (
        head.split(' ')
            .nth(1)
            .and_then(|code| code.parse().ok())
            .unwrap_or(0),
        body.to_owned(),
    )
}

#[actix_rt::test]
async fn every_method_is_served_and_status_changes_are_visible_immediately() {
    let (_server, address, status) = start(primary());
    for path in [
        "/",
        "/primary",
        "/leader",
        "/health",
        "/patroni",
        "/cluster",
        "/history",
        "/liveness",
        "/readiness",
    ] {
        for method in ["GET", "HEAD", "OPTIONS"] {
            let (code, body) = ask(address, &format!("{method} {path}")).await;
            assert_eq!(code, 200, "{method} {path}");
            let has_body = method == "GET" && !["/liveness", "/readiness"].contains(&path);
            assert_eq!(!body.is_empty(), has_body, "{method} {path}: {body}");
        }
    }
    assert_eq!(ask(address, "OPTIONS /replica").await.0, 503);
    assert_eq!(ask(address, "GET http://anywhere/primary").await.0, 200);
    status.store(Arc::new(as_of_now(replica())));
    assert_eq!(ask(address, "HEAD /primary").await.0, 503);
    let (code, body) = ask(address, "GET /replica?lag=1kB").await;
    assert_eq!(code, 200);
    assert!(body.contains(r#""role": "replica""#), "{body}");
    assert_eq!(ask(address, "GET /replica?lag=1mb").await.0, 400);
    for method in ["POST", "PUT", "PATCH", "DELETE", "BREW"] {
        assert_eq!(
            ask(address, &format!("{method} /primary")).await.0,
            501,
            "{method}"
        );
    }
}

#[actix_rt::test]
async fn the_page_and_the_description_are_served() {
    let (_server, address, _status) = start(primary());
    let response = exchange(address, "GET /ui HTTP/1.1", "").await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let head = head.to_ascii_lowercase();
    assert!(
        head.starts_with("http/1.1 200") && head.contains("content-type: text/html; charset=utf-8"),
        "{head}"
    );
    assert!(
        head.contains("content-security-policy: default-src 'none'; script-src 'sha256-"),
        "{head}"
    );
    assert!(body.starts_with("<!DOCTYPE html>") && body.trim_end().ends_with("</html>"));
    assert!(ask(address, "HEAD /ui/").await.1.is_empty());
    let (code, text) = ask(address, "GET /openapi.json").await;
    let document: serde_json::Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &document["info"]["title"]), (200, &"pgherd".into()));
    assert_eq!(ask(address, "POST /ui").await.0, 501);
}

#[actix_rt::test]
async fn bodies_are_ignored_and_endless_heads_refused() {
    let (_server, address, _status) = start(primary());
    let head = "GET /cluster HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 4";
    assert!(
        exchange(address, head, "null")
            .await
            .starts_with("HTTP/1.1 200")
    );
    let head = "POST /primary HTTP/1.1\r\nContent-Length: 10000000";
    assert!(
        exchange(address, head, &"x".repeat(100_000))
            .await
            .starts_with("HTTP/1.1 501")
    );
    let endless = format!("GET /primary HTTP/1.1\r\nX: {}", "x".repeat(1 << 20));
    assert!(
        !exchange(address, &endless, "")
            .await
            .starts_with("HTTP/1.1 200")
    );
    assert_eq!(ask(address, "GET /primary").await.0, 200);
}

#[actix_rt::test]
async fn idle_clients_are_disconnected_and_health_checks_are_served() {
    let hasty = ApiOptions {
        client_request_timeout: Duration::from_secs(3),
        ..options()
    };
    let (_server, address, _status) = start_with(&hasty, primary());
    let mut idle = Vec::new();
    for number in 0..200 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        if number % 2 == 0 {
            stream.write_all(b"GET /primary HT").await.unwrap();
        }
        idle.push(stream);
    }
    // This client is disconnected too if it is slow.
    let responded = async || while ask(address, "GET /primary").await.0 != 200 {};
    timeout(TIMEOUT, responded()).await.expect("it is answered");
    for mut stream in idle {
        let mut bytes = Vec::new();
        let _ = timeout(TIMEOUT, stream.read_to_end(&mut bytes))
            .await
            .expect("the server disconnects idle clients");
    }
    timeout(TIMEOUT, responded())
        .await
        .expect("the server keeps serving");
}

#[actix_rt::test]
async fn idle_and_slow_clients_do_not_delay_a_health_check() {
    // No client is disconnected during this test, so the checks are served alongside the slow
    // clients, not after them.
    let (_server, address, _status) = start(primary());
    let beginnings = [
        "",
        "GET /primary HT",
        "PATCH /config HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n{",
    ];
    let mut slow = Vec::new();
    for number in 0..210 {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream
            .write_all(beginnings[number % beginnings.len()].as_bytes())
            .await
            .unwrap();
        slow.push(stream);
    }
    for path in ["/primary", "/patroni", "/health", "/liveness"] {
        assert_eq!(ask(address, &format!("GET {path}")).await.0, 200, "{path}");
    }
    for stream in slow {
        let received = stream.try_read(&mut [0]).map_err(|e| e.kind());
        assert_eq!(
            received,
            Err(io::ErrorKind::WouldBlock),
            "a slow client got a response or was disconnected"
        );
    }
}

#[actix_rt::test]
async fn a_stopped_server_refuses_connections() {
    let (server, address, _status) = start(primary());
    assert_eq!(ask(address, "GET /primary").await.0, 200);
    timeout(TIMEOUT, server.send(StopServing))
        .await
        .expect("it stops")
        .unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[actix_rt::test]
async fn an_address_in_use_is_reported() {
    let (_server, address, status) = start(primary());
    let taken = ApiOptions {
        port: address.port(),
        ..options()
    };
    let error = ApiServer::bind(
        &taken,
        status,
        EventFeed::default(),
        SharedRequests::default(),
    )
    .err()
    .unwrap()
    .to_string();
    assert!(
        error.contains(&format!("127.0.0.1:{}", address.port())) && error.contains("in use"),
        "{error}"
    );
}

#[actix_rt::test]
async fn every_address_means_both_families() {
    let status = Arc::new(ArcSwap::from_pointee(as_of_now(primary())));
    for host in ["", "*"] {
        let options = ApiOptions {
            host: host.into(),
            ..options()
        };
        let server = ApiServer::bind(
            &options,
            status.clone(),
            EventFeed::default(),
            SharedRequests::default(),
        )
        .unwrap();
        let port = server.addresses()[0].port();
        let _server = server.start();
        assert_eq!(
            ask((Ipv4Addr::LOCALHOST, port).into(), "GET /primary")
                .await
                .0,
            200
        );
    }
}

#[actix_rt::test]
async fn a_panic_in_a_handler_closes_one_connection_on_a_marked_thread() {
    let access = Arc::new(ArcSwap::from_pointee(Access::without_names(
        &AccessOptions::default(),
    )));
    let app = |app: &mut web::ServiceConfig| {
        app.route(
            "/bug",
            web::get().to(|| async { panic!("a bug") as &'static str }),
        );
        app.route(
            "/who",
            web::get().to(|| async { worker::is_http_worker().to_string() }),
        );
    };
    let server = ApiServer::bind_app(
        &options(),
        (
            access,
            SharedHeaders::default(),
            SharedTls::default(),
            EventFeed::default(),
        ),
        app,
    )
    .unwrap();
    let address = server.addresses()[0];
    let _server = server.start();
    assert_eq!(exchange(address, "GET /bug HTTP/1.1", "").await, "");
    for _ in 0..4 {
        assert_eq!(ask(address, "GET /who").await, (200, "true".to_owned()));
    }
    assert!(!worker::is_http_worker());
    let arbiter = actix::Arbiter::new();
    let (sender, received) = tokio::sync::oneshot::channel();
    arbiter.spawn_fn(move || sender.send(worker::is_http_worker()).unwrap());
    assert!(
        !timeout(TIMEOUT, received).await.unwrap().unwrap(),
        "an actor's thread must not count as one"
    );
}
