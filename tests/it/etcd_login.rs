//! etcd with authentication.

use crate::log_messages;
use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use rustix::process::Signal;

fn set_etcd_password(node: &Node, password: &str) {
    let text = std::fs::read_to_string(node.config()).expect("read the configuration");
    let (before, after) = text
        .split_once("  use_proxies: true\n")
        .expect("a line for proxies");
    let after = after.lines().filter(|line| {
        !line.starts_with("  username: agent") && !line.starts_with("  password: x")
    });
    let after: Vec<_> = after.collect();
    let login = format!("  use_proxies: true\n  username: agent\n  password: x{password}\n");
    std::fs::write(
        node.config(),
        format!("{before}{login}{}\n", after.join("\n")),
    )
    .expect("write the configuration");
}

#[test]
fn a_wrong_password_fails_the_startup_and_a_changed_one_is_reloaded() {
    // etcd can be slow to recover after its restart.
    let mut cluster = Cluster::prepare(1, options_with(60, 1, 5));
    cluster.etcd[0].enable_auth("root's", &[("agent", "xright", "/service/test/")]);
    set_etcd_password(&cluster.nodes[0], "wrong");
    cluster.nodes[0].start();
    let ended = cluster.nodes[0].wait_for_agent();
    assert_eq!(ended.code(), Some(1));
    await_logged(
        &cluster.nodes[0],
        0,
        "CRITICAL",
        &["agent", "authentication failed"],
    );
    assert!(
        cluster.nodes[0]
            .log()
            .iter()
            .all(|line| !line.contains("xwrong")),
        "a password in the log"
    );

    set_etcd_password(&cluster.nodes[0], "right");
    cluster.nodes[0].start();
    cluster.await_complete();
    let writer = cluster.write();
    // The old password becomes invalid, and the restart of etcd discards its token.
    cluster.etcd[0].ctl_with_input(&["user", "passwd", "agent", "--interactive=false"], "xnew");
    set_etcd_password(&cluster.nodes[0], "new");
    cluster.nodes[0].signal_agent(Signal::HUP);
    cluster.nodes[0].await_log(0, log_messages::ETCD_SETTINGS_APPLIED);
    cluster.etcd[0].restart();
    await_renewal(&cluster.nodes[0]);
    cluster.await_acks(&writer, 10);
    assert_undisturbed(&writer.stop());
}

#[test]
fn a_former_primary_rejoins_while_the_history_key_is_refused() {
    let mut cluster = Cluster::prepare(2, long_lease());
    cluster.etcd[0].enable_auth("root's", &[("agent", "xright", "/other/")]);
    let grant = |cluster: &Cluster, access: &str, from: &str, to: &str| {
        let (from, to) = (format!("/service/test{from}"), format!("/service/test{to}"));
        cluster.etcd[0].ctl(&["role", "grant-permission", "agent", access, &from, &to]);
    };
    grant(&cluster, "read", "/", "0");
    grant(&cluster, "write", "/", "/history");
    grant(&cluster, "write", "/i", "0");
    for node in &cluster.nodes {
        set_etcd_password(node, "right");
    }
    start_with_ledger(&mut cluster);
    let request = serde_json::json!({"leader": "pg1", "candidate": "pg2"});
    assert_eq!(switch_over(&cluster, 0, &request), switched_over_to("pg2"));
    cluster.await_streaming(0);
    let history = || cluster.nodes[0].get("/history").map(|it| it.json());
    assert_eq!(history(), Some(serde_json::json!([])));

    grant(&cluster, "write", "/history", "/i");
    eventually(PATIENCE, "the leader writes the key", || {
        (history()?[0][0] == 1).then_some(())
    });
}
