//! A voter does not blame the leader for an outage that has affected both.

use super::*;

fn suspects(node: &Harness) -> bool {
    node.view.early.suspects(&"b".into(), &node.view.settings)
}

#[test]
fn after_a_network_outage_the_leader_is_probed_again() {
    let mut node = Harness::of(voter());
    node.probe_leader(&[Contact::Silent; 3]);
    node.poll_members(&[]);
    assert!(suspects(&node));
    node.after(200);
    node.poll_members(&[("c", Reach::No { lacks_slots: false })]);
    assert!(!suspects(&node));
    node.probe_leader(&[Contact::Silent; 3]);
    node.poll_members(&[("c", Reach::No { lacks_slots: false })]);
    assert!(round_of(&node.after(1)).is_some());
}

/// After the stall, the primary may publish another state before it reads the new leader key.
#[test]
fn a_replaced_primary_reports_the_length_of_its_stall() {
    for state in ["running", "starting", "stopping"] {
        let mut node = Harness::of(leader());
        let (member, contact) = ("b".into(), Contact::Responded);
        node.apply(EarlyFact::Contacted { member, contact });
        node.now.mono = node.now.mono + Duration::from_millis(4_200);
        node.reads(|cluster| {
            let own = cluster.members.get_mut(&"a".into()).unwrap();
            (own.lease, own.doc.role) = (Some(LEASE), Some(Role::Primary));
            own.doc.state = state.into();
            cluster.leader.as_mut().unwrap().name = "b".into();
        });
        let loss = node.view.leader_change.loss.unwrap();
        let text = loss
            .stall
            .map(|it| it.warning().to_string())
            .unwrap_or_default();
        assert!(
            text.contains("4.2 s") && text.contains("early_failover_timeout=6"),
            "{state}: {loss:?}"
        );
    }
}

#[test]
fn a_leader_that_has_resigned_rewrites_the_sync_key_before_its_promotion() {
    use crate::sync::duty::dcs_write;
    use crate::sync::{SyncStep, before_promotion};
    let demoted = leader()
        .with_server(|it| (it.in_recovery, it.sync.names) = (true, "ANY 1 (b)".into()))
        .with_control(|it| it.standby_signal = true);
    let mut node = Harness::of(demoted.with_view(|it| it.settings.sync.strict = true));
    let step = |node: &Harness| before_promotion(&node.view.sync_view(node.now.mono).unwrap());
    assert_eq!(step(&node), SyncStep::Nothing);
    node.view.apply(
        Observation::DcsLost {
            since: node.now.mono,
        },
        node.now,
    );
    node.now.mono = node.now.mono + node.view.settings.ttl;
    let mut decision = decide(&node.view, node.now);
    node.view.dispatched(&decision, node.now);
    node.reads(|_| {});
    let write = dcs_write(&step(&node)).expect("the key is rewritten");
    decision.role = Action::Write(write.clone());
    node.view.dispatched(&decision, node.now);
    node.view.apply(Observation::Written(write), node.now);
    assert_eq!(step(&node), SyncStep::Nothing);
}

#[test]
fn a_new_revision_of_the_sync_key_withdraws_a_resignation() {
    let mut node = Harness::of(voter());
    node.probe_leader(&[Contact::Resigned; 2]);
    assert!(suspects(&node));
    node.reads(|cluster| {
        if let SyncSeen::Valid(key) = &mut cluster.sync {
            key.mod_revision = Revision::new(8);
        }
    });
    assert!(!suspects(&node));
    node.probe_leader(&[Contact::Resigned]);
    assert!(!suspects(&node), "one response may have been in transit");
}

#[test]
fn after_a_shared_dcs_outage_the_leader_has_time_to_reconnect() {
    let mut node = Harness::of(voter());
    node.probe_leader(&[Contact::Resigned; 2]);
    node.after(1);
    assert_eq!(
        node.members_round, None,
        "the outage may not have been noticed yet"
    );
    node.view.apply(
        Observation::DcsLost {
            since: node.now.mono,
        },
        node.now,
    );
    node.reads(|_| {});
    assert!(!suspects(&node));
    node.probe_leader(&[Contact::Resigned; 26]);
    assert!(!suspects(&node));
    node.probe_leader(&[Contact::Resigned]);
    assert!(suspects(&node), "only the leader is still partitioned");
}
