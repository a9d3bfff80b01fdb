//! The members of a cluster as `/cluster` and `pgherd list` show them.

use crate::status::{self, reasons, tags};
use crate::synchronous::{awaited, standing};
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{
    Cluster, CopyProgress, FailoverSummary, Instant, Lsn, Member, Role, Schedule, ScheduledRestart,
    StandbyLag, SyncMode, Timeline, WallTime, millis,
};
use serde_json::{Map, Value, json};

/// A member as `/cluster` and `pgherd list` show it.
#[derive(Clone, PartialEq, Debug)]
pub struct MemberView<'a> {
    pub name: &'a str,
    /// `leader`, `standby_leader`, `sync_standby`, `quorum_standby` or `replica`.
    pub role: &'static str,
    /// The state of the leader, or the replication state of a replica.
    pub state: &'a str,
    pub api_url: Option<&'a str>,
    pub endpoint: Option<(String, u16)>,
    pub timeline: Option<Timeline>,
    /// A changed parameter requires a restart.
    pub pending_restart: bool,
    /// The parameters that require a restart: name, current value, new value.
    pub pending_restart_reason: &'a [(String, String, String)],
    pub scheduled_restart: Option<&'a ScheduledRestart>,
    pub tags: &'a [(String, String)],
    /// WAL positions of a replica.
    pub behind: Option<Behind>,
    /// The progress of a clone or rewind.
    pub progress: Option<CopyProgress>,
}

/// The WAL positions of a replica, and their lag.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Behind {
    pub receive: Position,
    pub replay: Position,
    /// The larger one. While replay is blocked, the replayed position.
    pub both: Position,
    measured: Option<StandbyLag>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Position {
    /// As the member last published it.
    pub lsn: Option<Lsn>,
    /// As measured by its upstream, or else relative to the leader's last published position.
    pub lag_bytes: Option<u64>,
}

impl Behind {
    /// The replay lag in time. `None` unless the member's upstream has measured it.
    pub fn lag_ms(&self, now: WallTime) -> Option<u64> {
        self.measured.map(|lag| lag.replay.ms_at(now))
    }
}

/// The members in the order of their names.
pub fn members(cluster: &Cluster, mode: SyncMode) -> Vec<MemberView<'_>> {
    let lags = cluster.measured_lags();
    cluster
        .members
        .values()
        .map(|member| view(cluster, mode, member, lags.get(&member.name).copied()))
        .collect()
}

fn view<'a>(
    cluster: &Cluster,
    mode: SyncMode,
    member: &'a Member,
    measured: Option<StandbyLag>,
) -> MemberView<'a> {
    let leads = cluster
        .leader
        .as_ref()
        .is_some_and(|leader| leader.name == member.name);
    let doc = &member.doc;
    let replication = doc
        .replication_state
        .as_deref()
        .filter(|state| !leads && !state.is_empty());
    let is_deposed = cluster.is_deposed(member);
    let received = doc.receive_lsn.max(doc.replay_lsn).or(doc.xlog_location);
    let received = received.filter(|_| !is_deposed);
    let position = |lsn: Option<Lsn>, measured_bytes: Option<u64>| Position {
        lsn,
        lag_bytes: lsn.map(|lsn| measured_bytes.unwrap_or(cluster.status.optime.ahead_of(lsn))),
    };
    let receive_bytes = measured.map(|lag| lag.receive.bytes);
    let replay = position(doc.replay_lsn, measured.map(|lag| lag.replay.bytes));
    let behind = Behind {
        receive: position(doc.receive_lsn, receive_bytes),
        replay,
        // received WAL is of no use for queries while replay is blocked
        both: if doc.replay_held_up {
            replay
        } else {
            position(received, receive_bytes)
        },
        measured,
    };
    MemberView {
        name: member.name.as_str(),
        role: match (leads, doc.role) {
            (true, Some(Role::StandbyLeader)) => "standby_leader",
            (true, _) => "leader",
            (false, _) if is_deposed => "replica",
            (false, _) => standing(cluster, mode, &member.name).unwrap_or("replica"),
        },
        state: if is_deposed {
            "unknown"
        } else if doc.role == Some(Role::StandbyLeader) || !leads {
            replication.unwrap_or(&doc.state)
        } else {
            &doc.state
        },
        api_url: doc.api_url.as_deref(),
        endpoint: doc.endpoint(),
        timeline: doc.timeline,
        pending_restart: doc.pending_restart,
        pending_restart_reason: &doc.pending_restart_reason,
        scheduled_restart: doc.scheduled_restart.as_ref(),
        tags: &doc.tags.shown,
        progress: doc.progress,
        behind: (!leads).then_some(behind),
    }
}

/// The body of `/cluster`; `None` if the cluster was never read.
pub fn document(status: &NodeStatus, now: Instant) -> Option<Value> {
    let (cluster, read_at) = status.cluster.as_ref()?;
    let (mut doc, mode) = (Map::new(), status.settings.sync_mode());
    doc.insert(
        "members".to_owned(),
        members(cluster, mode)
            .iter()
            .map(|member| member_json(member, status.dcs_last_seen))
            .collect(),
    );
    if status.settings.pause {
        doc.insert("pause".to_owned(), true.into());
    }
    if let Some(switchover) = scheduled_switchover(cluster) {
        doc.insert("scheduled_switchover".to_owned(), switchover);
    }
    doc.insert("scope".to_owned(), status.scope.as_str().into());
    let age_ms = millis(now.since(*read_at));
    let mut own = Map::from_iter([("age_ms".to_owned(), age_ms.into())]);
    if let Some(awaited) = awaited(cluster, mode) {
        own.insert("waiting_for".to_owned(), json!(awaited.names()));
    }
    let failovers: Vec<_> = status.failovers().map(failover_json).collect();
    if !failovers.is_empty() {
        own.insert("failovers".to_owned(), failovers.into());
    }
    doc.insert("pgherd".to_owned(), own.into());
    Some(Value::Object(doc))
}

fn failover_json(summary: &FailoverSummary) -> Value {
    let at = jiff::Timestamp::from_millisecond(summary.at.0).unwrap_or_default();
    let mut document = summary.document();
    document["at"] = at.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string().into();
    document
}

fn scheduled_switchover(cluster: &Cluster) -> Option<Value> {
    let key = cluster.manual()?;
    let Some(Schedule::At { text, .. }) = &key.schedule else {
        return None;
    };
    let mut shown = Map::new();
    shown.insert("at".to_owned(), text.as_str().into());
    for (word, name) in [("from", &key.leader), ("to", &key.candidate)] {
        if let Some(name) = name {
            shown.insert(word.to_owned(), name.as_str().into());
        }
    }
    Some(Value::Object(shown))
}

fn member_json(member: &MemberView, read_at: WallTime) -> Value {
    let mut doc = Map::new();
    let mut put = |key: &str, value: Value| {
        doc.insert(key.to_owned(), value);
    };
    put("name", member.name.into());
    put("role", member.role.into());
    put("state", member.state.into());
    put("api_url", member.api_url.into());
    if let Some((host, port)) = &member.endpoint {
        put("host", host.as_str().into());
        put("port", (*port).into());
    }
    if let Some(timeline) = member.timeline {
        put("timeline", timeline.0.into());
    }
    if member.pending_restart {
        put("pending_restart", true.into());
        if !member.pending_restart_reason.is_empty() {
            put(
                "pending_restart_reason",
                reasons(member.pending_restart_reason),
            );
        }
    }
    if let Some(restart) = member.scheduled_restart {
        let mut shown = status::scheduled_restart(restart);
        shown.insert(
            "postmaster_start_time".to_owned(),
            restart.postmaster_start_time.as_str().into(),
        );
        put("scheduled_restart", Value::Object(shown));
    }
    if !member.tags.is_empty() {
        put("tags", tags(member.tags));
    }
    if let Some(behind) = &member.behind {
        let known = |value: Option<Value>| value.unwrap_or_else(|| "unknown".into());
        let positions = [
            ("receive_lsn", "receive_lag", behind.receive),
            ("replay_lsn", "replay_lag", behind.replay),
            ("lsn", "lag", behind.both),
        ];
        for (lsn_key, lag_key, position) in positions {
            put(
                lsn_key,
                known(position.lsn.map(|lsn| lsn.to_string().into())),
            );
            put(lag_key, known(position.lag_bytes.map(Value::from)));
        }
        if let Some(lag_ms) = behind.lag_ms(read_at) {
            put("pgherd", json!({"lag_ms": lag_ms}));
        }
    }
    let mut doc = Value::Object(doc);
    if let Some(progress) = member.progress {
        doc["pgherd"]["progress"] = json!(progress);
    }
    doc
}

/// The body of `/history`.
pub fn history(cluster: &Cluster) -> Value {
    let row = |row: &pgherd_types::HistoryRow| {
        let mut items = vec![
            json!(row.timeline),
            json!(row.switch_lsn),
            json!(row.reason),
        ];
        if let Some(at) = &row.at {
            items.push(json!(at));
            items.extend(row.new_leader.as_ref().map(|name| json!(name)));
        }
        Value::Array(items)
    };
    cluster.history.iter().flatten().map(row).collect()
}

#[cfg(test)]
mod tests;
