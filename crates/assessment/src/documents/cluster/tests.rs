//! The texts of `/cluster` and `/history`.

use super::*;
use pgherd_testkit::status::{NOW, cluster, measure_lag, replica};
use pgherd_types::{
    FailoverKey, HistoryRow, Lsn, MemberDoc, RestartRequest, Role, ScheduledRestart, SyncKey,
    SyncMode, SyncSeen, Timeline, WallTime,
};
use serde_json::{Value, json};
use std::sync::Arc;

fn document(status: &NodeStatus, now: Instant) -> Option<Value> {
    super::document(status, now).map(|document| json!(document))
}

fn member_json(member: &MemberView, read_at: WallTime) -> Value {
    json!(entry(member, read_at))
}

#[test]
fn the_document_lists_members_by_name() {
    assert_eq!(
        document(&replica(), NOW).unwrap().to_string(),
        concat!(
            r#"{"members":[{"name":"pg1","role":"leader","state":"running","api_url":"http://10.0.0.1:8008/patroni","#,
            r#""host":"10.0.0.1","port":5432,"timeline":2},"#,
            r#"{"name":"pg2","role":"replica","state":"streaming","api_url":"http://10.0.0.2:8008/patroni","#,
            r#""host":"10.0.0.2","port":5432,"timeline":2,"tags":{"clonefrom":true,"zone":"b","weight":1.5},"#,
            r#""receive_lag":50,"receive_lsn":"0/1000032","replay_lag":100,"replay_lsn":"0/1000000","#,
            r#""lag":50,"lsn":"0/1000032"}],"scope":"demo","pgherd":{"age_ms":250}}"#,
        )
    );
    assert_eq!(document(&NodeStatus::default(), NOW), None);
}

#[test]
fn a_standby_that_receives_and_cannot_replay_is_behind() {
    let mut cluster = cluster();
    let lag = |cluster: &Cluster| {
        member_json(&members(cluster, SyncMode::Off)[1], WallTime(0))["lag"].clone()
    };
    assert_eq!(lag(&cluster), 50);
    cluster
        .members
        .get_mut(&"pg2".into())
        .unwrap()
        .doc
        .replay_held_up = true;
    assert_eq!(lag(&cluster), 100);
}

#[test]
fn only_a_standby_leader_shows_a_replication_state() {
    let state = |role| {
        let mut cluster = cluster();
        let leader = &mut cluster.members.get_mut(&"pg1".into()).unwrap().doc;
        (leader.role, leader.replication_state) = (Some(role), Some("streaming".into()));
        members(&cluster, SyncMode::Off)[0].state.to_owned()
    };
    assert_eq!(state(Role::StandbyLeader), "streaming");
    assert_eq!(state(Role::Primary), "running");
}

#[test]
fn a_member_with_an_empty_document_is_shown_as_unknown() {
    let mut cluster = cluster();
    cluster.leader = None;
    cluster.members.retain(|name, _| name.as_str() == "pg1");
    cluster
        .members
        .values_mut()
        .for_each(|member| member.doc = MemberDoc::default());
    assert_eq!(
        member_json(&members(&cluster, SyncMode::Off)[0], WallTime(0)).to_string(),
        concat!(
            r#"{"name":"pg1","role":"replica","state":"","api_url":null,"receive_lag":"unknown","receive_lsn":"unknown","#,
            r#""replay_lag":"unknown","replay_lsn":"unknown","lag":"unknown","lsn":"unknown"}"#
        )
    );
}

#[test]
fn synchronous_standbys_and_awaited_members_are_shown() {
    let mut status = replica();
    let key = SyncKey {
        leader: Some("gone".into()),
        standbys: ["PG2".into(), "far".into()].into(),
        ..SyncKey::default()
    };
    let mut cluster = Cluster {
        sync: SyncSeen::Valid(key),
        ..cluster()
    };
    let mut shown = |cluster: &Cluster, mode| {
        status.settings.sync.mode = mode;
        status.cluster = Some((Arc::new(cluster.clone()), NOW));
        document(&status, NOW).unwrap()
    };
    for (mode, role) in [
        (SyncMode::On, "sync_standby"),
        (SyncMode::Quorum, "quorum_standby"),
        (SyncMode::Off, "replica"),
    ] {
        let doc = shown(&cluster, mode);
        assert_eq!(
            (&doc["members"][0]["role"], &doc["members"][1]["role"]),
            (&json!("leader"), &json!(role))
        );
        assert_eq!(doc["pgherd"], json!({"age_ms": 0}));
    }
    cluster.leader = None;
    assert_eq!(
        shown(&cluster, SyncMode::On)["pgherd"],
        json!({"age_ms": 0}),
        "pg2 is eligible"
    );
    cluster.members.remove(&"pg2".into());
    assert_eq!(
        shown(&cluster, SyncMode::On)["pgherd"],
        json!({"age_ms": 0, "waiting_for": ["PG2", "far", "gone"]})
    );
}

#[test]
fn scheduled_actions_are_shown() {
    let mut status = replica();
    let mut cluster = cluster();
    let at = "2030-01-01T00:00:00+00:00";
    let schedule = |text: &str| {
        Some(Schedule::At {
            at: WallTime(1),
            text: text.to_owned(),
        })
    };
    let key = FailoverKey {
        leader: Some("pg1".into()),
        schedule: schedule(at),
        ..FailoverKey::default()
    };
    cluster.failover = Some(key.clone());
    cluster
        .members
        .get_mut(&"pg2".into())
        .unwrap()
        .doc
        .scheduled_restart = Some(ScheduledRestart {
        at: WallTime(1),
        text: at.to_owned(),
        request: RestartRequest::default(),
        shown: vec![("role".to_owned(), r#""replica""#.to_owned())],
        postmaster_start_time: "2026-11-21 21:00:00+00".to_owned(),
    });
    let mut shown = |cluster: &Cluster| {
        status.cluster = Some((Arc::new(cluster.clone()), NOW));
        document(&status, NOW).unwrap()
    };
    let doc = shown(&cluster);
    assert_eq!(
        doc["scheduled_switchover"],
        json!({"at": at, "from": "pg1"})
    );
    let restart = json!({"schedule": at, "role": "replica", "postmaster_start_time": "2026-11-21 21:00:00+00"});
    assert_eq!(
        (
            &doc["members"][1]["scheduled_restart"],
            doc["members"][0].get("scheduled_restart")
        ),
        (&restart, None)
    );
    cluster.failover = Some(FailoverKey {
        leader: None,
        candidate: Some("pg2".into()),
        ..key.clone()
    });
    assert_eq!(
        shown(&cluster)["scheduled_switchover"],
        json!({"at": at, "to": "pg2"})
    );
    for void in [
        FailoverKey {
            schedule: None,
            ..key.clone()
        },
        FailoverKey {
            leader: None,
            ..key
        },
    ] {
        cluster.failover = Some(void);
        assert!(shown(&cluster).get("scheduled_switchover").is_none());
    }
}

#[test]
fn parameters_pending_a_restart_are_shown_with_their_values() {
    let mut cluster = cluster();
    for member in cluster.members.values_mut() {
        let reason =
            |name: &str, old: &str, new: &str| (name.to_owned(), old.to_owned(), new.to_owned());
        member.doc.pending_restart = true;
        member.doc.pending_restart_reason = vec![reason("max_connections", "100", "80")];
    }
    let shown_text = member_json(&members(&cluster, SyncMode::Off)[0], WallTime(0)).to_string();
    let wanted = r#""timeline":2,"pending_restart":true,"pending_restart_reason":{"max_connections":{"old_value":"100","new_value":"80"}}"#;
    assert!(shown_text.contains(wanted), "{shown_text}");
}

#[test]
fn history_rows_have_three_to_five_items() {
    let row = |at: Option<&str>, new_leader: Option<&str>| HistoryRow {
        timeline: Timeline(1),
        switch_lsn: Lsn(25),
        reason: "no recovery target specified".into(),
        at: at.map(str::to_owned),
        new_leader: new_leader.map(str::to_owned),
    };
    let history_of = |rows| {
        json!(history(&Cluster {
            history: rows,
            ..Cluster::default()
        }))
        .to_string()
    };
    assert_eq!(history_of(None), "[]");
    assert_eq!(
        history_of(Some(vec![row(None, None)])),
        r#"[[1,25,"no recovery target specified"]]"#
    );
    assert_eq!(
        history_of(Some(vec![row(
            Some("2026-11-21T22:00:00+00:00"),
            Some("pg2")
        )])),
        r#"[[1,25,"no recovery target specified","2026-11-21T22:00:00+00:00","pg2"]]"#
    );
}

#[test]
fn the_lag_measured_by_the_leader_replaces_the_difference_of_published_positions() {
    let mut status = replica();
    measure_lag(&mut status, 7, 26_000);
    let member = &document(&status, NOW).unwrap()["members"][1];
    assert_eq!(
        json!([member["receive_lag"], member["replay_lag"], member["lag"]]),
        json!([7, 26_000, 7])
    );
    assert_eq!(member["pgherd"], json!({"lag_ms": 12}));
}
