//! The documents of `/cluster` and `/history`.

use super::status::{self, pending_parameters, tags};
use crate::members::{MemberView, Position, members};
use crate::synchronous::awaited;
use pgherd_api::cluster::{
    ClusterExtension, ClusterMember, ClusterStatus, Failover, History, Lag, MemberExtension,
    ScheduledSwitchover, UNKNOWN,
};
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{Cluster, FailoverSummary, Instant, Schedule, WallTime, millis};

/// The body of `/cluster`; `None` if the cluster was never read.
pub fn document(status: &NodeStatus, now: Instant) -> Option<ClusterStatus> {
    let (cluster, read_at) = status.cluster.as_ref()?;
    let mode = status.settings.sync_mode();
    Some(ClusterStatus {
        members: members(cluster, mode)
            .iter()
            .map(|member| entry(member, status.dcs_last_seen))
            .collect(),
        pause: status.settings.pause,
        scheduled_switchover: scheduled_switchover(cluster),
        scope: status.scope.clone(),
        pgherd: ClusterExtension {
            age_ms: millis(now.since(*read_at)),
            waiting_for: awaited(cluster, mode)
                .map(|awaited| awaited.names().into_iter().map(str::to_owned).collect()),
            failovers: status.failovers().map(|it| failover(it).into()).collect(),
        },
    })
}

fn failover(summary: &FailoverSummary) -> Failover {
    let at = jiff::Timestamp::from_millisecond(summary.at.0).unwrap_or_default();
    let at = at.strftime("%Y-%m-%dT%H:%M:%S.%3fZ").to_string();
    Failover::new(summary, Some(at))
}

fn scheduled_switchover(cluster: &Cluster) -> Option<ScheduledSwitchover> {
    let key = cluster.manual()?;
    let Some(Schedule::At { text, .. }) = &key.schedule else {
        return None;
    };
    Some(ScheduledSwitchover {
        at: text.clone(),
        from: key.leader.clone(),
        to: key.target(),
    })
}

fn entry(member: &MemberView, read_at: WallTime) -> ClusterMember {
    let (host, port) = member.endpoint.clone().unzip();
    let shown = |Position { lsn, lag_bytes }| {
        let lsn = lsn.map_or_else(|| UNKNOWN.to_owned(), |lsn| lsn.to_string());
        (lsn, Lag::new(lag_bytes))
    };
    let (receive_lsn, receive_lag) = member.behind.map(|it| shown(it.receive)).unzip();
    let (replay_lsn, replay_lag) = member.behind.map(|it| shown(it.replay)).unzip();
    let (lsn, lag) = member.behind.map(|it| shown(it.both)).unzip();
    ClusterMember {
        name: Some(member.name.to_owned()),
        role: Some(member.role.to_owned()),
        state: Some(member.state.to_owned()),
        api_url: member.api_url.map(str::to_owned),
        host,
        port,
        site: member.site.map(str::to_owned),
        timeline: member.timeline,
        pending_restart: member.pending_restart,
        pending_restart_reason: pending_parameters(
            member.pending_restart,
            member.pending_restart_reason,
        ),
        scheduled_restart: member.scheduled_restart.map(|restart| {
            let mut shown = status::scheduled_restart(restart);
            let started = restart.postmaster_start_time.as_str();
            shown.insert("postmaster_start_time".to_owned(), started.into());
            shown
        }),
        tags: tags(member.tags),
        receive_lsn,
        receive_lag,
        replay_lsn,
        replay_lag,
        lsn,
        lag,
        pgherd: MemberExtension {
            lag_ms: member.behind.and_then(|it| it.lag_ms(read_at)),
            progress: member.progress,
        },
    }
}

/// The body of `/history`.
pub fn history(cluster: &Cluster) -> History {
    History::new(cluster.history.as_deref().unwrap_or_default())
}

#[cfg(test)]
mod tests;
