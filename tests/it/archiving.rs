//! A leader steps down while WAL archiving is slow. Only the archiver is still running, and the
//! leader change does not wait for it.

use crate::support::*;
use pgherd_testkit::cluster::ClusterOptions;
use pgherd_testkit::node::Node;
use pgherd_testkit::patroni_strings;
use rustix::process::Signal;
use serde_json::json;
use std::io::Read;
use std::path::PathBuf;
use std::process::Stdio;

/// Hangs while `hold` is in the node's directory, and fails while `broken` is. The working directory
/// is the data directory.
const PARAMETERS: &str = "
      parameters:
        archive_mode: 'on'
        wal_keep_size: 16MB
        archive_command: >-
          while test -e ../hold; do sleep 0.1; done;
          mkdir -p ../archive && test ! -e ../broken && test ! -e ../archive/%f &&
          cp %p ../archive && echo %f >> ../archived";

fn archiving_cluster(options: ClusterOptions, prepare: impl Fn(&Node)) -> Cluster {
    let mut cluster = Cluster::prepare(2, options);
    for node in &mut cluster.nodes {
        let text = std::fs::read_to_string(node.config()).expect("read the configuration");
        let with_archive = text.replace(
            "\n      use_slots: true",
            &format!("\n      use_slots: true{PARAMETERS}"),
        );
        assert_ne!(text, with_archive);
        std::fs::write(node.config(), with_archive).expect("write the configuration");
        prepare(node);
        node.start();
    }
    cluster.await_complete();
    cluster
}

fn node_file(node: &Node, name: &str) -> PathBuf {
    node.data_dir().with_file_name(name)
}

fn hold(node: &Node, name: &str) {
    std::fs::write(node_file(node, name), "").expect("create a file");
}

fn release(node: &Node, name: &str) {
    std::fs::remove_file(node_file(node, name)).expect("remove a file");
}

/// Asserts that the postmaster waits only for the archiver and refuses connections.
fn assert_only_archives(node: &Node) {
    assert!(
        node.postmaster().is_some(),
        "the old postmaster still archives"
    );
    let refused = node
        .try_sql("SELECT 1")
        .expect_err("connections are refused");
    assert!(refused.contains("shutting down"), "{refused}");
    assert_eq!(node.status()["state"], "stopping");
}

#[test]
fn after_a_switchover_the_new_primary_serves_while_the_old_one_still_archives() {
    let mut cluster = archiving_cluster(options_with(60, 20, 5), |_| {});
    let old = cluster.await_primary();
    let new = 1 - old;
    let writer = cluster.write();
    let mark = cluster.nodes[old].log_mark();
    hold(&cluster.nodes[old], "hold");
    let request = json!({"leader": cluster.nodes[old].name});
    let (code, text) = switch_over(&cluster, new, &request);
    assert_eq!(
        (code, text),
        (
            200,
            format!(
                "{} \"{}\"",
                patroni_strings::SWITCHED_OVER,
                cluster.nodes[new].name
            )
        )
    );
    cluster.await_acks(&writer, 20);
    assert_eq!(leader_key(&cluster).text(), cluster.nodes[new].name);
    assert_only_archives(&cluster.nodes[old]);

    let archived = cluster.nodes[old].lines_of("archived").len();
    release(&cluster.nodes[old], "hold");
    assert_eq!(cluster.await_complete(), new);
    assert!(
        cluster.nodes[old].lines_of("archived").len() > archived,
        "the remaining WAL was archived"
    );
    let server_log = cluster.nodes[old]
        .lines_of("data.pgherd/postgres.log")
        .join("\n");
    assert!(
        server_log.contains("received fast shutdown request")
            && !server_log.contains("received immediate shutdown request"),
        "{server_log}"
    );
    assert!(
        !was_cloned_since(&cluster.nodes[old], mark),
        "the data directory is reused"
    );
    assert_nothing_lost(&cluster, new, &writer.stop());
}

/// `pg_ctl restart` waits for the old server to exit and starts it in its previous role, which
/// risks split-brain.
#[test]
fn a_manual_restart_that_completes_after_a_switchover_causes_no_split_brain() {
    // The agent runs pg_controldata before it starts a former primary. Blocking it lets pg_ctl win.
    let slow = |node: &Node| {
        let hold = node_file(node, "hold_controldata").display().to_string();
        let script = format!("while test -e {hold}; do sleep 0.05; done; exec \"$real\" \"$@\"");
        replace_program_of(node, "pg_controldata", &script);
    };
    let mut cluster = archiving_cluster(options_with(60, 20, 5), slow);
    let old = cluster.await_primary();
    let new = 1 - old;
    let writer = cluster.write();
    hold(&cluster.nodes[old], "hold");
    let (code, text) = switch_over(&cluster, new, &json!({"leader": cluster.nodes[old].name}));
    assert_eq!(code, 200, "{text}");
    assert_only_archives(&cluster.nodes[old]);
    hold(&cluster.nodes[old], "hold_controldata");
    let mut restart = pg_ctl_command(&cluster.nodes[old], "restart")
        .stdout(Stdio::piped())
        .spawn()
        .expect("run pg_ctl");
    let mut output = [0; 16];
    restart
        .stdout
        .as_mut()
        .expect("a stdout pipe")
        .read_exact(&mut output)
        .expect("read the output");
    assert_eq!(
        String::from_utf8_lossy(&output),
        "waiting for serv",
        "pg_ctl waits for the server to shut down"
    );

    release(&cluster.nodes[old], "hold");
    restart.wait().expect("wait for pg_ctl");
    release(&cluster.nodes[old], "hold_controldata");
    cluster.await_acks(&writer, 20);
    assert_eq!(cluster.await_complete(), new);
    let log =
        std::fs::read_to_string(node_file(&cluster.nodes[old], "by_hand.log")).unwrap_or_default();
    assert!(
        !log.contains("ready to accept connections"),
        "the server never accepted writes: {log}"
    );
    assert_nothing_lost(&cluster, new, &writer.stop());
}

#[test]
fn a_stopping_agent_releases_the_leader_lock_while_postgresql_still_archives() {
    let mut cluster = archiving_cluster(options_with(60, 20, 5), |_| {});
    let old = cluster.await_primary();
    let new = 1 - old;
    let writer = cluster.write();
    hold(&cluster.nodes[old], "hold");
    cluster.nodes[old].signal_agent(Signal::TERM);
    eventually(PATIENCE, "another node is the leader", || {
        (cluster.primary()? == new).then_some(())
    });
    cluster.await_acks(&writer, 20);
    assert_only_archives(&cluster.nodes[old]);
    assert!(
        !cluster.nodes[old].agent_has_exited(),
        "the agent waits for PostgreSQL"
    );
    release(&cluster.nodes[old], "hold");
    assert_eq!(cluster.nodes[old].wait_for_agent().code(), Some(0));
    assert!(!cluster.nodes[old].postgres_is_alive());
    cluster.nodes[old].start();
    assert_eq!(cluster.await_complete(), new);
    assert_nothing_lost(&cluster, new, &writer.stop());
}

#[test]
fn without_a_successor_the_old_leader_serves_again_and_does_not_wait_for_its_archive() {
    let script = "touch reached; while test -e hold_stop; do sleep 0.1; done";
    let mut cluster = archiving_cluster(options_with(60, 20, 5), |node| {
        let directory = node_file(node, "").display().to_string();
        let path = node.add_script("before_stop", &format!("cd {directory}; {script}"));
        node.add_settings(&format!("  before_stop: {}", path.display()));
        hold(node, "hold_stop");
    });
    let leader = cluster.await_primary();
    let other = 1 - leader;
    let writer = cluster.write();
    let mark = cluster.nodes[leader].log_mark();
    hold(&cluster.nodes[leader], "hold");
    let request = json!({"leader": cluster.nodes[leader].name}).to_string();
    await_candidate(&cluster, None);
    cluster.keys().put("failover", request.as_bytes(), 0);
    eventually(PATIENCE, "the stop begins", || {
        node_file(&cluster.nodes[leader], "reached")
            .exists()
            .then_some(())
    });
    cluster.nodes[other].freeze();
    release(&cluster.nodes[leader], "hold_stop");
    cluster.nodes[leader].await_reason(mark, "HandoverGivenUp");
    cluster.await_acks(&writer, 20);
    assert_eq!(
        (cluster.await_primary(), timeline(&cluster.nodes[leader])),
        (leader, 1)
    );
    release(&cluster.nodes[leader], "hold");
    cluster.nodes[other].thaw();
    assert_eq!(cluster.await_complete(), leader);
    assert_nothing_lost(&cluster, leader, &writer.stop());
}

/// A standby removes segments whether or not they have been archived.
#[test]
fn a_former_primary_archives_its_wal_once_the_archive_returns() {
    let mut cluster = archiving_cluster(options_with(60, 20, 5), |_| {});
    let old = cluster.await_primary();
    let node = &cluster.nodes[old];
    hold(node, "broken");
    let write_segment = "SELECT pg_logical_emit_message(true, 'test', ''); \
                         SELECT pg_walfile_name(pg_switch_wal())";
    let waiting = [(); 3].map(|()| {
        node.sql(write_segment);
        node.sql("SELECT max(name) FROM pg_ls_archive_statusdir() WHERE length(name) = 30")[0]
            .replace(".ready", "")
    });
    let request = json!({"leader": node.name});
    assert_eq!(switch_over(&cluster, 1 - old, &request).0, 200);
    let new = cluster.await_complete();
    let node = &cluster.nodes[old];
    eventually(PATIENCE, "PostgreSQL removes the waiting segments", || {
        cluster.nodes[new].sql(write_segment);
        cluster.nodes[new].sql("CHECKPOINT");
        node.sql("CHECKPOINT");
        (!node.data_dir().join("pg_wal").join(&waiting[2]).exists()).then_some(())
    });
    let is_reported = || node.status().to_string().contains("wal_not_archived");
    eventually(PATIENCE, "the backlog is a condition", || {
        is_reported().then_some(())
    });

    // The archive refuses a file that it has, which must not hold up the others.
    let archive = node_file(node, "archive");
    std::fs::write(archive.join(&waiting[0]), "").expect("create a file");
    release(node, "broken");
    let is_archived = |name: &String| {
        let file = std::fs::read(archive.join(name)).unwrap_or_default();
        let number = u64::from_str_radix(&name[16..], 16).expect("a segment name");
        let position = number * file.len() as u64;
        file.get(8..16) == Some(&position.to_ne_bytes())
    };
    eventually(PATIENCE, "the later segments are archived", || {
        waiting[1..].iter().all(is_archived).then_some(())
    });
    std::fs::remove_file(archive.join(&waiting[0])).expect("remove a file");
    eventually(PATIENCE, "the backlog is archived", || {
        (is_archived(&waiting[0]) && !is_reported()).then_some(())
    });
}

/// After a promotion, PostgreSQL would archive an unmarked segment again, which the archive refuses.
#[test]
fn a_clone_has_marked_the_wal_of_its_base_backup_as_archived() {
    // pg_basebackup omits the last mark only if it stops before the end of that segment.
    let script = r#""$real" "$@" && rm -f "$2"/pg_wal/archive_status/*.done"#;
    let without_marks = |node: &Node| replace_program_of(node, "pg_basebackup", script);
    let cluster = archiving_cluster(options(), without_marks);
    let primary = cluster.await_primary();
    let archive = node_file(&cluster.nodes[primary], "archive");
    let wal = cluster.nodes[1 - primary].data_dir().join("pg_wal");
    let names = std::fs::read_dir(archive)
        .expect("list the archive")
        .flatten();
    let copied = names
        .map(|file| file.file_name())
        .filter(|name| wal.join(name).exists());
    let marks = copied.map(|name| wal.join("archive_status").join(name).with_extension("done"));
    let marks = Vec::from_iter(marks);
    assert!(
        !marks.is_empty() && marks.iter().all(|mark| mark.exists()),
        "{marks:?}"
    );
}
