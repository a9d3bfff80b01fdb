//! `--url`: the commands that read a cluster with neither its configuration file nor its DCS.

use crate::store;
use crate::support::*;
use pgherd_testkit::authority::Authority;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::process::Command;

/// The exit code, and both output streams.
fn run(arguments: &[&str], options: &[String]) -> (i32, String) {
    let mut command = Command::new(tested_binary());
    let output = command.env_clear().args(arguments).args(options).output();
    let output = output.expect("run pgherd");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    (output.status.code().expect("an exit code"), text)
}

/// The listen address, which differs from the advertised one.
fn url(scheme: &str, node: &Node) -> Vec<String> {
    vec![format!("--url={scheme}://127.0.0.1:{}", node.rest_port)]
}

fn await_output(arguments: &[&str], options: &[String], code: i32, part: &str) -> String {
    eventually(PATIENCE, &format!("{arguments:?} prints {part}"), || {
        let (actual, text) = run(arguments, options);
        eprintln!("{arguments:?}: {actual}: {text}");
        (actual == code && text.contains(part)).then_some(text)
    })
}

#[test]
fn a_replica_provides_the_output_of_a_configuration_file_over_https() {
    let https = ClusterOptions {
        https: true,
        ..options()
    };
    let mut cluster = Cluster::start(2, https);
    let former = cluster.await_complete();
    switch_over_by_command(&cluster, former, &[]);
    assert_eq!(cluster.await_complete(), 1 - former);
    configure(&cluster, json!({"synchronous_mode": true}));
    let (replica, primary) = (&cluster.nodes[former], &cluster.nodes[1 - former]);
    let with_ca = |file: std::path::PathBuf| {
        let ca = format!("--cacert={}", file.display());
        [url("https", replica), vec![ca]].concat()
    };
    let remote = with_ca(replica.config().with_file_name("ca.crt"));
    let local = [format!("-c={}", replica.config().display())];
    await_output(&["list"], &remote, 0, "Sync Standby");
    await_output(&["history", "-e"], &remote, 0, "switchover");
    for arguments in [
        &["list"][..],
        &["list", "test", "-e", "-f", "json"],
        &["topology"],
        &["history", "-e"],
        &["events", "test", &primary.name],
    ] {
        eventually(PATIENCE, &format!("the same {arguments:?}"), || {
            let (expected, actual) = (run(arguments, &local), run(arguments, &remote));
            eprintln!("{}{}", expected.1, actual.1);
            (expected == actual && actual.0 == 0).then_some(())
        });
    }
    await_output(&["status"], &remote, 0, "OK: test: ");
    await_output(&["explain"], &remote, 0, &format!("{}: ", replica.name));

    await_output(&["list", "other"], &remote, 1, "belongs to cluster test");
    await_output(&["pause"], &remote, 2, "--url applies only to");
    let wrong_ca = with_ca(replica.write_file("other.crt", &Authority::new().pem()));
    await_output(&["list"], &wrong_ca, 1, "--cacert");
    await_output(&["status"], &url("https", replica), 2, "--cacert");
    await_output(&["list"], &with_ca(replica.config()), 1, "--cacert");
    let login = [remote[0].replace("://", "://admin:wax-seal@")];
    let text = await_output(&["status"], &login, 2, "must not contain");
    assert!(!text.contains("wax-seal"), "{text}");
}

#[test]
fn an_isolated_member_reports_its_own_view_but_no_outdated_list() {
    let mut cluster = Cluster::start(2, options());
    let primary = cluster.await_complete();
    let [primary, replica] = [primary, 1 - primary];
    let remote = url("http", &cluster.nodes[replica]);
    let name = cluster.nodes[primary].name.clone();
    cluster.nodes.iter().for_each(|it| it.rest_link.cut());
    await_output(&["list"], &remote, 0, "Leader");
    await_output(&["events"], &remote, 0, "role.changed");
    await_output(&["explain", "test", &name], &remote, 1, "pass its URL");
    cluster.nodes.iter().for_each(Node::reconnect);

    cluster.nodes[replica].cut_etcd();
    await_output(&["list"], &remote, 1, "cannot reach the DCS");
    await_output(&["history"], &remote, 1, "cannot reach the DCS");
    await_output(&["explain"], &remote, 0, "DcsNotAccessible");
    let (code, text) = run(&["status"], &remote);
    assert!(code > 0 && text.contains("Reported by:"), "{text}");

    cluster.nodes[replica].kill_node();
    await_output(&["status"], &remote, 2, "CRITICAL: the status is unknown");
    await_output(&["list"], &remote, 1, "the URL of another member");
}

#[test]
fn a_witness_refers_to_a_member_with_a_database() {
    let mut cluster = store::prepare(2, 1);
    store::start_all(&mut cluster, "");
    store::await_all_voters(&cluster);
    cluster.await_complete();
    let witness = &cluster.nodes[2];
    await_output(&["list"], &url("http", witness), 1, "is a witness");
    await_output(&["list"], &url("https", witness), 1, "does not serve HTTPS");
    await_output(&["status"], &url("http", &cluster.nodes[0]), 0, "Store:");
}
