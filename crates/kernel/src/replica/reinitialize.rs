//! Reinitializes this member on request, or because the WAL that it needs has been removed.

use crate::operator::restart::await_sync_release;
use crate::replica::source::Source;
use crate::state::operator_requests::PendingRequest;
use crate::steps::start_unless_failing;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{Cluster, Instant, Operation};

/// Stops PostgreSQL and replaces the data directory with a clone.
pub fn reinitialize(view: &View, cluster: &Cluster, now: Instant) -> Verdict {
    let Some(PendingRequest::Reinitialize { from_leader, .. }) = view.operator.pending() else {
        return Verdict::hold(Reason::WaitingForLeaderToBootstrap);
    };
    if view.leads(now) || view.key_is_ours() {
        return Verdict::hold(Reason::LeaderIsNotReinitialized);
    }
    if let Some(verdict) = await_sync_release(view, now) {
        return verdict;
    }
    if !view.is_stopped() {
        return Verdict::start(view, now, Operation::IMMEDIATE_STOP, Reason::Reinitializing);
    }
    let Some(source) = Source::choose(view, cluster, *from_leader) else {
        return Verdict::hold(Reason::WaitingForLeaderToBootstrap);
    };
    let reason = source.reason();
    start_unless_failing(view, now, source.operation(true), reason)
}
