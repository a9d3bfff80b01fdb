//! A leader with a slow network reports it, suggests a better member, and remains the leader until
//! an operator switches over.

use crate::scenario::{await_message, mentions};
use crate::support::*;
use pgherd_testkit::proxy::Spoil;

/// The delay of each response on the leader's slow network.
const SLOW: Spoil = Spoil::Late(500);

#[test]
fn a_leader_with_a_slow_network_names_a_better_one() {
    let mut cluster = cluster(2);
    let old = cluster.await_primary();
    let leader = &cluster.nodes[old];
    leader.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    let (key, mark) = (leader_key(&cluster), leader.log_mark());
    let links = || leader.etcd_links.iter().chain([&leader.pg_link]);
    links().for_each(|link| link.spoil(SLOW));

    let mut written = 0;
    let event = eventually(PATIENCE, "the leader warns", || {
        // Only new WAL reveals the standbys' acknowledgement latency.
        written += 1;
        leader.sql(&format!("INSERT INTO ledger VALUES ({written})"));
        let mut events = leader.events_since(mark, "network.slow").into_iter();
        events.find_map(|(_, data)| data["better"].is_string().then_some(data))
    });
    let better = 1 - old;
    assert_eq!(event["better"], cluster.nodes[better].name.as_str());
    let command = format!("switchover --candidate {}", cluster.nodes[better].name);
    let hint = format!("pgherd {command}");
    await_message(leader, mark, &["WARNING", &hint]);
    eventually(PATIENCE, "`pgherd list` shows the warning", || {
        let list = cluster.run(better, &["list"]);
        let is_warning = |line: &str| mentions(line, &leader.name) && mentions(line, &hint);
        list.lines().any(is_warning).then_some(())
    });
    let now = leader_key(&cluster);
    assert_eq!(
        (now.text(), now.mod_revision),
        (key.text(), key.mod_revision),
        "the node remains the leader"
    );

    let mut arguments: Vec<_> = command.split_whitespace().collect();
    arguments.push("--force");
    await_candidate(&cluster, Some(&cluster.nodes[better].name));
    cluster.run(better, &arguments);
    links().for_each(|link| link.heal());
    assert_eq!(cluster.await_complete(), better);
    eventually(PATIENCE, "the warning is cleared", || {
        (!cluster.run(better, &["list"]).contains("pgherd switchover")).then_some(())
    });
}
