//! Service discovery for Prometheus.

use crate::support::*;
use pgherd_testkit::node::Node;

fn targets(node: &Node) -> Option<Vec<String>> {
    let response = node.get("/targets").filter(|it| it.status == 200)?.json();
    let groups = response.as_array()?.iter();
    groups
        .map(|it| it["targets"][0].as_str().map(str::to_owned))
        .collect()
}

#[test]
fn a_failed_member_is_listed_until_it_is_removed() {
    let mut cluster = cluster(2);
    let leader = cluster.await_complete();
    let failed = cluster.nodes[1 - leader].name.clone();
    cluster.nodes[1 - leader].kill_node();
    await_event(&cluster.nodes[leader], "member.lost", |it| {
        it["member"] == failed
    });
    let all = targets(&cluster.nodes[leader]).expect("targets");
    assert_eq!(all.len(), 2, "{all:?}");

    let node = &mut cluster.nodes[leader];
    node.terminate();
    node.start();
    cluster.await_primary();
    let node = &cluster.nodes[leader];
    assert_eq!(targets(node).as_ref(), Some(&all));

    cluster.run(
        leader,
        &["member", "remove", &failed, "--force", "--allow-degraded"],
    );
    let remaining = Some(vec![all[leader].clone()]);
    eventually(PATIENCE, "the target is gone", || {
        (targets(node) == remaining).then_some(())
    });

    let mark = node.log_mark();
    node.cut_etcd();
    node.await_event_since(mark, "dcs.lost", |_| true);
    assert_eq!(targets(node), remaining);
}
