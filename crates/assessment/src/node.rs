//! What a node's published status means at a given time. Health checks, metrics and documents all
//! use these functions.

use crate::synchronous;
use pgherd_types::{Instant, NodeStatus, RunningServer, ServerPhase};
use std::time::Duration;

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
        && !status.tags.noloadbalance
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
