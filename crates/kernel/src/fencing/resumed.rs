//! Maintenance mode has ended while a primary is running without the leader lock, because it was
//! just started manually or its lease expired.
//!
//! No member has been promoted since, or its timeline would be known, and any candidate probes this
//! node before it acquires the lock. The primary can therefore acquire the lock and continue.
//! Meanwhile the fence is armed with a deadline that is shorter than the time for which candidates
//! wait for a response.

use crate::lineage::timelines::requires_election;
use crate::steps::acquire_once;
use crate::verdict::Verdict;
use crate::{LeaderLock, Reason, View};
use alloc::sync::Arc;
use core::time::Duration;
use pgherd_types::{Cluster, Initialize, Instant};

/// How long the primary may try to acquire the lock.
pub const LOCK_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay after that timeout until the remaining PostgreSQL processes are killed.
pub const KILL_DELAY: Duration = Duration::from_millis(500);

/// Until when this node may continue as a primary while it acquires the lock. `None` if that is not
/// allowed or not needed.
pub fn lock_acquire_deadline(view: &View, now: Instant) -> Option<Instant> {
    let until = view.history.resumed_at()? + LOCK_ACQUIRE_TIMEOUT;
    let idle = view.operation.is_none() && view.shutdown.is_none() && view.dcs_lost_since.is_none();
    let applies = now < until
        && idle
        && view.lock(now) == LeaderLock::NotHeld
        && view.settings.standby_cluster.is_none();
    (applies && may_be_primary(view) && no_other_leader_since(view)).then_some(until)
}

/// An observation from before the end of maintenance mode may be stale: a stopped server may have
/// been started manually since.
fn may_be_primary(view: &View) -> bool {
    let Some(postgres) = view.postgres.get() else {
        return false;
    };
    let was_primary = postgres
        .control()
        .is_some_and(|control| !control.standby_signal);
    postgres.may_be_writable() || was_primary && !observed_since_resume(view)
}

fn observed_since_resume(view: &View) -> bool {
    view.postgres.when() >= view.history.resumed_at()
}

fn no_other_leader_since(view: &View) -> bool {
    let (Some(cluster), Some(postgres)) = (view.cluster.get(), view.postgres.get()) else {
        return false;
    };
    let Some(control) = postgres.control() else {
        return false;
    };
    // The key may name this node under the lease of the previous agent, which this agent is about
    // to renew.
    let no_other_leader = cluster.other_leader(&view.me.name).is_none();
    let ours = postgres
        .serving()
        .and_then(|running| running.timeline)
        .unwrap_or(control.wal_timeline());
    let registered = cluster.initialize == Some(Initialize::Done(control.system_id));
    no_other_leader
        && registered
        && !requires_election(view, cluster, ours)
        && cluster
            .latest_timeline()
            .is_none_or(|latest| latest <= ours)
}

/// The next step towards acquiring the lock before `until`.
pub fn acquire_lock(view: &View, until: Instant, now: Instant) -> Verdict {
    let has_lease = |cluster: &Arc<Cluster>| {
        cluster
            .leader
            .as_ref()
            .is_some_and(|key| key.lease.is_some())
    };
    let verdict = match view.serving() {
        Some(_) if view.cluster.get().is_some_and(has_lease) => {
            Verdict::hold(Reason::AwaitingProof)
        }
        Some(_) => acquire_once(view, now, Reason::Acquiring),
        None if !observed_since_resume(view) => {
            Verdict::hold(Reason::AwaitingOwnPosition).after_observation()
        }
        None => Verdict::hold(Reason::StillStarting),
    };
    verdict.again_by(until)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use crate::{Observation, decide, invariants};
    use pgherd_types::*;

    /// Maintenance mode ends at 60 s. Returns the decision `after_ms` later.
    fn resumed(case: Case, after_ms: u64) -> (String, String, FenceOrder) {
        let (mut view, now) = case
            .with_view(|v| (v.settings.pause, v.lease.leader) = (true, None))
            .build();
        view.apply(Observation::Settings(Settings::default()), now);
        let now = now.after(Duration::from_millis(after_ms));
        let decision = decide(&view, now);
        assert_eq!(invariants::check(&view, &decision, now), Ok(()));
        (
            name_of(&decision.role),
            decision.reason.id().to_owned(),
            view.fence_order(now.mono),
        )
    }

    #[test]
    fn a_primary_without_the_lock_acquires_it_when_maintenance_mode_ends() {
        let (action, reason, fence) = resumed(primary().unlocked(), 0);
        assert_eq!((action.as_str(), reason.as_str()), ("Acquire", "Acquiring"));
        assert!(
            matches!(fence, FenceOrder::Armed { stop_at, .. } if stop_at == Instant::from_millis(62_000))
        );
        assert_eq!(resumed(primary().unlocked(), 1_999).0, "Acquire");
        assert_eq!(resumed(primary().unlocked(), 2_000).0, "Stop Immediate");
    }

    #[test]
    fn the_primary_is_fenced_if_another_member_is_or_was_the_leader() {
        assert_eq!(
            resumed(primary().led_by("b", Some(LeaseId::new(99))), 0).0,
            "Stop Immediate"
        );
        let newer = primary()
            .unlocked()
            .with_cluster(|c| c.timeline_reserved = Some(Timeline(2)));
        assert_eq!(resumed(newer, 0).0, "Stop Immediate");
        let foreign = primary()
            .unlocked()
            .with_cluster(|c| c.initialize = Some(Initialize::Done(SystemId(1))));
        assert_eq!(resumed(foreign, 0).0, "Stop Immediate");
    }

    #[test]
    fn a_previously_stopped_server_is_checked_first() {
        let mut case = primary().unlocked().stopped();
        case.postgres.observed_at = Instant::from_millis(59_500);
        let (action, reason, _) = resumed(case, 0);
        assert_eq!(
            (action.as_str(), reason.as_str()),
            ("Hold", "AwaitingOwnPosition")
        );
        assert_eq!(
            resumed(primary().unlocked().stopped(), 0).0,
            "Start StartReplica"
        );
    }
}
