use super::{Inspection, Observations};
use pgherd_api::probe::Probe;
use pgherd_api::summary::{Answer, Level, Summary};
use pgherd_testkit::status::{NOW, cluster};
use pgherd_types::{
    Decoding, LocalCommits, Lsn, Now, PermanentSlot, SeenSlot, Settings, SlotKind, SlotMatcher,
    StoreDescription, SyncKey, SyncMode, SyncSeen, WallTime,
};
use serde_json::{Value, json};
use std::sync::Arc;

const POSITION: u64 = 0x100_0064;

/// The primary pg1 and the asynchronous replica pg2.
fn healthy() -> Observations {
    let mut read = Observations {
        observer: "laptop".into(),
        scope: "demo".into(),
        store: StoreDescription::new("etcd", String::new()),
        cluster: cluster(),
        settings: Settings::default(),
        survey: Default::default(),
        inspections: ["pg1", "pg2"]
            .map(|name| (name.into(), Inspection::default()))
            .into(),
        now: Now {
            mono: NOW,
            wall: WallTime(0),
        },
    };
    respond(&mut read, "pg1", primary_at(POSITION));
    respond(&mut read, "pg2", replica_at(POSITION));
    read
}

fn synchronous() -> Observations {
    let mut read = healthy();
    read.settings.sync.mode = SyncMode::On;
    read.cluster.sync = SyncSeen::Valid(SyncKey {
        leader: Some("pg1".into()),
        standbys: ["pg2".into()].into(),
        ..SyncKey::default()
    });
    read
}

fn primary_at(position: u64) -> Value {
    json!({"state": "running", "role": "primary", "server_version": 170_005, "xlog": {"location": position}})
}

fn replica_at(position: u64) -> Value {
    json!({"state": "running", "role": "replica", "server_version": 170_005, "replication_state": "streaming",
        "xlog": {"received_location": position, "replayed_location": position}})
}

fn respond(read: &mut Observations, name: &str, document: Value) {
    let probe = Probe::Responded(Arc::new((&document).into()));
    read.survey.insert(name.into(), probe);
}

fn inspection<'a>(read: &'a mut Observations, name: &str) -> &'a mut Inspection {
    read.inspections.get_mut(&name.into()).unwrap()
}

fn problems(summary: &Summary) -> Vec<(&str, &str)> {
    let problems = summary.problems.iter();
    problems
        .map(|it| (it.id.as_str(), it.member.as_deref().unwrap_or_default()))
        .collect()
}

#[test]
fn a_healthy_cluster_fails_over_when_the_lock_has_expired() {
    for (read, data_loss) in [(healthy(), Answer::Yes), (synchronous(), Answer::No)] {
        let summary = read.summary();
        assert_eq!(summary.level, Level::Ok, "{summary:?}");
        assert_eq!(summary.failover.answer, Answer::Yes);
        assert_eq!(summary.failover_time.unwrap().seconds, 32);
        assert_eq!(summary.data_loss.answer, data_loss);
    }
}

#[test]
fn outdated_member_keys_of_a_busy_cluster_are_not_lag() {
    let mut read = healthy();
    read.cluster.status.optime = Lsn(1 << 30);
    respond(&mut read, "pg1", primary_at(2 << 30));
    respond(&mut read, "pg2", replica_at(2 << 30));
    assert_eq!(read.summary().level, Level::Ok);

    respond(&mut read, "pg2", replica_at(1 << 30));
    let summary = read.summary();
    assert_eq!(problems(&summary), [("lagging", "pg2")]);
    assert_eq!(summary.failover.answer, Answer::Yes);
}

#[test]
fn a_replica_that_has_responded_earlier_remains_a_candidate() {
    let mut read = healthy();
    let mut third = read.cluster.members[&"pg2".into()].clone();
    third.name = "pg3".into();
    read.cluster.members.insert("pg3".into(), third);
    respond(&mut read, "pg3", replica_at(POSITION + 1000));
    let text = read.summary().failover.text.to_string();
    assert_eq!(text, "pg2 or pg3 can take over");
}

#[test]
fn the_obstacles_of_patronis_election_prevent_a_failover() {
    let changes: [fn(&mut Observations); 5] = [
        |read| read.cluster.status.optime = Lsn(1 << 30),
        |read| read.settings.pause = true,
        |read| {
            let mut response = replica_at(POSITION);
            response["watchdog_failed"] = true.into();
            respond(read, "pg2", response);
        },
        |read| {
            let probe = Probe::Unreachable("timeout".into());
            read.survey.insert("pg2".into(), probe);
        },
        |read| {
            let replica = read.cluster.members.get_mut(&"pg2".into()).unwrap();
            replica.doc.tags.nofailover = true;
        },
    ];
    for (index, change) in changes.iter().enumerate() {
        for mut read in [healthy(), synchronous()] {
            change(&mut read);
            assert_eq!(read.summary().failover.answer, Answer::No, "{index}");
        }
    }
}

#[test]
fn a_replica_of_an_old_patroni_streams_if_its_upstream_lists_it() {
    let mut read = healthy();
    let member = read.cluster.members.get_mut(&"pg2".into()).unwrap();
    (member.doc.version, member.doc.replication_state) = (Some("3.0.2".into()), None);
    let mut replica = replica_at(POSITION);
    replica.as_object_mut().unwrap().remove("replication_state");
    respond(&mut read, "pg2", replica);
    assert_eq!(problems(&read.summary()), [("not_streaming", "pg2")]);

    let mut primary = primary_at(POSITION);
    primary["replication"] = json!([{"application_name": "pg2", "state": "streaming"}]);
    respond(&mut read, "pg1", primary);
    assert_eq!(read.summary().level, Level::Ok);
}

#[test]
fn a_synchronous_standby_without_its_agent_still_has_the_commits() {
    let (mut read, mut primary) = (synchronous(), primary_at(POSITION));
    let probe = Probe::Unreachable("connection refused".into());
    read.survey.insert("pg2".into(), probe);
    assert_eq!(read.summary().data_loss.answer, Answer::Yes);

    primary["replication"] = json!([{"application_name": "pg2", "state": "streaming"}]);
    respond(&mut read, "pg1", primary);
    assert_eq!(read.summary().data_loss.answer, Answer::Unknown);
}

#[test]
fn a_member_whose_key_has_expired_is_reported_while_its_slot_is_retained() {
    let mut read = healthy();
    read.cluster.status.retain_slots = ["pg1", "pg2", "pg3"].map(Into::into).into();
    assert_eq!(problems(&read.summary()), [("member_departed", "pg3")]);
}

#[test]
fn data_loss_is_not_ruled_out_without_sql() {
    let mut read = synchronous();
    read.inspections.clear();
    let summary = read.summary();
    assert_eq!(
        (summary.level, summary.data_loss.answer),
        (Level::Ok, Answer::Unknown)
    );
}

#[test]
fn sql_shows_local_commits_and_differing_parameters() {
    let mut read = synchronous();
    let level = "off".to_owned();
    inspection(&mut read, "pg1").server.sync.local_commits = vec![LocalCommits::Server { level }];
    let parameters = &mut inspection(&mut read, "pg2").host.parameters;
    parameters.insert("timezone".into(), "cet".into());
    let summary = read.summary();
    assert_eq!(summary.data_loss.answer, Answer::Yes);
    assert_eq!(problems(&summary), [("server_differs", "pg2")]);
    assert_eq!(summary.failover.level, Level::Warning);
}

#[test]
fn a_slot_is_at_risk_unless_patroni_keeps_it_on_every_candidate() {
    let slot = SeenSlot {
        name: "cdc".into(),
        ..SeenSlot::default()
    };
    let mut read = healthy();
    inspection(&mut read, "pg1").server.slots = vec![slot.clone()];
    assert_eq!(problems(&read.summary()), [("slot_warning", "pg1")]);

    read.settings.slots.ignore = vec![SlotMatcher::default()];
    let summary = read.summary();
    assert_eq!(summary.level, Level::Ok);
    assert_eq!(summary.advice[0].id, "slot_not_replicated");

    let permanent = PermanentSlot {
        kind: SlotKind::Logical(Decoding {
            database: "app".into(),
            plugin: "pgoutput".into(),
        }),
        in_standby_cluster: None,
    };
    read.settings
        .slots
        .permanent
        .insert("cdc".into(), permanent);
    assert_eq!(problems(&read.summary()), [("slot_unsafe", "pg2")]);

    inspection(&mut read, "pg2").server.slots = vec![slot];
    assert_eq!(problems(&read.summary()), []);

    let server = &mut inspection(&mut read, "pg1").server;
    (server.slots[0].held_bytes, server.retention.user_limit) = (Some(900), Some(1000));
    assert_eq!(problems(&read.summary()), [("slot_warning", "pg1")]);

    inspection(&mut read, "pg1").server.slots[0].lost = true;
    assert_eq!(problems(&read.summary()), [("slot_invalidated", "pg1")]);
}

#[test]
fn a_migration_shortens_a_failover_only_if_early_failover_would_be_available() {
    let seconds = |read: &Observations, has_takeover| {
        let forecast = read.forecast(has_takeover);
        [forecast.migrated, forecast.synchronous].map(|it| it.map(|time| time.seconds))
    };
    assert_eq!(seconds(&healthy(), true), [Some(32), Some(4)]);
    assert_eq!(seconds(&healthy(), false), [Some(32), Some(32)]);
    assert_eq!(seconds(&synchronous(), true), [Some(4), None]);

    let (mut read, mut outdated) = (synchronous(), primary_at(POSITION));
    outdated["server_version"] = 170_004.into();
    respond(&mut read, "pg1", outdated);
    assert_eq!(seconds(&read, true), [Some(32), None]);
}
