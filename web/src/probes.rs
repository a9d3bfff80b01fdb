//! `/liveness` (whether the agent is alive) and `/readiness` (whether a rolling restart may
//! continue).

use crate::health::Verdict;
use crate::query::Parameters;
use pgherd_assessment::node::{WalStage, is_running, lag, leads, server};
use pgherd_assessment::synchronous::standing;
use pgherd_types::node_status::NodeStatus;
use pgherd_types::{Cluster, Instant, Role, SyncMode, err};

/// True if the coordinator has decided recently: on a leader within `ttl`, on others within twice
/// that time.
pub fn liveness(status: &NodeStatus, now: Instant) -> Verdict {
    let leading = status.leader_until.is_some() || status.role == Role::Primary;
    let timeout = if leading {
        status.settings.ttl
    } else {
        status.settings.ttl * 2
    };
    verdict(status.settings.pause || status.turned_at + timeout > now)
}

/// The leader is ready. A replica is ready if it streams and its lag is at most `lag`, by default
/// `maximum_lag_on_failover`. The lag counts replayed WAL (`mode=apply`) or received WAL
/// (`mode=write`).
///
/// With `takeover=true`, a replica must also be a possible successor. While no leader is running, it
/// only has to serve reads.
pub fn readiness(status: &NodeStatus, parameters: &Parameters, now: Instant) -> Verdict {
    let limit = match parameters.lag_bytes() {
        Ok(lag) => lag.unwrap_or(status.settings.maximum_lag_on_failover),
        Err(cause) => return Verdict::Invalid(cause),
    };
    let stage = match parameters.get("mode") {
        None | Some("apply") => WalStage::Replayed,
        Some("write") => WalStage::Received,
        Some(other) => return Verdict::Invalid(err!("mode={other}: must be apply or write")),
    };
    let for_takeover = match parameters.get("takeover") {
        None | Some("false") => false,
        Some("true") => true,
        Some(other) => return Verdict::Invalid(err!("takeover={other}: must be true or false")),
    };
    if leads(status, now) {
        return Verdict::Healthy;
    }
    let Some(server) = server(status, now).filter(|_| is_running(status, now)) else {
        return Verdict::Unhealthy;
    };
    if let Some(cluster) = status.cluster().filter(|_| for_takeover) {
        if !cluster
            .leader_member()
            .is_some_and(|it| it.doc.is_running())
        {
            return verdict(server.in_recovery && !server.is_broken && !status.lacks_wal);
        }
        if status.tags.allows_promotion() && !can_take_over(status, cluster) {
            return Verdict::Unhealthy;
        }
    }
    verdict(
        server.replication_state() == Some("streaming")
            && lag(status, server, stage).is_some_and(|it| it <= limit),
    )
}

/// Where the leader selects only some standbys as synchronous, it is enough that it has one.
fn can_take_over(status: &NodeStatus, cluster: &Cluster) -> bool {
    let (settings, me) = (&status.settings, &status.name);
    let mode = settings.sync_mode();
    let is_listed = |name| standing(cluster, mode, name).is_some();
    let is_covered = match mode {
        _ if settings.standby_cluster.is_some() || !status.tags.allows_sync() => true,
        SyncMode::Quorum if status.tags.replicatefrom.is_none() && status.site.is_none() => {
            is_listed(me)
        }
        SyncMode::On | SyncMode::Quorum => cluster.members.keys().any(is_listed),
        SyncMode::Off => true,
    };
    let registry = cluster.listed_members(settings);
    is_covered
        && cluster.doc_of(me).is_some_and(|doc| {
            let is_registered = registry.is_none_or(|it| it.get(me) == doc.api_url.as_ref());
            is_registered && doc.is_eligible() && !doc.failsafe_hold
        })
}

const fn verdict(healthy: bool) -> Verdict {
    if healthy {
        Verdict::Healthy
    } else {
        Verdict::Unhealthy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::status::{NOW, primary, replica, server_of};
    use std::time::Duration;

    fn ready(status: &NodeStatus, query: &str) -> Verdict {
        readiness(status, &Parameters::parse(query).unwrap(), NOW)
    }

    #[test]
    fn liveness_requires_a_decision_within_the_ttl() {
        let (leader, other) = (primary(), replica());
        let ttl = leader.settings.ttl;
        let just_before = |d: Duration| (leader.turned_at + d).minus(Duration::from_millis(1));
        assert_eq!(liveness(&leader, just_before(ttl)), Verdict::Healthy);
        assert_eq!(
            liveness(&leader, leader.turned_at + ttl),
            Verdict::Unhealthy
        );
        assert_eq!(liveness(&other, just_before(ttl * 2)), Verdict::Healthy);
        assert_eq!(
            liveness(&other, other.turned_at + ttl * 2),
            Verdict::Unhealthy
        );
    }

    #[test]
    fn readiness_requires_leadership_or_streaming_with_little_lag() {
        assert_eq!(ready(&primary(), ""), Verdict::Healthy);
        assert_eq!(ready(&replica(), ""), Verdict::Healthy);
        // 100 bytes behind in what it replayed, 50 in what it received.
        assert_eq!(ready(&replica(), "lag=99"), Verdict::Unhealthy);
        assert_eq!(ready(&replica(), "lag=99&mode=write"), Verdict::Healthy);
        assert!(matches!(ready(&replica(), "mode=x"), Verdict::Invalid(_)));
        assert!(matches!(ready(&replica(), "lag=x"), Verdict::Invalid(_)));
        let mut archive = replica();
        server_of(&mut archive).streaming = false;
        assert_eq!(ready(&archive, ""), Verdict::Unhealthy);
        let mut blind = NodeStatus {
            cluster: None,
            ..replica()
        };
        assert_eq!(ready(&blind, ""), Verdict::Healthy);
        server_of(&mut blind).latest_end = None;
        assert_eq!(ready(&blind, ""), Verdict::Unhealthy);
        assert_eq!(ready(&NodeStatus::default(), ""), Verdict::Unhealthy);
    }

    #[test]
    fn a_replica_that_cannot_take_over_is_ready_only_without_a_leader() {
        let mut status = replica();
        status.settings.sync.mode = SyncMode::Quorum;
        assert_eq!(ready(&status, ""), Verdict::Healthy);
        assert_eq!(ready(&status, "takeover=true"), Verdict::Unhealthy);
        std::sync::Arc::make_mut(&mut status.cluster.as_mut().unwrap().0).leader = None;
        server_of(&mut status).streaming = false;
        assert_eq!(ready(&status, "takeover=true"), Verdict::Healthy);
    }
}
