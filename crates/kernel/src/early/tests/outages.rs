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
