use super::super::view::View;
use super::super::view::tests::{LEASE, TTL, entry, layout, led_by_a, read};
use super::super::wire::Entry;
use super::*;

const LEADER: &str = "/service/main/leader";
const OWN_LEASE: LeaseId = LeaseId::new(8);

/// The transaction that `b` sends if it first read these keys `seconds` ago.
fn sent(txn: &Txn, entries: &[Entry], seconds: u64) -> Vec<String> {
    let mut view = View::new(layout("b"));
    read(&mut view, entries, 0);
    let snapshot = read(&mut view, entries, seconds);
    assert!(txn.holds_for(&snapshot.keys));
    let session = Session {
        id: "s2".into(),
        node: String::new(),
        ttl: TTL,
        renewed_at: Instant::default(),
        heartbeat_at: None,
    };
    let attaches = |(_, change): &(String, Change)| matches!(change, Change::Put(_, Some(_)));
    let lock = txn
        .changes
        .iter()
        .any(attaches)
        .then_some((OWN_LEASE, &session));
    let body = wire::txn_body(&translate(txn, &snapshot, &layout("b"), lock));
    let describe = |operation: &serde_json::Value| {
        let fields =
            ["Verb", "Key", "Index", "Session", "Flags"].map(|name| &operation["KV"][name]);
        let present = fields.iter().filter(|it| !it.is_null());
        let text: Vec<_> = present.map(|it| it.to_string().replace('"', "")).collect();
        text.join(" ").replace("service/main/", "")
    };
    body.as_array().unwrap().iter().map(describe).collect()
}

#[test]
fn an_expired_lock_is_acquired_only_if_the_timed_heartbeat_is_unchanged() {
    let acquire = Txn::new()
        .if_absent(LEADER)
        .put(LEADER, b"b", Some(OWN_LEASE));
    assert_eq!(
        sent(&acquire, &led_by_a()[2..], 30),
        [
            "check-not-exists leader",
            "check-index leader_heartbeat 9",
            "lock leader s2 8",
            "set leader_heartbeat 0"
        ]
    );
    assert_eq!(
        sent(&acquire, &[], 0)[1],
        "check-not-exists leader_heartbeat"
    );
}

#[test]
fn a_takeover_checks_the_session_or_else_the_heartbeat() {
    let takeover = Txn::new()
        .if_lease(LEADER, LEASE)
        .put(LEADER, b"b", Some(OWN_LEASE));
    assert_eq!(
        sent(&takeover, &led_by_a(), 1),
        [
            "check-session leader s1",
            "delete leader",
            "lock leader s2 8",
            "set leader_heartbeat 0"
        ]
    );
    assert_eq!(
        sent(&takeover, &led_by_a()[2..], 1)[..2],
        ["check-not-exists leader", "check-index leader_heartbeat 9"]
    );
}

#[test]
fn a_release_deletes_the_heartbeat() {
    let release = Txn::new().if_lease(LEADER, LEASE).delete(LEADER);
    assert_eq!(
        sent(&release, &led_by_a(), 1),
        [
            "check-session leader s1",
            "delete leader",
            "delete leader_heartbeat"
        ]
    );
}

#[test]
fn an_unchanged_value_is_written_with_other_flags() {
    let key = "/service/main/sync";
    let rewrite = Txn::new().if_modified(key, 4).put(key, b"{}", None);
    for (flags, set) in [(0, "set sync 1"), (1, "set sync 0")] {
        let stored = Entry {
            flags,
            ..entry("sync", b"{}", 4)
        };
        assert_eq!(sent(&rewrite, &[stored], 0), ["check-index sync 4", set]);
    }
}
