//! Tests against a three-member etcd cluster: a frozen, partitioned or dead member does not block
//! requests, members are discovered automatically, and the etcd leader is identified.

use crate::common::*;
use pgherd_dcs::etcd::EtcdServer;
use pgherd_testkit::etcd::{Etcd, EtcdSetup};
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{DcsWrite, RevisionGuard};

#[actix_rt::test]
async fn renewals_survive_any_one_frozen_or_partitioned_member() {
    let etcds = Etcd::start_cluster(3);
    let links: Vec<_> = etcds.iter().map(|etcd| Proxy::start(etcd.port())).collect();
    let urls: Vec<_> = links.iter().map(Proxy::url).collect();
    let a = node("a", &urls);
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    for (number, etcd) in etcds.iter().enumerate() {
        // Each member is frozen in turn, including the etcd leader, which the others then replace.
        etcd.freeze();
        reading(&node("probe", &urls)).await;
        for round in 0..3 {
            renewed(
                &a,
                lease,
                &format!("member {number} is frozen, renewal {round}"),
            )
            .await;
        }
        a.write(Some(lease), DcsWrite::Status(status(number as u64)), soon())
            .await
            .unwrap();
        etcd.thaw();
    }
    for (number, link) in links.iter().enumerate() {
        link.stall();
        for round in 0..3 {
            renewed(
                &a,
                lease,
                &format!("member {number} is partitioned, renewal {round}"),
            )
            .await;
        }
        link.heal();
    }
}

#[actix_rt::test]
async fn the_script_works_on_three_members() {
    let etcds = Etcd::start_cluster(3);
    let urls: Vec<_> = etcds.iter().map(Etcd::url).collect();
    script(&node("a", &urls), &node("b", &[urls[2].clone()])).await;
}

#[actix_rt::test]
async fn an_unresponsive_endpoint_is_avoided_and_retried_later() {
    let etcd = Etcd::start();
    let (stalled, healthy) = (Proxy::start(etcd.port()), Proxy::start(etcd.port()));
    let a = node("a", &[stalled.url(), healthy.url()]);
    a.read(soon()).await.unwrap();
    stalled.stall();
    a.read(soon()).await.unwrap();
    let before = stalled.asked();
    for _ in 0..20 {
        a.read(soon()).await.unwrap();
    }
    let more = stalled.asked() - before;
    assert!(
        more < 10,
        "the stalled endpoint received {more} of twenty reads"
    );
    stalled.heal();
    healthy.stall();
    a.read(soon()).await.expect("the first one works again");
}

#[actix_rt::test]
async fn members_are_discovered_through_the_configured_member() {
    let mut etcds = Etcd::start_cluster(3);
    let server = EtcdServer {
        discover: true,
        ..server(&[etcds[0].url()])
    };
    let a = node_at("a", server);
    assert_eq!(a.survey(false, soon()).await.unwrap().members, 3);
    etcds[0].kill();
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .expect("the others are known");
    // A client that has not run discovery knows only the configured member.
    assert!(
        node("b", &[etcds[0].url()])
            .read(in_ms(1000))
            .await
            .is_err()
    );
}

#[actix_rt::test]
async fn a_watch_on_a_frozen_member_ends() {
    let etcds = Etcd::start_cluster(3);
    let urls: Vec<_> = etcds.iter().map(Etcd::url).collect();
    // Only the first member is configured initially, so the watch is opened on it even if it is
    // slow.
    let shared = server(&urls[..1]).shared();
    let a = shared_node("a", shared.clone());
    let mut watch = watching(&a).await;
    shared.store(std::sync::Arc::new(server(&urls)));
    etcds[0].freeze();
    let ended = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .expect("the watch fails");
    assert!(
        matches!(&ended, Err(pgherd_dcs::WatchEnded::Broken(cause)) if cause.to_string().contains(&urls[0])),
        "{ended:?}"
    );
    drop(watch);
    let mut watch = watching(&a).await; // on another member
    etcds[1].put("/service/main/leader", "x");
    assert!(
        tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .is_ok()
    );
}

#[actix_rt::test]
async fn a_watch_on_a_member_without_a_majority_ends() {
    let etcds = Etcd::start_cluster(3);
    let a = node("a", &[etcds[0].url()]);
    let mut watch = watching(&a).await;
    etcds[1].freeze();
    etcds[2].freeze();
    let ended = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .expect("the watch fails");
    assert!(ended.unwrap_err().to_string().contains("no leader"));
}

#[actix_rt::test]
async fn etcds_leader_on_the_primarys_host_is_noticed_and_moved_away() {
    // Based on source address selection, only the first of these addresses is considered local.
    let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
        .map(str::to_owned)
        .to_vec();
    let etcds = Etcd::start_setup(&EtcdSetup {
        hosts,
        ..EtcdSetup::members(3)
    });
    let urls: Vec<_> = etcds.iter().map(Etcd::url).collect();
    let is_leader = |etcd: &Etcd| {
        let status = etcd
            .call("/v3/maintenance/status", "{}")
            .expect("a status")
            .1;
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        status["leader"] == status["header"]["member_id"]
    };
    let first_id = {
        let status: serde_json::Value =
            serde_json::from_str(&etcds[0].call("/v3/maintenance/status", "{}").unwrap().1)
                .unwrap();
        status["header"]["member_id"]
            .as_str()
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    // On a busy machine, etcd may elect another leader at any time.
    let first_is_leader = || match etcds.iter().position(is_leader) {
        Some(0) => Some(()),
        Some(other) => {
            let to_first = format!(r#"{{"targetID":"{first_id}"}}"#);
            etcds[other].call("/v3/maintenance/transfer-leadership", &to_first);
            None
        }
        None => None,
    };
    eventually(
        PATIENCE,
        "the first member is the etcd leader",
        async || first_is_leader(),
    )
    .await;
    let watching = node("a", &urls);
    assert_eq!(
        watching.survey(false, soon()).await.unwrap().leader_here,
        None,
        "only the primary checks the etcd leader's host"
    );
    let seen = eventually(
        PATIENCE,
        "all members agree on the etcd leader",
        async || {
            first_is_leader()?;
            watching
                .survey(true, soon())
                .await
                .ok()
                .filter(|survey| survey.leader_here == Some(true))
        },
    );
    assert_eq!(seen.await.moved_to, None, "move_leader is off");
    let moving = node_at(
        "a",
        EtcdServer {
            move_leader: true,
            ..server(&urls)
        },
    );
    let moved = eventually(PATIENCE, "leadership is moved", async || {
        first_is_leader()?;
        moving.survey(true, soon()).await.ok()?.moved_to
    })
    .await;
    assert!(["m1", "m2"].contains(&moved.as_str()));
    eventually(PATIENCE, "another member is the etcd leader", async || {
        moving
            .survey(true, soon())
            .await
            .ok()
            .filter(|survey| survey.leader_here == Some(false))
    })
    .await;
    eventually(PATIENCE, "the first member has stepped down", async || {
        (!is_leader(&etcds[0])).then_some(())
    })
    .await;
}
