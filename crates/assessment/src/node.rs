//! What a node's published status means at a given time. Health checks, metrics and documents all
//! use these functions.

use crate::synchronous;
use pgherd_types::{
    Cluster, Instant, LocalCommits, NodeStatus, RunningServer, ServerPhase, StandbyNames, WalSender,
};
use std::time::Duration;

/// A commit that waits longer for a connected standby counts as blocked.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(3);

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

/// Whether this node is a standby to which a load balancer may send queries.
pub fn serves_reads(status: &NodeStatus, now: Instant) -> bool {
    status.phase == ServerPhase::Running
        && server(status, now).is_some_and(|server| server.in_recovery && !server.is_broken)
        && !status.lacks_wal
        && !status.has_abandoned_data
        && !status.is_unverified
        && now < status.current_until
        && !status.computes_other_results
        && !status.tags.noloadbalance
}

/// Which position of a standby a lag refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WalStage {
    Received,
    Replayed,
}

/// The lag behind the leader in bytes. `None` if neither the DCS nor the WAL receiver shows the
/// leader's position.
///
/// The leader's published position may be newer than the observation of this server, so the lag
/// that the upstream has measured limits the difference. The WAL receiver's view of its sender is
/// part of the observation, but misses WAL that has not been sent yet.
pub fn lag(status: &NodeStatus, server: &RunningServer, stage: WalStage) -> Option<u64> {
    let position = match stage {
        WalStage::Received => server.received.max(server.replayed),
        WalStage::Replayed => server.replayed,
    };
    let known_locally = server.latest_end.unwrap_or_default().ahead_of(position);
    let is_known = |it: &&Cluster| !dcs_unavailable(status) && !it.leader_position().is_zero();
    let Some(cluster) = status.cluster().filter(is_known) else {
        return (server.streaming && server.latest_end.is_some()).then_some(known_locally);
    };
    let measured = cluster.measured_lags().remove(&status.name);
    let limit = match (measured.filter(|_| server.streaming), stage) {
        (Some(lag), WalStage::Received) => lag.receive.bytes,
        (Some(lag), WalStage::Replayed) => lag.replay.bytes,
        (None, _) => u64::MAX,
    };
    Some(known_locally.max(cluster.leader_position().ahead_of(position).min(limit)))
}

/// Why commits on this primary do not complete, if they wait for a synchronous standby. The first
/// cause also applies while no client is committing.
pub fn blocked_commits(status: &NodeStatus, now: Instant) -> Option<String> {
    let primary = server(status, now).filter(|server| !server.in_recovery)?;
    let required = StandbyNames::read(&primary.sync.names).number as usize;
    let can_acknowledge = |sender: &&WalSender| {
        matches!(sender.sync_state.as_str(), "sync" | "quorum") && sender.state == "streaming"
    };
    let connected = primary.walsenders.iter().filter(can_acknowledge).count();
    if connected < required && !LocalCommits::is_local(&primary.sync.commit) {
        return Some(match connected {
            0 => "no synchronous standby is streaming".to_owned(),
            _ => format!("only {connected} of {required} synchronous standbys are streaming"),
        });
    }
    let waited = (status.postgres.as_ref()?.observed_at).since(status.commits_wait_since?);
    (waited >= COMMIT_WAIT_MAX).then(|| {
        let seconds = waited.as_secs();
        format!("a synchronous standby has not acknowledged a commit for {seconds} s")
    })
}

/// Whether the DCS is unreachable, or a read that should have completed is missing.
pub fn cluster_is_outdated(status: &NodeStatus, now: Instant) -> bool {
    let age_max = status.settings.loop_wait + status.settings.retry_timeout;
    let read_at = status.cluster.as_ref().map(|(_, read_at)| *read_at);
    dcs_unavailable(status) || read_at.is_none_or(|read_at| now.since(read_at) > age_max)
}
