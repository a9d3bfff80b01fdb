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
    node.poll_members(&[("c", Reach::No)]);
    assert!(!suspects(&node));
    node.probe_leader(&[Contact::Silent; 3]);
    node.poll_members(&[("c", Reach::No)]);
    assert!(round_of(&node.after(1)).is_some());
}

#[test]
fn a_replaced_primary_reports_the_length_of_its_stall() {
    let mut node = Harness::of(leader());
    let (member, contact) = ("b".into(), Contact::Responded);
    node.apply(EarlyFact::Contacted { member, contact });
    node.now.mono = node.now.mono + Duration::from_millis(4_200);
    node.reads(|cluster| {
        let own = cluster.members.get_mut(&"a".into()).unwrap();
        (own.lease, own.doc.role) = (Some(LEASE), Some(Role::Primary));
        cluster.leader.as_mut().unwrap().name = "b".into();
    });
    let text = node
        .view
        .leader_change
        .loss
        .unwrap()
        .stall
        .unwrap()
        .to_string();
    assert!(
        text.contains("4.2 s") && text.contains("early_failover_timeout=6"),
        "{text}"
    );
}
