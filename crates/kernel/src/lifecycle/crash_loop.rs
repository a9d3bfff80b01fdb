//! Restarts of a standby that has crashed.
//!
//! The first restart is immediate, and further ones are delayed by 1, 2, 4 … s. The delay applies
//! only while nothing depends on this standby, and is short enough that the standby is started
//! before the lease of a leader that fails meanwhile can expire.

use crate::verdict::Verdict;
use crate::{Reason, View};
use core::time::Duration;
use pgherd_types::{Backoff, Cluster, Instant, Operation, SyncName};

const DELAY_MAX: Duration = Duration::from_secs(10);

/// Reports or delays `start` if it restarts a crashed standby.
pub fn pace(view: &View, cluster: &Cluster, start: Verdict, now: Instant) -> Verdict {
    // Terminating the orphaned backends is not a restart.
    let is_unhandled = |at: Instant| {
        let last = view.ended.as_ref();
        last.is_none_or(|it| it.at <= at || matches!(it.operation, Operation::Stop { .. }))
    };
    let crash = view.server.standby_crashes();
    let Some((crashes, at)) = crash.filter(|(_, at)| is_unhandled(*at)) else {
        return start;
    };
    if start.reason != Reason::StartingAsSecondary {
        return start;
    }
    let delay = delay(view, crashes);
    if now < at + delay && !is_needed(view, cluster) {
        let delay_s = delay.as_secs();
        return Verdict::hold_until(Reason::CrashBackoff { crashes, delay_s }, at + delay);
    }
    Verdict {
        reason: Reason::RestartingAfterCrash { crashes },
        ..start
    }
}

fn delay(view: &View, crashes: u32) -> Duration {
    let lease_left = view.settings.ttl.saturating_sub(view.settings.loop_wait);
    let backoff = Backoff::new(Duration::from_secs(1), DELAY_MAX.min(lease_left / 2));
    backoff.delay(crashes.saturating_sub(1))
}

/// Whether an election or a commit may be waiting for this standby.
fn is_needed(view: &View, cluster: &Cluster) -> bool {
    let leader_runs = cluster
        .leader_member()
        .is_some_and(|leader| leader.name != view.me.name && leader.doc.is_running());
    let is_requested = cluster.manual().is_some_and(|key| key.schedule.is_none());
    let is_strict = view.settings.is_strict();
    let commits_wait = cluster.sync.active().map_or(is_strict, |key| {
        key.standbys.contains(&SyncName::from(&view.me.name))
            || (is_strict && key.standbys.is_empty())
    });
    !leader_runs || view.dcs_lost_since.is_some() || is_requested || commits_wait
}

#[cfg(test)]
mod tests {
    use crate::Reason;
    use crate::state::server_history::ServedAs;
    use crate::testing::*;
    use pgherd_types::{
        FailoverKey, Operation, OperationEnd, Revision, StopMode, SyncKey, SyncSeen,
    };
    use std::time::Duration;

    /// The last of these crashes was `ago_ms` ago, and they were `interval_s` apart.
    fn crashed(crashes: u32, interval_s: u64, ago_ms: u64) -> Case {
        let case = replica().stopped();
        let last = case.now.mono.minus(Duration::from_millis(ago_ms));
        case.with_view(|view| {
            for earlier in (0..crashes).rev() {
                let at = last.minus(Duration::from_secs(interval_s) * earlier);
                view.server.crashed(ServedAs::Standby, at);
            }
        })
    }

    fn restarts(case: Case) {
        check(case, "Start StartReplica", "RestartingAfterCrash");
    }

    #[test]
    fn the_first_restart_is_immediate_and_the_delay_is_bounded() {
        restarts(crashed(1, 1, 0));
        for (crashes, delay_s) in [(2, 1), (3, 2), (5, 8), (6, 10), (50, 10)] {
            let (_, decision) = crashed(crashes, 1, delay_s * 1000 - 1).decide();
            assert_eq!(decision.reason, Reason::CrashBackoff { crashes, delay_s });
            restarts(crashed(crashes, 1, delay_s * 1000));
        }
        let short_lease = |view: &mut crate::View| {
            view.settings.ttl = Duration::from_secs(5);
            view.settings.loop_wait = Duration::from_secs(1);
        };
        restarts(crashed(50, 1, 2000).with_view(short_lease));
    }

    #[test]
    fn the_delay_also_follows_the_termination_of_orphaned_backends() {
        let mode = StopMode::Immediate;
        let case = crashed(3, 1, 500).ended(Operation::Stop { mode }, OperationEnd::Done);
        assert_eq!(case.decide().1.reason.id(), "CrashBackoff");
    }

    #[test]
    fn a_crash_after_a_long_uptime_is_the_first_again() {
        let mut case = crashed(5, 1, 0);
        case.now.mono = case.now.mono + Duration::from_secs(61);
        let now = case.now.mono;
        case.view.server.crashed(ServedAs::Standby, now);
        assert_eq!(case.view.server.standby_crashes(), Some((1, now)));
    }

    #[test]
    fn a_standby_that_the_cluster_needs_is_restarted_immediately() {
        let looping = || crashed(6, 1, 0);
        restarts(looping().unlocked());
        restarts(looping().with_member("b", |doc| doc.state = "crashed".into()));
        restarts(looping().with_cluster(|cluster| {
            cluster.failover = Some(FailoverKey {
                candidate: Some("a".into()),
                ..FailoverKey::default()
            });
        }));
        restarts(looping().with_cluster(|cluster| {
            cluster.sync = SyncSeen::Valid(SyncKey {
                mod_revision: Revision::new(3),
                leader: Some("b".into()),
                quorum: 0,
                standbys: ["a".into()].into(),
            });
        }));
    }
}
