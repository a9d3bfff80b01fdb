//! Rare etcd failures: an exhausted space quota, a restore from a backup, replacement by another
//! cluster, and a deposed leader that races its successor.

use crate::common::*;
use pgherd_testkit::etcd::{Etcd, EtcdSetup};
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{
    DcsError, DcsWrite, FailoverKey, Initialize, Revision, RevisionGuard, SyncNames, SyncWrite,
    SystemId, Timeline,
};
use std::collections::BTreeMap;

#[actix_rt::test]
async fn leases_are_renewed_and_the_cause_is_reported_when_etcd_is_full() {
    let etcd =
        Etcd::start_setup(&EtcdSetup::members(1).with("--quota-backend-bytes=1000000")).remove(0);
    let (a, lease) = leader("a", &etcd).await;
    let filler = format!(
        r#"{{"key":"{}","value":"{}"}}"#,
        "ZmlsbGVy",
        "A".repeat(400_000)
    );
    // etcd may reject a single request before it raises the alarm.
    eventually(PATIENCE, "etcd is full", async || {
        etcd.call("/v3/kv/put", &filler)?;
        let alarms = etcd.ctl(&["alarm", "list"]);
        alarms.contains("NOSPACE").then_some(())
    })
    .await;
    let refused = a
        .write(Some(lease), DcsWrite::Status(status(1)), soon())
        .await;
    assert!(
        matches!(&refused, Err(DcsError::Denied(cause)) if cause.to_string().contains("defrag")),
        "{refused:?}"
    );
    assert!(
        matches!(a.grant(TTL, soon()).await, Err(DcsError::Denied(_))),
        "no member can take over"
    );
    let renewed = a.renew(lease, true, soon()).await.map(drop);
    assert_eq!(renewed, Ok(()), "the leader keeps its lock");
    let survey = a.survey(true, soon()).await.unwrap();
    assert!(!survey.failures.is_empty(), "{survey:?}");
    let troubles = survey.troubles;
    assert!(
        troubles
            .iter()
            .any(|trouble| trouble.to_string().contains("NOSPACE")),
        "{troubles:?}"
    );
    let revision = a.read(soon()).await.unwrap().cluster.index.0;
    etcd.ctl(&["compact", &revision.to_string()]);
    etcd.ctl(&["defrag"]);
    etcd.ctl(&["alarm", "disarm"]);
    a.write(Some(lease), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    let troubles = a.survey(true, soon()).await.unwrap().troubles;
    assert!(
        !troubles
            .iter()
            .any(|trouble| trouble.to_string().contains("NOSPACE")),
        "{troubles:?}"
    );
}

#[actix_rt::test]
async fn a_restore_from_a_backup_replaces_the_cached_keys() {
    let mut etcd = Etcd::start();
    let (a, lease) = leader("a", &etcd).await;
    a.write(Some(lease), DcsWrite::Status(status(1)), soon())
        .await
        .unwrap();
    let before = a.read(soon()).await.unwrap().cluster;
    let backup = etcd.backup();
    for number in 2..6 {
        a.write(Some(lease), DcsWrite::Status(status(number)), soon())
            .await
            .unwrap();
    }
    etcd.put(&key("members/x"), "{}");
    let later = a.read(soon()).await.unwrap().cluster;
    assert!(later.index > before.index && later.members.len() == 1);
    etcd.restore(&backup);
    let restored = eventually(PATIENCE, "the restored etcd responds", async || {
        a.read(soon()).await.ok()
    })
    .await
    .cluster;
    assert_eq!(
        (restored.status, restored.members.len()),
        (before.status, 0),
        "no later changes remain cached"
    );
    assert!(restored.index < later.index);
    // The backup includes the lease, and the key is still attached to it.
    assert!(a.renew(lease, true, soon()).await.is_ok());
    a.write(Some(lease), DcsWrite::Status(status(9)), soon())
        .await
        .unwrap();
    assert_eq!(a.read(soon()).await.unwrap().cluster.status, status(9));
}

/// The revisions suggest that nothing has changed since the last read.
#[actix_rt::test]
async fn a_restore_with_a_higher_revision_causes_a_full_read() {
    let mut etcd = Etcd::start();
    let a = node("a", &[etcd.url()]);
    etcd.put(&key("config"), "{}");
    let backup = etcd.backup();
    etcd.put(&key("config"), r#"{"ttl":20}"#);
    let before = a.read(soon()).await.unwrap().cluster;
    etcd.restore_ahead(&backup, 10);
    a.watch_broke();
    let after = a.read(soon()).await.unwrap().cluster;
    assert!(after.index > before.index);
    assert_eq!(after.config.unwrap().text, "{}");
}

/// Such a key is written manually or by a tool that copies keys.
#[actix_rt::test]
async fn only_the_named_member_can_take_a_leader_key_without_a_lease() {
    let etcd = Etcd::start();
    let (a, lease) = leader("a", &etcd).await;
    let (namesake, b) = (node("a", &[etcd.url()]), node("b", &[etcd.url()]));
    let (on_namesake, on_b) = (lease_of(&namesake).await, lease_of(&b).await);
    etcd.put(&key("leader"), "a");
    assert_eq!(
        a.renew(lease, true, soon()).await.map(drop),
        Err(DcsError::KeyMissing),
        "no member holds the lock"
    );
    assert_eq!(
        b.acquire(on_b, RevisionGuard::Unguarded, soon()).await,
        Err(DcsError::Conflict)
    );
    assert_eq!(b.release(on_b, None, soon()).await, Err(DcsError::Conflict));
    let taken = tokio::join!(
        a.acquire(lease, RevisionGuard::Unguarded, soon()),
        namesake.acquire(on_namesake, RevisionGuard::Unguarded, soon())
    );
    assert!(
        matches!(
            taken,
            (Ok(()), Err(DcsError::Conflict)) | (Err(DcsError::Conflict), Ok(()))
        ),
        "{taken:?}"
    );
    etcd.put(&key("leader"), "a");
    a.release(lease, None, soon()).await.unwrap();
    b.acquire(on_b, RevisionGuard::Unguarded, soon())
        .await
        .expect("it was removed");
}

#[actix_rt::test]
async fn responses_of_two_clusters_are_not_mixed() {
    let (mut one, other) = (Etcd::start(), Etcd::start());
    let (to_one, to_other) = (Proxy::start(one.port()), Proxy::start(other.port()));
    let a = node("a", &[to_one.url(), to_other.url()]);
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    // The first cluster is unresponsive. The second one responds, but does not know the lease.
    to_one.stall();
    let refused = a.renew(lease, true, in_ms(1500)).await;
    assert!(
        matches!(refused, Err(DcsError::OutcomeUnknown(_))),
        "{refused:?}"
    );
    assert!(matches!(
        a.acquire(lease, RevisionGuard::At(None), in_ms(1500)).await,
        Err(DcsError::OutcomeUnknown(_))
    ));
    assert_eq!(other.get(&key("leader")), None);
    to_one.heal();
    assert!(a.renew(lease, true, soon()).await.is_ok());
    // The first cluster is permanently down, and only the second one accepts connections.
    one.kill();
    to_one.cut();
    assert_eq!(
        a.renew(lease, true, soon()).await,
        Err(DcsError::LeaseExpired),
        "the second cluster does not know the lease"
    );
    let lease = lease_of(&a).await;
    a.acquire(lease, RevisionGuard::At(None), soon())
        .await
        .unwrap();
    assert_eq!(other.get(&key("leader")).as_deref(), Some("a"));
}

/// All keys that a deposed leader must not overwrite.
fn leaders_writes(number: u32, seen: Option<Revision>) -> Vec<DcsWrite> {
    let leader = if number < 100 { "a" } else { "b" };
    vec![
        DcsWrite::Status(status(number.into())),
        DcsWrite::History(Vec::new()),
        DcsWrite::Failsafe(BTreeMap::from([(
            leader.into(),
            format!("http://{number}/patroni"),
        )])),
        DcsWrite::ReserveTimeline {
            timeline: Timeline(number),
            seen: None,
        },
        DcsWrite::Sync(SyncWrite {
            leader: leader.into(),
            quorum: number,
            standbys: SyncNames::default(),
            seen,
        }),
    ]
}

/// Writes that can succeed only once.
fn first_writes(number: u32) -> Vec<DcsWrite> {
    vec![
        DcsWrite::FinishInitialize(id(number)),
        DcsWrite::Config(format!("{{\"ttl\":{number}}}")),
    ]
}

fn id(number: u32) -> SystemId {
    SystemId(7_000_000_000_000_000_000 + u64::from(number))
}

#[actix_rt::test]
async fn a_deposed_leader_never_overwrites_its_successor() {
    let etcd = Etcd::start();
    for round in 0..10 {
        etcd.ctl(&["del", "--prefix", "/service/main/"]);
        let (a, on_a) = leader("a", &etcd).await;
        a.write(Some(on_a), DcsWrite::ClaimInitialize, soon())
            .await
            .unwrap();
        let b = node("b", &[etcd.url()]);
        let on_b = lease_of(&b).await;
        let deposed = async {
            // Unaware that it was deposed, it keeps writing until well after the successor has
            // finished.
            let mut refused = 0;
            while refused < 10 {
                let late = [
                    DcsWrite::DropInitialize,
                    DcsWrite::ClearFailover {
                        seen: Revision::new(0),
                    },
                ];
                // These writes would be legitimate while it holds the leader lock.
                let first = if refused > 0 {
                    first_writes(1 + round)
                } else {
                    Vec::new()
                };
                for write in leaders_writes(1 + round, None)
                    .into_iter()
                    .chain(first)
                    .chain(late)
                {
                    let is_status = write.key() == "status";
                    let result = a.write(Some(on_a), write, soon()).await;
                    refused += u32::from(is_status && result == Err(DcsError::Conflict));
                }
            }
        };
        let successor = async {
            b.revoke(on_a, soon()).await;
            let seen = loop {
                match b.acquire(on_b, RevisionGuard::Unguarded, soon()).await {
                    Ok(()) => break b.read(soon()).await.unwrap().cluster,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
            let claim = std::iter::once(DcsWrite::ClaimInitialize).chain(first_writes(100 + round));
            for write in claim.chain(leaders_writes(100 + round, seen.sync.revision())) {
                let write = match write {
                    DcsWrite::ReserveTimeline { timeline, .. } => DcsWrite::ReserveTimeline {
                        timeline,
                        seen: seen.timeline_reserved,
                    },
                    other => other,
                };
                b.write(Some(on_b), write.clone(), soon())
                    .await
                    .unwrap_or_else(|e| panic!("{write:?}: {e:?}"));
            }
            let request = FailoverKey {
                candidate: Some("b".into()),
                ..FailoverKey::default()
            };
            b.write(
                None,
                DcsWrite::SetFailover {
                    request,
                    guard: RevisionGuard::Unguarded,
                },
                soon(),
            )
            .await
            .expect("a request");
        };
        tokio::join!(deposed, successor);
        let after = b.read(soon()).await.unwrap().cluster;
        assert_eq!(after.leader.as_ref().map(|key| key.lease), Some(Some(on_b)));
        assert_eq!(after.status, status((100 + round).into()));
        assert_eq!(after.timeline_reserved, Some(Timeline(100 + round)));
        assert_eq!(after.initialize, Some(Initialize::Done(id(100 + round))));
        assert_eq!(
            after.config.map(|key| key.text),
            Some(format!("{{\"ttl\":{}}}", 100 + round))
        );
        assert!(
            after.failover.is_some_and(|key| key.asks()),
            "a request that the deposed leader has not seen"
        );
        let sync = etcd.get(&key("sync")).unwrap();
        assert!(
            sync.contains(&format!("\"quorum\":{}", 100 + round)),
            "{sync}"
        );
        assert!(
            etcd.get(&key("failsafe"))
                .unwrap()
                .contains(&format!("{}/patroni", 100 + round))
        );
    }
}
