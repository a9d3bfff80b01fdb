//! Raw requests as load balancers and scripts send them. Each must get the response that a browser
//! would, even if it is not strictly valid.

use super::bad_input_tests::exchange;
use super::tests::{Served, open};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The status lines of all responses, and whether the last one has a body.
async fn responses(api: &Served, sent: &str) -> (Vec<String>, bool) {
    let received = exchange(api, sent.as_bytes()).await;
    let status_lines = received.split("HTTP/1.").skip(1);
    let status_lines =
        status_lines.map(|response| response.lines().next().unwrap_or("").to_owned());
    (status_lines.collect(), !received.ends_with("\r\n\r\n"))
}

#[actix_rt::test]
async fn health_checks_of_every_kind_are_answered() {
    let api = open();
    for check in [
        "/patroni HTTP/1.0\r\n\r\n",
        "/patroni HTTP/1.0\r\nHost:\r\n\r\n",
        "/patroni HTTP/1.0\r\nConnection: keep-alive\r\n\r\n",
        "/patroni HTTP/1.1\r\n\r\n",
        "/patroni HTTP/1.1\r\nConnection: close\r\n\r\n",
        "/patroni HTTP/1.1\r\nHost:\r\n\r\n",
        "/patroni HTTP/1.1\r\nHost: \r\nConnection: Close\r\n\r\n",
        "/patroni HTTP/1.1\r\nhost: pg1\r\nuser-agent: check\r\naccept: */*\r\n\r\n",
        "/patroni HTTP/1.1\r\nHost: http://pg1:8008/patroni\r\n\r\n",
        "/patroni HTTP/1.1\nHost: pg1\n\n",
        "http://pg1:8008/patroni HTTP/1.1\r\n\r\n",
        "http://pg1:8008/patroni HTTP/1.1\r\nHost:\r\n\r\n",
        "http://pg1:8008/patroni HTTP/1.1\r\nHost: pg1:8008\r\n\r\n",
    ] {
        let version = if check.contains("1.0") { "0" } else { "1" };
        for (method, expects_body) in [("GET", true), ("HEAD", false), ("OPTIONS", false)] {
            let (status_lines, has_body) = responses(&api, &format!("{method} {check}")).await;
            assert_eq!(
                status_lines,
                [format!("{version} 200 OK")],
                "{method} {check}"
            );
            assert_eq!(has_body, expects_body, "{method} {check}");
        }
    }
}

#[actix_rt::test]
async fn a_kept_connection_answers_request_after_request() {
    let api = open();
    let mut stream = TcpStream::connect(api.address).await.unwrap();
    for request in [
        "HEAD /patroni HTTP/1.1\r\n\r\n",
        "HEAD /patroni HTTP/1.1\r\nHost: pg1\r\n\r\n",
        "HEAD /patroni HTTP/1.0\r\nConnection: Keep-Alive\r\n\r\n",
        "HEAD /patroni HTTP/1.1\r\nhost: \r\n\r\n",
    ] {
        // a slow network brings a request in pieces
        let (beginning, end) = request.split_at(request.len() / 2);
        stream.write_all(beginning.as_bytes()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(end.as_bytes()).await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            let byte = timeout(TIMEOUT, stream.read_u8())
                .await
                .expect("an answer in time");
            head.push(byte.unwrap_or_else(|e| panic!("{request}: {e}")));
        }
        let head = String::from_utf8(head).unwrap();
        assert!(head.contains(" 200 OK"), "{request}: {head}");
    }
}

#[actix_rt::test]
async fn requests_sent_at_once_are_all_answered() {
    let api = open();
    let request = "OPTIONS /patroni HTTP/1.1\r\n\r\n";
    let (status_lines, _) = responses(&api, &request.repeat(10)).await;
    assert_eq!(status_lines, ["1 200 OK"; 10]);
}

#[actix_rt::test]
async fn bodies_in_chunks_arrive_whole() {
    let api = open();
    let chunks = "7\r\n{\"ttl\":\r\n3;name=value\r\n 30\r\n1\r\n}\r\n0\r\n\r\n";
    let whole = "{\"ttl\": 30}";
    let length = whole.len();
    for host in ["", "Host:\r\n", "host: pg1\r\n"] {
        for (framing, body) in [
            ("Transfer-Encoding: chunked".to_owned(), chunks),
            ("transfer-encoding: Chunked".to_owned(), chunks),
            (format!("content-length: {length}"), whole),
            (
                format!("Expect: 100-continue\r\nContent-Length: {length}"),
                whole,
            ),
        ] {
            let request = format!("PATCH /config HTTP/1.1\r\n{host}{framing}\r\n\r\n{body}");
            let received = exchange(&api, request.as_bytes()).await;
            assert!(
                received.contains("HTTP/1.1 200 OK"),
                "{request}: {received}"
            );
            let asked = api.asked();
            assert!(
                asked.len() == 1 && asked[0].contains("ttl") && asked[0].contains("30"),
                "{request}: {asked:?}"
            );
            let request = format!("POST /reload HTTP/1.1\r\n{host}{framing}\r\n\r\n{body}");
            let received = exchange(&api, request.as_bytes()).await;
            assert!(received.contains("HTTP/1.1 202"), "{request}: {received}");
            assert_eq!(api.asked().len(), 1, "{request}");
        }
    }
}

#[actix_rt::test]
async fn a_request_in_a_body_is_no_request() {
    let api = open();
    let inner = "POST /reload HTTP/1.1\r\n\r\nPOST /reload HTTP/1.1\r\nHost:\r\n\r\n";
    for framing in [
        format!("Content-Length: {}\r\n\r\n{inner}", inner.len()),
        format!(
            "Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{inner}\r\n0\r\n\r\n",
            inner.len()
        ),
    ] {
        let request =
            format!("PATCH /config HTTP/1.1\r\n{framing}HEAD /patroni HTTP/1.1\r\nHost: x\r\n\r\n");
        let (status_lines, _) = responses(&api, &request).await;
        assert_eq!(status_lines, ["1 400 Bad Request", "1 200 OK"], "{request}");
        assert_eq!(api.asked(), Vec::<String>::new(), "{request}");
    }
}

#[actix_rt::test]
async fn changes_from_a_foreign_origin_are_rejected_and_reach_no_actor() {
    let api = open();
    for origin in ["http://other.example", "null"] {
        let head = format!("Origin: {origin}\r\nContent-Type: text/plain\r\n");
        for (method, path, _) in super::routes() {
            let response = api.full(&format!("{method} /{path}"), &head, "").await;
            assert!(response.starts_with("HTTP/1.1 403"), "{path}: {response}");
        }
        let response = api.full("GET /patroni", &head, "").await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    assert_eq!(api.asked(), [""; 0]);
    for head in ["", "Origin: https://x\r\n"] {
        let response = api.full("POST /reload", head, "").await;
        assert!(response.starts_with("HTTP/1.1 202"), "{response}");
    }
}

#[actix_rt::test]
async fn a_websocket_is_not_opened_for_a_foreign_origin() {
    let api = open();
    for (origin, status) in [
        ("", "101"),
        ("Origin: http://pg1:8008\r\n", "101"),
        ("Origin: http://other.example\r\n", "403"),
        ("Origin: null\r\n", "403"),
    ] {
        let request = format!(
            "GET /events HTTP/1.1\r\nHost: pg1:8008\r\n{origin}Connection: Upgrade\r\n\
             Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
        );
        let mut stream = TcpStream::connect(api.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut line = [0; 12];
        let read = timeout(TIMEOUT, stream.read_exact(&mut line)).await;
        read.expect("a response in time").unwrap();
        assert_eq!(&String::from_utf8_lossy(&line)[9..], status, "{origin}");
    }
}
