//! `pgherd status` as a monitoring system runs it.

use crate::support::*;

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
