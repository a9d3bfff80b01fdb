//! A leader with a slow network reports it and takes no action.

use super::*;
use pgherd_kernel::Observation;
use pgherd_messages::explain::RequestExplanation;
use pgherd_testkit::eventually::eventually;
use pgherd_types::postgres::WalSender;
use pgherd_types::{LeaseGrant, Lsn, Now};
use std::time::Duration;

/// The latency of etcd and of the standbys, as seen by the leader `b`.
const LATE_MS: u64 = 300;
const LATE: Duration = Duration::from_millis(LATE_MS);

/// `c` has low latency to etcd.
fn with_a_quick_standby() -> Arc<Cluster> {
    let mut cluster = Cluster::clone(&cluster());
    let doc = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
    doc.replication_state = Some("streaming".to_owned());
    doc.xlog_location = Some(Lsn(1000));
    doc.etcd_ms = Some(8);
    Arc::new(cluster)
}

fn leader_with_slow_standbys(at: Now) -> Arc<PostgresState> {
    let PostgresObserved(standby) = early_failover::standby(false);
    let mut primary = standby.as_ref().clone();
    (primary.observed_at, primary.wall) = (at.mono, at.wall);
    if let Server::Running(running) = &mut primary.server {
        running.in_recovery = false;
        running.walsenders = vec![WalSender {
            flush_lag_ms: Some(LATE_MS),
            ..WalSender::default()
        }];
    }
    Arc::new(primary)
}

/// The leader's kernel with slightly less than the required minute of samples.
fn kernel(cluster: &Arc<Cluster>, now: Now) -> Node {
    let me = Me {
        name: "b".into(),
        ..Me::default()
    };
    let mut kernel = new_kernel(me, Settings::default(), now.mono);
    for seconds_ago in [55, 45, 35, 25, 15, 5] {
        let at = Now {
            mono: now.mono.minus(Duration::from_secs(seconds_ago)),
            ..now
        };
        let grant = LeaseGrant {
            lease: LeaseId::new(2),
            sent_at: at.mono,
            ttl_ms: 300_000,
            requested_ttl_ms: None,
        };
        let renewed = Observation::LeaseRenewed {
            grant,
            leader_proven: true,
        };
        let read = Observation::Cluster {
            cluster: cluster.clone(),
            read_at: at.mono.minus(LATE),
        };
        let postgres = Observation::Postgres(leader_with_slow_standbys(at));
        for fact in [renewed, postgres, read] {
            kernel.view_mut().apply(fact, at);
        }
    }
    kernel
}

#[actix::test]
async fn a_leader_with_a_slow_network_suggests_a_candidate_and_continues() {
    let cluster = with_a_quick_standby();
    let now = pgherd_clock::now();
    // The minute of samples is almost complete.
    let begun = Now {
        mono: now.mono.minus(Duration::from_secs(4)),
        ..now
    };
    let config = ConfigTree::new("{}", LocalPolicy::default());
    let kernel = kernel(&cluster, begun);
    let (coordinator, _orders) = start(kernel, config, &fence(), &std::env::temp_dir());
    let explained = async || {
        let question = RequestExplanation::CURRENT;
        let explanation = coordinator.send(question).await.expect("a coordinator");
        let action = explanation.decision.expect("a decision").action.to_string();
        let mut facts = explanation.facts.into_iter();
        let slow = facts.find(|fact| fact.name.as_str() == "slow_network");
        (action, slow.map(|fact| fact.value.to_string()))
    };
    assert_eq!(explained().await, ("nothing".to_owned(), None));

    let slow = eventually(PATIENCE, "the leader names another member", async || {
        let now = pgherd_clock::now();
        coordinator.do_send(PostgresObserved(leader_with_slow_standbys(now)));
        coordinator.do_send(ClusterObserved {
            cluster: cluster.clone(),
            read_at: now.mono.minus(LATE),
        });
        let (action, slow) = explained().await;
        assert_eq!(action, "nothing");
        slow
    })
    .await;
    assert!(slow.contains("pgherd switchover --candidate c"), "{slow}");
}
