//! Bootstrapping a cluster and adding a node.

use crate::scenario::await_query;
use crate::support::*;
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings;
use pgherd_testkit::postgres::run_as;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

#[test]
fn two_nodes_bootstrap_a_cluster_and_a_third_joins_later() {
    let mut cluster = Cluster::prepare(2, options());
    let holds: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| hold_program(node, "pg_basebackup"))
        .collect();
    cluster.nodes.iter_mut().for_each(Node::start);
    let primary = cluster.await_primary();
    for n in cluster.others(primary) {
        finish_clone_with_slot(&cluster, primary, n, &holds[n]);
    }
    assert_eq!(cluster.await_complete(), primary);
    one_bootstraps_and_the_others_clone(&cluster, primary);
    slots_are_used(&cluster, primary);
    keys_are_as_documented(&cluster, primary);

    cluster.nodes[primary].sql("CREATE TABLE t AS SELECT 42 AS answer");
    let third = cluster.add_node();
    let hold = hold_program(&cluster.nodes[third], "pg_basebackup");
    cluster.nodes[third].start();
    finish_clone_with_slot(&cluster, primary, third, &hold);
    cluster.await_complete();
    cluster.await_caught_up(primary, third);
    assert_eq!(cluster.nodes[third].sql("SELECT answer FROM t"), ["42"]);
    assert_eq!(
        cluster.primary(),
        Some(primary),
        "the primary is still the same"
    );
    slots_are_used(&cluster, primary);
    lists_agree(&cluster, primary);
}

#[test]
fn a_new_cluster_accepts_connections_when_a_health_check_first_passes() {
    let mut cluster = Cluster::prepare(1, options());
    let node = &mut cluster.nodes[0];
    let slow_start = r#"case "$*" in *--port=*) sleep 0.5;; esac; exec "$real" "$@""#;
    replace_program_of(node, "postgres", slow_start);
    node.start();
    let path = eventually(PATIENCE, "a health check passes", || {
        let paths = ["/primary", "/leader", "/read-only", "/readiness"];
        paths.into_iter().find(|it| node.check(it) == Some(200))
    });
    assert_eq!(node.try_sql("CREATE TABLE t ()"), Ok(vec![]), "{path}");
}

fn one_bootstraps_and_the_others_clone(cluster: &Cluster, primary: usize) {
    for (n, node) in cluster.nodes.iter().enumerate() {
        let begun = |what: &str| {
            let started = node.events_since(0, "operation.started");
            started
                .iter()
                .filter(|(_, data)| data["operation"] == what)
                .count()
        };
        let expected = if n == primary { (1, 0) } else { (0, 1) };
        assert_eq!(
            (begun("bootstrap"), begun("bootstrap from")),
            expected,
            "{}",
            node.name
        );
        assert_eq!(
            node.sql("SELECT pg_is_in_recovery()"),
            [if n == primary { "f" } else { "t" }]
        );
    }
    let initialize = cluster.keys().get("initialize").expect("an initialize key");
    assert_eq!(initialize.lease, 0);
    let collation = "SELECT datcollate FROM pg_database WHERE datname = 'postgres'";
    assert_eq!(
        cluster.nodes[primary].sql(collation),
        ["C.UTF-8"],
        "the locale is the agent's"
    );
    for node in &cluster.nodes {
        assert_eq!(
            node.sql("SELECT system_identifier FROM pg_control_system()"),
            [initialize.text()]
        );
    }
}

/// The primary creates a member's slot when its key appears, so that no WAL is missing after the
/// base backup. Releases the blocked `pg_basebackup` once the slot exists.
fn finish_clone_with_slot(cluster: &Cluster, primary: usize, node: usize, hold: &Path) {
    let name = &cluster.nodes[node].name;
    let slot_exists = format!("SELECT true FROM pg_replication_slots WHERE slot_name = '{name}'");
    await_query(&cluster.nodes[primary], &slot_exists);
    std::fs::remove_file(hold).expect("unblock pg_basebackup");
}

fn slots_are_used(cluster: &Cluster, primary: usize) {
    for n in cluster.others(primary) {
        let slot = format!(
            "SELECT active FROM pg_replication_slots WHERE slot_name = '{}'",
            cluster.nodes[n].name
        );
        assert_eq!(cluster.nodes[primary].sql(&slot), ["t"]);
    }
}

fn keys_are_as_documented(cluster: &Cluster, primary: usize) {
    let keys = cluster.keys();
    let leader = leader_key(cluster);
    assert_eq!(leader.text(), cluster.nodes[primary].name);
    assert!(
        keys.seconds_left(leader.lease)
            .is_some_and(|left| left <= 30),
        "the leader key is attached to a lease of ttl seconds"
    );
    for (n, node) in cluster.nodes.iter().enumerate() {
        let what = format!("members/{} is complete", node.name);
        let member = eventually(PATIENCE, &what, || {
            keys.get(&format!("members/{}", node.name)).filter(|key| {
                let doc = key.json();
                let streams = n == primary || doc["replication_state"] == "streaming";
                doc["state"] == "running" && doc["timeline"].is_u64() && streams
            })
        });
        let doc = member.json();
        assert_eq!(
            member.text(),
            doc.to_string(),
            "compact, in the order written"
        );
        assert_eq!(
            doc["conn_url"],
            format!("postgres://127.0.0.1:{}/postgres", node.pg_link.port())
        );
        assert_eq!(
            doc["api_url"],
            format!("http://127.0.0.1:{}/patroni", node.rest_link.port())
        );
        assert_eq!(
            doc["role"],
            if n == primary { "primary" } else { "replica" }
        );
        assert_eq!(doc["timeline"], timeline(&cluster.nodes[primary]));
        assert!(
            doc["xlog_location"].is_u64()
                && doc["version"].is_string()
                && doc["pgherd"].is_string(),
            "{doc}"
        );
        assert_eq!(
            doc["receive_lsn"].is_u64() && doc["replay_lsn"].is_u64(),
            n != primary,
            "{doc}"
        );
        assert!(member.lease != 0, "a member key is attached to a lease");
        assert_eq!(
            member.lease == leader.lease,
            n == primary,
            "the leader uses one lease for both keys"
        );
    }
    let config = keys.get("config").expect("a config key");
    assert!(
        config.create_revision < leader.create_revision,
        "the config key is created before the leader key"
    );
    assert_eq!((config.json()["ttl"].clone(), config.lease), (json!(30), 0));
    let status = eventually(PATIENCE, "the status key has a position", || {
        keys.get("status")
            .filter(|key| key.json()["optime"].is_u64())
    });
    assert_eq!(
        (status.text(), status.lease),
        (status.json().to_string(), 0)
    );
}

/// Asserts that the JSON and table formats agree about each member, on every node.
fn lists_agree(cluster: &Cluster, primary: usize) {
    for from in 0..cluster.nodes.len() {
        // A member key lags slightly behind its server.
        let json = eventually(PATIENCE, "all member keys are up to date", || {
            let json: Value =
                serde_json::from_str(&cluster.run(from, &["list", "-f", "json"])).expect("JSON");
            let streaming = json
                .as_array()?
                .iter()
                .filter(|member| member["State"] == "streaming")
                .count();
            (streaming + 1 == cluster.nodes.len()).then_some(json)
        });
        let table = cluster.run(from, &["list"]);
        let system_id = cluster
            .keys()
            .get("initialize")
            .expect("an initialize key")
            .text();
        assert!(
            table.starts_with(&format!("{}test (", patroni_strings::TABLE_TITLE))
                && table.contains(&system_id),
            "{table}"
        );
        let members = json.as_array().expect("an array");
        assert_eq!(members.len(), cluster.nodes.len());
        for (n, (member, node)) in members.iter().zip(&cluster.nodes).enumerate() {
            assert_eq!(
                (&member["Cluster"], &member["Member"]),
                (&json!("test"), &json!(node.name))
            );
            assert_eq!(member["Host"], format!("127.0.0.1:{}", node.pg_link.port()));
            let expected = if n == primary {
                ("Leader", "running")
            } else {
                ("Replica", "streaming")
            };
            assert_eq!(
                (member["Role"].as_str(), member["State"].as_str()),
                (Some(expected.0), Some(expected.1))
            );
            let row = table
                .lines()
                .find(|line| line.starts_with(&format!("| {} ", node.name)))
                .expect("a row");
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let text = |key: &str| {
                member[key]
                    .as_str()
                    .map_or_else(|| member[key].to_string(), str::to_owned)
            };
            assert_eq!(
                cells[1..6],
                [
                    text("Member"),
                    text("Host"),
                    text("Role"),
                    text("State"),
                    text("TL")
                ],
                "{table}"
            );
        }
    }
}

#[test]
fn an_interrupted_clone_is_restarted() {
    let mut cluster = cluster(1);
    let new = cluster.add_node();
    // The base backup stalls, and `pg_basebackup` outlives the agent.
    cluster.nodes[0].pg_link.stall();
    cluster.nodes[new].start();
    cluster.nodes[new].await_event_since(0, "operation.started", |data| {
        data["operation"] == "bootstrap from"
    });
    cluster.nodes[new].kill_agent();
    cluster.nodes[0].pg_link.heal();
    assert!(
        !cluster.nodes[new].data_dir().exists(),
        "an incomplete clone does not become the data directory"
    );
    let mark = cluster.nodes[new].log_mark();
    cluster.nodes[new].start();
    cluster.await_complete();
    assert!(was_cloned_since(&cluster.nodes[new], mark));
    eventually(PATIENCE, "nothing is left over", || {
        cluster.nodes[new].leftovers().is_empty().then_some(())
    });
}

#[test]
fn a_node_that_dies_while_it_bootstraps_does_not_block_the_cluster() {
    let mut cluster = Cluster::prepare(2, options());
    let hold = hold_program(&cluster.nodes[0], "initdb");
    cluster.nodes[0].start();
    cluster.nodes[0].await_event_since(0, "operation.started", |data| {
        data["operation"] == "bootstrap"
    });
    let claim = cluster.keys().get("initialize").expect("the claim");
    assert!(
        claim.value.is_empty() && claim.lease != 0,
        "the claim is attached to the lease of the bootstrapping node"
    );
    cluster.nodes[0].kill_processes();
    std::fs::remove_file(hold).expect("unblock initdb");
    cluster.nodes[1].start();
    cluster.nodes[1].await_reason(0, "WaitingForLeaderToBootstrap");
    cluster.keys().revoke(claim.lease);
    assert_eq!(
        cluster.await_complete(),
        1,
        "bootstrap proceeds after the claim expires"
    );
    cluster.nodes[0].start();
    cluster.await_complete();
    assert_eq!(cluster.primary(), Some(1));
}

#[test]
fn a_second_node_with_the_same_name_is_refused_and_the_first_continues() {
    let mut cluster = cluster(1);
    let writer = cluster.write();
    let second = cluster.add_node();
    let config = cluster.nodes[second].config();
    let settings = std::fs::read_to_string(&config).expect("read the configuration");
    std::fs::write(&config, settings.replace("name: pg2", "name: pg1"))
        .expect("write the configuration");
    cluster.nodes[second].start();
    let refusal = format!("{} 'pg1' running", patroni_strings::NAME_IN_USE);
    cluster.nodes[second].await_log(0, &refusal);
    assert!(
        !cluster.nodes[second].data_dir().exists(),
        "no data directory is created"
    );
    let key = cluster
        .keys()
        .get("members/pg1")
        .expect("the member key")
        .json();
    assert!(
        key["api_url"]
            .as_str()
            .expect("an address")
            .contains(&cluster.nodes[0].rest_link.port().to_string())
    );
    cluster.await_acks(&writer, 20);
    assert_undisturbed(&writer.stop());
    eventually(PATIENCE, "the node remains the leader", || {
        (cluster.nodes[0].reason() == "LeaderWithLock").then_some(())
    });
}

/// Creates the data directory in a read-only parent. The directories for other files do not exist.
fn confine(node: &Node, elsewhere: &Path) {
    let (own, elsewhere) = (
        node.directory().display().to_string(),
        elsewhere.join(&node.name),
    );
    let settings = std::fs::read_to_string(node.config()).expect("read the configuration");
    let settings = settings.replace(
        &format!("pgpass: {own}/"),
        &format!("pgpass: {}/", elsewhere.display()),
    );
    let sockets = format!("unix_socket_directories: {}/run", elsewhere.display());
    let settings = settings.replace(&format!("unix_socket_directories: {own}"), &sockets);
    node.write_file("node.yml", &settings);
    node.write_file("agent.log", "");
    let found = node.data_dir().join("lost+found");
    std::fs::create_dir_all(&found).expect("a volume");
    set_mode(&found, 0o700);
    if let Some((uid, gid)) = run_as() {
        std::os::unix::fs::chown(node.data_dir(), Some(uid), Some(gid)).expect("chown");
    }
    set_mode(node.directory(), 0o555);
}

fn set_mode(directory: &Path, mode: u32) {
    std::fs::set_permissions(directory, std::fs::Permissions::from_mode(mode))
        .expect("permissions");
}

#[test]
fn a_data_directory_that_cannot_be_moved_is_initialized_and_replaced_in_place() {
    let mut cluster = Cluster::prepare(2, options());
    let home = cluster.directory().join("new/home");
    for node in &mut cluster.nodes {
        confine(node, &home);
        node.start_with(|command| _ = command.env("HOME", &home));
    }
    let leader = cluster.await_complete();
    let follower = cluster.others(leader)[0];
    let state_dir = |n: usize| {
        let beside = format!("{}.pgherd", cluster.nodes[n].data_dir().display());
        home.join(".pgherd").join(beside.trim_start_matches('/'))
    };
    let states = [0, 1].map(state_dir);
    assert!(
        states.iter().all(|state| state.join("lock").exists()),
        "{states:?}"
    );

    let old_relation = cluster.nodes[follower].data_dir().join("base/1/999999");
    std::fs::write(&old_relation, "").expect("write a file");
    await_idle(&cluster.nodes[follower]);
    let (code, text) = send(
        &cluster.nodes[follower],
        "POST",
        "/reinitialize",
        &json!({}),
    );
    assert_eq!(code, 200, "{text}");
    eventually(PATIENCE, "the old data directory is replaced", || {
        (!old_relation.exists()).then_some(())
    });
    cluster.await_complete();
    for node in &cluster.nodes {
        // An unreadable `lost+found` would break every base backup.
        let readable = if run_as().is_some() {
            &[][..]
        } else {
            &["lost+found"]
        };
        // The replaced files are removed once the new ones are in use.
        let what = format!("{} has only the extra entries {readable:?}", node.name);
        eventually(PATIENCE, &what, || {
            let entries = std::fs::read_dir(node.data_dir())
                .expect("the data directory")
                .flatten();
            let mut others: Vec<_> = entries
                .map(|e| e.file_name().into_string().expect("a name"))
                .collect();
            others.retain(|name| name.starts_with('.') || name == "lost+found");
            (others == readable).then_some(())
        });
    }

    // The next agent finds its predecessor's lease, so PostgreSQL keeps running.
    let postmaster = cluster.nodes[leader].postmaster();
    cluster.nodes[leader].kill_agent();
    cluster.nodes[leader].start_with(|command| _ = command.env("HOME", &home));
    assert_eq!(cluster.await_complete(), leader);
    assert_eq!(cluster.nodes[leader].postmaster(), postmaster);
    for (node, state) in cluster.nodes.iter_mut().zip(states) {
        node.kill_agent();
        pgherd_guard::end(&state);
        set_mode(node.directory(), 0o755);
    }
}
