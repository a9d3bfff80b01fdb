//! Commits wait for a standby only once the checkpointer has reloaded `synchronous_standby_names`.

use crate::scenario::*;
use crate::support::*;
use pgherd_testkit::node::Node;
use serde_json::json;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

const IDLE_CHECKPOINTER: &str = "SELECT pid FROM pg_stat_activity \
    WHERE backend_type = 'checkpointer' AND wait_event = 'CheckpointerMain'";

/// Waits for more cycles of the agent than it needs to list a standby.
fn await_observations(primary: &Node) {
    for _ in 0..4 {
        await_renewal(primary);
    }
}

/// Keeps the checkpointer from completing a reload, as a long checkpoint does: it alone includes a
/// FIFO. SIGSTOP would not do, because a starting agent resumes every server process.
struct BusyCheckpointer(PathBuf);

impl BusyCheckpointer {
    fn of(node: &Node) -> Self {
        let pid = eventually(PATIENCE, "the checkpointer is idle", || {
            node.try_sql(IDLE_CHECKPOINTER).ok()?.pop()
        });
        let name = "pgsql_tmp.fifo";
        let fifo = node.data_dir().join(name);
        let created = Command::new("mkfifo").arg("-m666").arg(&fifo).status();
        assert!(created.expect("run mkfifo").success());
        let file = node.data_dir().join("postgresql.base.conf");
        let text = fs::read_to_string(&file).expect("read the user's parameters");
        let include = format!("include_if_exists '/proc/self/task/{pid}/cwd/{name}'\n");
        fs::write(file, text + &include).expect("write the user's parameters");
        Self(fifo)
    }
}

impl Drop for BusyCheckpointer {
    fn drop(&mut self) {
        let _writer = File::options().read(true).write(true).open(&self.0);
        let _ = fs::remove_file(&self.0);
    }
}

/// The only standby returns while `hold` keeps the primary's checkpointer from reloading.
fn rejoin_while<T>(hold: impl FnOnce(&Node) -> T, meanwhile: impl FnOnce(&mut Node)) {
    let mut cluster = Cluster::prepare(2, long_lease());
    bootstrap_with(&cluster, &json!({"synchronous_mode": true}));
    start_with_ledger(&mut cluster);
    let standby = cluster.nodes[1].name.clone();
    await_sync_standbys(&cluster, &[&standby]);
    assert!(cluster.nodes[1].terminate().success());
    await_sync_standbys(&cluster, &[]);
    // This completes only after the checkpointer has cleared the flag.
    insert_rows(&cluster.nodes[0], 1..=10);

    let checkpointer = hold(&cluster.nodes[0]);
    cluster.nodes[1].start();
    let is_synchronous = "SELECT sync_state = 'sync' FROM pg_stat_replication";
    await_query(&cluster.nodes[0], is_synchronous);
    meanwhile(&mut cluster.nodes[0]);
    await_observations(&cluster.nodes[0]);
    let receiver = Frozen::receiver(&cluster.nodes[1]);
    insert_rows(&cluster.nodes[0], 11..=20);
    assert_eq!(sync_standbys(&cluster), [""; 0], "it lacks ten commits");

    drop((receiver, checkpointer));
    await_sync_standbys(&cluster, &[&standby]);
    cluster.nodes[0].kill_node();
    await_query(&cluster.nodes[1], "SELECT count(*) = 20 FROM ledger");
}

#[test]
fn a_restarted_agent_lists_no_standby_before_the_checkpointer_has_reloaded() {
    rejoin_while(BusyCheckpointer::of, |primary| {
        primary.kill_agent();
        let mark = primary.log_mark();
        primary.start();
        primary.await_reason(mark, "LeaderWithLock");
    });
}

#[test]
fn an_idle_checkpointer_without_cpu_is_not_taken_for_one_that_has_reloaded() {
    rejoin_while(|node| Frozen::process(node, IDLE_CHECKPOINTER), |_| {});
}

#[test]
fn in_strict_mode_a_promotion_does_not_wait_for_the_checkpointer() {
    let mut cluster = Cluster::prepare(3, long_lease());
    let strict = json!({"synchronous_mode": "quorum", "synchronous_mode_strict": true});
    bootstrap_with(&cluster, &strict);
    start_with_ledger(&mut cluster);
    let names = [1, 2].map(|node| cluster.nodes[node].name.clone());
    await_sync_standbys(&cluster, &[&names[0], &names[1]]);
    let is_set = "SELECT current_setting('synchronous_standby_names') <> ''";
    assert!(query_is_true(&cluster.nodes[1], is_set));
    insert_rows(&cluster.nodes[0], 1..=10);

    let _checkpointer = Frozen::process(&cluster.nodes[1], IDLE_CHECKPOINTER);
    let request = json!({"leader": cluster.nodes[0].name, "candidate": names[0]});
    let response = send_when_free(&cluster.nodes[0], "POST", "/switchover", &request);
    assert_eq!(response, switched_over_to(&names[0]));
    insert_rows(&cluster.nodes[1], 11..=20);
    assert_rows(&cluster.nodes[1], 1..=20);
}
