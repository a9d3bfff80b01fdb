//! Returning members and stalled standbys recover automatically.

use crate::scenario::needs_reinit;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::path::PathBuf;

/// Writes rows that no standby receives, then kills the primary's node. Returns the old and the new
/// primary.
fn diverge_primary(cluster: &mut Cluster) -> (usize, usize) {
    let old = cluster.await_primary();
    cluster.nodes[old].sql("CREATE TABLE ledger (id bigint PRIMARY KEY)");
    cluster
        .others(old)
        .into_iter()
        .for_each(|n| cluster.await_caught_up(old, n));
    cluster.nodes[old].pg_link.cut();
    cluster.nodes[old].sql("INSERT INTO ledger SELECT generate_series(1, 1000)");
    cluster.nodes[old].kill_node();
    let new = cluster.await_primary();
    cluster.nodes[old].pg_link.heal();
    (old, new)
}

/// Wraps `pg_rewind` so that it creates `done` after its work, and does not exit while `hold`
/// exists.
struct HeldRewind {
    hold: PathBuf,
    done: PathBuf,
}

impl HeldRewind {
    fn of(node: &Node) -> Self {
        let (hold, done) = (
            node.write_file("hold", ""),
            node.directory().join("rewound"),
        );
        let script = format!(
            "for a; do [ \"$a\" != --dry-run ] || exec \"$real\" \"$@\"; done\n\
             \"$real\" \"$@\"; code=$?; : > {}; while [ -e {} ]; do sleep 0.05; done; exit $code",
            done.display(),
            hold.display()
        );
        replace_program_of(node, "pg_rewind", &script);
        Self { hold, done }
    }
    fn await_done(&self) {
        eventually(PATIENCE, "the data directory is rewound", || {
            self.done.exists().then_some(())
        });
    }
    fn release(&self) {
        std::fs::remove_file(&self.hold).expect("unblock pg_rewind");
    }
}

fn await_reason(node: &Node, id: &str) {
    eventually(PATIENCE, &format!("{} reports {id}", node.name), || {
        (node.reason() == id).then_some(())
    });
}

#[test]
fn an_interrupted_rewind_is_replaced_by_a_clone_once_the_leader_changes_timeline() {
    let mut cluster = Cluster::prepare(2, options());
    // pg_rewind fails midway while this file exists.
    let breaks: Vec<_> = cluster
        .nodes
        .iter()
        .map(|node| node.write_file("break", ""))
        .collect();
    for (node, breaks) in cluster.nodes.iter().zip(&breaks) {
        let script = format!(
            "for a; do [ \"$a\" != --dry-run ] || exec \"$real\" \"$@\"; done\n\
             echo >> {}/rewinds\n\
             [ -e {} ] || exec \"$real\" \"$@\"\n: > \"$5/global/pg_filenode.map\"; echo broken off >&2; exit 1",
            node.directory().display(),
            breaks.display()
        );
        replace_program_of(node, "pg_rewind", &script);
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let (old, new) = diverge_primary(&mut cluster);
    cluster.nodes[old].start();
    // The error names the damaged data directory.
    let data_dir = cluster.nodes[old].data_dir().display().to_string();
    cluster.nodes[old].await_event_since(0, "operation.failed", |data| {
        let names_directory = data["why"]
            .as_str()
            .is_some_and(|cause| cause.contains(&data_dir));
        data["operation"] == "running pg_rewind from" && names_directory
    });
    cluster.nodes[old].kill_node();
    let rewinds = cluster.nodes[old].lines_of("rewinds").len();
    assert_ne!(rewinds, 0);

    let old_timeline = timeline(&cluster.nodes[new]);
    cluster.nodes[new].kill_node();
    // With its recorded lease the node would resume as the primary on the same timeline.
    std::fs::remove_file(
        cluster.nodes[new]
            .data_dir()
            .with_extension("pgherd")
            .join("lease"),
    )
    .expect("remove the lease record");
    cluster.nodes[new].start();
    cluster.await_primary();
    eventually(PATIENCE, "the leader is on a new timeline", || {
        (timeline(&cluster.nodes[new]) > old_timeline).then_some(())
    });
    cluster.nodes[new].sql("INSERT INTO ledger VALUES (-1)");
    let mark = cluster.nodes[old].log_mark();
    cluster.nodes[old].start();
    cluster.await_streaming(old);
    cluster.await_caught_up(new, old);
    assert_eq!(cluster.nodes[old].rows().expect("rows"), [-1]);
    assert!(was_cloned_since(&cluster.nodes[old], mark));
    assert_eq!(
        cluster.nodes[old].lines_of("rewinds").len(),
        rewinds,
        "the rewind was not repeated"
    );
}

#[test]
fn a_rewound_server_follows_the_last_known_leader_while_etcd_is_unreachable() {
    let mut cluster = Cluster::prepare(2, options());
    let rewinds: Vec<_> = cluster.nodes.iter().map(HeldRewind::of).collect();
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let (old, new) = diverge_primary(&mut cluster);
    cluster.nodes[old].start();
    let node = &cluster.nodes[old];
    rewinds[old].await_done();
    let mark = node.log_mark();
    node.cut_etcd();
    node.await_event_since(mark, "dcs.lost", |_| true);
    rewinds[old].release();
    let name = &cluster.nodes[old].name;
    eventually(PATIENCE, "the standby streams from the leader", || {
        cluster.streaming_from(new)?.contains(name).then_some(())
    });
    await_reason(&cluster.nodes[old], "DcsNotAccessible");
}

#[test]
fn a_standby_that_starts_behind_a_failed_leader_follows_the_next_one() {
    let mut cluster = Cluster::prepare(3, options());
    let rewinds: Vec<_> = cluster.nodes.iter().map(HeldRewind::of).collect();
    // No start may time out during this test.
    cluster
        .nodes
        .iter()
        .for_each(|node| node.add_settings("  pg_ctl_timeout: 1000"));
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.await_complete();
    configure(&cluster, json!({"postgresql": {"use_pg_rewind": true}}));
    let (old, second) = diverge_primary(&mut cluster);
    let third = cluster
        .others(old)
        .into_iter()
        .find(|n| *n != second)
        .expect("a third node");
    cluster.await_streaming(third);
    // The rewound server needs the WAL that is written while pg_rewind runs.
    let writer = cluster.write_on(1_000_000);
    cluster.await_acks(&writer, 5);
    cluster.nodes[old].start();
    rewinds[old].await_done();
    drop(writer.stop());
    cluster.await_caught_up(second, third);
    cluster.nodes[second].pg_link.cut();
    rewinds[old].release();
    eventually(PATIENCE, "the postmaster is running", || {
        cluster.nodes[old].postmaster()
    });
    cluster.nodes[second].kill_node();
    eventually(PATIENCE, "the third node is the leader", || {
        (cluster.primary()? == third).then_some(())
    });
    cluster.await_streaming(old);
    cluster.await_caught_up(third, old);
}

#[test]
fn a_healthy_standby_is_not_stopped_because_the_history_was_read_too_early() {
    // An unchanged DCS state is reported only after `loop_wait`, so divergence stays unproven until
    // then.
    let mut cluster = Cluster::start(2, options_with(60, 20, 5));
    let old = cluster.await_primary();
    let new = 1 - old;
    // The former leader returns as a standby that cannot stream yet and knows only the old
    // timeline.
    cluster.nodes[new].pg_link.cut();
    let wanted = json!({"leader": cluster.nodes[old].name, "candidate": cluster.nodes[new].name});
    let (code, text) = switch_over(&cluster, old, &wanted);
    assert_eq!(code, 200, "{text}");
    eventually(PATIENCE, "the former leader is a standby", || {
        (cluster.nodes[old]
            .try_sql("SELECT pg_is_in_recovery()")
            .ok()?
            == ["t"])
        .then_some(())
    });
    eventually(PATIENCE, "the leader shows its timeline", || {
        cluster
            .keys()
            .get(&format!("members/{}", cluster.nodes[new].name))?
            .json()["timeline"]
            .as_u64()
            .filter(|t| *t > 1)
    });
    let postmaster = cluster.nodes[old].postmaster();
    assert!(postmaster.is_some());

    // Simulate a history key that is not written yet. A running leader would rewrite it
    // immediately.
    cluster.nodes[new].freeze();
    let history = cluster.keys().get("history").expect("a history");
    cluster.keys().put("history", b"[]", 0);
    await_reason(&cluster.nodes[old], "CheckingDivergence");
    cluster.keys().put("history", &history.value, 0);
    cluster.nodes[new].thaw();
    cluster.nodes[new].pg_link.heal();
    assert_eq!(cluster.await_complete(), new);
    assert_eq!(
        cluster.nodes[old].postmaster(),
        postmaster,
        "the standby was not stopped"
    );
}

/// Generates WAL segments and recycles those that are not retained.
fn recycle_wal(node: &Node) {
    node.sql("SELECT pg_logical_emit_message(false, '', 'x'), pg_switch_wal() FROM generate_series(1, 30)");
    node.sql("CHECKPOINT");
}

#[test]
fn a_cascading_standby_of_a_reinitialized_standby_gets_its_wal_from_the_leader() {
    let mut cluster = Cluster::prepare(3, options());
    cluster.nodes[2].add_section("tags:\n  replicatefrom: pg2\n  nofailover: true");
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    cluster.nodes[1].start();
    cluster.await_streaming(1);
    cluster.nodes[2].start();
    let feeds = |node: usize| {
        cluster
            .streaming_from(node)
            .is_some_and(|standbys| standbys.contains(&"pg3".to_owned()))
    };
    eventually(PATIENCE, "pg3 streams from pg2", || feeds(1).then_some(()));

    cluster.nodes[1].pg_link.cut();
    recycle_wal(&cluster.nodes[0]);
    let marks = [1, 2].map(|n: usize| cluster.nodes[n].log_mark());
    let (code, text) = send_when_free(&cluster.nodes[1], "POST", "/reinitialize", &json!({}));
    assert_eq!(code, 200, "{text}");
    cluster.nodes[1].await_reason(marks[0], "Cloning");
    cluster.await_streaming(1);
    let mark = marks[1];
    cluster.nodes[1].pg_link.heal();
    cluster.nodes[2].await_reason(mark, "UpstreamLacksWal");
    eventually(PATIENCE, "pg3 streams from pg2 again", || {
        feeds(1).then_some(())
    });
    cluster.await_caught_up(0, 2);
}

#[test]
fn a_standby_with_missing_wal_reports_it_and_is_reinitialized_if_allowed() {
    let mut cluster = Cluster::prepare(2, options());
    for node in &cluster.nodes {
        let text = std::fs::read_to_string(node.config()).expect("read the configuration");
        let keep_little = "      use_slots: true\n      parameters: {wal_keep_size: 16MB, max_slot_wal_keep_size: 1MB}";
        std::fs::write(
            node.config(),
            text.replace("      use_slots: true", keep_little),
        )
        .expect("write the configuration");
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    let primary = cluster.await_complete();
    let standby = 1 - primary;
    cluster.nodes[primary].pg_link.cut();
    recycle_wal(&cluster.nodes[primary]);
    cluster.nodes[primary].pg_link.heal();
    eventually(
        PATIENCE,
        "the member key recommends a reinitialization",
        || needs_reinit(&cluster, standby).then_some(()),
    );
    eventually(
        PATIENCE,
        "pgherd list recommends a reinitialization",
        || {
            let list = cluster.run(standby, &["list"]);
            list.contains("pgherd reinit").then_some(())
        },
    );

    configure(
        &cluster,
        json!({"postgresql": {"remove_data_directory_on_diverged_timelines": true}}),
    );
    cluster.await_streaming(standby);
    cluster.await_caught_up(primary, standby);
}

/// Waits for the end of the standby's first restart. Returns the times, from PostgreSQL's log, at
/// which the shutdown began and at which the server accepted connections again.
fn await_downtime(standby: &Node) -> (String, String) {
    let time = |line: &String| line[..log_time().len()].to_owned();
    eventually(PATIENCE, &format!("{} has restarted", standby.name), || {
        let log = standby.lines_of("data.pgherd/postgres.log");
        let mut lines = log.iter();
        let stopped = lines.find(|line| line.contains("shutdown request"))?;
        let ready = lines.find(|line| line.contains("ready to accept read"))?;
        Some((time(stopped), time(ready)))
    })
}

#[test]
fn standbys_with_paused_replay_are_restarted_one_at_a_time() {
    let cluster = cluster(3);
    let primary = cluster.await_primary();
    let standbys = cluster.others(primary);
    configure(
        &cluster,
        json!({"postgresql": {"parameters": {"max_connections": 120}}}),
    );
    for node in &cluster.nodes {
        eventually(PATIENCE, "a restart is pending", || {
            node.status()["pending_restart"].as_bool().filter(|it| *it)
        });
    }
    // A standby waits only for peers that it knows are blocked, so pause until both have published
    // their state.
    configure(&cluster, json!({"pause": true}));
    let marks: Vec<_> = cluster.nodes.iter().map(Node::log_mark).collect();
    assert_eq!(
        send_when_free(&cluster.nodes[primary], "POST", "/restart", &json!({})).0,
        200
    );
    cluster.nodes[primary]
        .sql("CREATE TABLE ledger (id bigint PRIMARY KEY); INSERT INTO ledger VALUES (1)");
    for n in &standbys {
        let member = format!("members/{}", cluster.nodes[*n].name);
        eventually(PATIENCE, "replay is paused", || {
            cluster.keys().get(&member)?.json()["pgherd_replay_held_up"].as_bool()
        });
    }
    configure(&cluster, json!({"pause": null}));
    let restarts: Vec<_> = standbys
        .iter()
        .map(|n| {
            let node = &cluster.nodes[*n];
            node.await_reason(marks[*n], "RestartingToReplay");
            await_downtime(node)
        })
        .collect();
    assert!(
        restarts[0].1 < restarts[1].0 || restarts[1].1 < restarts[0].0,
        "the restarts overlap: {restarts:?}"
    );
    for n in standbys {
        cluster.await_caught_up(primary, n);
        assert_eq!(cluster.nodes[n].sql("SHOW max_connections"), ["120"]);
    }
}

#[test]
fn a_standby_with_paused_replay_can_be_promoted() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let standby = 1 - primary;
    // Maintenance mode prevents the automatic restart.
    configure(
        &cluster,
        json!({"pause": true, "postgresql": {"parameters": {"max_connections": 120}}}),
    );
    let waits = || {
        cluster.nodes[primary].status()["pending_restart"]
            .as_bool()
            .filter(|it| *it)
    };
    eventually(PATIENCE, "a restart is pending", waits);
    assert_eq!(
        send_when_free(&cluster.nodes[primary], "POST", "/restart", &json!({})).0,
        200
    );
    let member = format!("members/{}", cluster.nodes[standby].name);
    eventually(PATIENCE, "replay is paused", || {
        cluster.keys().get(&member)?.json()["pgherd_replay_held_up"].as_bool()
    });
    let request =
        json!({"leader": cluster.nodes[primary].name, "candidate": cluster.nodes[standby].name});
    assert_eq!(switch_over(&cluster, primary, &request).0, 200);
    assert_eq!(cluster.await_complete(), standby);
    assert_eq!(cluster.nodes[standby].sql("SHOW max_connections"), ["120"]);
}
