//! What `pgherd status` and the health checks state during faults is true.

use crate::status::await_status;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::{Value, json};

fn summary(node: &Node) -> Option<Value> {
    Some(node.get("/summary")?.json())
}

/// Waits for a problem with this ID, and returns its text.
fn await_problem(node: &Node, id: &str) -> String {
    eventually(PATIENCE, &format!("the summary has {id}"), || {
        let summary = summary(node)?;
        let problem = summary["problems"]
            .as_array()?
            .iter()
            .find(|it| it["id"] == id)?;
        Some(problem["text"].as_str()?.to_owned())
    })
}

#[test]
fn one_of_two_quorum_standbys_is_not_said_to_have_every_commit() {
    let mut cluster = Cluster::start(3, options_with(60, 2, 5));
    let primary = cluster.await_complete();
    let [survivor, other] = cluster.others(primary)[..] else {
        panic!("three members");
    };
    configure(&cluster, json!({"synchronous_mode": "quorum"}));
    eventually(PATIENCE, "both standbys vote", || {
        (cluster.keys().get("sync")?.json()["quorum"] == 1).then_some(())
    });
    await_status(&cluster, survivor, (0, "OK"), "Data loss possible: no");

    // A running primary would take the failed standby out of the quorum.
    cluster.nodes[primary].freeze_node();
    cluster.nodes[other].kill_processes();
    cluster.nodes[primary].kill_processes();
    let verdicts = eventually(PATIENCE, "both members are unreachable", || {
        let summary = summary(&cluster.nodes[survivor])?;
        let members = summary["members"].as_array()?.iter();
        let unreachable = members.filter(|it| it["state"] == "unreachable").count();
        let answers = ["failover", "data_loss"].map(|name| summary[name]["answer"].clone());
        (unreachable == 2).then_some(answers)
    });
    assert_eq!(verdicts, ["no", "yes"]);
}

#[test]
fn a_standby_that_has_replayed_past_the_fork_serves_no_queries() {
    let mut cluster = Cluster::start(3, options());
    let old = cluster.await_complete();
    let [new, ahead] = cluster.others(old)[..] else {
        panic!("three members");
    };
    // In maintenance mode, nothing stops or repairs the standby.
    configure(&cluster, json!({"pause": true}));
    assert!(pg_ctl(&cluster.nodes[new], "stop"));
    cluster.nodes[old].sql("CREATE TABLE abandoned ()");
    eventually(PATIENCE, "the standby has the table", || {
        cluster.nodes[ahead].try_sql("TABLE abandoned").ok()
    });
    assert_eq!(cluster.nodes[ahead].check("/replica"), Some(200));
    cluster.nodes[old].kill_node();
    cluster.nodes[old].revoke_lease();
    assert!(pg_ctl(&cluster.nodes[new], "start"));
    let request = json!({"candidate": cluster.nodes[new].name, "primary_is_down": true});
    eventually(PATIENCE, "the other standby is promoted", || {
        send(&cluster.nodes[new], "POST", "/failover", &request);
        (cluster.nodes[new].check("/primary") == Some(200)).then_some(())
    });

    await_problem(&cluster.nodes[new], "abandoned_data");
    assert!(cluster.nodes[ahead].try_sql("TABLE abandoned").is_ok());
    for path in ["/replica", "/read-only", "/async"] {
        assert_eq!(cluster.nodes[ahead].check(path), Some(503), "{path}");
    }
}

#[test]
fn replay_lag_blocked_commits_and_a_forgotten_drain_are_problems() {
    let mut cluster = Cluster::start(2, options());
    let primary = cluster.await_complete();
    let (leader, standby) = (&cluster.nodes[primary], &cluster.nodes[1 - primary]);
    let await_ok = || await_status(&cluster, primary, (0, "OK"), "Healthy:            yes");

    let startup = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'startup'";
    let replay = Frozen::process(standby, startup);
    leader.sql("SELECT pg_logical_emit_message(true, 'test', repeat('x', 20 << 20))");
    await_status(&cluster, primary, (1, "WARNING"), " MB in WAL replay");
    drop(replay);
    await_ok();

    let wait_for = |names: Value| {
        let parameters = json!({"synchronous_standby_names": names});
        configure(&cluster, json!({"postgresql": {"parameters": parameters}}));
    };
    wait_for(json!("elsewhere"));
    let text = await_problem(standby, "commits_blocked");
    assert!(!text.contains("start a standby"), "{text}");
    wait_for(Value::Null);
    await_ok();

    let name = standby.name.as_str();
    cluster.run(primary, &["member", "drain", name, "--allow-degraded"]);
    await_status(
        &cluster,
        primary,
        (1, "WARNING"),
        &format!("{name} is drained"),
    );
    let mut records = cluster.keys().get("member_records").expect("a key").json();
    let drained_at = records[name]["drained_at"].as_i64().expect("a time");
    records[name]["drained_at"] = json!(drained_at - 25 * 1_800_000);
    cluster
        .keys()
        .put("member_records", records.to_string().as_bytes(), 0);
    assert!(await_problem(leader, "drain_forgotten").contains("for 12 hours"));
}
