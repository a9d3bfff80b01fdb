//! Health checks such as `/primary` and `/replica`, as a pure function of the published status, the
//! request and the time. All load balancer routing is decided here.

use crate::query::Parameters;
use pgherd_api::assessment::synchronous;
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{Error, Instant, RunningServer, ServerPhase};
use std::time::Duration;

/// The result of a health check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// 200.
    Healthy,
    /// 503.
    Unhealthy,
    /// 400: invalid parameter. Ignoring it would route clients to a server they did not request.
    Invalid(Error),
}

/// True if this node has the role or state that `path` names. An unknown path is never true.
pub fn check(status: &NodeStatus, path: &str, parameters: &Parameters, now: Instant) -> Verdict {
    let lag_bytes = match parameters.lag_bytes() {
        Ok(lag_bytes) => lag_bytes,
        Err(cause) if uses_lag(path) => return Verdict::Invalid(cause),
        Err(_) => None,
    };
    let replica = || {
        is_usable_replica(status, parameters, lag_bytes, now) && !leads_standby_cluster(status, now)
    };
    let tagged = || has_tags(&status.tags.shown, parameters);
    let healthy = match check_kind(path) {
        CheckKind::Leader => {
            leads(status, now)
                || is_paused_primary(status, now)
                || is_paused_standby_leader(status, now)
        }
        CheckKind::Primary => {
            (leads(status, now) && !is_standby_cluster(status)) || is_paused_primary(status, now)
        }
        CheckKind::StandbyLeader => {
            leads_standby_cluster(status, now) || is_paused_standby_leader(status, now)
        }
        CheckKind::Replica => replica() && tagged(),
        CheckKind::ReadOnly => (leads(status, now) || replica()) && tagged(),
        CheckKind::Health => is_running(status, now) && tagged(),
        CheckKind::Asynchronous => {
            !dcs_unavailable(status) && replica() && standing(status).is_none() && tagged()
        }
        CheckKind::Synchronous(word) => replica() && standing(status) == Some(word) && tagged(),
        CheckKind::ReadOnlySynchronous(word) => {
            let synchronous = || replica() && standing(status) == Some(word);
            !dcs_unavailable(status) && (leads(status, now) || synchronous()) && tagged()
        }
        CheckKind::Unknown => false,
    };
    if healthy {
        Verdict::Healthy
    } else {
        Verdict::Unhealthy
    }
}

/// True if a running primary with these tags passes this check, whatever the state of the DCS.
pub(crate) fn passes_on_primary(
    path: &str,
    tags: &[(String, String)],
    parameters: &Parameters,
) -> bool {
    match check_kind(path) {
        CheckKind::Primary | CheckKind::Leader => true,
        CheckKind::ReadOnly => parameters.lag_bytes().is_ok() && has_tags(tags, parameters),
        CheckKind::Health => has_tags(tags, parameters),
        CheckKind::StandbyLeader
        | CheckKind::Replica
        | CheckKind::Asynchronous
        | CheckKind::Synchronous(_)
        | CheckKind::ReadOnlySynchronous(_)
        | CheckKind::Unknown => false,
    }
}

/// The condition that a path checks.
enum CheckKind {
    Primary,
    Leader,
    StandbyLeader,
    Replica,
    ReadOnly,
    Health,
    Asynchronous,
    Synchronous(&'static str),
    ReadOnlySynchronous(&'static str),
    Unknown,
}

/// The known health checks. Other paths that contain these words are health checks, too.
pub const PATHS: &[&str] = &[
    "",
    "primary",
    "master",
    "read-write",
    "leader",
    "standby-leader",
    "standby_leader",
    "replica",
    "read-only",
    "health",
    "sync",
    "synchronous",
    "quorum",
    "async",
    "asynchronous",
    "read-only-sync",
    "read-only-synchronous",
    "read-only-quorum",
];

pub fn is_known(path: &str) -> bool {
    !matches!(check_kind(path), CheckKind::Unknown)
}

/// Patroni first checks what the path contains, in this order, and then its first segment. Clients
/// rely on it.
fn check_kind(path: &str) -> CheckKind {
    let contains = |part: &str| path.contains(part);
    let segment = crate::routes::first_segment(path);
    match () {
        () if contains("standby_leader") || contains("standby-leader") => CheckKind::StandbyLeader,
        () if contains("leader") => CheckKind::Leader,
        () if segment.is_empty()
            || contains("primary")
            || contains("master")
            || contains("read-write") =>
        {
            CheckKind::Primary
        }
        () if contains("replica") => CheckKind::Replica,
        () if contains("read-only") && !contains("sync") && !contains("quorum") => {
            CheckKind::ReadOnly
        }
        () if contains("health") => CheckKind::Health,
        () => match segment {
            "async" | "asynchronous" => CheckKind::Asynchronous,
            "sync" | "synchronous" => CheckKind::Synchronous("sync_standby"),
            "quorum" => CheckKind::Synchronous("quorum_standby"),
            "read-only-sync" | "read-only-synchronous" => {
                CheckKind::ReadOnlySynchronous("sync_standby")
            }
            "read-only-quorum" => CheckKind::ReadOnlySynchronous("quorum_standby"),
            _ => CheckKind::Unknown,
        },
    }
}

fn uses_lag(path: &str) -> bool {
    match check_kind(path) {
        CheckKind::Replica
        | CheckKind::ReadOnly
        | CheckKind::Asynchronous
        | CheckKind::Synchronous(_)
        | CheckKind::ReadOnlySynchronous(_) => true,
        CheckKind::Primary
        | CheckKind::Leader
        | CheckKind::StandbyLeader
        | CheckKind::Health
        | CheckKind::Unknown => false,
    }
}

/// In maintenance mode, a primary keeps serving clients while the DCS is unreachable.
fn is_paused_primary(status: &NodeStatus, now: Instant) -> bool {
    let primary = server(status, now).is_some_and(|server| !server.in_recovery);
    status.settings.pause && dcs_unavailable(status) && primary
}

/// The same for a standby leader that held the leader lock at the last read from the DCS.
fn is_paused_standby_leader(status: &NodeStatus, now: Instant) -> bool {
    let led = status.cluster().and_then(|it| it.leader.as_ref());
    let follows = server(status, now).is_some_and(|server| server.in_recovery);
    let led = led.is_some_and(|leader| leader.name == status.name);
    status.settings.pause && dcs_unavailable(status) && is_standby_cluster(status) && follows && led
}

fn is_standby_cluster(status: &NodeStatus) -> bool {
    status.settings.standby_cluster.is_some()
}

/// True for a standby that is the leader. A primary that is about to be demoted does not count.
fn leads_standby_cluster(status: &NodeStatus, now: Instant) -> bool {
    let primary = server(status, now).is_some_and(|server| !server.in_recovery);
    is_standby_cluster(status) && leads(status, now) && !primary
}

/// True if this node is the leader. Becomes false as soon as the lease expires.
pub fn leads(status: &NodeStatus, now: Instant) -> bool {
    // Patroni acquires the lock of a new cluster when PostgreSQL is already running, so scripts
    // connect as soon as a check passes.
    !status.awaits_first_start && status.leader_until.is_some_and(|until| now < until)
}

/// The cluster cannot be read from the DCS.
pub fn dcs_unavailable(status: &NodeStatus) -> bool {
    status.cluster.is_none() || status.dcs_lost_since.is_some()
}

/// `sync_standby` or `quorum_standby`. `None` while the DCS is unreachable.
pub fn standing(status: &NodeStatus) -> Option<&'static str> {
    let cluster = status.cluster().filter(|_| !dcs_unavailable(status))?;
    synchronous::standing(cluster, status.settings.sync_mode(), &status.name)
}

/// The last observation of PostgreSQL, if it is recent enough.
pub fn server(status: &NodeStatus, now: Instant) -> Option<&RunningServer> {
    let observed = status.postgres.as_ref()?;
    (now.since(observed.observed_at) <= fact_age_max(status)).then(|| observed.serving())?
}

/// PostgreSQL is observed every `loop_wait`, so only a hung monitor exceeds this age.
fn fact_age_max(status: &NodeStatus) -> Duration {
    status.settings.loop_wait * 2 + Duration::from_secs(5)
}

pub fn is_running(status: &NodeStatus, now: Instant) -> bool {
    status.phase == ServerPhase::Running && !status.is_suspended && server(status, now).is_some()
}

fn is_usable_replica(
    status: &NodeStatus,
    parameters: &Parameters,
    lag_bytes: Option<u64>,
    now: Instant,
) -> bool {
    let Some(server) = server(status, now) else {
        return false;
    };
    let wanted_state = parameters.get("replication_state");
    status.phase == ServerPhase::Running
        && server.in_recovery
        && !server.is_broken
        && !status.lacks_wal
        && !status.tags.noloadbalance
        && lag_bytes.is_none_or(|max| lag(status, server, WalStage::Replayed) <= max)
        && wanted_state.is_none_or(|state| server.replication_state() == Some(state))
}

/// Which position of a standby a lag refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WalStage {
    Received,
    Replayed,
}

/// The lag behind the leader in bytes. 0 if the leader's position is not known.
///
/// The leader's published position may be newer than the observation of this server, so the lag
/// that the upstream has measured limits the difference. The WAL receiver's view of its sender is
/// part of the observation, but misses WAL that has not been sent yet.
pub fn lag(status: &NodeStatus, server: &RunningServer, stage: WalStage) -> u64 {
    let position = match stage {
        WalStage::Received => server.received.max(server.replayed),
        WalStage::Replayed => server.replayed,
    };
    let known_locally = server.latest_end.unwrap_or_default().ahead_of(position);
    let Some((cluster, _)) = status.cluster.as_ref().filter(|_| !dcs_unavailable(status)) else {
        return known_locally;
    };
    let measured = cluster.measured_lags().remove(&status.name);
    let limit = match (measured.filter(|_| server.streaming), stage) {
        (Some(lag), WalStage::Received) => lag.receive.bytes,
        (Some(lag), WalStage::Replayed) => lag.replay.bytes,
        (None, _) => u64::MAX,
    };
    known_locally.max(cluster.leader_position().ahead_of(position).min(limit))
}

/// True if the node has all requested tags. Non-string values are compared as lower-case text.
fn has_tags(tags: &[(String, String)], parameters: &Parameters) -> bool {
    parameters.tags().all(|(name, wanted)| {
        let value = tags.iter().find(|(n, _)| n == name).map(|(_, json)| json);
        value.is_some_and(|json| match serde_json::from_str::<String>(json) {
            Ok(text) => text == wanted,
            Err(_) => json.to_lowercase() == wanted,
        })
    })
}

#[cfg(test)]
mod tests;
