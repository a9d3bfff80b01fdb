//! The status document: the body of every health check and of `/patroni`. The keys and their order
//! match Patroni's; pgherd's additions are under `pgherd`.
//!
//! Serializing the document dominates the cost of a health check, so the text is cached for each
//! published status. Three values are formatted for every request: the age of the last PostgreSQL
//! observation, the remaining lease time, and the time since the last DCS response. Caching whole
//! responses would be wrong, because clients rely on the remaining lease time. Each published
//! status is a new object, so the cache needs no invalidation.

use crate::health::{dcs_unavailable, server, standing};
use crate::server_time::isoformat;
use crate::slots;
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{
    COMPATIBLE_VERSION, Candidacy, EarlyReport, Instant, Lsn, MemberName, PRODUCT_VERSION, Role,
    RunningServer, ScheduledRestart, ServerPhase, SyncMode, millis,
};
use serde_json::{Map, Value, json};
use std::cell::RefCell;
use std::fmt::Write;
use std::sync::Arc;

thread_local! {
    static CACHE: RefCell<Option<Cached>> = const { RefCell::new(None) };
}

/// The cached text of the most recently published status.
struct Cached {
    status: Arc<NodeStatus>,
    /// Whether the observation of PostgreSQL was recent when the text was built.
    seen: bool,
    /// The document up to the time-dependent fields.
    text: String,
}

/// The document as of `now`. Load balancers poll frequently, so only the time-dependent fields are
/// formatted for each request.
pub fn text(status: &Arc<NodeStatus>, now: Instant) -> String {
    CACHE.with_borrow_mut(|cached| {
        let seen = server(status, now).is_some();
        let usable = cached
            .take()
            .filter(|cached| cached.seen == seen && Arc::ptr_eq(&cached.status, status));
        let cached = cached.insert(usable.unwrap_or_else(|| Cached::new(status, now, seen)));
        let mut text = String::with_capacity(cached.text.len() + DYNAMIC_BYTES);
        text.push_str(&cached.text);
        for (key, ms) in dynamic_fields(status, now) {
            let _ = write!(text, ",\"{key}\":{ms}");
        }
        text.push_str(CLOSING_BRACES);
        text
    })
}

/// Maximum size of the time-dependent fields, including their names and the closing braces.
const DYNAMIC_BYTES: usize = 120;
/// The `pgherd` object is last in the document, and the time-dependent fields are last in it.
const CLOSING_BRACES: &str = "}}";

impl Cached {
    fn new(status: &Arc<NodeStatus>, now: Instant, seen: bool) -> Self {
        let mut text = static_fields(status, now).to_string();
        text.truncate(text.len() - CLOSING_BRACES.len());
        Self {
            status: status.clone(),
            seen,
            text,
        }
    }
}

/// The document without the time-dependent fields. `now` only determines whether the observation of
/// PostgreSQL is recent.
fn static_fields(status: &NodeStatus, now: Instant) -> Value {
    let mut doc = Map::new();
    let server = server(status, now);
    let mut put = |key: &str, value: Value| {
        doc.insert(key.to_owned(), value);
    };
    put("state", state(status, server).into());
    if let Some(server) = server.filter(|server| !server.postmaster_start_time.is_empty()) {
        put(
            "postmaster_start_time",
            isoformat(&server.postmaster_start_time).into(),
        );
    }
    put("role", role(status, server).as_str().into());
    if let Some(server) = server {
        put_server(&mut put, status, server);
    }
    put_cluster(&mut put, status);
    if let Some(server) = server.filter(|s| s.pending_restart) {
        put("pending_restart", true.into());
        if !server.pending_restart_reason.is_empty() {
            put(
                "pending_restart_reason",
                reasons(&server.pending_restart_reason),
            );
        }
    }
    let name = status.name.as_str();
    put(
        "patroni",
        json!({"version": COMPATIBLE_VERSION, "scope": status.scope, "name": name}),
    );
    if let Some(restart) = &status.scheduled_restart {
        put(
            "scheduled_restart",
            Value::Object(scheduled_restart(restart)),
        );
    }
    if status.watchdog_failed {
        put("watchdog_failed", true.into());
    }
    put("pgherd", own_part(status));
    Value::Object(doc)
}

/// `unknown` if the server should be running but has not responded recently.
pub fn state(status: &NodeStatus, server: Option<&RunningServer>) -> &'static str {
    if status.phase == ServerPhase::Running && server.is_none() {
        "unknown"
    } else {
        status.phase.as_str()
    }
}

/// The role that the server reports, or else the one the agent last knew.
pub fn role(status: &NodeStatus, server: Option<&RunningServer>) -> Role {
    match server {
        Some(server) if !server.in_recovery => Role::Primary,
        Some(_) if status.role == Role::StandbyLeader => Role::StandbyLeader,
        Some(_) => Role::Replica,
        None => status.role,
    }
}

fn put_server(put: &mut impl FnMut(&str, Value), status: &NodeStatus, server: &RunningServer) {
    put("server_version", server.server_version.into());
    put("xlog", xlog(server));
    if let Some(word) = standing(status).filter(|_| server.in_recovery) {
        put(word, true.into());
    }
    put(
        "timeline",
        server
            .timeline
            .or(status.timeline)
            .map_or(Value::Null, |t| t.0.into()),
    );
    if let Some(state) = server.replication_state() {
        put("replication_state", state.into());
    }
    if !server.walsenders.is_empty() {
        put("replication", json!(server.walsenders));
    }
}

fn xlog(server: &RunningServer) -> Value {
    if !server.in_recovery {
        return json!({"location": server.flushed});
    }
    // Report zero while the end of WAL is unknown, or other members would take the replayed
    // position for it.
    let position = |lsn: Lsn| server.position().map_or(Lsn(0), |_| lsn);
    json!({
        "received_location": position(server.received),
        "replayed_location": position(server.replayed),
        "replayed_timestamp": server.replayed_timestamp.as_deref().map(isoformat),
        "paused": server.replay_paused,
    })
}

fn put_cluster(put: &mut impl FnMut(&str, Value), status: &NodeStatus) {
    if status.settings.pause {
        put("pause", true.into());
    }
    if dcs_unavailable(status)
        || status
            .cluster
            .as_ref()
            .is_none_or(|(cluster, _)| cluster.leader.is_none())
    {
        put("cluster_unlocked", true.into());
    }
    if status.failsafe_active {
        put("failsafe_mode_is_active", true.into());
    }
    put("dcs_last_seen", (status.dcs_last_seen.0 / 1000).into());
    if !status.tags.shown.is_empty() {
        put("tags", tags(&status.tags.shown));
    }
    if let Some(system_id) = status.system_id {
        put("database_system_identifier", system_id.to_string().into());
    }
}

/// Parameters pending a restart: `{name: {old_value, new_value}}`.
pub fn reasons(reasons: &[(String, String, String)]) -> Value {
    let change = |(name, old, new): &(String, String, String)| {
        (name.clone(), json!({"old_value": old, "new_value": new}))
    };
    Value::Object(reasons.iter().map(change).collect())
}

/// Tags are kept as JSON texts.
pub fn tags(shown: &[(String, String)]) -> Value {
    Value::Object(
        shown
            .iter()
            .map(|(name, json)| (name.clone(), value_of(json)))
            .collect(),
    )
}

/// The schedule and the conditions, as requested.
pub fn scheduled_restart(restart: &ScheduledRestart) -> Map<String, Value> {
    let mut shown = Map::new();
    shown.insert("schedule".to_owned(), restart.text.as_str().into());
    let condition = |(name, json): &(String, String)| (name.clone(), value_of(json));
    shown.extend(restart.shown.iter().map(condition));
    shown
}

/// Values that are kept as JSON texts.
fn value_of(json: &str) -> Value {
    serde_json::from_str(json).unwrap_or_else(|_| Value::String(json.to_owned()))
}

/// The `pgherd` object, without the time-dependent fields.
fn own_part(status: &NodeStatus) -> Value {
    let mut own = Map::new();
    own.insert("version".to_owned(), PRODUCT_VERSION.into());
    own.insert(
        "reason".to_owned(),
        json!({"id": status.reason.id, "text": status.reason.text}),
    );
    if let Some(operation) = status.operation {
        own.insert("operation".to_owned(), operation.into());
    }
    if status.awaits_reinitialization {
        own.insert("awaits_new_copy".to_owned(), true.into());
    }
    if let Some(progress) = status.progress {
        own.insert("progress".to_owned(), json!(progress));
    }
    let server = status.postgres.as_ref().and_then(|state| state.serving());
    let standby = server.filter(|server| server.in_recovery);
    if let Some(standby) = standby {
        let upstream = standby.upstream.as_ref();
        let upstream = upstream.map(|(host, port)| json!({"host": host, "port": port}));
        own.insert("upstream".to_owned(), json!(upstream));
        if standby.recovery_parameters_outdated {
            own.insert("recovery_parameters_outdated".to_owned(), true.into());
        }
    }
    if let Some(server) = server.filter(|it| !it.sync.local_commits.is_empty())
        && status.settings.sync_mode() != SyncMode::Off
    {
        own.insert("local_commits".to_owned(), json!(server.sync.local_commits));
    }
    if status.candidacy != Candidacy::Runs {
        own.insert("candidacy".to_owned(), status.candidacy.as_str().into());
    }
    if let Some(refused) = &status.refused_request {
        own.insert("refused_request".to_owned(), json!(refused));
    }
    if !status.virtual_ips.is_empty() {
        own.insert("virtual_ips".to_owned(), json!(status.virtual_ips));
    }
    if let Some(early) = &status.early {
        own.insert("early_failover".to_owned(), early_failover(early));
    }
    own.extend(slots::shown(status));
    Value::Object(own)
}

/// The suspected leader, this node's fencing vote, and why early failover is unavailable.
fn early_failover(early: &EarlyReport) -> Value {
    let shown = [
        ("suspects", early.suspects.as_ref().map(MemberName::as_str)),
        (
            "pledged_against",
            early.voted.as_ref().map(MemberName::as_str),
        ),
        ("lease_decides", early.lease_decides.as_deref()),
    ];
    let present = shown
        .into_iter()
        .filter_map(|(field, text)| Some((field.to_owned(), text?.into())));
    Value::Object(present.collect())
}

/// Ages and remaining times in milliseconds. Peers use `looked_ms_ago` to determine the age of the
/// WAL positions.
fn dynamic_fields(status: &NodeStatus, now: Instant) -> impl Iterator<Item = (&'static str, u64)> {
    let observed = status
        .postgres
        .as_ref()
        .map(|observed| ("looked_ms_ago", millis(now.since(observed.observed_at))));
    let until = status.leader_until.filter(|until| now < *until);
    let lost = status
        .dcs_lost_since
        .map(|since| ("dcs_lost_ms", millis(now.since(since))));
    let ack_until = status.failsafe_ack_until.filter(|until| now < *until);
    [
        observed,
        until.map(|until| ("leader_for_ms", millis(now.until(until)))),
        lost,
        ack_until.map(|until| ("promised_ms", millis(now.until(until)))),
    ]
    .into_iter()
    .flatten()
}

#[cfg(test)]
pub(crate) mod tests;
