//! The contract of [`Node::step`] with its driver.

use super::*;
use crate::testing::{Case, LEASE, primary, promoted_elsewhere, replica};
use pgherd_types::{
    FenceOrder, LeaseGrant, Operation, Revision, RevisionGuard, Server, StoreDescription,
};
use std::sync::Arc;
use std::time::Duration;

fn node(case: Case) -> (Node, Now) {
    let (view, now) = case.build();
    (Node { view }, now)
}

fn grant(sent_at: Instant) -> LeaseGrant {
    LeaseGrant {
        lease: LEASE,
        sent_at,
        ttl_ms: 30_000,
        requested_ttl_ms: None,
    }
}

/// The DCS watcher runs on another thread, so its first read may begin before the node is created.
#[test]
fn every_read_of_the_cluster_can_refute_the_grant_of_the_previous_agent() {
    let Case {
        view,
        cluster,
        postgres,
        now,
    } = promoted_elsewhere(primary().stopped(), 500);
    let records = Records {
        leader_grant: Some(grant(now.mono.minus(Duration::from_secs(2)))),
        ..Records::default()
    };
    let mut node = Node::new(
        Startup {
            me: view.me,
            records,
            ..Startup::default()
        },
        now.mono,
    );
    let read = Observation::Cluster {
        cluster: Arc::new(cluster),
        read_at: now.mono.minus(Duration::from_millis(1)),
    };
    let ready = node.step([read, Observation::Postgres(Arc::new(postgres))], now);
    assert_eq!(ready.persist.leader_grant, None);
    assert_eq!(ready.status.reason.id(), "DivergenceUnknown");
    assert_eq!(node.operation(), None);
}

#[test]
fn a_new_node_persists_what_it_was_started_with() {
    let now = replica().now;
    let cast = RecordedVote::For {
        revision: Revision::new(8),
        leader: "b".into(),
    };
    for fencing_vote in [RecordedVote::Nothing, RecordedVote::Unknown, cast] {
        let records = Records {
            leader_grant: Some(grant(now.mono)),
            paused: true,
            unmanaged: None,
            continues_without_standby: true,
            fencing_vote,
            failsafe_acks: Some(Default::default()),
            dcs_progress: None,
            known_cluster: None,
            protected: None,
        };
        let startup = Startup {
            records: records.clone(),
            ..Startup::default()
        };
        assert_eq!(Node::new(startup, now.mono).step([], now).persist, records);
    }
}

#[test]
fn a_command_is_issued_once() {
    let (mut node, now) = node(replica().unlocked().peers(vec![
        ("b", crate::testing::silent()),
        ("c", crate::testing::responded(900)),
    ]));
    let acquire = Command::AcquireLock {
        sync: RevisionGuard::At(None),
        adopt_by: None,
    };
    assert!(node.step([], now).commands.contains(&acquire));
    assert_eq!(node.step([], now).commands, []);
}

#[test]
fn a_release_withdraws_the_grant_and_blocks_manual_starts_except_in_maintenance_mode() {
    for (pause, expected) in [(false, Some(Quiescent::Stopped)), (true, None)] {
        let (mut node, now) = node(primary().stopped().with_view(|view| {
            view.settings.pause = pause;
            view.leadership.release_sent(None);
        }));
        let ready = node.step([], now);
        let release = Command::ReleaseLock {
            status: None,
            block_start: expected,
        };
        assert!(ready.commands.contains(&release), "{:?}", ready.commands);
        assert_eq!(ready.persist.leader_grant, None);
    }
}

#[test]
fn a_renewal_extends_the_fence_of_a_running_start() {
    let (mut node, now) = node(primary().server(Server::Stopped));
    let FenceOrder::Armed {
        stop_at: before, ..
    } = node.step([], now).fence
    else {
        panic!("the fence must be armed before the start");
    };
    assert_eq!(node.operation(), Some(&Operation::StartPrimary));
    let renewed = Observation::LeaseRenewed {
        grant: grant(now.mono),
        leader_proven: true,
    };
    let extended = Command::ExtendFence(before + Duration::from_secs(2));
    assert_eq!(node.step([renewed], now).commands.last(), Some(&extended));
}

#[test]
fn hints_use_the_wording_of_the_store() {
    let store = StoreDescription::new("Consul", "consul kv delete service/demo/".to_owned());
    let (node, _) = node(replica().with_view(|view| view.me.store = store));
    let message = node.message(&crate::Reason::AwaitingRegistration { by: None });
    assert!(
        message
            .to_string()
            .ends_with("consul kv delete service/demo/initialize"),
        "{message}"
    );
}
