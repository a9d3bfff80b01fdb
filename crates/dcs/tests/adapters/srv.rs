//! Discovery of etcd through DNS SRV records.

use crate::common::*;
use pgherd_dcs::etcd::{EtcdServer, Srv};
use pgherd_testkit::dns::NameServer;
use pgherd_testkit::etcd::Etcd;
use pgherd_types::DcsError;

fn by_dns(dns: &NameServer, suffix: Option<&str>) -> EtcdServer {
    let suffix = suffix.map(str::to_owned);
    let srv = Srv {
        domain: "db.test".into(),
        suffix,
        always_tls: false,
        name_server: Some(dns.address()),
    };
    EtcdServer {
        srv: Some(srv),
        ..EtcdServer::default()
    }
}

#[actix_rt::test]
async fn late_records_are_found_and_kept_during_a_dns_outage() {
    let (etcd, dns) = (Etcd::start(), NameServer::start());
    let a = node_at("a", by_dns(&dns, None));
    let Err(DcsError::OutcomeUnknown(cause)) = a.read(soon()).await else {
        panic!("no record exists yet")
    };
    assert!(
        cause.to_string().contains("db.test") && cause.to_string().contains("_etcd-"),
        "{cause}"
    );
    let order = [
        "_etcd-client-ssl",
        "_etcd-client",
        "_etcd-ssl",
        "_etcd",
        "_etcd-server-ssl",
        "_etcd-server",
    ];
    // A query that times out is repeated.
    let mut asked = dns.asked();
    asked.dedup();
    assert_eq!(asked, order.map(|name| format!("{name}._tcp.db.test")));

    // The response lists the second record first, but the first record has the higher priority.
    dns.set("_etcd-client._tcp.db.test", &[etcd.port(), 1]);
    let found = eventually(PATIENCE, "etcd is found", async || {
        a.read(soon()).await.ok()
    })
    .await;
    assert!(found.cluster.index.0 > 0);
    script(&a, &node_at("b", by_dns(&dns, None))).await;

    dns.silence(true);
    let asked = dns.asked().len();
    eventually(
        PATIENCE,
        "DNS is queried again and does not respond",
        async || {
            assert_eq!(
                a.survey(false, soon())
                    .await
                    .expect("an etcd survey")
                    .members,
                1
            );
            (dns.asked().len() > asked).then_some(())
        },
    )
    .await;
    a.read(soon())
        .await
        .expect("the known endpoint stays in use");
}

#[actix_rt::test]
async fn an_etcd_that_moved_is_found_again() {
    let (mut old, new, dns) = (Etcd::start(), Etcd::start(), NameServer::start());
    dns.set("_etcd-client-pg._tcp.db.test", &[old.port()]);
    let a = node_at("a", by_dns(&dns, Some("pg")));
    a.survey(false, soon()).await.expect("an etcd survey");
    old.kill();
    dns.set("_etcd-client-pg._tcp.db.test", &[new.port()]);
    eventually(PATIENCE, "etcd is found elsewhere", async || {
        a.survey(false, soon()).await.ok()
    })
    .await;
    a.read(soon()).await.expect("etcd responds");
}

#[actix_rt::test]
async fn peers_are_queried_for_their_client_urls() {
    let (etcd, dns) = (Etcd::start(), NameServer::start());
    let (_, members) = etcd
        .call("/v3/cluster/member/list", "{}")
        .expect("the members");
    let members: serde_json::Value = serde_json::from_str(&members).expect("JSON");
    let peer = members["members"][0]["peerURLs"][0]
        .as_str()
        .expect("a URL");
    let (_, port) = peer.rsplit_once(':').expect("a port");
    dns.set(
        "_etcd-server._tcp.db.test",
        &[port.parse().expect("a number")],
    );
    let a = node_at("a", by_dns(&dns, None));
    a.read(soon()).await.expect("etcd is found by its peers");
}
