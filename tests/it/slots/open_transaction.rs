//! A transaction is in progress at the slot's `restart_lsn`.

use super::*;
use pgherd_testkit::postgres::{PASSWORD, options as server_options};
use std::io::Write;
use std::process::{Child, Command, Stdio};

/// An open transaction that has written a row.
struct Open {
    client: Child,
}

impl Open {
    fn begin(cluster: &Cluster, node: usize, name: &str) -> Self {
        let node = &cluster.nodes[node];
        let psql = server_options("x", cluster.directory())
            .bin_dir
            .unwrap_or_default()
            .join("psql");
        let mut command = Command::new(psql);
        command.args([
            "-h",
            "127.0.0.1",
            "-p",
            &node.pg_port.to_string(),
            "-U",
            "postgres",
            "-d",
            "postgres",
            "-q",
        ]);
        command
            .env("PGPASSWORD", PASSWORD)
            .env("PGAPPNAME", name)
            .stdin(Stdio::piped())
            .stderr(Stdio::null());
        let mut open = Self {
            client: command.spawn().expect("start psql"),
        };
        open.send_sql("BEGIN; INSERT INTO others VALUES (1);");
        let runs = format!(
            "SELECT count(*) FROM pg_stat_activity WHERE application_name = '{name}' AND backend_xid IS NOT NULL
             AND state = 'idle in transaction'"
        );
        eventually(PATIENCE, "the transaction is open", || {
            (node.try_sql(&runs).ok()? == ["1"]).then_some(())
        });
        open
    }

    fn send_sql(&mut self, text: &str) {
        let input = self.client.stdin.as_mut().expect("a stdin pipe");
        writeln!(input, "{text}").expect("write to psql");
    }

    fn commit(mut self) {
        self.send_sql("COMMIT;");
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        drop(self.client.stdin.take());
        let _ = self.client.wait();
    }
}

/// Makes PostgreSQL log the running transactions, then consumes all changes.
fn read(node: &Node) -> Vec<String> {
    node.sql("CHECKPOINT");
    node.sql("SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL) WHERE data LIKE 'table public.changes:%'")
}

#[test]
fn a_consumer_misses_nothing_although_a_transaction_was_open_where_decoding_begins() {
    let mut cluster = prepared(2);
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    cluster.nodes[1].start();
    cluster.await_streaming(1);
    // This standby must copy the slot later.
    cluster.nodes[1].kill_node();
    configure(&cluster, json!({"slots": {"cdc": logical()}}));
    let primary = &cluster.nodes[0];
    eventually(PATIENCE, "the slot is there", || {
        has_slot(primary, "cdc")?.then_some(())
    });
    primary.sql("CREATE TABLE others (n int); CREATE TABLE changes (n int)");
    read(primary);

    let first = Open::begin(&cluster, 0, "first");
    let begun = primary.sql("SELECT pg_current_wal_insert_lsn()").remove(0);
    read(primary);
    let second = Open::begin(&cluster, 0, "second");
    first.commit();
    let begins_there = format!(
        "SELECT restart_lsn >= '{begun}' FROM pg_replication_slots WHERE slot_name = 'cdc'"
    );
    eventually(
        PATIENCE,
        "decoding begins where the first transaction ran, before the second began",
        || {
            read(primary);
            (primary.sql(&begins_there) == ["t"]).then_some(())
        },
    );

    cluster.nodes[1].start();
    if has_native_slot_sync(&cluster) {
        // PostgreSQL synchronizes a slot only after its consumer has advanced, which this
        // transaction prevents.
        second.commit();
        eventually(PATIENCE, "the slot advances and is copied", || {
            read(&cluster.nodes[0]);
            let safe = own(&cluster.nodes[1], "safe_slots");
            safe.as_array()?.contains(&json!("cdc")).then_some(())
        });
    }
    await_safe(&cluster.nodes[1]);
    cluster.nodes[0].sql("INSERT INTO changes SELECT generate_series(1, 10)");
    switch_to(&mut cluster, 0, 1);
    assert_eq!(
        read(&cluster.nodes[1]).len(),
        10,
        "what was committed before the switchover"
    );
}

#[test]
fn a_slot_whose_creation_fails_is_never_called_safe() {
    let mut cluster = prepared(1);
    cluster.nodes[0].start();
    let node = &cluster.nodes[cluster.await_primary()];
    node.sql("CREATE TABLE others (n int)");
    let open = Open::begin(&cluster, 0, "blocker");
    configure(&cluster, json!({"slots": {"cdc": logical()}}));
    let status = eventually(PATIENCE, "the agent sees the unfinished slot", || {
        Some(node.status()).filter(|it| it["pgherd"]["slots"]["cdc"]["type"] == "logical")
    });
    assert_eq!(status["pgherd"]["safe_slots"], json!([]));
    node.sql("SELECT pg_cancel_backend(active_pid) FROM pg_replication_slots");
    open.commit();
    eventually(PATIENCE, "the next attempt creates the slot", || {
        (node.status()["pgherd"]["safe_slots"] == json!(["cdc"])).then_some(())
    });
    // A slot on the primary shows nothing about a failover.
    assert_eq!(node.events_since(0, "slot.safe"), []);
    assert_eq!(node.logged_since(0, "is safe to be used"), None);
}
