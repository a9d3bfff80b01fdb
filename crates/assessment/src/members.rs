//! The members of a cluster as `/cluster` and `pgherd list` show them.

use super::synchronous::standing;
use pgherd_types::{
    Cluster, CopyProgress, Lsn, Member, Role, ScheduledRestart, StandbyLag, SyncMode, Timeline,
    WallTime,
};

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
    pub site: Option<&'a str>,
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
    let leads = cluster.is_led_by(&member.name);
    let doc = &member.doc;
    let replication = doc
        .replication_state
        .as_deref()
        .filter(|state| doc.is_running() && !state.is_empty());
    let is_deposed = cluster.is_deposed(member);
    let received = doc.receive_lsn.max(doc.replay_lsn).or(doc.xlog_location);
    let received = received.filter(|_| !is_deposed);
    let latest = cluster.leader_position();
    let position = |lsn: Option<Lsn>, measured_bytes: Option<u64>| Position {
        lsn,
        lag_bytes: lsn.map(|lsn| measured_bytes.unwrap_or(latest.ahead_of(lsn))),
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
        site: doc.site.as_deref(),
        timeline: doc.timeline,
        pending_restart: doc.pending_restart,
        pending_restart_reason: &doc.pending_restart_reason,
        scheduled_restart: doc.scheduled_restart.as_ref(),
        tags: &doc.tags.shown,
        progress: doc.progress,
        behind: (!leads).then_some(behind),
    }
}
