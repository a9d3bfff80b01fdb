//! Bootstrap and replica creation from an archive of base backups and WAL. The restore script
//! behaves like common backup tools: it writes the recovery parameters itself, and serves WAL only
//! to a server in its configured directory.

use crate::replica_methods::{configure, program};
use crate::support::*;
use pgherd_testkit::node::{Node, command};
use pgherd_testkit::postgres::{PASSWORD, server_programs};
use std::fs;
use std::path::{Path, PathBuf};

/// The command runs in the data directory. The rename makes each file appear atomically.
const ARCHIVES: &str = "mkdir -p ../archive && test ! -f ../archive/%f && cp %p ../archive/%f.part && mv ../archive/%f.part ../archive/%f";

/// A cluster with an archive, and a base backup without any WAL. The row `1` was committed before
/// the restore point `noon`, the row `2` after it.
struct Archived {
    cluster: Cluster,
}

impl Archived {
    fn new() -> Self {
        let mut cluster = Cluster::prepare(1, options());
        archive_with(&cluster.nodes[0], "on");
        cluster.nodes[0].start();
        cluster.await_primary();
        let it = Self { cluster };
        let node = it.node();
        node.sql("CREATE TABLE t (id int)");
        let mut copy = command(&server_programs().join("pg_basebackup"), node.directory());
        copy.args([
            "-D",
            "backup",
            "-X",
            "none",
            "--checkpoint=fast",
            "-h",
            "127.0.0.1",
            "-U",
            "replicator",
            "-p",
        ]);
        copy.arg(node.pg_port.to_string())
            .env("PGPASSWORD", PASSWORD);
        assert!(copy.output().expect("run pg_basebackup").status.success());
        node.sql("INSERT INTO t VALUES (1)");
        node.sql("SELECT pg_create_restore_point('noon')");
        node.sql("INSERT INTO t VALUES (2)");
        await_archived(node, &it.archive());
        it
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    fn archive(&self) -> PathBuf {
        self.node().directory().join("archive")
    }

    /// Creates a script that restores the backup, adds the given recovery parameters, and serves
    /// WAL to a server in the node's data directory.
    fn tool_for(&self, node: &Node, settings: &str) -> PathBuf {
        let path = node.directory().join("tool");
        let (data, backup) = (node.data_dir(), self.node().directory().join("backup"));
        let text = format!(
            "if [ \"$1\" = get ]; then\n\
             [ \"$(pwd -P)\" = \"$(cd {data} && pwd -P)\" ] || {{ echo \"$(pwd -P) is not the configured {data}\" >&2; exit 73; }}\n\
             exec cp {archive}/$2 $3\nfi\n\
             cp -a {backup} {data} && touch {data}/recovery.signal && cat >> {data}/postgresql.auto.conf <<'end'\n{settings}\nend",
            archive = self.archive().display(),
            backup = backup.display(),
            data = data.display(),
        );
        program(&path, &text);
        path
    }
}

/// Enables WAL archiving with this `archive_mode` in the bootstrap configuration.
fn archive_with(node: &Node, mode: &str) {
    let text = fs::read_to_string(node.config()).expect("read the configuration");
    let parameters = format!(
        "archive_mode: '{mode}'\n        archive_command: '{ARCHIVES}'\n        wal_keep_size: 16MB"
    );
    let with_archive = text.replace(
        "\n      use_slots: true",
        &format!("\n      use_slots: true\n      parameters:\n        {parameters}"),
    );
    assert_ne!(text, with_archive);
    fs::write(node.config(), with_archive).expect("write the configuration");
}

/// Writes WAL and waits until it is archived, which proves that no earlier file blocks the
/// archiver.
fn await_archived(primary: &Node, archive: &Path) {
    let file = primary
        .sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
        .remove(0);
    primary.sql("SELECT txid_current()");
    primary.sql("SELECT pg_switch_wal()");
    eventually(PATIENCE, &format!("{file} is archived"), || {
        archive.join(&file).exists().then_some(())
    });
}

#[test]
fn point_in_time_recovery_stops_at_the_target_and_two_targets_are_refused() {
    let old = Archived::new();
    let mut cluster = Cluster::prepare(1, options());
    // The `restore_command` in pgherd's configuration takes precedence.
    let tool = old.tool_for(
        &cluster.nodes[0],
        "restore_command = 'false'\nrecovery_target_name = 'noon'",
    );
    let bootstrap = |other_target: &str| {
        format!(
            "  method: tool\n  tool:\n    command: {}\n    no_params: true\n    keep_existing_recovery_conf: true\n    \
             recovery_conf: {{restore_command: 'cp {}/%f %p'{other_target}}}",
            tool.display(),
            old.archive().display()
        )
    };
    let plain = fs::read_to_string(cluster.nodes[0].config()).expect("read the configuration");
    configure(
        &cluster.nodes[0],
        "bootstrap",
        &bootstrap(", recovery_target: immediate"),
    );
    cluster.nodes[0].start();
    let (_, failed) = cluster.nodes[0].await_event_since(0, "operation.failed", |data| {
        data["operation"] == "bootstrap"
    });
    let refused = failed["why"].as_str().expect("a cause");
    for target in [
        "recovery_target_name = 'noon'",
        "recovery_target = 'immediate'",
    ] {
        assert!(refused.contains(target), "{refused}");
    }
    assert!(cluster.nodes[0].terminate().success());

    fs::write(cluster.nodes[0].config(), plain).expect("write the configuration");
    configure(&cluster.nodes[0], "bootstrap", &bootstrap(""));
    cluster.nodes[0].start();
    cluster.await_primary();
    assert_eq!(cluster.nodes[0].sql("SELECT id FROM t"), ["1"]);
}

#[test]
fn recovery_runs_in_the_directory_that_the_tool_is_configured_for() {
    let old = Archived::new();
    let mut cluster = Cluster::prepare(1, options());
    let node = &cluster.nodes[0];
    let settings = format!(
        "restore_command = '{} get %f \"%p\"'",
        node.directory().join("tool").display()
    );
    let tool = old.tool_for(node, &settings);
    let lines = format!(
        "  method: tool\n  tool: {{command: {}, no_params: true, keep_existing_recovery_conf: true}}",
        tool.display()
    );
    configure(node, "bootstrap", &lines);
    cluster.nodes[0].start();
    cluster.await_primary();
    assert_eq!(
        cluster.nodes[0].sql("SELECT id FROM t ORDER BY id"),
        ["1", "2"]
    );
    // Fencing the server during recovery would fail the bootstrap.
    assert_eq!(cluster.nodes[0].events_since(0, "operation.failed"), []);
    assert_eq!(cluster.nodes[0].logged_since(0, " CRITICAL: "), None);
}

#[test]
fn an_unreachable_backup_host_does_not_delay_a_promotion() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &mut cluster.nodes {
        let lost = node.directory().join("lost").display().to_string();
        let path = node.add_script("fetch", &format!("test -e {lost} || exit 1\nsleep 1000"));
        node.add_settings(&format!(
            "  recovery_conf: {{restore_command: '{} %f %p'}}",
            path.display()
        ));
        node.start();
    }
    let old = cluster.await_complete();
    let new = 1 - old;
    cluster.nodes[new].write_file("lost", "");
    let mark = cluster.nodes[new].log_mark();
    cluster.nodes[old].kill_node();
    assert_eq!(cluster.await_primary(), new);
    await_logged(
        &cluster.nodes[new],
        mark,
        "WARNING",
        &["restore_command", "5"],
    );
    let given_up = cluster.nodes[new]
        .directory()
        .join("data.pgherd/archive_given_up");
    eventually(PATIENCE, "restore_command is enabled again", || {
        (!given_up.exists()).then_some(())
    });
}

#[test]
fn a_restore_reaches_the_latest_timeline_across_skipped_ids() {
    let mut old = Archived::new();
    let archive = old.archive();
    old.cluster.nodes[0].terminate();
    let config = fs::read_to_string(old.node().config()).expect("read the configuration");
    let commands = "\npostgresql:\n  recovery_conf: {restore_command: 'cp ../archive/%f %p'}";
    fs::write(
        old.node().config(),
        config.replace("\npostgresql:", commands),
    )
    .expect("write the configuration");
    // The history file of a primary that the cluster has no record of.
    let foreign = "1\t0/F000000\tno recovery target specified\n";
    fs::write(archive.join("00000003.history"), foreign).expect("write a file");
    old.cluster.keys().put("timeline", b"5", 0);
    old.cluster.nodes[0].start();
    old.cluster.await_primary();
    assert_eq!(timeline(old.node()), 6);
    old.node().sql("INSERT INTO t VALUES (3)");
    await_archived(old.node(), &archive);
    eventually(PATIENCE, "the gap is archived", || {
        archive.join("00000002.history").exists().then_some(())
    });
    let kept = fs::read_to_string(archive.join("00000003.history"));
    assert_eq!(kept.expect("read a file"), foreign);

    let mut cluster = Cluster::prepare(1, options());
    let tool = old.tool_for(&cluster.nodes[0], "");
    let bootstrap = format!(
        "  method: tool\n  tool:\n    command: {}\n    no_params: true\n    \
         recovery_conf: {{restore_command: 'cp {}/%f %p', recovery_target_timeline: latest}}",
        tool.display(),
        archive.display()
    );
    configure(&cluster.nodes[0], "bootstrap", &bootstrap);
    cluster.nodes[0].start();
    cluster.await_primary();
    assert_eq!(cluster.nodes[0].sql("SELECT max(id) FROM t"), ["3"]);
}

#[test]
fn the_files_of_an_abandoned_timeline_do_not_block_the_archiver() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &mut cluster.nodes {
        archive_with(node, "always");
        node.start();
    }
    let old = cluster.await_complete();
    let new = 1 - old;
    let archives = [old, new].map(|it| cluster.nodes[it].directory().join("archive"));
    for archive in &archives {
        await_archived(&cluster.nodes[old], archive);
        // The history file of a primary that the cluster has no record of.
        let foreign = "2\t0/3000000\tno recovery target specified\n";
        fs::write(archive.join("00000003.history"), foreign).expect("write a file");
        for segment in 1..=32 {
            let partial = archive.join(format!("00000001{segment:016X}.partial"));
            fs::write(partial, "").expect("write a file");
        }
    }
    cluster.keys().put("timeline", b"5", 0);
    let request = serde_json::json!({"leader": cluster.nodes[old].name});
    let (code, text) = switch_over(&cluster, new, &request);
    assert_eq!(code, 200, "{text}");
    assert_eq!(
        (cluster.await_complete(), timeline(&cluster.nodes[new])),
        (new, 6)
    );
    eventually(PATIENCE, "the rest of the gap is archived", || {
        archives[1].join("00000002.history").exists().then_some(())
    });
    for archive in &archives {
        await_archived(&cluster.nodes[new], archive);
    }
}

#[test]
fn the_next_primary_fills_a_gap_that_its_predecessor_could_not_archive() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &mut cluster.nodes {
        archive_with(node, "on");
        node.start();
    }
    let first = cluster.await_complete();
    let second = 1 - first;
    // Each node has its own archive, so that of `first` lacks everything that `second` archives.
    cluster.keys().put("timeline", b"3", 0);
    for (old, new) in [(first, second), (second, first)] {
        let request = serde_json::json!({"leader": cluster.nodes[old].name});
        let (code, text) = switch_over(&cluster, new, &request);
        assert_eq!((code, cluster.await_complete()), (200, new), "{text}");
    }
    let archive = cluster.nodes[first].directory().join("archive");
    eventually(PATIENCE, "every history file is archived", || {
        let exists = |timeline| archive.join(format!("{timeline:08X}.history")).exists();
        (2..=5).all(exists).then_some(())
    });
}
