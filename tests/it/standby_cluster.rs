//! Standby clusters: the initial clone, loss of the standby leader, switchover between sites, and
//! divergence from the upstream cluster.

use crate::conditions::{await_cleared, await_condition};
use crate::doctor::{advice, await_problems};
use crate::scenario::is_writable;
use crate::status::await_status;
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings as patroni;
use pgherd_testkit::proxy::Proxy;
use serde_json::json;
use std::net::TcpListener;

/// Bootstraps this cluster as a standby cluster of the primary at this port.
fn bootstrap_as_standby(cluster: &Cluster, port: u16) {
    for node in &cluster.nodes {
        let text = std::fs::read_to_string(node.config()).expect("read the configuration");
        let section = format!("  dcs:\n    standby_cluster: {{host: 127.0.0.1, port: {port}}}\n");
        std::fs::write(node.config(), text.replacen("  dcs:\n", &section, 1))
            .expect("write the configuration");
    }
}

fn await_check(node: &Node, path: &str, status: u16) {
    let what = format!("{} responds to {path} with {status}", node.name);
    eventually(PATIENCE, &what, || {
        (node.check(path)? == status).then_some(())
    });
}

fn standby_leader(cluster: &Cluster) -> usize {
    eventually(PATIENCE, "a node is the standby leader", || {
        let leads =
            |node: &&Node| node.agent_pid().is_some() && node.check("/standby-leader") == Some(200);
        cluster.nodes.iter().position(|node| leads(&node))
    })
}

/// Waits until the row is replicated to this node.
fn await_row(node: &Node, id: i64) {
    let text = format!("SELECT id FROM far WHERE id = {id}");
    let what = format!("row {id} is on {}", node.name);
    eventually(PATIENCE, &what, || {
        (node.try_sql(&text).ok()? == [id.to_string()]).then_some(())
    });
}

/// Returns a primary cluster, its standby cluster and the standby leader.
fn pair(members: usize) -> (Cluster, Cluster, usize) {
    let near = cluster(members);
    let primary = near.await_primary();
    near.nodes[primary].sql("CREATE TABLE far (id bigint PRIMARY KEY); INSERT INTO far VALUES (1)");
    let mut far = Cluster::prepare(2, options());
    // Bypass the proxy, which is for the members of the primary cluster.
    bootstrap_as_standby(&far, near.nodes[primary].pg_port);
    far.nodes.iter_mut().for_each(Node::start);
    let leader = standby_leader(&far);
    (near, far, leader)
}

/// Runs `promote-cluster`, which also warns if the standby leader has lost its source.
fn promote(node: &Node, arguments: &[&str]) -> Result<(), String> {
    let mut command = node.command();
    command.args(["promote-cluster", "--force"]).args(arguments);
    let output = command.arg("-c").arg(node.config()).output();
    let output = output.expect("run pgherd");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    output.status.success().then_some(()).ok_or(printed)
}

fn promote_without_source(node: &Node) {
    assert_eq!(promote(node, &["--primary-is-down"]), Ok(()));
}

/// A primary cluster and a standby cluster of one member that list each other in `remote_site`, and
/// the links to the first primary and to the standby leader.
fn two_sites(members: usize) -> (Cluster, Cluster, [Proxy; 2]) {
    let mut near = cluster(members);
    let primary = near.await_complete();
    let primary = &near.nodes[primary];
    primary.sql("CREATE TABLE far (id bigint PRIMARY KEY); INSERT INTO far VALUES (1)");
    let mut far = Cluster::prepare(1, options());
    let links = [primary.pg_port, far.nodes[0].pg_port].map(Proxy::start);
    bootstrap_as_standby(&far, links[0].port());
    far.nodes[0].start();
    await_row(&far.nodes[standby_leader(&far)], 1);
    for (cluster, link) in [(&far, &links[0]), (&near, &links[1])] {
        let site = json!({"host": "127.0.0.1", "port": link.port()});
        configure(cluster, json!({"remote_site": site}));
    }
    await_standby_cluster(primary, "streaming", "ok");
    eventually(PATIENCE, "the standby cluster is known", || {
        let record = near.keys().get("site_role")?;
        record.json()["known_hosts"].get("127.0.0.1").map(drop)
    });
    (near, far, links)
}

fn await_blocked(node: &Node, cause: &str) {
    eventually(PATIENCE, &format!("the site is blocked: {cause}"), || {
        assert!(!is_writable(node), "split-brain");
        let reason = node.get("/patroni")?.json()["pgherd"]["reason"].clone();
        let is_read_only = node.try_sql("SELECT pg_is_in_recovery()").ok()? == ["t"];
        let has_cause = reason.to_string().contains(cause);
        (reason["id"] == "BlockedByRemoteSite" && has_cause && is_read_only).then_some(())
    });
}

#[test]
fn a_standby_cluster_follows_survives_its_leader_and_swaps_roles_with_the_primary_cluster() {
    let (near, mut far, leader) = pair(1);
    let (here, other) = (&near.nodes[0], 1 - leader);
    eventually(
        PATIENCE,
        "the replica streams from the standby leader",
        || {
            far.streaming_from(leader)?
                .contains(&far.nodes[other].name)
                .then_some(())
        },
    );
    for node in &far.nodes {
        await_row(node, 1);
        assert_eq!(node.sql("SELECT pg_is_in_recovery()"), ["t"]);
    }
    for (path, leads, follows) in [
        ("/primary", 503, 503),
        ("/leader", 200, 503),
        ("/replica", 503, 200),
    ] {
        await_check(&far.nodes[leader], path, leads);
        await_check(&far.nodes[other], path, follows);
    }
    let member = format!("members/{}", far.nodes[leader].name);
    eventually(
        PATIENCE,
        "the member key has the role standby_leader",
        || (far.keys().get(&member)?.json()["role"] == "standby_leader").then_some(()),
    );
    assert!(
        far.run(other, &["list"])
            .contains(patroni::CTL_STANDBY_LEADER),
        "{}",
        far.run(other, &["list"])
    );
    let initialize = |cluster: &Cluster| {
        cluster
            .keys()
            .get("initialize")
            .expect("an initialize key")
            .value
    };
    assert_eq!(
        initialize(&near),
        initialize(&far),
        "it is the same database system"
    );

    far.nodes[leader].kill_node();
    await_check(&far.nodes[other], "/standby-leader", 200);
    here.sql("INSERT INTO far VALUES (2)");
    await_row(&far.nodes[other], 2);
    far.nodes[leader].start();
    eventually(
        PATIENCE,
        "the old standby leader streams from the new one",
        || {
            far.streaming_from(other)?
                .contains(&far.nodes[leader].name)
                .then_some(())
        },
    );

    // Site switchover: the primary cluster is demoted cleanly, and the standby cluster catches up
    // and is promoted.
    let writer = near.write();

    let port = far.nodes[other].pg_link.port().to_string();
    let demoted = near.run(
        0,
        &[
            "demote-cluster",
            "--host",
            "127.0.0.1",
            "--port",
            &port,
            "--force",
        ],
    );
    assert!(
        demoted.ends_with(&format!("test {}\n", patroni::CTL_CLUSTER_DEMOTED)),
        "{demoted}"
    );
    let acks = writer.stop();
    await_check(here, "/standby-leader", 200);
    let promoted = far.run(leader, &["promote-cluster", "--force"]);
    assert!(
        promoted.ends_with(&format!("test {}\n", patroni::CTL_CLUSTER_PROMOTED)),
        "{promoted}"
    );
    await_check(&far.nodes[other], "/primary", 200);
    assert_nothing_lost(&far, other, &acks);
    far.nodes[other].sql("INSERT INTO far VALUES (3)");
    await_row(here, 3);
    await_row(&far.nodes[leader], 3);
    assert!(
        here.try_sql("INSERT INTO far VALUES (4)").is_err(),
        "a standby cluster takes no writes"
    );
    let words = far.run(other, &["promote-cluster", "--force"]);
    assert_eq!(words, patroni::CTL_ALREADY_IN_STATE);
}

#[test]
fn doctor_advises_a_synchronous_mode_only_after_the_promotion() {
    let (mut near, far, leader) = pair(1);
    let (node, mode) = (&far.nodes[leader], json!("replication_mode"));
    // The advice also requires a possible failover.
    await_problems(node, &[]);
    assert!(!advice(node).contains(&mode));

    assert!(near.nodes[0].terminate().success());
    promote_without_source(node);
    eventually(PATIENCE, "doctor advises a synchronous mode", || {
        advice(node).contains(&mode).then_some(())
    });
}

#[test]
fn a_switchover_elects_its_candidate_while_wal_arrives() {
    let (near, far, mut leader) = pair(1);
    let _writer = near.write();
    for _ in 0..5 {
        let (former, candidate) = (&far.nodes[leader], &far.nodes[1 - leader]);
        let request = json!({"leader": former.name, "candidate": candidate.name});
        let (code, text) = switch_over(&far, leader, &request);
        assert_eq!(code, 200, "{text}");
        assert_eq!(leader_key(&far).text(), candidate.name);
        leader = 1 - leader;
    }
}

#[test]
fn a_promotion_keeps_the_commits_that_only_a_replica_of_the_standby_leader_has() {
    let (mut near, mut far, ahead) = pair(1);
    let behind = 1 - ahead;
    await_row(&far.nodes[behind], 1);
    // A demotion can leave such a key, which would exclude the member with more WAL.
    configure(&far, json!({"synchronous_mode": true}));
    let outdated = json!({"leader": far.nodes[behind].name, "sync_standby": "replaced"});
    far.keys().put("sync", outdated.to_string().as_bytes(), 0);
    assert!(far.nodes[behind].terminate().success());
    near.nodes[0].sql("INSERT INTO far VALUES (2)");
    await_row(&far.nodes[ahead], 2);
    near.nodes[0].kill_node();
    assert!(far.nodes[ahead].terminate().success());
    far.nodes[behind].start();
    assert_eq!(standby_leader(&far), behind);
    far.nodes[ahead].start();
    await_check(&far.nodes[ahead], "/replica", 200);

    promote_without_source(&far.nodes[behind]);
    let rows = far.nodes[far.await_primary()].sql("SELECT id FROM far ORDER BY id");
    assert_eq!(rows, ["1", "2"]);
}

#[test]
fn wal_that_the_upstream_cluster_lost_is_rewound() {
    let (mut near, far, leader) = pair(2);
    enable_rewind(&far);
    let old = near.await_complete();
    let new = 1 - old;
    await_row(&far.nodes[leader], 1);
    near.await_caught_up(old, new);
    // This row reaches the standby cluster, but not the primary cluster's own standby.
    near.nodes[old].pg_link.cut();
    near.nodes[old].sql("INSERT INTO far VALUES (7)");
    await_row(&far.nodes[leader], 7);
    near.nodes[old].kill_node();
    assert_eq!(near.await_primary(), new);
    near.nodes[new].sql("INSERT INTO far VALUES (8)");
    await_row(&far.nodes[1 - leader], 7);
    let marks: Vec<usize> = far.nodes.iter().map(|node| node.log().len()).collect();
    let port = near.nodes[new].pg_port;
    configure(
        &far,
        json!({"standby_cluster": {"host": "127.0.0.1", "port": port}}),
    );
    for node in &far.nodes {
        await_row(node, 8);
        assert!(
            node.sql("SELECT id FROM far WHERE id = 7").is_empty(),
            "the row that the upstream cluster lost is rewound"
        );
    }
    far.nodes[leader].await_event_since(marks[leader], "operation.started", |data| {
        data["operation"]
            .as_str()
            .is_some_and(|name| name.contains("pg_rewind"))
    });
    let cloned = far
        .nodes
        .iter()
        .zip(marks)
        .find(|(node, mark)| was_cloned_since(node, *mark));
    assert_eq!(
        cloned.map(|(node, _)| &node.name),
        None,
        "no member was reinitialized"
    );
}

#[test]
fn a_site_that_failed_over_unseen_does_not_replay_the_wal_of_the_promoted_one() {
    let mut near = cluster(2);
    let old = near.await_complete();
    let (former, successor) = (&near.nodes[old], &near.nodes[1 - old]);
    former.sql("CREATE TABLE far (id bigint PRIMARY KEY); INSERT INTO far VALUES (1)");
    let mut far = Cluster::prepare(1, options());
    let link = Proxy::start(former.pg_port);
    bootstrap_as_standby(&far, link.port());
    far.nodes[0].start();
    await_row(&far.nodes[standby_leader(&far)], 1);
    link.cut();
    promote_without_source(&far.nodes[0]);
    near.run(0, &["switchover", "--force"]);
    await_check(successor, "/primary", 200);
    await_check(&far.nodes[0], "/primary", 200);
    let timeline = "SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)";
    assert_ne!(successor.sql(timeline), far.nodes[0].sql(timeline));

    configure(
        &near,
        json!({"standby_cluster": {"host": "127.0.0.1", "port": far.nodes[0].pg_port}}),
    );
    // The upstream or the standby itself refuses, depending on who has the history file first.
    let refusals = [
        "timeline 2 is not in this server's history",
        "is not a child of database system timeline 2",
    ];
    eventually(PATIENCE, "the divergence is reported", || {
        let mut logs = near.nodes.iter().map(|node| node.log().concat());
        logs.any(|log| refusals.iter().any(|refusal| log.contains(refusal)))
            .then_some(())
    });
}

/// Refuses to overwrite a file, as the PostgreSQL manual recommends.
const ARCHIVE: &str = "
      parameters:
        archive_mode: 'on'
        archive_command: mkdir -p ../archive && test ! -f ../archive/%f && cp %p ../archive/%f
        wal_keep_size: 16MB";

/// A single-node cluster with its own archive, and the `restore_command` for that archive.
fn with_archive() -> (Cluster, String) {
    let cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    let text = std::fs::read_to_string(node.config()).expect("read the configuration");
    let text = text.replace(
        "\n      use_slots: true",
        &format!("\n      use_slots: true{ARCHIVE}"),
    );
    std::fs::write(node.config(), text).expect("write the configuration");
    let restore = format!("cp {}/archive/%f %p", node.directory().display());
    (cluster, restore)
}

/// Writes a row and switches the WAL segment. Returns the name of the completed segment.
fn fill_file(node: &Node, id: i64) -> String {
    node.sql(&format!("INSERT INTO far VALUES ({id})"));
    let name = node
        .sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
        .remove(0);
    node.sql("SELECT pg_switch_wal()");
    name
}

/// Demotes the first cluster to follow the archive of the second, and promotes the second.
fn swap_roles(from: &Cluster, to: &Cluster, restore_command: &str, arguments: &[&str]) {
    from.run(
        0,
        &[
            "demote-cluster",
            "--restore-command",
            restore_command,
            "--force",
        ],
    );
    await_check(&from.nodes[0], "/standby-leader", 200);
    assert_eq!(promote(&to.nodes[0], arguments), Ok(()));
    await_check(&to.nodes[0], "/primary", 200);
}

#[test]
fn a_cluster_that_followed_an_archive_resumes_archiving_after_promotion() {
    let ((mut near, nears), (mut far, fars)) = (with_archive(), with_archive());
    near.nodes[0].start();
    near.await_primary();
    near.nodes[0].sql("CREATE TABLE far (id bigint PRIMARY KEY)");
    fill_file(&near.nodes[0], 1);
    bootstrap_as_standby(&far, near.nodes[0].pg_port);
    far.nodes[0].start();
    await_row(&far.nodes[0], 1);
    // A standby that is streaming during a clean shutdown receives all WAL.
    let receives = "SELECT pid FROM pg_stat_wal_receiver WHERE status = 'streaming'";
    eventually(
        PATIENCE,
        "the far cluster streams from the near one",
        || (far.nodes[0].try_sql(receives).ok()?.len() == 1).then_some(()),
    );

    swap_roles(&near, &far, &fars, &[]);
    fill_file(&far.nodes[0], 2);
    await_row(&near.nodes[0], 2);
    // A cluster that has no host of its source cannot query it.
    swap_roles(&far, &near, &nears, &["--primary-is-down"]);

    // PostgreSQL archives a segment before removing it, unless it is marked as archived.
    let node = &near.nodes[0];
    for id in 3..30 {
        fill_file(node, id);
    }
    node.sql("CHECKPOINT");
    let last = fill_file(node, 30);
    let archived =
        format!("SELECT failed_count FROM pg_stat_archiver WHERE last_archived_wal = '{last}'");
    let failed = eventually(PATIENCE, "the last file is archived", || {
        node.try_sql(&archived).ok()?.pop()
    });
    assert_eq!(failed, "0");
}

/// Waits until the primary site reports this state of its standby cluster, and returns the entry.
fn await_standby_cluster(node: &Node, state: &str, level: &str) -> serde_json::Value {
    eventually(PATIENCE, &format!("the standby cluster is {state}"), || {
        let entry = node.get("/summary")?.json()["standby_clusters"][0].clone();
        (entry["state"] == state && entry["level"] == level).then_some(entry)
    })
}

#[test]
fn the_primary_site_reports_the_state_of_its_standby_cluster() {
    let near = cluster(1);
    let here = &near.nodes[near.await_primary()];
    let mut far = Cluster::prepare(1, options());
    bootstrap_as_standby(&far, here.pg_port);
    far.nodes[0].start();
    let site = json!({"host": "127.0.0.1", "port": far.nodes[0].pg_port});
    configure(&near, json!({"remote_site": site}));
    let entry = await_standby_cluster(here, "streaming", "ok");
    assert!(
        entry["name"] == "test" && entry["lag_bytes"].is_u64(),
        "{entry}"
    );
    let health = || metric(here, "pgherd_standby_cluster_healthy", "test");
    assert_eq!(health(), Some(1.0));
    assert!(metric(here, "pgherd_standby_cluster_lag_bytes", "test").is_some());

    here.sql("ALTER ROLE replicator NOLOGIN");
    here.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_replication");
    await_standby_cluster(here, "not streaming", "warning");
    await_status(&far, 0, (1, "WARNING"), "is not permitted to log in");
    here.sql("ALTER ROLE replicator LOGIN");

    far.nodes[0].kill_node();
    await_standby_cluster(here, "unreachable", "warning");
    assert_eq!(health(), Some(0.0));
    await_condition(here, "standby_cluster_failing");
    await_status(
        &near,
        0,
        (1, "WARNING"),
        "Standby cluster:    test is unreachable",
    );

    far.nodes[0].start();
    await_cleared(here, "standby_cluster_failing");
    // In maintenance mode, the superseded primary is left running.
    configure(&near, json!({"pause": true}));
    configure(&far, json!({"standby_cluster": {"host": "127.0.0.2"}}));
    promote_without_source(&far.nodes[standby_leader(&far)]);
    await_standby_cluster(here, "promoted", "critical");
    await_status(&near, 0, (2, "CRITICAL"), "split-brain");
}

#[test]
fn a_site_starts_no_primary_beside_one_on_an_earlier_timeline() {
    let (mut near, far, leader) = pair(1);
    configure(
        &near,
        json!({"remote_site": {"host": "127.0.0.1", "port": far.nodes[leader].pg_port}}),
    );
    near.nodes[0].terminate();
    promote_without_source(&far.nodes[leader]);
    near.keys().put("timeline", b"5000", 0);
    let node = &mut near.nodes[0];
    node.start();
    await_blocked(node, "the other site has taken over");
}

#[test]
fn an_unreachable_host_does_not_hide_the_primary_of_the_other_site() {
    let (mut near, far, leader) = pair(1);
    let site = json!({"host": "127.0.0.2,127.0.0.1", "port": far.nodes[leader].pg_port});
    configure(&near, json!({"remote_site": site}));
    enable_rewind(&near);
    near.nodes[0].terminate();
    promote_without_source(&far.nodes[leader]);
    let node = &mut near.nodes[0];
    node.start();
    await_blocked(node, "the other site has taken over");

    near.run(0, &["demote-cluster", "--force"]);
    far.nodes[far.await_primary()].sql("INSERT INTO far VALUES (2)");
    await_row(&near.nodes[0], 2);
}

#[test]
fn a_standby_cluster_is_not_promoted_beside_a_source_that_is_not_fenced() {
    let (mut near, mut far, leader) = pair(1);
    let other = 1 - leader;
    await_row(&far.nodes[other], 1);
    for arguments in [&[][..], &["--primary-is-down"]] {
        let refusal = promote(&far.nodes[leader], arguments).expect_err("split-brain");
        assert!(refusal.contains("accepts writes"), "{refusal}");
    }

    // As `patronictl promote-cluster` does. The refusal outlasts the standby leader.
    configure(&far, json!({"standby_cluster": null}));
    await_status(&far, leader, (1, "WARNING"), "pgherd demote-cluster");
    assert!(far.nodes[leader].terminate().success());
    await_check(&far.nodes[other], "/standby-leader", 200);
    near.nodes[0].sql("INSERT INTO far VALUES (2)");
    await_row(&far.nodes[other], 2);

    near.nodes[0].kill_node();
    let refusal = promote(&far.nodes[other], &[]).expect_err("no evidence");
    assert!(refusal.contains("--primary-is-down"), "{refusal}");
    promote_without_source(&far.nodes[other]);
    far.nodes[other].sql("INSERT INTO far VALUES (3)");
}

#[test]
fn a_source_that_was_demoted_without_pgherd_is_evidence_before_its_shutdown_is_replayed() {
    let (mut near, far, leader) = pair(1);
    await_row(&far.nodes[1 - leader], 1);
    let leader = &far.nodes[leader];
    leader.sql("SELECT pg_wal_replay_pause()");
    let source = &mut near.nodes[0];
    source.sql("INSERT INTO far VALUES (2)");
    assert!(source.terminate().success());
    source.write_file("data/standby.signal", "");
    assert!(pg_ctl(source, "start"));
    assert_eq!(promote(leader, &[]), Ok(()));
    await_row(leader, 2);
}

#[test]
fn a_switchover_to_an_unlisted_member_is_not_taken_for_a_shutdown_of_the_source() {
    let (mut near, far, leader) = pair(2);
    let listed = near.await_complete();
    await_row(&far.nodes[leader], 1);
    assert!(near.nodes[listed].terminate().success());
    assert_eq!(near.await_primary(), 1 - listed);
    let refusal = promote(&far.nodes[leader], &[]).expect_err("split-brain");
    assert!(refusal.contains("not known to be fenced"), "{refusal}");
}

#[test]
fn a_site_that_boots_without_its_link_stays_read_only_and_stops_once_it_is_superseded() {
    let (mut near, far, links) = two_sites(1);
    assert!(near.nodes[0].terminate().success());
    promote_without_source(&far.nodes[0]);

    links.iter().for_each(Proxy::cut);
    // Its next primary gets a higher timeline than the promoted site has.
    near.keys().put("timeline", b"100", 0);
    near.nodes[0].start();
    await_blocked(&near.nodes[0], "may have taken over");
    await_status(&near, 0, (2, "CRITICAL"), "promote-cluster");
    // A false statement.
    promote_without_source(&near.nodes[0]);
    near.nodes[0].sql("INSERT INTO far VALUES (2)");

    links.iter().for_each(Proxy::heal);
    eventually(PATIENCE, "the superseded site stops", || {
        (!is_writable(&near.nodes[0])).then_some(())
    });
    await_blocked(&near.nodes[0], "has taken over");
    let refusal = promote(&near.nodes[0], &["--primary-is-down"]).expect_err("split-brain");
    assert!(refusal.contains("accepts writes"), "{refusal}");
    links.iter().for_each(Proxy::cut);
    assert!(near.nodes[0].terminate().success());
    near.nodes[0].start();
    await_blocked(&near.nodes[0], "has taken over");
    far.nodes[0].sql("INSERT INTO far VALUES (3)");
    let record = far.keys().get("site_role").expect("the key").json();
    assert!(record["superseded_by"].is_null(), "{record}");
}

#[test]
fn a_reboot_needs_no_other_site_and_a_blackout_needs_no_operator() {
    let (mut near, _far, links) = two_sites(2);
    let primary = near.await_primary();
    // The standby cannot take over, so the member that reboots has to.
    let standby = &near.nodes[1 - primary].name;
    near.run(primary, &["member", "drain", standby, "--allow-degraded"]);
    links.iter().for_each(Proxy::cut);
    near.nodes[primary].terminate();
    near.nodes[primary].start();
    assert_eq!(near.await_primary(), primary);

    links.iter().for_each(Proxy::heal);
    near.nodes.iter_mut().for_each(Node::kill_node);
    near.nodes.iter_mut().for_each(Node::start);
    near.nodes[near.await_primary()].sql("INSERT INTO far VALUES (2)");
}

#[test]
fn a_standby_leader_gets_past_a_host_that_accepts_connections_and_never_responds() {
    let (near, far, leader) = pair(1);
    let (source, node) = (&near.nodes[0], &far.nodes[leader]);
    let _hung = TcpListener::bind(("127.0.0.2", source.pg_port)).expect("bind the first host");
    let hosts = "standby_cluster.host=127.0.0.2,127.0.0.1";
    let receiver = || {
        let text = "SELECT pid FROM pg_stat_wal_receiver WHERE status = 'streaming'";
        node.try_sql(text).ok()?.first().cloned()
    };
    let before = eventually(PATIENCE, "the standby leader streams", receiver);
    far.run(leader, &["edit-config", "--force", "--set", hosts]);
    eventually(PATIENCE, "the standby leader streams again", || {
        receiver().filter(|pid| *pid != before)
    });
    source.sql("INSERT INTO far VALUES (2)");
    await_row(node, 2);
}

#[test]
fn a_standby_cluster_of_one_node_is_ok_while_it_streams() {
    let mut near = cluster(1);
    let mut far = Cluster::prepare(1, options());
    bootstrap_as_standby(&far, near.nodes[0].pg_port);
    far.nodes[0].start();
    crate::status::await_status(&far, 0, (0, "OK"), "the standby leader");
    near.nodes[0].kill_node();
    crate::status::await_status(&far, 0, (1, "WARNING"), "not streaming WAL from its source");
}
