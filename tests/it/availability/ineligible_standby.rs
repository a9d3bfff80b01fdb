//! A member that cannot be promoted must not be the only synchronous standby while another one can
//! be.

use crate::scenario::*;
use crate::support::*;
use serde_json::json;

#[test]
fn a_member_without_its_required_watchdog_is_not_chosen_as_the_synchronous_standby() {
    let mut cluster = Cluster::prepare(3, options());
    let device = cluster.nodes[1].directory().join("missing_device");
    cluster.nodes[1].add_section(&format!(
        "watchdog:\n  mode: required\n  device: {}\n  driver: testing\ntags:\n  sync_priority: 10",
        device.display()
    ));
    start_with_ledger(&mut cluster);
    // Both standbys stream before the first choice, so the start order cannot decide it.
    configure(&cluster, json!({"synchronous_mode": true}));
    eventually(REACTION_TIMEOUT, "pg3 is the synchronous standby", || {
        (sync_standbys(&cluster) == ["pg3"]).then_some(())
    });

    let cause = eventually(PATIENCE, "pg2 publishes pgherd_ineligible", || {
        let key = member_key(&cluster, 1);
        key["pgherd_ineligible"].as_str().map(str::to_owned)
    });
    assert!(cause.to_lowercase().contains("watchdog"), "{cause}");
    assert!(member_key(&cluster, 2)["pgherd_ineligible"].is_null());
    let list = cluster.run(0, &["list"]);
    assert!(list.contains(&cause), "{list}");

    insert_rows(&cluster.nodes[0], 1..=100);
    assert_eq!(sync_standbys(&cluster), ["pg3"]);
    cluster.nodes[0].kill_node();
    assert_eq!(cluster.await_primary(), 2);
    assert_rows(&cluster.nodes[2], 1..=100);
}
