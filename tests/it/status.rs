//! `pgherd status` as a monitoring system runs it.

use crate::support::*;
use pgherd_testkit::managed_store::listing;
use pgherd_testkit::node::Node;
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};

/// Waits for a run with this exit code and label whose output contains `text`.
pub fn await_status(cluster: &Cluster, node: usize, (code, label): (i32, &str), text: &str) {
    let node = &cluster.nodes[node];
    eventually(PATIENCE, &format!("status is {label} with {text}"), || {
        let mut command = node.command();
        command.args(["status", "-c"]).arg(node.config());
        let output = command.output().expect("run pgherd");
        let printed = String::from_utf8_lossy(&output.stdout);
        let matches = output.status.code() == Some(code)
            && printed.starts_with(&format!("{label}: "))
            && printed.contains(text);
        matches.then_some(())
    });
}

#[test]
fn the_exit_code_follows_the_health_of_the_cluster() {
    let mut cluster = Cluster::start(2, options());
    let primary = cluster.await_complete();
    let replica = 1 - primary;
    let name = cluster.nodes[replica].name.clone();
    await_status(
        &cluster,
        primary,
        (0, "OK"),
        &format!("{name} can take over"),
    );
    let remedy = "hint: pgherd edit-config -s synchronous_mode=true";
    await_status(&cluster, primary, (0, "OK"), remedy);

    cluster.nodes[replica].terminate();
    await_status(
        &cluster,
        primary,
        (1, "WARNING"),
        &format!("{name} (departed)"),
    );

    // Only the local agent can name the members now.
    cluster.nodes[primary].cut_etcd();
    await_status(&cluster, primary, (2, "CRITICAL"), "Reported by:");
}

/// Replaces the node's own copy of a file as a package manager does.
fn install(node: &Node, original: &Path) -> PathBuf {
    let path = node.directory().join(original.file_name().unwrap());
    let _ = fs::remove_file(&path);
    fs::copy(original, &path).unwrap();
    path
}

#[test]
fn each_recommended_restart_clears_its_advice_on_replaced_binaries() {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let mut files = maps.split_whitespace();
    let library = Path::new(files.find(|it| it.contains("/libgcc_s")).unwrap());
    let search_path = std::env::var_os("PATH").unwrap();
    let mut candidates = std::env::split_paths(&search_path).map(|it| it.join("etcd"));
    let etcd = candidates.find(|it| it.is_file()).unwrap();
    // PostgreSQL inherits the variable.
    let start = |node: &mut Node| {
        let copy = node.directory().join(library.file_name().unwrap());
        node.start_with(|command| _ = command.env("LD_PRELOAD", copy));
    };
    let mut cluster = crate::store::prepare(2, 1);
    let members = listing(&cluster.nodes);
    for node in &mut cluster.nodes {
        install(node, library);
        node.configure_store(&format!(
            "{members}  binary: {}\n",
            install(node, &etcd).display()
        ));
        start(node);
    }
    crate::store::await_all_voters(&cluster);
    cluster.await_complete();
    let await_advice = |cluster: &Cluster, expected: &[Value]| {
        eventually(PATIENCE, &format!("the advice is {expected:?}"), || {
            let summary = cluster.nodes[0].get("/summary")?.json();
            let advice = summary["advice"].as_array().into_iter().flatten();
            let advice: Vec<_> = advice.map(|it| json!([it["id"], it["members"]])).collect();
            (summary["level"] == "ok" && advice == expected).then_some(())
        });
    };
    await_advice(&cluster, &[]);

    for node in &cluster.nodes {
        install(node, library);
        install(node, &etcd);
    }
    let advice = [
        json!(["restart_agent", ["pg1", "pg2"]]),
        json!(["restart_witness", ["pg3"]]),
        json!(["restart_etcd", ["pg1", "pg2", "pg3"]]),
        json!(["restart_postgres", ["pg1", "pg2"]]),
    ];
    await_advice(&cluster, &advice);
    let status = cluster.nodes[0].status();
    let scope = status["patroni"]["scope"].as_str().unwrap();
    await_status(
        &cluster,
        0,
        (0, "OK"),
        &format!("pgherd restart {scope} --rolling"),
    );

    cluster.run(0, &["restart", scope, "--rolling", "--force"]);
    await_advice(&cluster, &advice[..3]);
    cluster.run(0, &["store", "restart"]);
    await_advice(&cluster, &advice[..2]);
    cluster.run(0, &["pause", "--wait"]);
    for node in &mut cluster.nodes {
        node.terminate();
        start(node);
        node.await_voters(3);
    }
    cluster.run(0, &["resume", "--wait"]);
    await_advice(&cluster, &[]);
}
