use super::*;
use pgherd_types::{Instant, PeerStatus};
use serde_json::json;

#[test]
fn a_standby_streams_only_if_it_has_an_upstream() {
    let standby = |upstream: Value| {
        let reported = read(
            json!({"xlog": {}, "replication_state": "streaming", "pgherd": {"upstream": upstream}}),
        );
        reported.map(|reported| (reported.streams, reported.upstream))
    };
    let connected = standby(json!({"host": "pg1", "port": 5432}));
    assert_eq!(
        connected,
        Some((Some(true), Some(("pg1".to_owned(), 5432))))
    );
    assert_eq!(standby(Value::Null), Some((Some(false), None)));
}

fn read(document: Value) -> Option<PeerStatus> {
    Status::from(&document).peer_status(Instant::from_millis(1_000), Instant::from_millis(1_400))
}

#[test]
fn the_status_of_patroni_and_pgherd_replicas_is_parsed() {
    let patroni = json!({"role": "replica", "timeline": 3, "xlog": {"received_location": 10, "replayed_location": 12}});
    let reported = read(patroni).unwrap();
    assert_eq!(
        (reported.is_primary, reported.position, reported.timeline),
        (false, Lsn(12), Some(Timeline(3)))
    );
    assert_eq!(
        reported.observed_at,
        Instant::from_millis(1_000),
        "the observation is no older than the request"
    );
    let ours = json!({"role": "replica", "xlog": {"received_location": 10}, "pgherd": {"looked_ms_ago": 900}});
    assert_eq!(read(ours).unwrap().observed_at, Instant::from_millis(500));
}

#[test]
fn only_pgherd_reports_safe_slots() {
    let of = |own: Value| read(json!({"xlog": {"received_location": 1}, "pgherd": own})).unwrap();
    let needed = ["a".to_owned(), "b".to_owned()].into();
    assert_eq!(of(json!({"safe_slots": ["a", "x"]})).lacks(&needed), ["b"]);
    assert_eq!(of(json!({"safe_slots": []})).lacks(&needed), ["a", "b"]);
    assert_eq!(of(json!({})).lacks(&needed), [""; 0]);
}

#[test]
fn whether_wal_is_streamed_to_a_member_is_in_its_status() {
    let of = |more: Value| {
        let mut document = json!({"role": "replica", "xlog": {"received_location": 1}});
        document
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        read(document).unwrap().streams
    };
    assert_eq!(of(json!({"replication_state": "streaming"})), Some(true));
    assert_eq!(
        of(json!({"replication_state": "in archive recovery"})),
        Some(false)
    );
    assert_eq!(
        (of(json!({"pgherd": {}})), of(json!({}))),
        (Some(false), None)
    );
}

#[test]
fn a_primary_is_recognised_by_role_or_position() {
    assert!(read(json!({"xlog": {"location": 5}})).unwrap().is_primary);
    assert!(
        read(json!({"role": "master", "wal": {"received_location": 5}}))
            .unwrap()
            .is_primary
    );
}

#[test]
fn tags_determine_the_priority_and_a_position_is_required() {
    let with = |tags: Value| {
        read(json!({"tags": tags, "xlog": {"received_location": 1}}))
            .unwrap()
            .priority
    };
    assert_eq!(with(json!({})), 1);
    assert_eq!(with(json!({"failover_priority": 5})), 5);
    assert_eq!(
        with(json!({"failover_priority": "0"})),
        0,
        "as its own node reads it"
    );
    assert_eq!(with(json!({"nofailover": true, "failover_priority": 5})), 0);
    for useless in [
        json!({}),
        json!([]),
        json!("text"),
        json!({"role": "replica"}),
    ] {
        assert_eq!(read(useless.clone()), None, "{useless}");
    }
}

#[test]
fn an_ill_typed_field_has_the_effect_of_a_missing_one() {
    let complete = json!({
        "role": "replica", "timeline": 3, "replication_state": "streaming", "watchdog_failed": true,
        "xlog": {"location": 5, "received_location": 12, "replayed_location": 10},
        "tags": {"failover_priority": 4},
        "pgherd": {
            "upstream": {"host": "a", "port": 5432}, "recovery_parameters_outdated": true,
            "candidacy": "barred", "safe_slots": ["s"], "looked_ms_ago": 9, "promised_ms": 8,
        },
    });
    for parent in ["", "/xlog", "/pgherd", "/pgherd/upstream"] {
        let keys = complete
            .pointer(parent)
            .unwrap()
            .as_object()
            .unwrap()
            .keys();
        for key in keys.filter(|key| *key != "xlog") {
            let (mut missing, mut ill_typed) = (complete.clone(), complete.clone());
            let fields = missing.pointer_mut(parent).unwrap().as_object_mut();
            fields.unwrap().remove(key);
            ill_typed.pointer_mut(parent).unwrap()[key] = json!(-1.5);
            assert_eq!(
                read(ill_typed).unwrap(),
                read(missing).unwrap(),
                "{parent}/{key}"
            );
        }
    }
}

#[test]
fn ill_typed_wal_positions_are_unknown() {
    for xlog in [json!(null), json!([5]), json!({"location": "5"})] {
        let status = read(json!({"xlog": xlog, "wal": {"location": 7}})).unwrap();
        assert_eq!((status.is_primary, status.position), (false, Lsn(0)));
    }
}

#[test]
fn an_ill_typed_element_is_ignored_unless_it_could_hide_data_loss() {
    let own = StatusExtension::from(&json!({"safe_slots": [1, "a"], "local_commits": [1]}));
    assert_eq!(own.safe_slots.unwrap(), ["a"]);
    assert_eq!(own.local_commits, Field::Invalid);
}
