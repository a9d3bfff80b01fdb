//! Tests of the status document.

use super::*;
use pgherd_testkit::status::*;
use pgherd_types::*;
use serde_json::{Value, json};
use std::time::Duration;

fn document(status: &NodeStatus, now: Instant) -> Value {
    serde_json::from_str(&text(&Arc::new(status.clone()), now)).unwrap()
}

#[test]
fn a_primarys_document() {
    assert_eq!(
        document(&primary(), NOW).to_string(),
        concat!(
            r#"{"state":"running","postmaster_start_time":"2026-11-21 21:00:00.123456+00:00","role":"primary","#,
            r#""server_version":150018,"xlog":{"location":16777316},"timeline":2,"#,
            r#""replication":[{"usename":"repl","application_name":"pg2","client_addr":"10.0.0.2","state":"streaming","#,
            r#""sync_state":"async","sync_priority":0}],"dcs_last_seen":1700000000,"#,
            r#""database_system_identifier":"7300000000000000001","patroni":{"version":"4.1.4","scope":"demo","name":"pg1"},"#,
            r#""pgherd":{"version":"0.1.0","reason":{"id":"FollowLeader","text":"no action. I am (pg2), a secondary"},"#,
            r#""conditions":[],"looked_ms_ago":500,"leader_for_ms":10000}}"#,
        )
        .replace("0.1.0", PRODUCT_VERSION)
    );
}

#[test]
fn a_replicas_document() {
    let mut status = replica();
    server_of(&mut status).pending_restart = true;
    server_of(&mut status).pending_restart_reason = vec![(
        "shared_buffers".to_owned(),
        "128MB".to_owned(),
        "64MB".to_owned(),
    )];
    let doc = document(&status, NOW);
    assert_eq!(
        doc["xlog"].to_string(),
        r#"{"received_location":16777266,"replayed_location":16777216,"replayed_timestamp":"2026-11-21 22:00:00.500000+00:00","paused":false}"#
    );
    assert_eq!(doc["role"], "replica");
    assert_eq!(doc["replication_state"], "streaming");
    assert_eq!(
        doc["tags"].to_string(),
        r#"{"clonefrom":true,"zone":"b","weight":1.5}"#
    );
    assert_eq!(doc["pending_restart"], true);
    assert_eq!(
        doc["pending_restart_reason"].to_string(),
        r#"{"shared_buffers":{"old_value":"128MB","new_value":"64MB"}}"#
    );
    assert!(
        doc.get("cluster_unlocked").is_none()
            && doc.get("pause").is_none()
            && doc.get("replication").is_none()
    );
    server_of(&mut status).received = Lsn(0);
    let xlog = &document(&status, NOW)["xlog"];
    assert_eq!(
        (&xlog["received_location"], &xlog["replayed_location"]),
        (&json!(0), &json!(0)),
        "not known yet"
    );
}

#[test]
fn a_leader_reports_why_it_rejected_a_switchover() {
    let cause =
        "no healthy members found: Member pg2 has no safe copy of logical slots: for_events";
    let refused_request = Some(RefusedRequest {
        mod_revision: Revision::new(101),
        cause: cause.into(),
    });
    let doc = document(
        &NodeStatus {
            refused_request,
            ..primary()
        },
        NOW,
    );
    assert_eq!(
        doc["pgherd"]["refused_request"],
        json!({"revision": 101, "why": cause})
    );
}

#[test]
fn the_sync_standby_field_follows_the_wal_positions() {
    let mut status = replica();
    let with = |status: &mut NodeStatus, mode, listed: &str| {
        let key = SyncKey {
            leader: Some("pg1".into()),
            standbys: [listed.into()].into(),
            ..SyncKey::default()
        };
        status.cluster = Some((
            Arc::new(Cluster {
                sync: SyncSeen::Valid(key),
                ..cluster()
            }),
            NOW,
        ));
        status.settings.sync.mode = mode;
    };
    for (mode, listed, word) in [
        (SyncMode::On, "PG2", Some("sync_standby")),
        (SyncMode::Quorum, "pg2", Some("quorum_standby")),
        (SyncMode::On, "pg3", None),
        (SyncMode::Off, "pg2", None),
    ] {
        with(&mut status, mode, listed);
        let text = document(&status, NOW).to_string();
        let expected = word.map_or("\"paused\":false},\"timeline\":2".to_owned(), |word| {
            format!("\"paused\":false}},\"{word}\":true,\"timeline\":2")
        });
        assert!(text.contains(&expected), "{mode:?} {listed}: {text}");
    }
    let mut leader = primary();
    with(&mut leader, SyncMode::On, "pg1");
    assert_eq!(
        document(&leader, NOW).get("sync_standby"),
        None,
        "a primary is no standby"
    );
    with(&mut status, SyncMode::On, "pg2");
    status.dcs_lost_since = Some(NOW);
    assert_eq!(
        document(&status, NOW).get("sync_standby"),
        None,
        "unknown without the DCS"
    );
}

#[test]
fn the_cached_text_is_not_reused_for_another_status_or_time() {
    let (led, followed) = (Arc::new(primary()), Arc::new(replica()));
    let later = NOW + Duration::from_secs(3600);
    let asked = [
        (&led, NOW),
        (&led, NOW + Duration::from_secs(1)),
        (&followed, NOW),
        (&led, later),
        (&led, NOW),
        (&followed, later),
    ];
    for (status, now) in asked {
        assert_eq!(
            text(status, now),
            text(&Arc::new(NodeStatus::clone(status)), now)
        );
    }
    let lead = |now| document(&led, now)["pgherd"]["leader_for_ms"].clone();
    assert_eq!(
        (lead(NOW), lead(NOW + Duration::from_secs(1))),
        (json!(10_000), json!(9_000))
    );
    assert_eq!(
        lead(NOW + Duration::from_secs(10)),
        Value::Null,
        "the claim expires automatically"
    );
}

#[test]
fn a_stale_observation_is_not_reported() {
    let doc = document(&primary(), NOW + Duration::from_secs(3600));
    assert_eq!(doc["state"], "unknown");
    assert_eq!(doc["role"], "primary");
    for key in [
        "xlog",
        "timeline",
        "server_version",
        "postmaster_start_time",
    ] {
        assert!(doc.get(key).is_none(), "{key}");
    }
    assert!(doc["pgherd"].get("leader_for_ms").is_none());
    let stopped = NodeStatus {
        phase: ServerPhase::Stopped,
        role: Role::Demoted,
        postgres: None,
        ..replica()
    };
    let doc = document(&stopped, NOW);
    assert_eq!(
        (&doc["state"], &doc["role"]),
        (&json!("stopped"), &json!("demoted"))
    );
}

#[test]
fn an_unlocked_or_unreadable_cluster_is_reported() {
    let mut unlocked = replica();
    unlocked.settings.pause = true;
    let leaderless = Cluster {
        leader: None,
        ..cluster()
    };
    unlocked.cluster = Some((Arc::new(leaderless), NOW));
    let doc = document(&unlocked, NOW);
    assert_eq!(
        (&doc["cluster_unlocked"], &doc["pause"]),
        (&json!(true), &json!(true))
    );
    let lost = NodeStatus {
        dcs_lost_since: Some(NOW.minus(Duration::from_secs(2))),
        ..replica()
    };
    let doc = document(&lost, NOW);
    assert_eq!(
        (&doc["cluster_unlocked"], &doc["pgherd"]["dcs_lost_ms"]),
        (&json!(true), &json!(2000))
    );
    assert_eq!(document(&NodeStatus::default(), NOW)["dcs_last_seen"], 0);
}

#[test]
fn scheduled_restart_failsafe_and_watchdog_are_reported() {
    let quiet = document(&replica(), NOW);
    for key in [
        "scheduled_restart",
        "failsafe_mode_is_active",
        "watchdog_failed",
    ] {
        assert!(quiet.get(key).is_none(), "{key}");
    }
    let restart = ScheduledRestart {
        at: WallTime(1_893_456_000_000),
        text: "2030-01-01T00:00:00+00:00".into(),
        request: RestartRequest::default(),
        shown: vec![
            ("restart_pending".into(), "true".into()),
            ("timeout".into(), "\"5min\"".into()),
        ],
        postmaster_start_time: "2026-11-21 21:00:00+00".into(),
    };
    let status = NodeStatus {
        scheduled_restart: Some(restart),
        failsafe_active: true,
        watchdog_failed: true,
        ..replica()
    };
    let doc = document(&status, NOW);
    let expected =
        r#"{"schedule":"2030-01-01T00:00:00+00:00","restart_pending":true,"timeout":"5min"}"#;
    assert_eq!(doc["scheduled_restart"].to_string(), expected);
    assert_eq!(
        (&doc["failsafe_mode_is_active"], &doc["watchdog_failed"]),
        (&json!(true), &json!(true))
    );
}
