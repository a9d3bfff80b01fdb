//! Shared test support.

mod script;
pub mod scripted;
pub mod v2;

pub use pgherd_clock::boottime;
use pgherd_dcs::etcd::{EtcdApi, EtcdServer, SharedServer, endpoint};
use pgherd_dcs::{Backend, Dcs, DcsOptions, Reading, Watch, WatchEnded};
use pgherd_testkit::etcd::Etcd;
pub use pgherd_testkit::eventually::{PATIENCE, eventually};
use pgherd_types::{
    ChangeIndex, DcsWrite, HistoryRow, Instant, LeaseId, Lsn, Revision, RevisionGuard, StatusKey,
    SyncNames, SyncWrite, Timeline,
};
use std::time::Duration;

pub use script::script;

pub type Client = Box<dyn Dcs>;

/// Long enough that no lease expires during a test.
pub const TTL: Duration = Duration::from_secs(600);
pub const TTL_MS: u64 = 600_000;

pub fn soon() -> Instant {
    boottime() + PATIENCE
}

pub fn in_ms(ms: u64) -> Instant {
    boottime() + Duration::from_millis(ms)
}

/// A configuration with only these endpoints.
pub fn server(urls: &[String]) -> EtcdServer {
    EtcdServer {
        endpoints: urls.iter().map(|url| endpoint(url).unwrap()).collect(),
        ..EtcdServer::default()
    }
}

pub fn node(name: &str, urls: &[String]) -> Client {
    node_at(name, server(urls))
}

pub fn node_at(name: &str, server: EtcdServer) -> Client {
    shared_node(name, server.shared())
}

pub fn shared_node(name: &str, server: SharedServer) -> Client {
    open(name, server, EtcdApi::V3)
}

/// A client for the v2 API.
pub fn node2(name: &str, urls: &[String]) -> Client {
    node2_at(name, server(urls).shared())
}

pub fn node2_at(name: &str, server: SharedServer) -> Client {
    open(name, server, EtcdApi::V2)
}

pub fn open(name: &str, server: SharedServer, api: EtcdApi) -> Client {
    let options = DcsOptions {
        backend: Backend::Etcd { api, server },
        namespace: "service".into(),
        scope: "main".into(),
        member: name.into(),
        state_dir: None,
    };
    options.open()
}

pub fn key(name: &str) -> String {
    format!("/service/main/{name}")
}

pub async fn lease_of(node: &Client) -> LeaseId {
    node.grant(TTL, soon()).await.unwrap().lease
}

/// Renews once and asserts success. If etcd may be electing a leader, first wait for the election
/// with [`reading`] on another client, which leaves the endpoint order of `node` unchanged.
pub async fn renewed(node: &Client, lease: LeaseId, what: &str) {
    node.renew(lease, true, soon()).await.expect(what);
}

/// Waits until etcd serves reads, then opens a watch from the current revision, once.
pub async fn watching(node: &Client) -> Box<dyn Watch> {
    reading(node).await;
    node.watch(None, soon()).await.expect("the watch opens")
}

/// Opens a watch after this revision and returns the error that rejects or ends it.
pub async fn watch_refused(node: &Client, after: Option<ChangeIndex>) -> WatchEnded {
    match node.watch(after, soon()).await {
        Ok(mut watch) => tokio::time::timeout(PATIENCE, watch.next())
            .await
            .expect("the watch ends")
            .expect_err("the watch delivers no event"),
        Err(ended) => ended,
    }
}

/// Retries until a read succeeds, because etcd cannot serve reads during a leader election.
pub async fn reading(node: &Client) -> Reading {
    eventually(PATIENCE, "a successful read", async || {
        // The default `retry_timeout`. A request is resent only a few times, and then waits for a
        // frozen endpoint until its deadline.
        node.read(in_ms(10_000)).await.ok()
    })
    .await
}

/// With a distant deadline, the client sends a hedged request after this delay.
pub const HEDGE_DELAY: Duration = Duration::from_millis(300);

/// Returns the result of the first attempt that completes within `limit`. Slower attempts are
/// repeated, because a delay causes hedged requests, which make request counts meaningless.
pub async fn undelayed<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> T) -> T {
    eventually(PATIENCE, "an attempt without a delay", async || {
        let begun = boottime();
        let result = attempt().await;
        (boottime().since(begun) < limit).then_some(result)
    })
    .await
}

pub async fn leader(name: &str, etcd: &Etcd) -> (Client, LeaseId) {
    let node = node(name, &[etcd.url()]);
    let lease = lease_of(&node).await;
    node.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    (node, lease)
}

pub fn status(optime: u64) -> StatusKey {
    StatusKey {
        optime: Lsn(optime),
        ..StatusKey::default()
    }
}

pub fn rows() -> Vec<HistoryRow> {
    let (at, new_leader) = (
        Some("2026-01-02T03:04:05+00:00".to_owned()),
        Some("a".to_owned()),
    );
    vec![HistoryRow {
        timeline: Timeline(1),
        switch_lsn: Lsn(67_109_040),
        reason: "no reason".into(),
        at,
        new_leader,
    }]
}

pub fn sync(leader: &str, quorum: u32, seen: Option<Revision>) -> DcsWrite {
    DcsWrite::Sync(SyncWrite {
        leader: leader.into(),
        quorum,
        standbys: SyncNames::default(),
        seen,
    })
}
