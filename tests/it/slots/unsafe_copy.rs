//! A node whose copy of a logical slot is not safe.

use super::*;

/// From version 17 on, slots are synchronized only from a primary, so the cascading standby has
/// none.
fn fed_by_a_standby(cluster: &Cluster) -> usize {
    assert_eq!(
        cluster.nodes[2].sql("SHOW sync_replication_slots"),
        ["off"],
        "slot synchronization would fail repeatedly"
    );
    2
}

/// Stops retaining the rows that the second node's slot needs, and restarts that node.
fn without_feedback(cluster: &Cluster) -> usize {
    await_safe(&cluster.nodes[2]);
    let second = &cluster.nodes[1];
    second.sql("ALTER SYSTEM SET hot_standby_feedback = off");
    // With a logical slot, PostgreSQL refuses to start below `wal_level` logical.
    configure(
        cluster,
        json!({"postgresql": {"parameters": {"wal_level": "replica"}}}),
    );
    let pending = || second.status()["pending_restart"].as_bool()?.then_some(());
    eventually(PATIENCE, "the lower wal_level waits for a restart", pending);
    let (code, text) = send_when_free(second, "POST", "/restart", &json!({}));
    assert_eq!(code, 200, "{text}");
    await_message(second, 0, &["WARNING", "wal_level", "cdc"]);
    assert_eq!(second.sql("SHOW wal_level"), ["logical"]);
    configure(
        cluster,
        json!({"postgresql": {"parameters": {"wal_level": "logical"}}}),
    );
    1
}

#[test]
fn a_node_without_a_safe_copy_is_promoted_only_by_a_failover_and_reports_it() {
    let cluster = prepared(3);
    // pg3 cascades from pg2.
    cluster.nodes[2].add_section("tags:\n  replicatefrom: pg2");
    let mut cluster = cluster;
    cluster.nodes[0].start();
    assert_eq!(cluster.await_primary(), 0);
    cluster.nodes[1].start();
    cluster.await_streaming(1);
    cluster.nodes[2].start();
    let fed = "SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'";
    eventually(PATIENCE, "pg3 streams from pg2", || {
        (cluster.nodes[1].try_sql(fed).ok()? == ["pg3"]).then_some(())
    });
    // A slot that pgherd does not manage.
    cluster.nodes[0].sql("SELECT pg_create_physical_replication_slot('theirs', true)");
    configure(
        &cluster,
        json!({"slots": {"cdc": logical()}, "slot_wal_warning": "1MB"}),
    );
    await_safe(&cluster.nodes[1]);
    assert_eq!(cluster.nodes[1].sql("SHOW hot_standby_feedback"), ["on"]);
    let bare = if has_native_slot_sync(&cluster) {
        fed_by_a_standby(&cluster)
    } else {
        without_feedback(&cluster)
    };
    let (node, name) = (&cluster.nodes[bare], cluster.nodes[bare].name.clone());
    await_note(node, "cdc", "not-safe-yet");
    // Before that, the REST API accepts the request and the leader refuses it later.
    eventually(PATIENCE, "the leader has published the slot", || {
        cluster.keys().get("status")?.json()["slots"]["cdc"]
            .is_u64()
            .then_some(())
    });
    let names_slot = |text: &str| mentions(text, &name) && mentions(text, "cdc");
    await_idle(node);
    let body = json!({"leader": "pg1", "candidate": name});
    let (code, text) = send(&cluster.nodes[0], "POST", "/switchover", &body);
    assert!(
        code == 412 && text.starts_with(patroni::NO_GOOD_CANDIDATES) && names_slot(&text),
        "{code} {text}"
    );
    let cause = await_refusal_by_key(&cluster, 0, &json!({"leader": "pg1", "member": name}));
    assert!(names_slot(&cause), "{cause}");
    assert_eq!(cluster.primary(), Some(0));

    // An unmanaged slot is reported but not dropped.
    cluster.nodes[0]
        .sql("CREATE TABLE bulk AS SELECT repeat('x', 1000) FROM generate_series(1, 5000)");
    await_note(&cluster.nodes[0], "theirs", "unknown");
    await_note(&cluster.nodes[0], "theirs", "holds-wal");
    await_message(
        &cluster.nodes[0],
        0,
        &["WARNING", "theirs", "slot_wal_warning"],
    );
    assert_eq!(has_slot(&cluster.nodes[0], "theirs"), Some(true));

    cluster.await_caught_up(0, bare);
    let mark = node.log_mark();
    let (code, text) = fail_over(&cluster, 0, &json!({"candidate": name}));
    assert_eq!(code, 200, "{text}");
    let note = await_note(node, "cdc", "unsafe");
    await_message(node, mark, &["WARNING", "cdc", &note]);
    eventually(
        PATIENCE,
        "events report the slot before and after the promotion",
        || {
            let events = node.get("/events?limit=1000&type=slot.noted")?.json()["events"].clone();
            let note_index = |note: &str| {
                let is_note =
                    |event: &Value| event["data"]["slot"] == "cdc" && event["data"]["note"] == note;
                events.as_array()?.iter().position(is_note)
            };
            (note_index("not-safe-yet")? < note_index("unsafe")?).then_some(())
        },
    );
}
