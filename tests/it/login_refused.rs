//! PostgreSQL rejects the agent's credentials. The server is running, so it keeps its role.

use crate::scenario::switched_over_to;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;

/// Restarts the agent with a wrong superuser password.
fn restart_with_wrong_password(node: &mut Node) {
    let settings = std::fs::read_to_string(node.config()).unwrap();
    let (begin, rest) = settings
        .split_once("{username: postgres, password: ")
        .unwrap();
    let (_, end) = rest.split_once("}\n").unwrap();
    std::fs::write(
        node.config(),
        format!("{begin}{{username: postgres, password: wrong}}\n{end}"),
    )
    .unwrap();
    node.kill_agent();
    node.start();
}

#[test]
fn a_primary_keeps_its_role_and_can_switch_over_while_the_agents_cannot_authenticate() {
    let mut cluster = cluster(2);
    let old = cluster.await_complete();
    let new = 1 - old;
    // An agent that cannot authenticate cannot create slots.
    let slot = format!(
        "SELECT 1 FROM pg_replication_slots WHERE slot_name = '{}'",
        cluster.nodes[old].name
    );
    eventually(PATIENCE, "the standby has a slot for the leader", || {
        (cluster.nodes[new].sql(&slot) == ["1"]).then_some(())
    });
    let postmaster = cluster.nodes[old].postmaster();
    cluster
        .nodes
        .iter_mut()
        .for_each(restart_with_wrong_password);
    let leader = &cluster.nodes[old];
    await_event(leader, "postgresql.login", |data| {
        data["refused"]
            .as_str()
            .is_some_and(|cause| cause.contains("28P01"))
    });
    await_metric(leader, "pgherd_postgres_login_refused", |refused| {
        refused == 1.0
    });
    let renewals = || metric(leader, "pgherd_dcs_seconds_count", r#"request="renew""#);
    eventually(
        PATIENCE,
        "the node remains the leader for longer than a ttl",
        || renewals().filter(|count| *count > 8.0),
    );
    assert_eq!(
        (cluster.primary(), leader.postmaster()),
        (Some(old), postmaster)
    );
    eventually(
        PATIENCE,
        "pgherd list reports the authentication failure",
        || cluster.run(old, &["list"]).contains("28P01").then_some(()),
    );

    // `switch_over` would wait for a replication state, which this agent cannot query.
    await_metric(
        &cluster.nodes[new],
        "pgherd_postgres_login_refused",
        |refused| refused == 1.0,
    );
    cluster.await_streaming(new);
    eventually(PATIENCE, "the standby reports its WAL position", || {
        cluster.nodes[new].status()["xlog"]["received_location"]
            .as_u64()
            .filter(|lsn| *lsn > 0)
    });
    let response = send(
        leader,
        "POST",
        "/switchover",
        &json!({"leader": leader.name}),
    );
    assert_eq!(response, switched_over_to(&cluster.nodes[new].name));
    assert_eq!(
        cluster.nodes[new].sql("SELECT pg_is_in_recovery()"),
        ["f"],
        "the promotion preceded the response"
    );
    cluster.await_streaming(old);
}

#[test]
fn a_restarted_agent_that_cannot_connect_at_all_does_not_report_lost_wal() {
    let mut cluster = cluster(1);
    let node = &cluster.nodes[0];
    node.sql("CHECKPOINT");
    node.sql("CREATE TABLE after_checkpoint ()");
    let written = node.sql("SELECT pg_current_wal_flush_lsn() - '0/0'");
    let written: u64 = written[0].parse().unwrap();
    eventually(PATIENCE, "the leader has published its position", || {
        let published = cluster.keys().get("status")?.json()["optime"].as_u64()?;
        (published >= written).then_some(())
    });
    let node = &mut cluster.nodes[0];
    let (postmaster, mark) = (node.postmaster(), node.log_mark());
    node.kill_agent();
    node.sql(
        "DO $$ DECLARE name text; BEGIN \
         FOR name IN SELECT rolname FROM pg_roles WHERE rolreplication LOOP \
         EXECUTE format('ALTER ROLE %I NOLOGIN', name); END LOOP; END $$",
    );
    node.start();
    await_metric(node, "pgherd_postgres_login_refused", |it| it == 1.0);
    await_renewal(node);
    assert_eq!(node.reason_since(mark, "WalLost"), None);
    assert_eq!(node.postmaster(), postmaster);
}
