//! TLS between members, the CLI and clients, including certificate rotation.

use crate::log_messages;
use crate::scenario::{assert_no_reason, await_message, find_message, mentions};
use crate::support::*;
use pgherd_testkit::authority::{Authority, self_signed};
use pgherd_testkit::cluster::ClusterOptions;
use pgherd_testkit::http::{Stream, Tls, open, request, request_over};
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings as patroni;
use pgherd_tls::ClientFiles;
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::path::Path;

/// The status code, if the handshake and the request succeed.
fn code(node: &Node, tls: &Tls, method: &str, path: &str) -> Option<u16> {
    request_over(open(node.rest_port, tls, PATIENCE)?, method, path, "", "")
        .map(|response| response.status)
}

/// The status code of a request on a persistent connection.
fn code_over(stream: &mut dyn Stream, path: &str) -> String {
    stream
        .write_all(format!("HEAD {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes())
        .expect("ask");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream
            .read_exact(&mut byte)
            .expect("a response on the persistent connection");
        head.push(byte[0]);
    }
    String::from_utf8_lossy(&head)
        .split(' ')
        .nth(1)
        .expect("a status")
        .to_owned()
}

/// The first node has two webhooks that point to its own REST API, which rejects them. One trusts
/// the API's certificate and the other does not.
fn cluster_with_tls(nodes: usize) -> Cluster {
    let mut cluster = Cluster::prepare(
        nodes,
        ClusterOptions {
            https: true,
            ..options()
        },
    );
    let node = &cluster.nodes[0];
    let stranger = node.write_file("stranger.crt", &Authority::new().pem());
    let hook = |path: &str, cacert: &Path| {
        let url = format!("https://127.0.0.1:{}/{path}", node.rest_port);
        format!("\n    - {{url: '{url}', cacert: {}}}", cacert.display())
    };
    let hooks =
        hook("trusted", &node.config().with_file_name("ca.crt")) + &hook("doubted", &stranger);
    node.add_section(&format!("events:\n  webhooks:{hooks}"));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    cluster
}

#[test]
fn members_commands_and_clients_use_tls_during_certificate_rotation() {
    let mut cluster = cluster_with_tls(3);
    enable_rewind(&cluster);
    let primary = cluster.await_complete();
    let standby = cluster.others(primary)[0];
    let name = |cluster: &Cluster, n: usize| cluster.nodes[n].name.clone();

    await_message(&cluster.nodes[0], 0, &["webhooks[0]", "501"]);
    await_message(&cluster.nodes[0], 0, &["webhooks[1]", "UnknownIssuer"]);
    for secret_path in ["/trusted", "/doubted"] {
        assert_eq!(cluster.nodes[0].logged_since(0, secret_path), None);
    }

    // Plain HTTP is refused. Reads need no client certificate, but changes do.
    let node = &cluster.nodes[primary];
    assert!(request(node.rest_port, "GET", "/primary", "", PATIENCE).is_none());
    let anonymous: Tls = Some(cluster.authority.client(cluster.directory(), false));
    assert_eq!(code(node, &anonymous, "GET", "/primary"), Some(200));
    assert_eq!(code(node, &anonymous, "DELETE", "/switchover"), Some(403));
    assert_eq!(send(node, "DELETE", "/switchover", &json!(null)).0, 404);
    let document = node.get("/cluster").expect("a response").json();
    let urls = document["members"]
        .as_array()
        .expect("members")
        .iter()
        .map(|member| &member["api_url"]);
    assert!(
        urls.clone()
            .all(|url| url.as_str().is_some_and(|url| url.starts_with("https://"))),
        "{document}"
    );

    // CLI commands, and the peer probes before a switchover.
    let switch = [
        "test",
        "--leader",
        &name(&cluster, primary),
        "--candidate",
        &name(&cluster, standby),
    ];
    let printed = switch_over_by_command(&cluster, standby, &switch);
    assert!(printed.contains(patroni::SWITCHED_OVER), "{printed}");
    let explained = cluster.run(primary, &["explain", "test", &name(&cluster, standby)]);
    assert!(explained.contains(&name(&cluster, primary)), "{explained}");
    cluster.await_complete();

    // Failover: the remaining members can reach each other.
    let marks: Vec<_> = cluster.nodes.iter().map(Node::log_mark).collect();
    cluster.nodes[standby].kill_node();
    let leader = cluster.await_primary();
    let other = cluster
        .others(standby)
        .into_iter()
        .find(|n| *n != leader)
        .expect("a third");
    // A failed probe is logged with the URL of the member.
    let url = format!(
        "https://127.0.0.1:{}",
        cluster.nodes[other].rest_link.port()
    );
    assert_eq!(
        find_message(&cluster.nodes[leader], marks[leader], &[&url]),
        None
    );
    assert_no_reason(&cluster.nodes[leader], marks[leader], &["PeersUnreadable"]);

    // All members trust a second CA, then one node gets a certificate from it.
    let (second, node) = (Authority::new(), &cluster.nodes[leader]);
    let both = format!("{}{}", cluster.authority.pem(), second.pem());
    for n in [leader, other] {
        let mark = cluster.nodes[n].log_mark();
        cluster.nodes[n].write_file("ca.crt", &both);
        cluster.nodes[n].signal_agent(Signal::HUP);
        cluster.nodes[n].await_log(mark, log_messages::CONFIG_RELOADED);
    }
    let mut persistent = open(node.rest_port, &anonymous, PATIENCE).expect("a connection");
    assert_eq!(code_over(&mut *persistent, "/primary"), "200");
    let new: Tls = Some(second.client(cluster.directory(), true));
    assert_eq!(
        code(node, &new, "GET", "/primary"),
        None,
        "the second CA has signed nothing yet"
    );
    node.write_file("rest.pem", &second.signed());
    node.signal_agent(Signal::HUP);
    eventually(PATIENCE, "the new certificate is served", || {
        code(node, &new, "GET", "/primary").filter(|c| *c == 200)
    });
    assert_eq!(
        code(node, &anonymous, "GET", "/primary"),
        None,
        "the old certificate is no longer served"
    );
    assert_eq!(
        code(node, &new, "DELETE", "/switchover"),
        Some(404),
        "clients of the second CA are accepted"
    );
    assert_eq!(code_over(&mut *persistent, "/primary"), "200");

    // An invalid certificate does not replace the current one.
    let mark = node.log_mark();
    node.write_file("rest.pem", "-----BEGIN CERTIFICATE-----\nnonsense\n");
    node.signal_agent(Signal::HUP);
    await_message(node, mark, &["ERROR", "rest.pem"]);
    assert_eq!(code(node, &new, "GET", "/primary"), Some(200));
    assert_eq!(code_over(&mut *persistent, "/primary"), "200");
    drop(persistent);
    assert_eq!(cluster.nodes[leader].terminate().code(), Some(0));
}

/// Sets a key in the `restapi` section of the configuration file.
fn set_restapi(node: &Node, key: &str, value: &str) {
    let text = fs::read_to_string(node.config()).expect("settings");
    let (before, after) = text.split_once("restapi:\n").expect("a section");
    let key = format!("  {key}: ");
    let mut lines: Vec<&str> = after.lines().collect();
    if let Some(at) = lines
        .iter()
        .position(|line| line.starts_with(&key))
        .filter(|at| *at < 3)
    {
        lines.remove(at);
    }
    fs::write(
        node.config(),
        format!("{before}restapi:\n{key}{value}\n{}\n", lines.join("\n")),
    )
    .expect("settings");
}

/// Waits until the `sync` key lists these standbys.
fn await_votes(cluster: &Cluster, standbys: &[usize]) {
    eventually(PATIENCE, "the standbys have a vote", || {
        let key = cluster.keys().get("sync")?.json();
        let listed = |n: &usize| {
            key["sync_standby"]
                .as_str()
                .is_some_and(|list| list.contains(&cluster.nodes[*n].name))
        };
        standbys.iter().all(listed).then_some(())
    });
}

/// A quorum election requires the members to reach each other.
#[test]
fn members_with_self_signed_certificates_connect_and_cannot_be_mistaken_for_each_other() {
    let mut cluster = Cluster::prepare(3, options());
    let insecure_tls = ClientFiles {
        insecure: true,
        ..ClientFiles::default()
    }
    .read()
    .and_then(|read| read.config());
    let insecure_tls: Tls = Some(insecure_tls.expect("a client"));
    for node in &mut cluster.nodes {
        let certificate = node.write_file("rest.pem", &self_signed());
        set_restapi(node, "certfile", &certificate.display().to_string());
        node.rest_tls = insecure_tls.clone();
        node.start();
    }
    enable_rewind(&cluster);
    configure(&cluster, json!({"synchronous_mode": "quorum"}));
    let first = cluster.await_complete();
    let writer = cluster.write();
    cluster.await_acks(&writer, 20);
    let name = |n: usize| format!("pg{}", n + 1);

    // A renewed certificate is published to the other members before it is served.
    let primary = cluster.others(first)[0];
    let node = &cluster.nodes[primary];
    node.write_file("rest.pem", &self_signed());
    let mark = node.log_mark();
    node.signal_agent(Signal::HUP);
    node.await_log(mark, log_messages::CERTIFICATES_RENEWED);
    await_votes(&cluster, &[primary]);
    let switch = [
        "test",
        "--leader",
        &name(first),
        "--candidate",
        &name(primary),
    ];
    let printed = switch_over_by_command(&cluster, first, &switch);
    assert!(printed.contains(patroni::SWITCHED_OVER), "{printed}");
    assert_eq!(cluster.await_complete(), primary);

    await_votes(&cluster, &cluster.others(primary));
    cluster.nodes[primary].kill_node();
    let leader = cluster.await_primary();
    cluster.await_acks(&writer, 20);
    assert_nothing_lost(&cluster, leader, &writer.stop());

    // The node returns with another member's `connect_address`.
    let copied = cluster
        .others(leader)
        .into_iter()
        .find(|n| *n != primary)
        .expect("a third");
    let address = format!("127.0.0.1:{}", cluster.nodes[copied].rest_link.port());
    set_restapi(&cluster.nodes[primary], "connect_address", &address);
    let mark = cluster.nodes[leader].log_mark();
    cluster.nodes[primary].start();
    let terms = [address.as_str(), &name(primary), &name(copied)];
    let names_all = |text: &str| terms.iter().all(|term| mentions(text, term));
    cluster.nodes[leader].await_event_since(mark, "member.address_shared", |data| {
        names_all(&data.to_string())
    });
    await_message(&cluster.nodes[leader], mark, &terms);
    let list = cluster.run(leader, &["list"]);
    assert!(list.lines().any(names_all), "{list}");
    cluster.await_complete();
    let marks = [copied, primary].map(|n| (n, cluster.nodes[n].log_mark()));
    let mut command = cluster.nodes[leader].command();
    command
        .args(["reinit", "test", &name(primary), "--force", "-c"])
        .arg(cluster.nodes[leader].config());
    let output = command.output().expect("run pgherd");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        marks
            .iter()
            .all(|(n, mark)| !was_cloned_since(&cluster.nodes[*n], *mark))
    );
}

#[test]
fn a_slow_client_is_disconnected_after_the_configured_time() {
    use std::io::Read;
    use std::time::{Duration, Instant};
    let mut cluster = Cluster::prepare(
        1,
        ClusterOptions {
            https: true,
            ..options()
        },
    );
    let node = &mut cluster.nodes[0];
    let timeouts = "restapi:\n  handshake_timeout: 7\n  request_timeout: 8\n";
    let text = fs::read_to_string(node.config()).expect("read the configuration");
    fs::write(node.config(), text.replacen("restapi:\n", timeouts, 1))
        .expect("write the configuration");
    node.start();
    node.await_rest_api();
    let waits = |stream: &mut dyn Read| {
        let began = Instant::now();
        let _ = stream.read(&mut [0]);
        began.elapsed()
    };
    let beyond_default = Duration::from_secs(6)..PATIENCE;
    let mut silent =
        std::net::TcpStream::connect(("127.0.0.1", node.rest_port)).expect("a connection");
    silent.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    assert!(beyond_default.contains(&waits(&mut silent)));
    let mut encrypted = open(node.rest_port, &node.rest_tls, PATIENCE).expect("a connection");
    assert!(beyond_default.contains(&waits(&mut encrypted)));
}
