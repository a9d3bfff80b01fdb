//! The DCS is unreachable and this node is not the leader.

use crate::replica::upstream;
use crate::steps::follow_leader;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{Cluster, Instant, RunningServer};

/// Without knowing the current leader, a standby neither runs for leader nor changes its upstream.
/// A standby without an upstream follows the last known leader.
pub fn standby(view: &View, cluster: &Cluster, running: &RunningServer, now: Instant) -> Verdict {
    match upstream::wanted(view, cluster) {
        Some(wanted) if running.upstream.is_none() => follow_leader(view, now, wanted),
        _ => Verdict::hold(Reason::DcsNotAccessible),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Observation, decide};

    #[test]
    fn a_standby_without_an_upstream_follows_the_last_known_leader() {
        let without_dcs = |case: Case| {
            let (mut view, now) = case.build();
            view.apply(Observation::DcsLost { since: now.mono }, now);
            name_of(&decide(&view, now).role)
        };
        assert_eq!(without_dcs(replica()), "Hold");
        assert_eq!(
            without_dcs(replica().led_by("c", Some(pgherd_types::LeaseId::new(3)))),
            "Hold",
            "the upstream is not changed"
        );
        assert_eq!(
            without_dcs(replica().with_server(|s| s.upstream = None)),
            "Start Follow"
        );
        assert_eq!(
            without_dcs(replica().unlocked().with_server(|s| s.upstream = None)),
            "Hold"
        );
    }
}
