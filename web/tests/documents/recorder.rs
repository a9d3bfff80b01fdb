//! Sends requests to an API server, and compares the transcript with a snapshot.

use actix::{Actor, Addr};
use pgherd_messages::events::{Event, EventFeed, EventId};
use pgherd_testkit::eventually::PATIENCE;
use pgherd_types::{NodeStatus, PRODUCT_VERSION};
use pgherd_web::{ApiOptions, ApiServer, PublishedStatus, StandInState};
use regex_lite::Regex;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::Arc;
use std::{env, fs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The values that depend on a clock, and their placeholders.
const CLOCK_VALUES: [(&str, &str); 3] = [
    (
        r#""(looked_ms_ago|leader_for_ms|dcs_lost_ms|promised_ms|age_ms|took_ms|after_ms)":( ?)\d+"#,
        r#""$1":$2<ms>"#,
    ),
    (
        r#""(begun|ended)":"[\d-]{10}T[\d:]{8}\.\d{3}Z""#,
        r#""$1":"<time>""#,
    ),
    (r"\d{13}-(\d+)", "<time>-$1"),
];

pub struct Recorder {
    address: SocketAddr,
    _server: Addr<ApiServer>,
    status: PublishedStatus,
    feed: EventFeed,
    transcript: String,
}

impl Recorder {
    pub fn start() -> Self {
        Self::new(|options, status, feed| {
            ApiServer::bind(options, status, feed, crate::actors::start()).unwrap()
        })
    }

    pub fn start_stand_in() -> Self {
        let state = StandInState {
            tags: Vec::new(),
            is_primary: Arc::new(|| true),
        };
        Self::new(|options, _, _| ApiServer::bind_stand_in(options, state).unwrap())
    }

    fn new(bind: impl FnOnce(&ApiOptions, PublishedStatus, EventFeed) -> ApiServer) -> Self {
        let options = ApiOptions {
            host: "127.0.0.1".into(),
            port: 0,
            ..ApiOptions::default()
        };
        let (status, feed) = (PublishedStatus::default(), EventFeed::default());
        let server = bind(&options, status.clone(), feed.clone());
        Self {
            address: server.addresses()[0],
            _server: server.start(),
            status,
            feed,
            transcript: String::new(),
        }
    }

    pub fn publish(&mut self, title: &str, status: NodeStatus) {
        self.transcript += &format!("# {title}\n");
        self.status.store(Arc::new(status));
    }

    /// The event is dated in the future, so that it never expires.
    pub fn event(&self, kind: &str, data: Value) {
        let seq = self.feed.ends().map_or(5, |(_, last)| last.seq + 1);
        let (id, kind) = (EventId { term: 2, seq }, format!("pgherd.{kind}"));
        let time = "2999-01-01T00:00:00.000Z";
        let text =
            json!({"id": id.to_string(), "type": kind, "time": time, "data": data}).to_string();
        self.feed.push(Event { id, kind, text });
    }

    pub async fn get(&mut self, path: &str) {
        self.record(&format!("GET {path}"), "").await;
    }

    pub async fn post(&mut self, path: &str, body: &str) {
        self.record(&format!("POST {path}"), body).await;
    }

    /// Begins a background operation, and returns the path of its result.
    pub async fn begin(&mut self, path: &str) -> String {
        let body = self.record(&format!("POST {path}"), "").await;
        let accepted: Value = serde_json::from_str(&body).unwrap();
        accepted["href"].as_str().unwrap().to_owned()
    }

    pub async fn await_end(&self, path: &str) {
        let request = format!("GET {path}");
        let end = async { while self.send(&request, "").await.1.contains("running") {} };
        tokio::time::timeout(PATIENCE, end).await.unwrap();
    }

    async fn record(&mut self, request: &str, body: &str) -> String {
        let (code, response) = self.send(request, body).await;
        self.transcript += format!("{request} {body}").trim_end();
        self.transcript += &format!("\n{code} {response}\n");
        response
    }

    /// Returns the status code and the body.
    async fn send(&self, request: &str, body: &str) -> (String, String) {
        let request = format!(
            "{request} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nAccept: application/json\r\n\
             Prefer: respond-async\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        let read = tokio::time::timeout(PATIENCE, stream.read_to_string(&mut response));
        read.await.unwrap().unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head.split(' ').nth(1).unwrap().to_owned(), body.to_owned())
    }

    pub fn expect(self, name: &str) {
        let version = format!("\"{PRODUCT_VERSION}\"");
        let mut actual = self.transcript.replace(&version, "\"<version>\"");
        for (pattern, placeholder) in CLOCK_VALUES {
            let pattern = Regex::new(pattern).unwrap();
            actual = pattern.replace_all(&actual, placeholder).into_owned();
        }
        let file = format!(
            "{}/tests/documents/snapshots/{name}.txt",
            env!("CARGO_MANIFEST_DIR")
        );
        if env::var_os("UPDATE_EXPECT").is_some_and(|value| value == "1") {
            return fs::write(file, actual).unwrap();
        }
        let expected = fs::read_to_string(&file).unwrap();
        let mut lines = expected.lines().zip(actual.lines());
        let (old, new) = lines.find(|(old, new)| old != new).unwrap_or_default();
        assert!(
            expected == actual,
            "the API differs from {file}; if that is intended, rerun with UPDATE_EXPECT=1\n\
             snapshot: {old}\nresponse: {new}"
        );
    }
}
