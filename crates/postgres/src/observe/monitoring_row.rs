//! Reads the result of the monitoring query (`sql/queries.rs`).

use crate::observe::stuck_writes::{Write, waits_of};
use crate::settings::units;
use crate::sql::kept_changes::is_kept_copy;
use crate::sql::pending_restart::FOR_RETENTION;
use pgherd_sql_client::conninfo::host_and_port;
use pgherd_types::postgres::{Connections, SeenSlot, WalSender};
use pgherd_types::{Lsn, RunningServer, SyncFlag, SyncReport, Timeline, WalRetention, Xid};
use serde_json::Value;
use std::collections::BTreeSet;
use tokio_postgres::SimpleQueryRow;

/// The state of the server as far as the row shows it; `None` if the row cannot be read.
pub(crate) fn running(row: &SimpleQueryRow) -> Option<RunningServer> {
    let text = |name: &str| row.get(name);
    let is = |name: &str| text(name) == Some("t");
    let lsn = |name: &str| text(name).and_then(|t| t.parse::<Lsn>().ok());
    let version = text("version")?.parse().ok()?;
    let (temporary, slots): (Vec<_>, Vec<_>) = objects(text("slots"))
        .into_iter()
        .partition(|slot| slot["temporary"] == true || is_kept_copy(&text_of(&slot["name"])));
    Some(RunningServer {
        in_recovery: is("in_recovery"),
        refuses: None,
        refuses_restart: None,
        history: Vec::new(),
        timeline: text("timeline")
            .and_then(|t| t.parse().ok())
            .filter(|t| *t > 0)
            .map(Timeline),
        flushed: lsn("flushed").unwrap_or_default(),
        received: lsn("received").unwrap_or_default(),
        replayed: lsn("replayed").unwrap_or_default(),
        replayed_timestamp: text("replayed_timestamp").map(str::to_owned),
        replay_paused: is("replay_paused"),
        delays_replay: is("delays_replay"),
        replay_held_up: None,
        stuck_write: None,
        streaming: is("streaming"),
        receiver_pid: text("receiver").and_then(|pid| pid.parse().ok()),
        stream_error: None,
        wal_removed: false,
        latest_end: lsn("latest_end"),
        restore_command: is("restore_command"),
        upstream: text("conninfo").and_then(host_and_port),
        forked_at: None,
        used_timeline: None,
        slots: slots.iter().map(slot).collect(),
        retention: retention(&temporary, &objects(text("settings"))),
        recovery_parameters_outdated: false,
        slots_gone: BTreeSet::new(),
        sync: sync_report(row),
        walsenders: objects(text("walsenders")).iter().map(walsender).collect(),
        postmaster_start_time: text("start_time").unwrap_or_default().to_owned(),
        server_version: version,
        pending_restart: false,
        pending_restart_reason: Vec::new(),
        replay_stall: None,
        is_broken: false,
        replication_limits: None,
        connections: connections(row),
        standby_clusters: Vec::new(),
        cache_warmth: None,
    })
}

fn connections(row: &SimpleQueryRow) -> Option<Connections> {
    let number = |name: &str| row.get(name)?.parse().ok();
    Some(Connections {
        used: number("connections")?,
        max: number("max_connections")?,
        reserved: number("reserved_connections")?,
    })
}

/// The live processes that are waiting for a write.
pub(crate) fn writes(row: &SimpleQueryRow) -> impl Iterator<Item = Write> {
    objects(row.get("writes")).into_iter().filter_map(|write| {
        let pid = pid(&write["pid"])?;
        Some(Write {
            pid,
            backend_type: text_of(&write["backend_type"]),
            wait_event: text_of(&write["wait_event"]),
            waits: waits_of(pid)?,
        })
    })
}

/// The objects of a JSON array.
pub(crate) fn objects(json: Option<&str>) -> Vec<Value> {
    json.and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default()
}

fn retention(temporary_slots: &[Value], settings: &[Value]) -> WalRetention {
    let [limit, keep] = FOR_RETENTION.map(|name| settings.iter().find(|it| it["name"] == name));
    let bytes = |setting: &Value| {
        let bytes = units::parse(setting["now"].as_str()?, "B")?;
        Some(if bytes < 0.0 { u64::MAX } else { bytes as u64 })
    };
    WalRetention {
        temporary_slots: temporary_slots.iter().map(slot).collect(),
        user_limit: limit.filter(|it| it["source"] != "default").and_then(bytes),
        keep_bytes: keep.and_then(bytes).unwrap_or(0),
    }
}

fn slot(value: &Value) -> SeenSlot {
    SeenSlot {
        name: text_of(&value["name"]),
        physical: value["physical"].as_bool().unwrap_or(false),
        active: value["active"].as_bool().unwrap_or(false),
        active_pid: pid(&value["active_pid"]),
        restart_lsn: lsn_of(&value["restart_lsn"]),
        database: value["database"].as_str().map(str::to_owned),
        plugin: value["plugin"].as_str().map(str::to_owned),
        confirmed: lsn_of(&value["confirmed"]),
        xmin: pid(&value["xmin"]).map(Xid),
        catalog_xmin: pid(&value["catalog_xmin"]).map(Xid),
        lost: value["lost"].as_bool().unwrap_or(false),
        failover: value["failover"].as_bool().unwrap_or(false),
        synced: value["synced"].as_bool().unwrap_or(false),
        held_bytes: value["held"].as_u64(),
        managed: false,
        stops_consumer: false,
        has_kept_copy: false,
    }
}

fn walsender(value: &Value) -> WalSender {
    WalSender {
        usename: text_of(&value["usename"]),
        application_name: text_of(&value["application_name"]),
        client_addr: value["client_addr"].as_str().map(str::to_owned),
        state: text_of(&value["state"]),
        sync_state: text_of(&value["sync_state"]),
        sync_priority: value["sync_priority"]
            .as_i64()
            .and_then(|n| i32::try_from(n).ok())
            .unwrap_or(0),
        pid: pid(&value["pid"]).unwrap_or(0),
        sent: lsn_of(&value["sent"]),
        written: lsn_of(&value["written"]),
        flushed: lsn_of(&value["flushed"]),
        replayed: lsn_of(&value["replayed"]),
        replied_ms_ago: None,
        flush_lag_ms: value["flush_lag_ms"].as_u64(),
        replay_lag_ms: value["replay_lag_ms"].as_u64(),
    }
}

fn sync_report(row: &SimpleQueryRow) -> SyncReport {
    let text = |name: &str| row.get(name).unwrap_or_default();
    let waiting = objects(row.get("sync_waiting"));
    SyncReport {
        names: text("sync_names").to_owned(),
        flag: SyncFlag::Unproven,
        checkpointer_is_busy: false,
        awaits_disk: text("awaits_disk") == "t",
        managed: false,
        user_names: String::new(),
        commit: text("sync_commit").to_owned(),
        local_commits: Vec::new(),
        waiting: waiting
            .iter()
            .filter_map(|w| Some((pid(&w["pid"])?, text_of(&w["since"]))))
            .collect(),
    }
}

/// A number that is never negative, such as a pid.
pub(crate) fn pid(value: &Value) -> Option<u32> {
    value.as_u64().and_then(|pid| u32::try_from(pid).ok())
}

fn lsn_of(value: &Value) -> Option<Lsn> {
    value.as_str().and_then(|text| text.parse().ok())
}

fn text_of(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
