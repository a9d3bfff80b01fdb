//! Another tool restores every member to the same recovery target, deletes the cluster's keys, and
//! starts the agents, as the PITR playbooks of Pigsty and Autobase do.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::{Node, command};
use pgherd_testkit::unmanaged::base_backup;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};

/// The target is after the rows 1 to 10, and the same WAL segment continues with 11 to 5000.
struct Restore {
    cluster: Cluster,
    archive: PathBuf,
    backup: PathBuf,
}

impl Restore {
    /// Leaves both members stopped, and the DCS without keys.
    fn prepare() -> Self {
        let mut cluster = Cluster::prepare(2, options());
        let first = &cluster.nodes[0];
        let (archive, backup) = (
            first.directory().join("archive"),
            first.directory().join("backup"),
        );
        let dir = archive.display();
        let archiving = format!(
            "jit: off\n    archive_mode: 'on'\n    archive_command: mkdir -p {dir} && \
             cp %p {dir}/.%f && mv -n {dir}/.%f {dir}/%f"
        );
        for node in &cluster.nodes {
            edit_config_file(node, "jit: off", &archiving);
            node.add_settings(&format!(
                "  use_pg_rewind: true\n  recovery_conf: {{restore_command: 'cp {dir}/%f %p'}}"
            ));
        }
        cluster.nodes[0].start();
        cluster.await_primary();
        let first = &mut cluster.nodes[0];
        first.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
        first.terminate();
        copy(&first.data_dir(), &backup);
        assert!(pg_ctl(first, "start"));
        insert_rows(first, 1..=10);
        first.sql("SELECT pg_create_restore_point('target')");
        insert_rows(first, 11..=5000);
        // The shutdown archives the last segment.
        assert!(pg_ctl(first, "stop"));
        let keys = cluster.keys();
        for (name, _) in keys.all().1 {
            keys.delete(&name);
        }
        assert_eq!(keys.all().1, []);
        Self {
            cluster,
            archive,
            backup,
        }
    }

    /// Leaves PostgreSQL running, paused at the target or promoted.
    fn recover(&self, node: usize, action: &str, archive_mode: &str) -> &Node {
        let node = &self.cluster.nodes[node];
        let data = node.data_dir();
        if data.exists() {
            fs::remove_dir_all(&data).expect("remove the data directory");
        }
        copy(&self.backup, &data);
        let settings = format!(
            "restore_command = 'cp {}/%f %p'\nrecovery_target_name = 'target'\n\
             recovery_target_timeline = 'current'\nrecovery_target_action = '{action}'\n",
            self.archive.display()
        );
        fs::write(data.join("postgresql.auto.conf"), settings).expect("write the target");
        fs::rename(node.write_file("signal", ""), data.join("recovery.signal"))
            .expect("create recovery.signal");
        let arguments = format!(
            "-p {} -k {} -c archive_mode={archive_mode} -c max_prepared_transactions=1",
            node.pg_port,
            node.directory().display()
        );
        let mut start = pg_ctl_command(node, "start");
        let started = start.args(["-s", "-o", &arguments]).status();
        assert!(started.expect("run pg_ctl").success());
        await_query(
            node,
            "SELECT CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() ELSE true END",
        );
        node
    }

    /// Leaves PostgreSQL stopped. Returns the new timeline.
    fn promote(&self, node: usize, archive_mode: &str, statements: &[&str]) -> u32 {
        let node = self.recover(node, "promote", archive_mode);
        for statement in statements {
            node.sql(statement);
        }
        let timeline = timeline(node);
        assert!(pg_ctl(node, "stop"));
        timeline
    }

    fn start_leader(&mut self) {
        self.cluster.nodes[0].start();
        assert_eq!(self.cluster.await_primary(), 0);
        insert_rows(&self.cluster.nodes[0], 11..=12);
    }

    /// The agent makes the data directory a standby's, and leaves the election to the first member.
    fn start_second_without_leader(&mut self) {
        let second = &mut self.cluster.nodes[1];
        second.add_section("tags: {nofailover: true}");
        second.start();
        await_query(second, "SELECT pg_is_in_recovery()");
    }

    fn await_reinit_request(&self) {
        eventually(PATIENCE, "the member key names pgherd reinit", || {
            needs_reinit(&self.cluster, 1).then_some(())
        });
    }

    /// The second member has committed the row -1 on its own timeline.
    fn assert_commit_is_kept(&mut self) {
        self.await_reinit_request();
        let second = &mut self.cluster.nodes[1];
        second.terminate();
        assert_no_reason(second, 0, &["Following", "ChangingUpstream"]);
        assert!(rows_while_down(second).contains(&-1));
    }

    fn rejoin(&mut self, reason: &str) {
        self.cluster.nodes[1].start();
        self.await_rejoined(reason);
    }

    /// Waits until the second member has reported this reason, and replays the leader's WAL.
    fn await_rejoined(&self, reason: &str) {
        let nodes = &self.cluster.nodes;
        nodes[1].await_reason(0, reason);
        insert_rows(&nodes[0], 13..=20);
        await_query(&nodes[1], "SELECT max(id) = 20 FROM ledger");
        assert_rows(&nodes[1], 1..=20);
    }

    /// Starts the agent of the second member, with every setting that allows a repair.
    fn assert_protected(&mut self) {
        let cluster = &mut self.cluster;
        let policy = json!({"postgresql": {
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
        }});
        configure(cluster, policy);
        cluster.nodes[1].start();
        self.await_reinit_request();
        let second = &mut self.cluster.nodes[1];
        second.terminate();
        let repairs = ["Rewinding", "ReplacingDiverged", "StartingAsSecondary"];
        assert_no_reason(second, 0, &repairs);
    }
}

fn copy(from: &Path, to: &Path) {
    let mut copy = command(Path::new("cp"), Path::new("/"));
    let copied = copy.arg("-a").arg(from).arg(to).status();
    assert!(copied.expect("run cp").success());
}

#[test]
fn a_paused_standby_that_replays_past_the_fork_is_rewound() {
    let mut restore = Restore::prepare();
    restore.recover(1, "pause", "on");
    restore.recover(0, "promote", "on");
    restore.start_leader();
    restore.rejoin("Rewinding");
}

#[test]
fn a_standby_past_the_fork_is_rewound_although_it_receives_the_new_timeline() {
    let mut restore = Restore::prepare();
    assert!(pg_ctl(restore.recover(1, "pause", "on"), "stop"));
    // The archive has the history file of the new timeline, but none of its segments.
    let wal = restore
        .recover(0, "promote", "off")
        .data_dir()
        .join("pg_wal");
    copy(&wal.join("00000002.history"), &restore.archive);
    restore.start_leader();
    restore.cluster.nodes[0].sql("SELECT pg_switch_wal(); CREATE TABLE other ()");
    restore.rejoin("Rewinding");
}

#[test]
fn another_timeline_without_a_commit_is_rewound() {
    let mut restore = Restore::prepare();
    assert_eq!(restore.promote(1, "on", &[]), 2);
    assert_eq!(restore.promote(0, "on", &[]), 3);
    restore.start_leader();
    restore.rejoin("Rewinding");
}

#[test]
fn another_timeline_with_a_prepared_transaction_is_protected() {
    let mut restore = Restore::prepare();
    let prepare = "BEGIN; INSERT INTO ledger VALUES (-1); PREPARE TRANSACTION 'kept'";
    assert_eq!(restore.promote(1, "on", &[prepare]), 2);
    assert_eq!(restore.promote(0, "on", &[]), 3);
    restore.start_leader();
    restore.assert_protected();
}

#[test]
fn a_timeline_with_the_same_id_and_without_a_commit_is_replaced() {
    let mut restore = Restore::prepare();
    assert_eq!(restore.promote(1, "off", &[]), 2);
    assert_eq!(restore.promote(0, "off", &["CREATE TABLE other ()"]), 2);
    restore.start_leader();
    restore.rejoin("ReplacingDiverged");
}

#[test]
fn a_timeline_with_the_same_id_and_a_commit_is_protected() {
    let mut restore = Restore::prepare();
    let insert = "INSERT INTO ledger VALUES (-1)";
    assert_eq!(restore.promote(1, "off", &[insert]), 2);
    assert_eq!(restore.promote(0, "off", &[]), 2);
    restore.start_leader();
    restore.assert_protected();
    assert!(rows_while_down(&restore.cluster.nodes[1]).contains(&-1));
}

#[test]
fn a_timeline_with_the_same_id_is_protected_after_the_leader_has_removed_its_wal() {
    let mut restore = Restore::prepare();
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    restore.promote(0, "off", &[]);
    restore.start_leader();
    let leader = &restore.cluster.nodes[0];
    let oldest = "SELECT min(substr(name, 9)) FROM pg_ls_waldir() WHERE length(name) = 24";
    let current = leader.sql("SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 9)");
    eventually(PATIENCE, "the leader has removed its first segment", || {
        leader.sql("SELECT pg_logical_emit_message(false, '', 'x'), pg_switch_wal()");
        leader.sql("CHECKPOINT");
        (leader.sql(oldest) > current).then_some(())
    });
    restore.assert_protected();
    assert!(rows_while_down(&restore.cluster.nodes[1]).contains(&-1));
}

#[test]
fn a_duplicate_timeline_stays_protected_across_restarts_and_is_never_promoted() {
    let mut restore = Restore::prepare();
    restore.promote(0, "off", &["CREATE TABLE other ()"]);
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    restore.start_second_without_leader();
    restore.start_leader();
    restore.await_reinit_request();
    let cluster = &mut restore.cluster;
    cluster.nodes[1].terminate();
    cluster.nodes[0].terminate();

    edit_config_file(&cluster.nodes[1], "nofailover: true", "nofailover: false");
    cluster.nodes[1].start();
    restore.await_reinit_request();
    let cluster = &mut restore.cluster;
    assert_eq!(member_key(cluster, 1)["state"], "stopped");
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    assert_rows(&cluster.nodes[0], 1..=12);
    cluster.run(0, &["reinit", "test", "pg2", "--force", "--wait"]);
    restore.await_rejoined("Following");
}

#[test]
fn a_duplicate_timeline_that_was_never_compared_wins_no_election() {
    let mut restore = Restore::prepare();
    let rows = "INSERT INTO ledger SELECT -generate_series(1, 5000)";
    restore.promote(1, "off", &[rows]);
    // The agent adopts the running primary, which therefore keeps the same timeline ID.
    restore.recover(0, "promote", "off");
    restore.start_leader();
    let cluster = &mut restore.cluster;
    eventually(PATIENCE, "the leader publishes its timeline", || {
        let status = cluster.keys().get("status")?.json();
        status.get("pgherd_published_by").map(drop)
    });
    cluster.nodes[0].kill_node();
    cluster.nodes[1].start();
    eventually(PATIENCE, "the member reports its timeline", || {
        assert!(!is_writable(&cluster.nodes[1]), "it was promoted");
        has_reported(&cluster.nodes[1], "ForeignTimeline").then_some(())
    });
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    assert_rows(&cluster.nodes[0], 1..=12);
}

#[test]
fn a_copy_of_the_promoted_server_is_not_mistaken_for_a_duplicate() {
    let mut restore = Restore::prepare();
    restore.promote(0, "off", &["CREATE TABLE other ()"]);
    let nodes = &restore.cluster.nodes;
    copy(&nodes[0].data_dir(), &nodes[1].data_dir());
    restore.start_leader();
    restore.rejoin("ComparingWal");
    assert_no_reason(
        &restore.cluster.nodes[1],
        0,
        &["Rewinding", "ReplacingDiverged"],
    );
}

#[test]
fn a_member_that_starts_before_the_leader_detects_the_same_id_before_it_streams() {
    let mut restore = Restore::prepare();
    restore.promote(0, "off", &["CREATE TABLE other ()"]);
    restore.promote(1, "off", &[]);
    restore.start_second_without_leader();
    restore.start_leader();
    restore.await_rejoined("ReplacingDiverged");
}

#[test]
fn the_first_election_does_not_stream_from_a_duplicate_timeline() {
    let mut restore = Restore::prepare();
    restore.promote(0, "off", &[]);
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    restore.start_second_without_leader();
    restore.start_leader();
    restore.assert_commit_is_kept();
    assert_no_reason(&restore.cluster.nodes[0], 0, &["CatchingUp"]);
}

#[test]
fn a_duplicate_timeline_is_detected_after_a_restart_and_without_the_rewind_role() {
    let mut restore = Restore::prepare();
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    restore.promote(0, "off", &["CREATE TABLE other ()"]);
    let rewind = "  authentication:\n    rewind: {username: missing, password: unknown}\n";
    edit_config_file(&restore.cluster.nodes[1], "  authentication:\n", rewind);
    restore.start_second_without_leader();
    restore.cluster.nodes[1].terminate();
    restore.start_leader();
    restore.cluster.nodes[1].start();
    restore.assert_commit_is_kept();
}

#[test]
fn a_comparison_that_keeps_failing_names_the_way_out() {
    let mut restore = Restore::prepare();
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    restore.promote(0, "off", &["CREATE TABLE other ()"]);
    restore.start_leader();
    restore.cluster.nodes[0].pg_link.cut();
    let second = &mut restore.cluster.nodes[1];
    second.start();
    await_logged(second, 0, "WARNING", &["pg1", "pgherd reinit"]);
    assert_no_reason(second, 0, &["Following"]);
}

#[test]
fn the_archive_does_not_overwrite_the_wal_of_a_duplicate_timeline() {
    let mut restore = Restore::prepare();
    restore.promote(1, "off", &["INSERT INTO ledger VALUES (-1)"]);
    assert_eq!(restore.promote(0, "on", &["CREATE TABLE other ()"]), 2);
    restore.start_second_without_leader();
    restore.start_leader();
    restore.assert_commit_is_kept();
}

#[test]
fn a_member_is_elected_although_the_archive_has_a_later_promotion() {
    let mut restore = Restore::prepare();
    assert_eq!(restore.promote(0, "on", &[]), 2);
    assert_eq!(restore.promote(1, "on", &[]), 3);
    restore.start_leader();
    assert_eq!(timeline(&restore.cluster.nodes[0]), 4);
    assert_no_reason(&restore.cluster.nodes[0], 0, &["StartFailedReleasing"]);
    restore.rejoin("Rewinding");
}

#[test]
fn a_standby_follows_the_leader_although_the_archive_has_a_later_promotion() {
    let mut restore = Restore::prepare();
    assert_eq!(timeline(restore.recover(0, "promote", "on")), 2);
    let history = restore.archive.join("00000002.history");
    eventually(PATIENCE, "the promotion is archived", || {
        history.exists().then_some(())
    });
    assert_eq!(restore.promote(1, "on", &[]), 3);
    restore.start_leader();
    restore.rejoin("Rewinding");
    let cluster = &restore.cluster;
    cluster.run(0, &["switchover", "test", "--force", "--candidate", "pg2"]);
    assert_eq!(cluster.await_primary(), 1);
    assert_eq!(timeline(&cluster.nodes[1]), 4);
    insert_rows(&cluster.nodes[1], 21..=22);
    await_query(&cluster.nodes[0], "SELECT max(id) = 22 FROM ledger");
}

#[test]
fn a_base_backup_without_a_signal_file_joins_as_a_standby() {
    for wal_method in ["--wal-method=stream", "--wal-method=none"] {
        let mut cluster = Cluster::prepare(2, options());
        cluster.nodes[0].start();
        cluster.await_primary();
        let (leader, copy) = (&cluster.nodes[0], &cluster.nodes[1]);
        leader.sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
        base_backup(copy, leader, "backup", wal_method);
        cluster.nodes[1].start();
        cluster.nodes[1].await_reason(0, "Following");
        insert_rows(&cluster.nodes[0], 1..=3);
        await_query(&cluster.nodes[1], "SELECT max(id) = 3 FROM ledger");
        assert_no_reason(&cluster.nodes[1], 0, &["Diverged", "ComparingWal"]);
    }
}
