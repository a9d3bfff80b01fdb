//! This standby has cast a fencing vote. Until the revision of the `sync` key changes, it receives
//! no WAL from the old leader and its data directory is not replaced or rewound.

use crate::early::receiver_stopped_since;
use crate::steps::{set_upstream, start_unless_failing};
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{Cluster, Instant, Operation, PostgresState, Server};

/// Runs PostgreSQL as a standby without an upstream. A standby that already has none is detached
/// again, because only that operation verifies that it receives no WAL.
pub fn suspend_replication(
    view: &View,
    cluster: &Cluster,
    postgres: &PostgresState,
    now: Instant,
) -> Verdict {
    let fencing_vote = view.early.fencing_vote.as_ref();
    let leader = fencing_vote.map(|fencing_vote| fencing_vote.leader.clone());
    let leader = leader.or_else(|| Some(cluster.leader.as_ref()?.name.clone()));
    let reason = Reason::ReplicationSuspended {
        leader: leader.unwrap_or_default(),
    };
    let may_receive = postgres.serving().is_some_and(|running| {
        let is_verified = receiver_stopped_since(view).is_some();
        running.in_recovery && (running.upstream.is_some() || !is_verified)
    });
    match postgres.server {
        Server::Stopped if view.settings.pause => Verdict::hold(reason),
        Server::Stopped => {
            let start = Operation::StartReplica { upstream: None };
            start_unless_failing(view, now, start, reason)
        }
        _ if may_receive => set_upstream(view, now, None, reason),
        _ => Verdict::hold(reason),
    }
}
