//! Tests of the exact encoding of each key, and of decoding arbitrary values.

use super::*;
use crate::Layout;
use pgherd_types::{
    Cluster, FailoverKey, HistoryRow, Initialize, LeaseId, Lsn, MemberDoc, MemberPoolers, PauseId,
    PauseReport, PauseRequest, PauseResponse, RestartFilter, RestartRequest, Revision, Role,
    Schedule, ScheduledRestart, StatusKey, SystemId, Tags, Timeline, WallTime,
};

fn kv(name: &str, value: impl AsRef<[u8]>) -> KeyValue {
    let key = format!("/service/main/{name}").into_bytes();
    KeyValue {
        key,
        value: value.as_ref().to_vec(),
        create_revision: 3,
        mod_revision: 7,
        lease: None,
    }
}

fn read(keys: &[KeyValue]) -> (Cluster, Vec<Complaint>) {
    cluster(&Layout::new("service", "main", "a".into()), 9, keys)
}

fn clean(name: &str, value: &str) -> Cluster {
    let (cluster, complaints) = read(&[kv(name, value)]);
    assert_eq!(complaints, [], "{name} = {value}");
    cluster
}

fn text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap()
}

fn full_member() -> MemberDoc {
    MemberDoc {
        history: None,
        replication_limits: None,
        reads_records: false,
        backup: None,
        consumer_slots: None,
        has_foreign_data: false,
        may_be_leader: false,
        yields_sync: false,
        bypassed_sources: Default::default(),
        ineligible: None,
        commits_wait: false,
        detects_rollback: false,
        unfenced_members: Default::default(),
        shutting_down: false,
        stall: None,
        supports_challenges: false,
        heartbeat: None,
        failsafe_hold: false,
        failsafe_ack: None,
        failsafe_releases: Default::default(),
        conn_url: Some("postgres://10.0.0.1:5432/postgres".into()),
        api_url: Some("http://10.0.0.1:8008/patroni".into()),
        proxy_url: Some("postgres://10.0.0.9:6432/postgres".into()),
        state: "running".into(),
        role: Some(Role::Replica),
        version: Some("4.1.4".into()),
        pgherd: Some("0.1.0".into()),
        tags: Tags {
            nofailover: true,
            shown: vec![
                ("nofailover".into(), "true".into()),
                ("zone".into(), r#""x y""#.into()),
            ],
            ..Tags::default()
        },
        xlog_location: Some(Lsn(67_109_040)),
        receive_lsn: Some(Lsn(67_109_040)),
        replay_lsn: Some(Lsn(67_109_000)),
        replication_state: Some("streaming".into()),
        timeline: Some(Timeline(3)),
        pending_restart: true,
        pending_restart_reason: vec![("max_connections".into(), "100".into(), "80".into())],
        scheduled_restart: Some(ScheduledRestart {
            at: WallTime(1_893_499_200_000),
            text: "2030-01-01T12:00:00+00:00".into(),
            request: RestartRequest {
                filter: RestartFilter {
                    pending_only: true,
                    ..RestartFilter::default()
                },
                timeout: None,
            },
            shown: vec![("restart_pending".into(), "true".into())],
            postmaster_start_time: "2026-01-01 00:00:00+00".into(),
        }),
        pause: true,
        checkpoint_pending: true,
        trouble: Some("rewind failed".into()),
        sync_names: Some("pg2".into()),
        slot: Some("pg1".into()),
        certificates: vec!["0a1b".into(), "ff00".into()],
        early_failover: true,
        replay_held_up: true,
        dcs_rollback: None,
        stray_timeline: None,
        poolers: Some(MemberPoolers {
            count: 2,
            pause: Some(PauseRequest { number: 7, beat: 1 }),
            response: Some(PauseResponse {
                pause: PauseId {
                    by: "b".into(),
                    number: 6,
                },
                report: PauseReport {
                    complete: true,
                    failed: vec!["p:6432".into()],
                    busy: vec![],
                },
            }),
            problems: vec!["no file".into()],
        }),
        virtual_ips: vec!["10.0.0.10".parse().unwrap(), "fd00::10".parse().unwrap()],
        conditions: Vec::new(),
        shared_settings: Default::default(),
        etcd_ms: Some(8),
        progress: None,
        streamed_wal: None,
        checkpoint: None,
        standbys: Default::default(),
        runs_operations: true,
        operation: Some(pgherd_types::MemberProgress {
            id: 4,
            stage: pgherd_types::Stage::Checked,
            errors: vec!["no space".into()],
            ..Default::default()
        }),
        site: None,
        host: None,
        delays_replay: false,
        awaits_leader_checkpoint: false,
        awaits_checkpointer: None,
    }
}

#[test]
fn a_member_document_round_trips() {
    let expected = concat!(
        r#"{"conn_url":"postgres://10.0.0.1:5432/postgres","api_url":"http://10.0.0.1:8008/patroni","#,
        r#""state":"running","role":"replica","version":"4.1.4","proxy_url":"postgres://10.0.0.9:6432/postgres","#,
        r#""checkpoint_after_promote":false,"tags":{"nofailover":true,"zone":"x y"},"#,
        r#""pending_restart":true,"pending_restart_reason":{"max_connections":{"old_value":"100","new_value":"80"}},"#,
        r#""xlog_location":67109040,"receive_lsn":67109040,"replay_lsn":67109000,"#,
        r#""replication_state":"streaming","timeline":3,"scheduled_restart":{"schedule":"2030-01-01T12:00:00+00:00","#,
        r#""restart_pending":true,"postmaster_start_time":"2026-01-01 00:00:00+00"},"pause":true,"pgherd":"0.1.0","pgherd_reason":"rewind failed","pgherd_sync_names":"pg2","pgherd_slot":"pg1","pgherd_certificates":["0a1b","ff00"],"pgherd_virtual_ips":["10.0.0.10","fd00::10"],"pgherd_early_failover":true,"pgherd_replay_held_up":true,"pgherd_etcd_ms":8,"#,
        r#""pgherd_poolers":{"count":2,"pause":{"number":7,"beat":1},"answer":{"by":"b","number":6,"complete":true,"failed":["p:6432"]},"problems":["no file"]},"#,
        r#""pgherd_runs_operations":true,"pgherd_operation":{"id":4,"step":0,"stage":"checked","errors":["no space"],"notes":[]}}"#
    );
    assert_eq!(text(encode_member(&full_member())), expected);
    assert_eq!(
        clean("members/a", expected).members[&"a".into()].doc,
        full_member()
    );
}

#[test]
fn absent_member_fields_are_omitted() {
    let doc = MemberDoc {
        state: "stopped".into(),
        receive_lsn: Some(Lsn(0)),
        ..MemberDoc::default()
    };
    assert_eq!(text(encode_member(&doc)), r#"{"state":"stopped"}"#);
}

#[test]
fn patroni_and_legacy_member_keys_are_decoded() {
    let patroni = r#"{"conn_url": "postgres://b:5432/postgres", "state": "running", "role": "master", "xlog_location": 5,
        "tags": {"nofailover": "true", "clonefrom": false, "failover_priority": "3", "replicatefrom": "c"},
        "timeline": 2, "proxy_url": "postgres://p", "checkpoint_after_promote": false, "unknown": [null]}"#;
    let doc = clean("members/b", patroni).members[&"b".into()].doc.clone();
    assert_eq!(
        (doc.role, doc.timeline, doc.pgherd),
        (Some(Role::Primary), Some(Timeline(2)), None)
    );
    assert!(doc.tags.nofailover && !doc.tags.clonefrom);
    assert_eq!(
        (
            doc.tags.failover_priority,
            doc.tags.replicatefrom.as_deref()
        ),
        (Some(3), Some("c"))
    );
    let old = clean(
        "members/b",
        "postgres://b:5432/postgres?application_name=http://b:8008/patroni",
    );
    let doc = &old.members[&"b".into()].doc;
    assert_eq!(doc.conn_url.as_deref(), Some("postgres://b:5432/postgres"));
    assert_eq!(doc.api_url.as_deref(), Some("http://b:8008/patroni"));
}

#[test]
fn only_direct_children_are_members() {
    let (cluster, complaints) = read(&[
        kv("members/a/b", "x"),
        kv("members/", "x"),
        kv("other", "x"),
        kv("", "x"),
    ]);
    assert!(cluster.members.is_empty() && complaints.is_empty());
}

#[test]
fn an_invalid_field_does_not_affect_other_fields() {
    let value = r#"{"state":"running","role":"boss","xlog_location":-5,"timeline":"x","tags":[],"api_url":7}"#;
    let (cluster, complaints) = read(&[kv("members/a", value)]);
    let doc = &cluster.members[&"a".into()].doc;
    assert_eq!(
        (doc.state.as_str(), doc.role, doc.xlog_location),
        ("running", None, None)
    );
    assert_eq!(complaints.len(), 1);
    for field in ["role", "xlog_location", "timeline", "tags", "api_url"] {
        assert!(
            complaints[0].what.to_string().contains(field),
            "{complaints:?}"
        );
    }
}

#[test]
fn status_describes_the_leaders_wal_and_ignores_unknown_forms() {
    let status = StatusKey {
        optime: Lsn(16_777_256),
        published_by: Some(("a".into(), Timeline(3))),
        padding: Some(pgherd_types::WalPadding {
            start: Lsn(8192),
            end: Lsn(16_777_216),
        }),
        early_failovers: vec![Timeline(1), Timeline(2)],
        abandoned_timelines: vec![Timeline(4)],
        ..StatusKey::default()
    };
    let expected = r#"{"optime":16777256,"pgherd_published_by":["a",3],"pgherd_padding":[8192,16777216],"pgherd_early_failovers":[1,2],"pgherd_abandoned_timelines":[4]}"#;
    assert_eq!(text(encode_status(&status)), expected);
    assert_eq!(clean("status", expected).status, status);
    let unknown = r#"{"pgherd_published_by":"a","pgherd_padding":[1],"pgherd_early_failovers":{}}"#;
    assert_eq!(clean("status", unknown).status, StatusKey::default());
}

#[test]
fn status_round_trips() {
    let full = StatusKey {
        optime: Lsn(67_109_040),
        slots: [("a".to_owned(), Lsn(5)), ("b".to_owned(), Lsn(6))].into(),
        retain_slots: vec!["b".into(), "a".into()],
        system: Some(SystemId(7_300_000_000_000_000_001)),
        ended_on: Some(Timeline(3)),
        ..StatusKey::default()
    };
    let expected = r#"{"optime":67109040,"slots":{"a":5,"b":6},"retain_slots":["a","b"],"pgherd_system_id":"7300000000000000001","pgherd_ended_on":3}"#;
    assert_eq!(text(encode_status(&full)), expected);
    let read = clean("status", expected).status;
    assert_eq!(
        (&read.slots, read.system, read.ended_on),
        (&full.slots, full.system, full.ended_on)
    );
    assert_eq!(
        text(encode_status(&StatusKey {
            optime: Lsn(5),
            ..StatusKey::default()
        })),
        r#"{"optime":5}"#
    );
    assert_eq!(clean("status", "67109040").status.optime, Lsn(67_109_040));
    let wrapped = r#"{"optime":"7","slots":"{\"a\": 5}","retain_slots":"[\"x\"]"}"#;
    let status = clean("status", wrapped).status;
    assert_eq!(
        (status.optime, status.slots["a"], status.retain_slots),
        (Lsn(7), Lsn(5), vec!["x".to_owned()])
    );
    assert_eq!(
        clean("status", r#"{"optime":7,"slots":null}"#)
            .status
            .optime,
        Lsn(7)
    );
}

#[test]
fn revisions_show_whether_the_leader_wrote_the_status() {
    let status = |mod_revision| KeyValue {
        mod_revision,
        ..kv("status", r#"{"optime":5}"#)
    };
    let leader = KeyValue {
        create_revision: 7,
        mod_revision: 9,
        ..kv("leader", "a")
    };
    // An early failover modifies the key that the previous leader created.
    for (written, expected) in [(8, false), (10, true)] {
        assert_eq!(
            read(&[leader.clone(), status(written)]).0.status_is_leaders,
            expected,
            "{written}"
        );
    }
    assert!(
        !read(&[status(10)]).0.status_is_leaders,
        "the cluster has no leader"
    );
}

#[test]
fn status_takes_precedence_over_the_legacy_optime_key() {
    assert_eq!(clean("optime/leader", "67").status.optime, Lsn(67));
    let (cluster, _) = read(&[kv("optime/leader", "67"), kv("status", r#"{"optime":99}"#)]);
    assert_eq!(cluster.status.optime, Lsn(99));
}

#[test]
fn history_round_trips() {
    let rows = vec![
        HistoryRow {
            timeline: Timeline(1),
            switch_lsn: Lsn(67_109_040),
            reason: "no recovery target specified".into(),
            at: Some("2026-01-02T03:04:05.678901+00:00".into()),
            new_leader: Some("a".into()),
        },
        HistoryRow {
            timeline: Timeline(2),
            switch_lsn: Lsn(7),
            reason: "x".into(),
            at: None,
            new_leader: None,
        },
    ];
    let expected = concat!(
        r#"[[1,67109040,"no recovery target specified","2026-01-02T03:04:05.678901+00:00","a"],"#,
        r#"[2,7,"x"]]"#
    );
    assert_eq!(text(encode_history(&rows)), expected);
    assert_eq!(clean("history", expected).history, Some(rows));
    assert_eq!(clean("history", "[]").history, Some(Vec::new()));
    assert_eq!(text(encode_history(&[])), "[]");
}

#[test]
fn scalar_keys_are_decoded() {
    assert_eq!(
        clean("initialize", "").initialize,
        Some(Initialize::InProgress { lease: None })
    );
    let id = Some(Initialize::Done(SystemId(7_123_456_789_012_345_678)));
    assert_eq!(clean("initialize", "7123456789012345678").initialize, id);
    assert_eq!(
        clean("timeline", "12").timeline_reserved,
        Some(Timeline(12))
    );
    let config = clean("config", r#"{ "ttl": 30 }"#).config.unwrap();
    assert_eq!(
        (config.text.as_str(), config.valid, config.mod_revision),
        (r#"{ "ttl": 30 }"#, true, Revision::new(7))
    );
    let leader = KeyValue {
        lease: Some(LeaseId::new(5)),
        ..kv("leader", "a")
    };
    assert_eq!(
        read(&[leader]).0.leader.unwrap().lease,
        Some(LeaseId::new(5))
    );
}

#[test]
fn invalid_values_are_tolerated_and_reported() {
    let deep = "[".repeat(100_000);
    let deep_object = format!("{}1{}", r#"{"a":"#.repeat(5_000), "}".repeat(5_000));
    let large = format!("\"{}\"", "x".repeat(1 << 20));
    let values: Vec<Vec<u8>> = [
        "nonsense",
        "{",
        "[1,",
        "null",
        "true",
        "\"text\"",
        "[[]]",
        "[1]",
        "[[0,1,\"x\"]]",
        "[[99999999999,1,\"x\"]]",
        "1e999",
        "-1",
        "0",
        "99999999999999999999999999",
        "{\"optime\":1e999}",
        "\u{0}",
        " ",
        &deep,
        &deep_object,
        &large,
    ]
    .iter()
    .map(|s| s.as_bytes().to_vec())
    .chain([vec![0xff, 0xfe], vec![b'"', 0xff, b'"'], vec![0; 1 << 20]])
    .collect();
    for value in &values {
        let shown = String::from_utf8_lossy(&value[..value.len().min(40)]).into_owned();
        let complained_about = |name: &str| {
            let (cluster, complaints) = read(&[kv(name, value)]);
            assert!(
                complaints
                    .iter()
                    .all(|c| c.what.to_string().len() < 1000 && c.mod_revision == Revision::new(7)),
                "{name}: {complaints:?}"
            );
            (cluster, complaints.len())
        };
        let (cluster, complaints) = complained_about("members/x");
        assert_eq!(
            (&cluster.members[&"x".into()].doc, complaints),
            (&MemberDoc::default(), 1),
            "{shown}"
        );
        let (cluster, complaints) = complained_about("config");
        let config = cluster.config.unwrap();
        // This crate accepts any JSON object as a configuration.
        assert_eq!(complaints, usize::from(!config.valid), "{shown}");
        let (cluster, complaints) = complained_about("history");
        assert_eq!((cluster.history, complaints), (None, 1), "{shown}");
        let (cluster, complaints) = complained_about("initialize");
        assert_eq!(
            (cluster.initialize, complaints),
            (Some(Initialize::Garbage), 1),
            "{shown}"
        );
        let (cluster, complaints) = complained_about("timeline");
        assert_eq!(
            (cluster.timeline_reserved, complaints),
            (None, 1),
            "{shown}"
        );
        let (cluster, complaints) = complained_about("status");
        assert!(cluster.status == StatusKey::default(), "{shown}");
        assert!(complaints == 1 || value == b"0", "{shown}");
        let (cluster, _) = complained_about("leader");
        assert!(
            cluster.leader.is_some(),
            "the lock is held regardless of its value: {shown}"
        );
    }
}

#[test]
fn damaged_documents_never_panic() {
    let originals = [
        ("members/a", encode_member(&full_member())),
        (
            "status",
            br#"{"optime":67109040,"slots":{"a":5,"b":6},"retain_slots":["a","b"]}"#.to_vec(),
        ),
        (
            "history",
            br#"[[1,67109040,"no recovery target specified","2026-01-02T03:04:05+00:00","a"]]"#
                .to_vec(),
        ),
    ];
    for (name, original) in &originals {
        for position in 0..original.len() {
            for byte in [0, b'"', b'{', b'[', b'-', b'9', b'\\', 0xff] {
                let mut damaged = original.clone();
                damaged[position] = byte;
                read(&[kv(name, &damaged)]);
                read(&[kv(name, &original[..position])]);
            }
        }
    }
}

#[test]
fn a_request_for_a_switchover_in_every_form() {
    let of = |value: &str| {
        let (cluster, complaints) = read(&[kv("failover", value)]);
        (cluster.failover.unwrap(), complaints.len())
    };
    let request = |leader: &str, candidate: &str| FailoverKey {
        mod_revision: Revision::new(7),
        leader: Some(leader).filter(|l| !l.is_empty()).map(Into::into),
        candidate: Some(candidate).filter(|c| !c.is_empty()).map(Into::into),
        schedule: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    };
    for (value, wanted) in [
        (r#"{"leader":"a","member":"b"}"#, request("a", "b")),
        (r#"{"leader":"a","member":""}"#, request("a", "")),
        (
            r#"{"leader":null,"member":"b","scheduled_at":""}"#,
            request("", "b"),
        ),
        ("a:b", request("a", "b")),
        (":b", request("", "b")),
        ("{}", request("", "")),
    ] {
        assert_eq!(of(value), (wanted, 0), "{value}");
    }
    for garbage in ["", "[]", "7", "{", r#"{"leader":{}}"#, "\u{0}"] {
        let (key, complaints) = of(garbage);
        assert!(!key.asks() && complaints == 1, "{garbage:?}");
    }
    let at = |text: &str| {
        of(&format!(r#"{{"leader":"a","scheduled_at":"{text}"}}"#))
            .0
            .schedule
            .unwrap()
    };
    let noon = Schedule::At {
        at: WallTime(1_893_495_600_000),
        text: "2030-01-01T12:00:00+01:00".into(),
    };
    assert_eq!(at("2030-01-01T12:00:00+01:00"), noon);
    assert_eq!(
        at("2030-01-01T12:00:00"),
        Schedule::Garbage("2030-01-01T12:00:00".into()),
        "no zone"
    );
    assert_eq!(at("soon"), Schedule::Garbage("soon".into()));
    let written = FailoverKey {
        schedule: Some(noon),
        ..request("a", "b")
    };
    let expected = r#"{"leader":"a","member":"b","scheduled_at":"2030-01-01T12:00:00+01:00"}"#;
    assert_eq!(text(encode_failover(&written)), expected);
    assert_eq!(text(encode_failover(&FailoverKey::default())), "{}");
}

#[test]
fn the_failsafe_topology() {
    let members = clean(
        "failsafe",
        r#"{"b":"http://b:8008/patroni","a":"http://a:8008/patroni"}"#,
    )
    .failsafe
    .unwrap();
    let expected = r#"{"a":"http://a:8008/patroni","b":"http://b:8008/patroni"}"#;
    assert_eq!(text(encode_failsafe(&members)), expected);
    let (cluster, complaints) = read(&[kv("failsafe", "[]")]);
    assert!(cluster.failsafe.is_none() && complaints.len() == 1);
}

#[test]
fn the_size_of_a_member_key_is_bounded() {
    let long = |text: &str| text.repeat(3000);
    let reason = |n: usize| (format!("parameter_{n}"), long("a"), long("é\""));
    let tags = Tags {
        shown: vec![
            ("nofailover".into(), "true".into()),
            ("note".into(), long("b")),
        ],
        ..Tags::default()
    };
    let oversized = MemberDoc {
        tags,
        pending_restart_reason: (0..50).map(reason).collect(),
        trouble: Some(long("c ").into()),
        sync_names: Some(long("d")),
        ..full_member()
    };
    let value = text(encode_member(&oversized));
    assert!(value.len() < member::MEMBER_BYTES_MAX, "{}", value.len());
    let kept = [
        r#""conn_url":"postgres://10.0.0.1"#,
        r#""state":"running""#,
        r#""nofailover":true"#,
        r#""timeline":3"#,
    ];
    assert!(kept.iter().all(|kept| value.contains(kept)), "{value}");
    let nonsense = MemberDoc {
        conn_url: Some(long("abcd")),
        api_url: Some(long("efgh")),
        ..oversized
    };
    assert!(encode_member(&nonsense).len() < member::MEMBER_BYTES_MAX);
}

#[test]
fn the_lag_of_standbys_round_trips_and_an_unknown_form_is_ignored() {
    let read = |value: &str| {
        let mut members = clean("members/a", value).members;
        members.remove(&"a".into()).unwrap().doc
    };
    let value = r#"{"state":"running","pgherd_standbys":{"b":{"receive":{"bytes":0,"ms":0},"replay":{"bytes":5,"ms":6,"stalled_at":7}}}}"#;
    assert_eq!(read(value).standbys[&"b".into()].replay.bytes, 5);
    assert_eq!(text(encode_member(&read(value))), value);
    assert!(read(r#"{"pgherd_standbys":[1]}"#).standbys.is_empty());
}

#[test]
fn failsafe_releases_round_trip_and_an_unknown_form_is_ignored() {
    let read = |value: &str| {
        let mut members = clean("members/a", value).members;
        members.remove(&"a".into()).unwrap().doc
    };
    let value = r#"{"state":"running","pgherd_failsafe_ack":7,"pgherd_failsafe_releases":{"b":8}}"#;
    assert_eq!(read(value).failsafe_ack, Some(7));
    assert_eq!(read(value).failsafe_releases, [("b".into(), 8)].into());
    assert_eq!(text(encode_member(&read(value))), value);
    let unknown = read(r#"{"pgherd_failsafe_releases":["b"]}"#);
    assert!(unknown.failsafe_releases.is_empty());
}

#[test]
fn sites_are_read_and_written_under_patronis_names() {
    let request = |value| clean("failover", value).manual().cloned();
    let to_site = r#"{"leader":"a","site":"dc2"}"#;
    assert_eq!(
        encode_failover(&request(to_site).unwrap()),
        to_site.as_bytes()
    );
    assert!(request(r#"{"site":"dc2"}"#).is_some() && request(r#"{"site":7}"#).is_none());
    assert_eq!(
        request(r#"{"member":"b","site":"dc2"}"#).unwrap().site,
        None
    );
    let status = r#"{"optime":5,"current_site":"dc1"}"#;
    assert_eq!(
        encode_status(&clean("status", status).status),
        status.as_bytes()
    );
    let members = clean("members/a", r#"{"state":"running","site":"dc1"}"#);
    assert_eq!(members.members_in("dc1").count(), 1);
}

#[test]
fn a_recovery_by_an_earlier_release_is_read_from_the_history_and_then_recorded() {
    let status = |current: u32| {
        let layout = crate::Layout::new("service", "main", "a".into());
        let status = format!(r#"{{"pgherd_published_by":["a",{current}]}}"#);
        let keys =
            [("status", status.as_str()), ("history", r#"[[1,100,""]]"#)].map(|(name, value)| {
                KeyValue {
                    key: layout.key(name).into(),
                    value: value.into(),
                    ..KeyValue::default()
                }
            });
        cluster(&layout, 1, &keys).0.status
    };
    assert_eq!(status(33).origins, []);
    let recorded = text(encode_status(&status(34)));
    let origins = r#""pgherd_origins":[{"timeline":34,"cause":"store_recovery","parent":[1,100]}]"#;
    assert!(recorded.contains(origins), "{recorded}");
    assert_eq!(clean("status", &recorded).status, status(34));
}

#[test]
fn only_the_last_conditions_are_dropped_from_a_full_member_key() {
    let condition = |number: u8| pgherd_types::Condition {
        id: number.to_string(),
        severity: pgherd_types::Severity::Warning,
        since: None,
        cause: "x".repeat(1000),
        remedy: "y".to_owned(),
        impairs_primary: false,
        cluster_wide: false,
    };
    let doc = MemberDoc {
        sync_names: Some("s".repeat(6000)),
        conditions: (0..9).map(condition).collect(),
        ..MemberDoc::default()
    };
    let written: serde_json::Value = serde_json::from_slice(&encode_member(&doc)).unwrap();
    assert_eq!(
        written["pgherd_sync_names"].as_str(),
        doc.sync_names.as_deref()
    );
    assert_eq!(
        written["pgherd_conditions"],
        serde_json::json!(doc.conditions[..3])
    );
}

#[test]
fn a_member_with_its_own_history_hides_its_timeline_from_older_agents() {
    let doc = MemberDoc {
        history: Some(vec![HistoryRow::of_switch(Timeline(2), Lsn(100))]),
        ..full_member()
    };
    let value = text(encode_member(&doc));
    assert!(
        value.contains(r#""pgherd_history":[3,[[2,100]]]"#),
        "{value}"
    );
    assert!(!value.contains(r#""timeline""#), "{value}");
    assert_eq!(clean("members/a", &value).doc_of(&"a".into()), Some(&doc));
}
