//! Invalid values in DCS keys are reported and never stop a healthy primary.

use crate::support::*;
use pgherd_testkit::node::Node;

const MEBIBYTE: usize = 1 << 20;

/// Values that are invalid for every key.
fn always_wrong() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("not JSON", b"{\"a\": nonsense".to_vec()),
        ("not UTF-8", b"\xff\xfe{}\x80".to_vec()),
        (
            "nested too deeply",
            [vec![b'['; 50_000], vec![b']'; 50_000]].concat(),
        ),
        ("a mebibyte of letters", vec![b'x'; MEBIBYTE]),
    ]
}

/// Values that are invalid for this key.
fn wrong_in(key: &str) -> Vec<(&'static str, Vec<u8>)> {
    let texts: &[(&str, &str)] = match key {
        "initialize" => &[
            ("an object", "{}"),
            ("out of range", "99999999999999999999999"),
            ("negative", "-7"),
        ],
        "config" => &[
            ("an array", "[1,2]"),
            ("a number", "17"),
            ("a text", "\"ttl\""),
        ],
        "status" => &[
            ("an array", "[1]"),
            (
                "of wrong types",
                r#"{"optime":{"a":1},"slots":[1],"retain_slots":{}}"#,
            ),
            ("out of range", r#"{"optime":-1,"slots":{"pg2":1e300}}"#),
            ("an overflowing number", "1e400"),
        ],
        "history" => &[
            ("an object", "{}"),
            ("rows of wrong types", r#"[["x",null],{},3]"#),
            ("out of range", "[[99999999999,-5,7]]"),
        ],
        "timeline" => &[
            ("an array", "[3]"),
            ("out of range", "99999999999"),
            ("negative", "-1"),
            ("zero", "0"),
        ],
        _ => &[
            ("an array", "[1]"),
            (
                "of wrong types",
                r#"{"conn_url":7,"api_url":[],"state":{},"role":"king","tags":5,"timeline":"x"}"#,
            ),
            (
                "out of range",
                r#"{"timeline":99999999999,"xlog_location":-1,"receive_lsn":1e300}"#,
            ),
        ],
    };
    texts
        .iter()
        .map(|(what, text)| (*what, text.as_bytes().to_vec()))
        .collect()
}

/// The state that must not change.
fn stable_state(cluster: &Cluster, primary: usize) -> (i64, i64, Option<i32>, Option<u32>) {
    let key = leader_key(cluster);
    (
        key.mod_revision,
        key.lease,
        cluster.nodes[primary].postmaster(),
        cluster.nodes[primary].agent_pid(),
    )
}

/// Repeats the write until the node reports it, because the key's owner may overwrite it before it
/// is read.
fn put_until_reported(cluster: &Cluster, node: &Node, key: &str, what: &str, value: &[u8]) {
    let (keys, mark, name) = (
        cluster.keys(),
        node.log_mark(),
        format!("/service/test/{key} "),
    );
    eventually(
        PATIENCE,
        &format!("{} reports {key}: {what}", node.name),
        || {
            if keys.get(key).is_none_or(|key| key.value != value) {
                keys.put(key, value, 0);
            }
            node.log()
                .into_iter()
                .skip(mark)
                .find(|line| line.contains(" ERROR: ") && line.contains(&name))
        },
    );
}

#[test]
fn an_invalid_key_is_reported_and_changes_nothing() {
    let mut cluster = cluster(2);
    let primary = cluster.await_primary();
    let keys = cluster.keys();
    let writer = cluster.write();
    let before = stable_state(&cluster, primary);
    let initialize = keys.get("initialize").expect("an initialize key").value;
    let replica_key = format!("members/{}", cluster.nodes[1 - primary].name);
    let own_key = format!("members/{}", cluster.nodes[primary].name);
    for key in [
        "initialize",
        "config",
        "status",
        "history",
        "timeline",
        "members/ghost",
        &replica_key,
        &own_key,
    ] {
        for (what, value) in always_wrong().into_iter().chain(wrong_in(key)) {
            put_until_reported(&cluster, &cluster.nodes[primary], key, what, &value);
            cluster.await_acks(&writer, 3);
            assert_eq!(
                stable_state(&cluster, primary),
                before,
                "after {key}: {what}"
            );
        }
        match key {
            "initialize" => keys.put(key, &initialize, 0),
            "members/ghost" | "timeline" => keys.delete(key),
            // The other keys are rewritten by their owners.
            _ => {}
        }
    }
    // Keys of features that this cluster does not use.
    for key in ["sync", "failover", "failsafe"] {
        for (_, value) in always_wrong() {
            keys.put(key, &value, 0);
            cluster.await_acks(&writer, 3);
        }
        keys.delete(key);
    }
    assert_undisturbed(&writer.stop());
    assert_eq!(stable_state(&cluster, primary), before);
    for key in ["config", &replica_key, &own_key] {
        eventually(PATIENCE, &format!("{key} is repaired by its owner"), || {
            keys.get(key).filter(|key| key.json().is_object())
        });
    }
    assert_eq!(
        keys.get("config").expect("a config key").json()["ttl"],
        30,
        "the last good configuration"
    );
    for node in &mut cluster.nodes {
        assert!(!node.agent_has_exited());
        assert!(
            node.logged_since(0, "panic").is_none()
                && node.logged_since(0, " CRITICAL: ").is_none()
        );
    }
    cluster.await_complete();
}

#[test]
fn an_unknown_name_in_the_leader_key_stops_writes_until_it_is_deleted() {
    let cluster = cluster(2);
    enable_rewind(&cluster);
    cluster.write();
    let lease = cluster.keys().grant(600);
    // The value, its lease, and the replica's reason id. An invalid name is logged as an error.
    let cases = [
        (&b"ghost"[..], lease, Some("LeaderKeyWithoutMember")),
        (b"ghost", 0, Some("LeaderKeyWithoutLease")),
        (b"", 0, None),
        (b"\xff\xfe", lease, None),
    ];
    for (round, (value, lease, reason)) in (1..).zip(cases) {
        let (primary, marks) = overwrite_leader_key(&cluster, |_| value.to_vec(), lease);
        let remedy = match lease {
            0 => "etcdctl del /service/test/leader",
            _ => "or the lock expires",
        };
        for (node, mark) in cluster.nodes.iter().zip(&marks) {
            node.await_log(*mark, remedy);
        }
        let (replica, mark) = (&cluster.nodes[1 - primary], marks[1 - primary]);
        match reason {
            Some(id) => replica.await_reason(mark, id),
            None => await_logged(replica, mark, "ERROR", &["/service/test/leader "]),
        };
        clear(&cluster, round);
    }
}

#[test]
fn a_member_named_in_a_leader_key_that_it_did_not_write_is_not_promoted() {
    let cluster = cluster(2);
    enable_rewind(&cluster);
    cluster.write();
    let lease = cluster.keys().grant(600);
    // 0: the primary itself, 1: the replica
    for (round, who) in (1..).zip([0, 1]) {
        let named = |primary: usize| (primary + who) % 2;
        let name = |primary: usize| cluster.nodes[named(primary)].name.clone().into_bytes();
        let (primary, marks) = overwrite_leader_key(&cluster, name, lease);
        cluster.nodes[named(primary)]
            .await_reason(marks[named(primary)], "LeaderKeyNamesUsButIsNotOurs");
        clear(&cluster, round);
    }
    // A key without a lease never expires, so the named member deletes it and an election follows.
    let primary = cluster.await_primary();
    cluster.await_streaming(1 - primary);
    cluster.await_caught_up(primary, 1 - primary);
    let replica = &cluster.nodes[1 - primary];
    let mark = replica.log_mark();
    cluster.keys().put("leader", replica.name.as_bytes(), 0);
    replica.await_reason(mark, "RemovingKeyWithoutLease");
    cluster.await_acks(&cluster.write_on(3_000_000), 20);
}

#[test]
fn a_leader_restores_a_deleted_leader_key() {
    let mut cluster = cluster(2);
    let writer = cluster.write();
    let primary = cluster.await_primary();
    let before = leader_key(&cluster);
    for round in 0..2 {
        // In the second round, an operator or a tool that copies keys writes the name without the
        // lease.
        if round == 0 {
            cluster.keys().delete("leader");
        } else {
            cluster.keys().put("leader", before.text().as_bytes(), 0);
        }
        let is_attached = || {
            cluster
                .keys()
                .get("leader")
                .filter(|key| key.lease == before.lease)
        };
        let back = eventually(PATIENCE, "the key is back", is_attached);
        assert_eq!(back.text(), before.text());
        cluster.await_acks(&writer, 10);
    }
    assert_undisturbed(&writer.stop());
    assert_eq!(timeline(&cluster.nodes[primary]), 1);
    cluster.await_complete();
}

/// Overwrites the leader key and waits until no server is writable. Returns the former primary and
/// the earlier log marks. No writer may run, because an immediate shutdown would leave unreplicated
/// rows.
fn overwrite_leader_key(
    cluster: &Cluster,
    who: impl Fn(usize) -> Vec<u8>,
    lease: i64,
) -> (usize, Vec<usize>) {
    let primary = cluster.await_primary();
    cluster.await_streaming(1 - primary);
    cluster.await_caught_up(primary, 1 - primary);
    let marks = cluster.nodes.iter().map(Node::log_mark).collect();
    cluster.keys().put("leader", &who(primary), lease);
    eventually(
        PATIENCE,
        "no server is writable or reported as the primary",
        || {
            let writable = |node: &Node| {
                node.try_sql("SELECT pg_is_in_recovery()")
                    .is_ok_and(|response| response == ["f"])
            };
            let no_primary = !cluster.nodes.iter().any(writable) && cluster.primary().is_none();
            no_primary.then_some(())
        },
    );
    (primary, marks)
}

/// Deletes the leader key as the log suggests. No server may accept a write before that.
fn clear(cluster: &Cluster, round: i64) {
    for node in &cluster.nodes {
        let insert = format!("INSERT INTO ledger (id) VALUES (-{round})");
        assert!(
            node.try_sql(&insert).is_err(),
            "{} accepts a write without the leader lock",
            node.name
        );
    }
    let writer = cluster.write_on(round * 1_000_000);
    cluster.keys().delete("leader");
    cluster.await_acks(&writer, 20);
}
