//! Tests of the v2 client against real servers: the differences caused by the lack of leases and
//! transactions. `contract` covers the rest.

use crate::common::v2::{delete, put, value};
use crate::common::*;
use crate::contract::claim;
use crate::contract::etcd_store::EtcdStore;
use pgherd_dcs::WatchEnded;
use pgherd_dcs::etcd::{EtcdApi, EtcdLogin, EtcdServer};
use pgherd_testkit::etcd::{Etcd, EtcdSetup};
use pgherd_testkit::proxy::{Proxy, Spoil};
use pgherd_types::{
    ChangeIndex, DcsError, DcsWrite, Initialize, LeaseId, MemberDoc, Revision, RevisionGuard,
    SyncWrite, SystemId, Timeline,
};
use std::time::Duration;

const ID: SystemId = SystemId(7_123_456_789_012_345_678);

fn start(members: usize) -> Vec<Etcd> {
    Etcd::start_setup(&EtcdSetup::members(members).with_v2())
}

fn one() -> Etcd {
    start(1).remove(0)
}

async fn granted(node: &Client, ttl: Duration) -> LeaseId {
    node.grant(ttl, soon()).await.unwrap().lease
}

/// Writes the member key first, as the kernel does.
async fn joined(name: &str, urls: &[String]) -> (Client, LeaseId) {
    let node = node2(name, urls);
    let lease = granted(&node, TTL).await;
    member(&node, lease).await;
    (node, lease)
}

async fn member(node: &Client, lease: LeaseId) {
    node.write(Some(lease), DcsWrite::Member(Box::default()), soon())
        .await
        .unwrap();
}

async fn leader2(name: &str, etcd: &Etcd) -> (Client, LeaseId) {
    let (node, lease) = joined(name, &[etcd.url()]).await;
    node.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    (node, lease)
}

/// Updates the tag in the member key. A renewal that proves leadership may not wait for that write.
async fn write_tag(node: &Client, lease: LeaseId) {
    node.renew(lease, false, soon()).await.unwrap();
}

async fn lease_of_leader(node: &Client) -> Option<LeaseId> {
    node.read(soon())
        .await
        .unwrap()
        .cluster
        .leader
        .expect("a leader")
        .lease
}

#[actix_rt::test]
async fn the_script_works_on_three_members() {
    let etcds = start(3);
    script(
        &node2("a", &[etcds[0].url()]),
        &node2("b", &[etcds[2].url()]),
    )
    .await;
}

#[actix_rt::test]
async fn a_disabled_v2_api_is_reported_and_retried() {
    let etcd = Etcd::start();
    let a = node2("a", &[etcd.url()]);
    let refused = a.read(soon()).await.map(drop);
    assert!(
        matches!(&refused, Err(DcsError::OutcomeUnknown(cause)) if cause.to_string().contains("--enable-v2")),
        "{refused:?}"
    );
    // A grant retries until its deadline and returns the last error, which can be the timeout.
    eventually(PATIENCE, "a grant names the option", async || {
        match a.grant(TTL, in_ms(500)).await {
            Err(DcsError::OutcomeUnknown(cause)) => {
                cause.to_string().contains("--enable-v2").then_some(())
            }
            other => panic!("{other:?}"),
        }
    })
    .await;
    let ended = watch_refused(&a, None).await;
    assert!(ended.to_string().contains("--enable-v2"), "{ended:?}");
    assert_eq!(a.login_refused(), None);
}

#[actix_rt::test]
async fn the_leader_key_is_proven_by_its_creation() {
    let etcd = one();
    let (a, on_a) = leader2("a", &etcd).await;
    let (b, on_b) = joined("b", &[etcd.url()]).await;
    assert_eq!(
        value(&etcd, "leader").as_deref(),
        Some("a"),
        "the value is just the name, for compatibility"
    );
    assert_eq!(
        b.acquire(on_b, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.acquire(on_a, RevisionGuard::At(None), soon()).await,
        Ok(()),
        "acquiring a held lock succeeds"
    );
    let before = boottime();
    let renewed = a.renew(on_a, true, soon()).await.unwrap();
    assert!(renewed.sent_at >= before && renewed.sent_at <= boottime());
    assert_eq!((renewed.lease, renewed.ttl_ms), (on_a, TTL_MS));
    write_tag(&a, on_a).await;
    assert_eq!(
        lease_of_leader(&b).await,
        Some(on_a),
        "the tag in a's member key identifies the lease"
    );
    assert_eq!(b.renew(on_b, true, soon()).await, Err(DcsError::Conflict));
    delete(&etcd, "leader");
    assert_eq!(
        a.renew(on_a, true, soon()).await,
        Err(DcsError::KeyMissing),
        "the key was deleted before it expired"
    );
    a.acquire(on_a, RevisionGuard::Unguarded, soon())
        .await
        .unwrap();
    delete(&etcd, "leader");
    put(&etcd, "leader", "value=a&ttl=60");
    assert_eq!(
        a.renew(on_a, true, soon()).await,
        Err(DcsError::Conflict),
        "the key has our name but was recreated"
    );
    assert_eq!(a.release(on_a, None, soon()).await, Err(DcsError::Conflict));
    assert_eq!(
        a.write(Some(on_a), DcsWrite::Status(status(1)), soon())
            .await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        a.acquire(on_a, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_ne!(lease_of_leader(&a).await, Some(on_a));
    put(&etcd, "leader", "value=a");
    assert_eq!(
        a.renew(on_a, true, soon()).await,
        Err(DcsError::KeyMissing),
        "no member holds a key without a TTL"
    );
    assert_eq!(b.release(on_b, None, soon()).await, Err(DcsError::Conflict));
    a.acquire(on_a, RevisionGuard::Unguarded, soon())
        .await
        .expect("the named member can acquire the key");
    assert_eq!(lease_of_leader(&a).await, Some(on_a));
    put(&etcd, "leader", "value=a");
    a.release(on_a, None, soon()).await.unwrap();
    assert_eq!(value(&etcd, "leader"), None);
}

/// The expiry time of the key, as reported by etcd.
fn expires(etcd: &Etcd, name: &str) -> String {
    let body: serde_json::Value =
        serde_json::from_str(&etcd.v2("GET", &key(name), "quorum=true").unwrap().1).unwrap();
    body["node"]["expiration"]
        .as_str()
        .expect("a time")
        .to_owned()
}

#[actix_rt::test]
async fn keys_and_their_lease_expire_without_renewal() {
    let store = EtcdStore::start(EtcdApi::V2);
    let etcd = &store.etcd;
    let a = node2("a", &[etcd.url()]);
    let lease = granted(&a, Duration::from_secs(10)).await;
    member(&a, lease).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    claim(&store, &a, lease).await;
    let held = ["leader", "members/a", "initialize"];
    let before = held.map(|name| expires(etcd, name));
    eventually(PATIENCE, "renewals extend all keys", async || {
        a.renew(lease, true, soon()).await.expect("it is renewed");
        held.iter()
            .zip(&before)
            .all(|(name, before)| expires(etcd, name) > *before)
            .then_some(())
    })
    .await;
    for name in held {
        eventually(PATIENCE, "the key expires", async || {
            value(etcd, name).is_none().then_some(())
        })
        .await;
    }
    assert_eq!(
        a.renew(lease, true, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.renew(lease, false, soon()).await,
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        a.acquire(lease, RevisionGuard::At(None), soon()).await,
        Err(DcsError::LeaseExpired)
    );
    let again = granted(&a, TTL).await;
    assert_ne!(again, lease);
    a.acquire(again, RevisionGuard::At(None), soon())
        .await
        .unwrap();
}

#[actix_rt::test]
async fn a_restarted_agent_resumes_its_lease_but_a_duplicate_name_does_not() {
    let etcd = one();
    let (a, lease) = leader2("a", &etcd).await;
    write_tag(&a, lease).await;
    drop(a);
    let successor = node2("a", &[etcd.url()]);
    assert_eq!(lease_of_leader(&successor).await, Some(lease));
    assert_eq!(
        successor.renew(lease, true, soon()).await.unwrap().ttl_ms,
        TTL_MS
    );
    successor
        .write(Some(lease), DcsWrite::Status(status(3)), soon())
        .await
        .unwrap();

    let (namesake, other) = (node2("a", &[etcd.url()]), granted(&successor, TTL).await);
    assert_eq!(
        namesake.renew(other, true, soon()).await,
        Err(DcsError::LeaseExpired),
        "the member key does not carry this lease"
    );
    let own = granted(&namesake, TTL).await;
    assert_eq!(
        namesake.renew(own, true, soon()).await,
        Err(DcsError::Conflict)
    );
    member(&namesake, own).await;
    assert_eq!(
        namesake.acquire(own, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        namesake
            .write(Some(own), DcsWrite::Status(status(9)), soon())
            .await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        successor.renew(lease, false, soon()).await,
        Err(DcsError::LeaseExpired),
        "another agent now owns the name"
    );
}

#[actix_rt::test]
async fn acquisition_fails_if_another_agent_has_taken_the_name() {
    let etcd = one();
    let (a, on_a) = joined("a", &[etcd.url()]).await;
    let (_namesake, _) = joined("a", &[etcd.url()]).await;
    assert_eq!(
        a.acquire(on_a, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(
        value(&etcd, "leader"),
        None,
        "the unconfirmed key is deleted"
    );
    member(&a, on_a).await;
    a.acquire(on_a, RevisionGuard::At(None), soon())
        .await
        .unwrap();
}

#[actix_rt::test]
async fn keys_written_by_patroni_are_interpreted() {
    let etcd = one();
    put(&etcd, "leader", "value=p&ttl=30");
    put(
        &etcd,
        "members/p",
        "value={\"state\":\"running\",\"role\":\"primary\"}&ttl=30",
    );
    put(&etcd, "initialize", "value=");
    let (b, on_b) = joined("b", &[etcd.url()]).await;
    let cluster = b.read(soon()).await.unwrap().cluster;
    let lease = cluster.leader.as_ref().unwrap().lease;
    assert!(
        lease.is_some() && lease != Some(on_b),
        "the key expires and is not ours"
    );
    assert_eq!(
        cluster.initialize,
        Some(Initialize::InProgress { lease: None }),
        "the key has no TTL"
    );
    // Patroni renews the key with a condition on its value.
    put(&etcd, "leader", "value=p&ttl=30&prevValue=p");
    assert_eq!(
        lease_of_leader(&b).await,
        lease,
        "the creation index is unchanged"
    );
    assert_eq!(
        b.acquire(on_b, RevisionGuard::At(None), soon()).await,
        Err(DcsError::Conflict)
    );
    put(&etcd, "leader", "value=p&prevValue=p");
    assert_eq!(lease_of_leader(&b).await, None, "the key never expires");
    delete(&etcd, "leader");
    b.acquire(on_b, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    b.renew(on_b, true, soon()).await.unwrap();
    // A Patroni instance with our name renews our leader key and writes its own member key.
    put(&etcd, "leader", "value=b&ttl=30&prevValue=b");
    b.renew(on_b, true, soon())
        .await
        .expect("the key is still ours");
    put(&etcd, "members/b", "value={}&ttl=30");
    put(&etcd, "leader", "value=b&ttl=30&prevValue=b");
    assert_eq!(b.renew(on_b, true, soon()).await, Err(DcsError::Conflict));
}

#[actix_rt::test]
async fn a_delayed_write_of_the_sync_key_fails_once_the_successor_has_written_it() {
    let etcd = one();
    let (a, on_a) = leader2("a", &etcd).await;
    a.write(Some(on_a), sync("a", 1, None), soon())
        .await
        .unwrap();
    let judged_by = a.read(soon()).await.unwrap().cluster.sync.revision();
    delete(&etcd, "leader");
    let (b, on_b) = joined("b", &[etcd.url()]).await;
    b.acquire(on_b, RevisionGuard::At(judged_by), soon())
        .await
        .unwrap();
    b.write(Some(on_b), sync("b", 2, judged_by), soon())
        .await
        .unwrap();
    // Simulates a delayed request that `a` sent before it was deposed.
    let late = format!("value=late&prevIndex={}", judged_by.unwrap());
    assert_eq!(etcd.v2("PUT", &key("sync"), &late).unwrap().0, 412);
    assert!(value(&etcd, "sync").unwrap().contains("\"quorum\":2"));
}

#[actix_rt::test]
async fn a_deposed_leader_never_overwrites_its_successor() {
    let etcd = one();
    for round in 0..5 {
        let (a, on_a) = leader2("a", &etcd).await;
        let (b, on_b) = joined("b", &[etcd.url()]).await;
        let writes = |number: u32, name: &str, seen: Option<Revision>| {
            vec![
                DcsWrite::Status(status(number.into())),
                DcsWrite::History(Vec::new()),
                DcsWrite::ReserveTimeline {
                    timeline: Timeline(number),
                    seen: None,
                },
                sync(name, number, seen),
            ]
        };
        let deposed = async {
            // Unaware that it was deposed, it keeps writing until well after the successor has
            // finished.
            let mut refused = 0;
            while refused < 5 {
                for write in writes(1 + round, "a", None) {
                    let is_status = write.key() == "status";
                    let result = a.write(Some(on_a), write, soon()).await;
                    refused += u32::from(is_status && result == Err(DcsError::Conflict));
                }
            }
        };
        let successor = async {
            delete(&etcd, "leader");
            let seen = loop {
                match b.acquire(on_b, RevisionGuard::Unguarded, soon()).await {
                    Ok(()) => break b.read(soon()).await.unwrap().cluster,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
            for write in writes(100 + round, "b", seen.sync.revision()) {
                let write = match write {
                    DcsWrite::ReserveTimeline { timeline, .. } => DcsWrite::ReserveTimeline {
                        timeline,
                        seen: seen.timeline_reserved,
                    },
                    other => other,
                };
                let mut result = b.write(Some(on_b), write.clone(), soon()).await;
                if result == Err(DcsError::Conflict) {
                    // A request of the deposed leader arrived just before, and failed the condition
                    // on the key's index.
                    let now = b.read(soon()).await.unwrap().cluster;
                    let write = match write.clone() {
                        DcsWrite::Sync(write) => DcsWrite::Sync(SyncWrite {
                            seen: now.sync.revision(),
                            ..write
                        }),
                        DcsWrite::ReserveTimeline { timeline, .. } => DcsWrite::ReserveTimeline {
                            timeline,
                            seen: now.timeline_reserved,
                        },
                        other => other,
                    };
                    result = b.write(Some(on_b), write, soon()).await;
                }
                result.unwrap_or_else(|e| panic!("{write:?}: {e:?}"));
            }
        };
        tokio::join!(deposed, successor);
        let after = b.read(soon()).await.unwrap().cluster;
        assert_eq!(after.leader.map(|key| key.lease), Some(Some(on_b)));
        assert_eq!(
            (after.status, after.timeline_reserved),
            (status((100 + round).into()), Some(Timeline(100 + round)))
        );
        assert!(
            value(&etcd, "sync")
                .unwrap()
                .contains(&format!("\"quorum\":{}", 100 + round))
        );
        b.remove_all(soon()).await.unwrap();
    }
}

#[actix_rt::test]
async fn writes_with_lost_responses_are_read_back() {
    let etcd = one();
    let proxy = Proxy::start(etcd.port());
    let (a, lease) = joined("a", &[proxy.url()]).await;
    put(&etcd, "sync", "value={\"leader\":\"x\"}");
    let judged_by = a.read(soon()).await.unwrap().cluster.sync.revision();
    // Lose the response to the creation, then the response to the confirming read.
    for responses in [0, 1] {
        proxy.cut_one_reply(responses);
        assert_eq!(
            a.acquire(lease, RevisionGuard::At(judged_by), soon()).await,
            Ok(()),
            "response {responses}"
        );
        assert!(proxy.has_healed());
        if responses < 1 {
            a.release(lease, None, soon()).await.unwrap();
        }
    }
    for (write, responses) in [
        (DcsWrite::AdoptInitialize(ID), 0),
        (DcsWrite::Config("{}".into()), 1),
        (DcsWrite::Status(status(3)), 1),
        (DcsWrite::History(Vec::new()), 1),
        (DcsWrite::Member(Box::default()), 0),
    ] {
        proxy.cut_one_reply(responses);
        assert_eq!(
            a.write(Some(lease), write.clone(), soon()).await,
            Ok(()),
            "{write:?}"
        );
        assert!(proxy.has_healed(), "{write:?}");
    }
    // The owner of the reserved number is unknown, so it is skipped and the next one is reserved.
    let reserve = |timeline, seen: Option<u32>| {
        let write = DcsWrite::ReserveTimeline {
            timeline: Timeline(timeline),
            seen: seen.map(Timeline),
        };
        a.write(Some(lease), write, soon())
    };
    let mut there: Option<u32> = None;
    eventually(
        PATIENCE,
        "the response to a reservation is lost",
        async || {
            let next = there.map_or(2, |number| number + 1);
            proxy.cut_one_reply(1);
            let result = reserve(next, there).await;
            there = Some(next);
            match result {
                Err(DcsError::Conflict) => Some(()),
                // The lost response was that of a hedged duplicate of the preceding read.
                other => other.map(|()| None).unwrap(),
            }
        },
    )
    .await;
    let next = there.map_or(2, |number| number + 1);
    assert_eq!(reserve(next, there).await, Ok(()));
    proxy.cut_one_reply(0);
    assert!(a.renew(lease, true, soon()).await.is_ok());
    assert!(proxy.has_healed());
    assert!(a.renew(lease, true, soon()).await.is_ok());
    let new = granted(&a, Duration::from_secs(90)).await;
    for responses in [1, 3] {
        proxy.cut_one_reply(responses);
        assert_eq!(
            a.move_keys(lease, new, true, soon()).await,
            Ok(()),
            "response {responses}"
        );
        assert!(proxy.has_healed());
    }
    assert_eq!(a.renew(new, true, soon()).await.unwrap().ttl_ms, 90_000);
    proxy.cut_one_reply(3);
    assert_eq!(a.release(new, Some(status(4)), soon()).await, Ok(()));
    assert!(proxy.has_healed());
    let cluster = a.read(soon()).await.unwrap().cluster;
    assert_eq!((cluster.leader, cluster.status), (None, status(4)));
}

#[actix_rt::test]
async fn a_stray_key_from_a_delayed_request_is_removed() {
    let etcd = one();
    let proxy = Proxy::start(etcd.port());
    let (a, lease) = joined("a", &[proxy.url()]).await;
    proxy.stall_replies();
    eventually(PATIENCE, "it was created", async || {
        let refused = a.acquire(lease, RevisionGuard::At(None), in_ms(1000)).await;
        assert!(
            matches!(refused, Err(DcsError::OutcomeUnknown(_))),
            "{refused:?}"
        );
        value(&etcd, "leader")
    })
    .await;
    proxy.heal();
    assert_ne!(
        lease_of_leader(&a).await,
        Some(lease),
        "the key has not been confirmed"
    );
    assert_eq!(
        a.write(Some(lease), DcsWrite::Status(status(1)), soon())
            .await,
        Err(DcsError::Conflict)
    );
    a.renew(lease, false, soon()).await.unwrap();
    assert_eq!(value(&etcd, "leader"), None);
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    a.renew(lease, false, soon()).await.unwrap();
    assert_eq!(
        lease_of_leader(&a).await,
        Some(lease),
        "a confirmed key is kept"
    );
}

#[actix_rt::test]
async fn a_watch_sees_changes_and_no_renewals() {
    let etcd = one();
    let (a, lease) = leader2("a", &etcd).await;
    write_tag(&a, lease).await;
    let changed_at = a.read(soon()).await.unwrap().changed_at;
    let mut watch = watching(&a).await;
    a.renew(lease, true, soon()).await.unwrap();
    assert_eq!(
        a.read(soon()).await.unwrap().changed_at,
        changed_at,
        "a renewal is not a change"
    );
    etcd.v2("PUT", "/service/other/leader", "value=x").unwrap();
    put(&etcd, "status", "value=1");
    let index = a.read(soon()).await.unwrap().cluster.index;
    let event = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        event.index, index,
        "neither the renewals nor another cluster's key"
    );
    // changes between two requests are not missed
    put(&etcd, "status", "value=2");
    put(&etcd, "status", "value=3");
    for more in 1..=2 {
        let event = tokio::time::timeout(PATIENCE, watch.next())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(event.index, ChangeIndex(index.0 + more));
    }
    assert!(matches!(
        watch_refused(&a, Some(ChangeIndex(1_000_000))).await,
        WatchEnded::WentBack { .. }
    ));
}

#[actix_rt::test]
async fn a_watch_from_an_index_that_is_cleared_ends() {
    let etcd = one();
    let a = node2("a", &[etcd.url()]);
    put(&etcd, "status", "value=0");
    let index = a.read(soon()).await.unwrap().cluster.index;
    (0..1010).for_each(|number| put(&etcd, "status", &format!("value={number}")));
    let ended = watch_refused(&a, Some(ChangeIndex(index.0 - 1))).await;
    assert!(
        matches!(ended, WatchEnded::Compacted { oldest } if oldest > index),
        "{ended:?}"
    );
}

#[actix_rt::test]
async fn the_leader_key_outlives_the_lease_by_the_measured_clock_skew() {
    const SKEW: Duration = Duration::from_secs(300);
    let etcd = one();
    let slow_member = Proxy::start(etcd.port());
    let date = jiff::fmt::rfc2822::DateTimePrinter::new()
        .timestamp_to_rfc9110_string(&(jiff::Timestamp::now() - SKEW));
    slow_member.spoil(Spoil::Date(date.unwrap().leak()));
    let (a, lease) = joined("a", &[etcd.url(), slow_member.url()]).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    let remaining_after_survey = async || {
        a.survey(true, soon()).await.unwrap();
        assert_eq!(a.renew(lease, true, soon()).await.unwrap().ttl_ms, TTL_MS);
        let remaining = a.leader_lease_remaining(lease, soon()).await;
        remaining.unwrap().unwrap()
    };
    let compensated = TTL + SKEW / 2;
    assert!(remaining_after_survey().await >= compensated);
    // An unreachable member may still receive writes, or be etcd's leader.
    slow_member.cut();
    assert!(remaining_after_survey().await >= compensated);
    slow_member.heal();
    assert!(remaining_after_survey().await <= TTL + Duration::from_secs(2));
}

#[actix_rt::test]
async fn renewals_and_watches_survive_any_one_member() {
    let etcds = start(3);
    let urls: Vec<_> = etcds.iter().map(Etcd::url).collect();
    let (a, lease) = joined("a", &urls).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert_eq!(a.survey(true, soon()).await.unwrap().members, 3);
    for (number, etcd) in etcds.iter().enumerate() {
        // Each member is frozen in turn, including the etcd leader, which the others then replace.
        etcd.freeze();
        reading(&node2("probe", &urls)).await;
        for round in 0..3 {
            renewed(
                &a,
                lease,
                &format!("member {number} is frozen, renewal {round}"),
            )
            .await;
        }
        etcd.thaw();
    }
    // A frozen or partitioned member keeps a watch open but sends no events.
    let alone = node2("b", &urls[..1]);
    let mut watch = watching(&alone).await;
    etcds[1].freeze();
    etcds[2].freeze();
    let ended = tokio::time::timeout(PATIENCE, watch.next())
        .await
        .expect("the watch fails");
    assert!(ended.unwrap_err().to_string().contains("no leader"));
    let refused = a.renew(lease, true, in_ms(2000)).await;
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(_))),
        "without a majority nothing is proven: {refused:?}"
    );
    assert!(a.read(in_ms(1000)).await.is_err());
    etcds[1].thaw();
    assert!(a.renew(lease, true, soon()).await.is_ok());
}

#[actix_rt::test]
async fn credentials_are_sent_and_a_rejection_is_reported() {
    let etcd = one();
    let auth = |path: &str, body: &str| {
        let (status, body) = etcd
            .request("PUT", &format!("/v2/auth{path}"), "application/json", body)
            .unwrap();
        assert!(status < 300, "{body}");
    };
    auth("/users/root", r#"{"user":"root","password":"r"}"#);
    auth(
        "/roles/guest",
        r#"{"role":"guest","permissions":{"kv":{"read":["/nothing"],"write":["/nothing"]}}}"#,
    );
    auth(
        "/roles/herd",
        r#"{"role":"herd","permissions":{"kv":{"read":["/service/*"],"write":["/service/*"]}}}"#,
    );
    auth(
        "/users/agent",
        r#"{"user":"agent","password":"se:cret","roles":["herd"]}"#,
    );
    auth("/enable", "");
    let login = |password: &str| {
        let login = EtcdLogin {
            username: "agent".into(),
            password: password.into(),
        };
        EtcdServer {
            login: Some(login),
            ..server(&[etcd.url()])
        }
    };
    let anonymous = node2("a", &[etcd.url()]).read(soon()).await.map(drop);
    assert!(
        matches!(&anonymous, Err(DcsError::Denied(cause)) if cause.to_string().contains("etcd.username")),
        "{anonymous:?}"
    );
    let shared = login("wrong").shared();
    let a = node2_at("a", shared.clone());
    let refused = a.read(soon()).await.map(drop);
    assert!(
        matches!(&refused, Err(DcsError::Denied(cause)) if cause.to_string().contains("etcd.password")),
        "{refused:?}"
    );
    assert!(a.login_refused().is_some_and(
        |cause| cause.to_string().contains("agent") && !cause.to_string().contains("wrong")
    ));
    shared.store(std::sync::Arc::new(login("se:cret")));
    script(&a, &node2_at("b", login("se:cret").shared())).await;
    assert_eq!(a.login_refused(), None);
    let lease = granted(&a, TTL).await;
    let doc = MemberDoc {
        state: "running".into(),
        ..MemberDoc::default()
    };
    a.write(Some(lease), DcsWrite::Member(Box::new(doc)), soon())
        .await
        .unwrap();
}
