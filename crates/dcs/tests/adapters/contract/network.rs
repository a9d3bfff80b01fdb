//! Cases that need a real server: stored text that is invalid, lost responses, and endpoints that
//! are unresponsive or dead.

use super::{Server, joined, leader_in};
use crate::common::*;
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{DcsError, DcsWrite, RevisionGuard};

pub async fn invalid_values_are_tolerated_and_reported(store: &mut dyn Server) {
    let a = store.client("a");
    for name in [
        "status",
        "history",
        "config",
        "members/x",
        "timeline",
        "initialize",
    ] {
        store.put(name, "\u{1}{[");
    }
    let reading = a.read(soon()).await.unwrap();
    assert_eq!(reading.complaints.len(), 6, "{:?}", reading.complaints);
    assert!(
        reading
            .complaints
            .iter()
            .all(|c| c.mod_revision.number() > 0 && c.key.contains("/main/"))
    );
    assert_eq!(reading.changed_at, reading.cluster.index);
}

pub async fn a_watch_ends_with_its_server(store: &mut dyn Server) {
    let a = store.client("a");
    let mut watch = watching(&a).await;
    store.kill();
    assert!(
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .is_err()
    );
    assert!(a.watch(None, in_ms(500)).await.is_err());
}

pub async fn the_outcome_is_unknown_if_a_write_cannot_be_read_back(store: &mut dyn Server) {
    let proxy = Proxy::start(store.port());
    let (a, lease) = joined(store.client_at("a", &[proxy.url()])).await;
    proxy.stall_replies();
    let refused = a.acquire(lease, RevisionGuard::At(None), in_ms(1500)).await;
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(_))),
        "{refused:?}"
    );
    proxy.heal();
    assert_eq!(
        a.acquire(lease, RevisionGuard::At(None), soon()).await,
        Ok(()),
        "whether or not the first request was applied"
    );
}

pub async fn a_competing_leader_is_not_mistaken_for_a_duplicate_request(store: &mut dyn Server) {
    let proxy = Proxy::start(store.port());
    let (a, lease) = joined(store.client_at("a", &[proxy.url()])).await;
    proxy.stall();
    let (done, _rival) = tokio::join!(a.acquire(lease, RevisionGuard::At(None), soon()), async {
        let rival = leader_in(store, "b").await;
        proxy.heal();
        rival
    });
    assert_eq!(done, Err(DcsError::Conflict));
}

pub async fn dead_and_unresponsive_endpoints_are_skipped(store: &mut dyn Server) {
    let stalled = Proxy::start(store.port());
    stalled.stall();
    let dead = format!("http://127.0.0.1:{}", pgherd_testkit::ports::lasting_port());
    let a = store.client_at("a", &[dead, stalled.url(), store.url()]);
    // The first two endpoints never respond.
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert!(a.renew(lease, true, soon()).await.is_ok());
    a.read(soon()).await.unwrap();
    watching(&a).await;
}

pub async fn requests_fail_over_from_an_unresponsive_endpoint(store: &mut dyn Server) {
    let proxy = Proxy::start(store.port());
    let a = store.client_at("a", &[proxy.url(), store.url()]);
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    proxy.stall();
    assert!(a.renew(lease, true, soon()).await.is_ok());
    a.write(Some(lease), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    proxy.heal();
    assert!(a.renew(lease, true, soon()).await.is_ok());
}

pub async fn a_frozen_server_times_out_and_recovers_automatically(store: &mut dyn Server) {
    let (a, lease) = leader_in(store, "a").await;
    store.freeze();
    let refusals = [
        a.read(in_ms(600)).await.map(|_| ()),
        a.renew(lease, true, in_ms(600)).await.map(|_| ()),
        a.acquire(lease, RevisionGuard::At(None), in_ms(600)).await,
        a.grant(TTL, in_ms(600)).await.map(|_| ()),
        a.write(Some(lease), DcsWrite::Status(status(1)), in_ms(600))
            .await,
        a.release(lease, None, in_ms(600)).await,
    ];
    for refused in refusals {
        assert!(
            matches!(refused, Err(DcsError::OutcomeUnknown(_))),
            "{refused:?}"
        );
    }
    assert!(a.watch(None, in_ms(600)).await.is_err());
    store.thaw();
    assert!(a.renew(lease, true, soon()).await.is_ok());
}

pub async fn a_restarted_server_is_waited_for_until_the_deadline(store: &mut dyn Server) {
    let (a, lease) = leader_in(store, "a").await;
    store.kill();
    let (renewed, ()) = tokio::join!(a.renew(lease, true, soon()), async { store.restart() });
    assert!(renewed.is_ok(), "{renewed:?}");
}
