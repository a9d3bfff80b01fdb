//! Health checks such as `/primary` and `/replica`, as a pure function of the published status, the
//! request and the time. All load balancer routing is decided here.

use crate::query::Parameters;
use pgherd_assessment::node::{
    WalStage, dcs_unavailable, is_running, lag, leads, server, serves_reads, standing,
};
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{Error, Instant};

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
        _ if lag_bytes.is_some() && uses_lag(path) && has_lost_source(status) => false,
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
    let segment = crate::reading::first_segment(path);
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

/// The leader of a standby cluster should stream from its source, and does not. The lag of all members
/// is then unknown.
fn has_lost_source(status: &NodeStatus) -> bool {
    let leader = status.cluster().and_then(|it| it.leader_member());
    (status.settings.standby_cluster.as_ref()).is_some_and(|it| it.host.is_some())
        && leader.is_some_and(|it| it.doc.replication_state.as_deref() != Some("streaming"))
}

/// True for a standby that is the leader. A primary that is about to be demoted does not count.
fn leads_standby_cluster(status: &NodeStatus, now: Instant) -> bool {
    let primary = server(status, now).is_some_and(|server| !server.in_recovery);
    is_standby_cluster(status) && leads(status, now) && !primary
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
    serves_reads(status, now)
        && lag_bytes
            .is_none_or(|max| lag(status, server, WalStage::Replayed).is_some_and(|it| it <= max))
        && wanted_state.is_none_or(|state| server.replication_state() == Some(state))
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
