//! Callbacks run on state changes and never block the agent.

use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

const ACTIONS: [&str; 5] = [
    "on_start",
    "on_stop",
    "on_restart",
    "on_reload",
    "on_role_change",
];
/// Appends one line per call, atomically.
const RECORD: &str =
    r#"echo "$* previous=$PGHERD_PREVIOUS_ROLE timeline=$PGHERD_TIMELINE" >> "$0.calls""#;

fn with_recorder(node: &Node) {
    let script = node.add_script("record", RECORD);
    let lines: Vec<_> = ACTIONS
        .iter()
        .map(|action| format!("    {action}: '{}' ", script.display()))
        .collect();
    node.add_settings(&format!("  callbacks:\n{}", lines.join("\n")));
}

/// All calls except `on_reload`, which the initial configuration write can also trigger.
fn calls(node: &Node) -> Vec<String> {
    node.lines_of("record.calls")
        .into_iter()
        .filter(|line| !line.starts_with("on_reload"))
        .collect()
}

fn await_calls(node: &Node, wanted: &[&str]) {
    let what = format!("{} calls {wanted:?}", node.name);
    eventually(PATIENCE, &what, || {
        let calls = calls(node);
        assert!(
            calls.len() <= wanted.len(),
            "{calls:?} is more than {wanted:?}"
        );
        (calls == wanted).then_some(())
    });
}

#[test]
fn callbacks_run_on_state_changes() {
    let mut cluster = Cluster::prepare(2, options());
    cluster.nodes.iter().for_each(with_recorder);
    cluster.nodes.iter_mut().for_each(Node::start);
    let old = cluster.await_complete();
    enable_rewind(&cluster);
    let new = 1 - old;
    await_calls(
        &cluster.nodes[old],
        &["on_start primary test previous= timeline=1"],
    );
    await_calls(
        &cluster.nodes[new],
        &["on_start replica test previous= timeline=1"],
    );

    // Failover, then the old primary rejoins.
    cluster.await_caught_up(old, new);
    cluster.nodes[old].kill_node();
    let promoted = "on_role_change primary test previous=replica timeline=2";
    await_calls(
        &cluster.nodes[new],
        &["on_start replica test previous= timeline=1", promoted],
    );
    cluster.nodes[old].start();
    cluster.await_streaming(old);
    eventually(PATIENCE, "the former primary reports its demotion", || {
        let calls = calls(&cluster.nodes[old]);
        let demoted = calls
            .get(1)?
            .starts_with("on_role_change demoted test previous=primary ");
        (demoted
            && calls
                .get(2)?
                .starts_with("on_start replica test previous=demoted "))
        .then_some(())
    });

    // The postmaster crashes and is restarted in place.
    cluster.nodes[new].kill_postmaster();
    let restarted = "on_start primary test previous=primary timeline=2";
    await_calls(
        &cluster.nodes[new],
        &[
            "on_start replica test previous= timeline=1",
            promoted,
            restarted,
        ],
    );
    assert_eq!(cluster.await_complete(), new);

    // Configuration change.
    let reloads = |node: &Node| {
        node.lines_of("record.calls")
            .iter()
            .filter(|l| l.starts_with("on_reload"))
            .count()
    };
    let before = reloads(&cluster.nodes[new]);
    let mut config = cluster.keys().get("config").expect("a config key").json();
    config["postgresql"]["parameters"]["log_lock_waits"] = "on".into();
    cluster
        .keys()
        .put("config", config.to_string().as_bytes(), 0);
    eventually(PATIENCE, "on_reload is called", || {
        (reloads(&cluster.nodes[new]) > before).then_some(())
    });
    let last = cluster.nodes[new].lines_of("record.calls").pop();
    assert_eq!(
        last.as_deref(),
        Some("on_reload primary test previous= timeline=")
    );

    // Switchover.
    let wanted = json!({"leader": cluster.nodes[new].name, "candidate": cluster.nodes[old].name});
    assert_eq!(switch_over(&cluster, new, &wanted).0, 200);
    assert_eq!(cluster.await_complete(), old);
    eventually(PATIENCE, "the former primary reports its demotion", || {
        let calls = calls(&cluster.nodes[new]);
        assert_eq!(
            calls.get(3)?,
            "on_stop demoted test previous=primary timeline=2"
        );
        calls
            .get(4)?
            .starts_with("on_role_change replica test previous=demoted ")
            .then_some(())
    });

    eventually(PATIENCE, "the new leader reports its promotion", || {
        let last = calls(&cluster.nodes[old]).pop()?;
        last.starts_with("on_role_change primary test previous=replica ")
            .then_some(())
    });

    // The agent waits for the last callback before it exits.
    assert_eq!(cluster.nodes[old].terminate().code(), Some(0));
    let last = calls(&cluster.nodes[old]).pop();
    assert_eq!(
        last.as_deref(),
        Some("on_stop primary test previous=primary timeline=3")
    );
    eventually(PATIENCE, "the other node is the leader again", || {
        (cluster.primary() == Some(new)).then_some(())
    });
    eventually(PATIENCE, "the new leader reports its promotion", || {
        let last = calls(&cluster.nodes[new]).pop()?;
        last.starts_with("on_role_change primary test previous=replica ")
            .then_some(())
    });
}

#[test]
fn failing_or_hanging_callbacks_block_nothing() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &cluster.nodes {
        let fails = node.add_script("fails", "echo this one fails; exit 3");
        let hangs = node.add_script("hangs", r#"echo $$ > "$0.pid"; sleep 1000; echo came back"#);
        let (fails, hangs) = (fails.display(), hangs.display());
        node.add_settings(&format!(
            "  callback_timeout: 5\n  callbacks:\n    on_start: {fails}\n    on_role_change: {hangs}\n    on_stop: /no/such/script"
        ));
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    let old = cluster.await_complete();
    let new = 1 - old;
    cluster.nodes[old].await_log(0, "this one fails");
    await_logged(
        &cluster.nodes[old],
        0,
        "WARNING",
        &["on_start", "primary", "3"],
    );

    let writer = cluster.write();
    cluster.await_caught_up(old, new);
    drop(writer.stop());
    cluster.nodes[old].kill_node();
    let writer = cluster.write_on(1_000_000);
    cluster.await_acks(&writer, 20);
    // The message names `callback_timeout`'s value.
    await_logged(
        &cluster.nodes[new],
        0,
        "WARNING",
        &["on_role_change", "primary", "5"],
    );
    let pid = cluster.nodes[new].lines_of("hangs.pid").remove(0);
    assert!(
        !std::path::Path::new("/proc").join(pid).exists(),
        "the callback was killed"
    );
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.nodes[new].terminate().code(), Some(0));
    await_logged(
        &cluster.nodes[new],
        0,
        "WARNING",
        &["on_stop", "primary", "/no/such/script"],
    );
    assert!(cluster.nodes[new].logged_since(0, "came back").is_none());
}

#[test]
fn a_crashed_primary_that_cannot_start_reports_its_demotion() {
    let mut cluster = Cluster::prepare(2, options());
    cluster.nodes.iter().for_each(with_recorder);
    cluster.nodes.iter_mut().for_each(Node::start);
    let old = cluster.await_complete();
    let new = 1 - old;
    enable_rewind(&cluster);
    cluster.await_caught_up(old, new);
    let started = "on_start primary test previous= timeline=1";
    await_calls(&cluster.nodes[old], &[started]);

    let transactions = cluster.nodes[old].data_dir().join("pg_xact");
    let allow = |mode| {
        std::fs::set_permissions(&transactions, std::fs::Permissions::from_mode(mode))
            .expect("chmod")
    };
    allow(0o000);
    cluster.nodes[old].kill_postmaster();
    let demoted = "on_role_change demoted test previous=primary timeline=1";
    await_calls(&cluster.nodes[old], &[started, demoted]);
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary() == Some(new)).then_some(())
    });

    allow(0o700);
    eventually(PATIENCE, "the callback reports a replica", || {
        let last = calls(&cluster.nodes[old]).pop()?;
        last.starts_with("on_role_change replica test previous=demoted ")
            .then_some(())
    });
}
