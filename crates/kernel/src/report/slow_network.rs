//! Detects that the leader's network is slow and another member would be a better leader. This only
//! raises a warning: a switchover interrupts every client, so an operator decides.
//!
//! One slow standby, or a DCS that is slow for all members, does not implicate the leader's
//! network. Two conditions must therefore hold for a whole minute: DCS latency is high for the
//! leader but low for another member, and the flush lag of every standby is high.

use crate::View;
use crate::election::unreadable::status_from_member_key;
use crate::eligibility::facts::Received;
use crate::eligibility::requirements::{Requirements, is_synchronous};
use crate::state::network::NetworkMemory;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::{
    Cluster, Instant, Lsn, Member, MemberName, PeerReport, PeerResponse, SlowNetwork,
};

/// Latency is a few milliseconds within a region, and below this even across the Atlantic, so
/// deliberately distant members cause no warning.
const SLOW_MS: u64 = 100;
/// The other member's DCS latency must be lower by at least this factor to justify an
/// interruption.
const LATENCY_RATIO_MIN: u64 = 5;
/// Keeps the warning from flapping on an intermittently slow network.
const ALERT_CLEAR_DELAY: Duration = Duration::from_secs(300);

/// The current warning, if this node is the leader.
pub fn warning(view: &View, now: Instant) -> Option<&SlowNetwork> {
    let (slow, _) = view.network.slow.as_ref().filter(|_| view.leads(now))?;
    Some(slow)
}

/// Computes the new warning, and when its condition was last detected.
pub(crate) fn found(view: &View, now: Instant) -> Option<(SlowNetwork, Instant)> {
    if !view.leads(now) {
        return None;
    }
    let reported = view.network.slow.as_ref();
    let Some((dcs_ms, standbys_ms)) = high_latencies(&view.network, now) else {
        return reported
            .filter(|(_, found_at)| now < *found_at + ALERT_CLEAR_DELAY)
            .cloned();
    };
    let reported = reported.map(|(slow, _)| slow);
    let (better, better_dcs_ms) = better_member(view, dcs_ms, reported.map(|slow| &slow.better))?;
    let unchanged = reported.filter(|slow| slow.better == better);
    let slow = unchanged.cloned().unwrap_or(SlowNetwork {
        store: view.me.store.name(),
        dcs_ms,
        standbys_ms,
        better,
        better_dcs_ms,
    });
    Some((slow, now))
}

/// The minimum latencies of the DCS and of the standbys, if both are high.
fn high_latencies(network: &NetworkMemory, now: Instant) -> Option<(u64, u64)> {
    let dcs_ms = network.dcs.sustained_min_ms(now)?;
    // Without writes there is no flush lag to measure, so the previous result is kept.
    let previous_ms = network.slow.as_ref().map(|(slow, _)| slow.standbys_ms);
    let standbys_ms = network.standbys.sustained_min_ms(now).or(previous_ms)?;
    (dcs_ms >= SLOW_MS && standbys_ms >= SLOW_MS).then_some((dcs_ms, standbys_ms))
}

/// The recommended candidate and its DCS latency. The previous recommendation is kept as long as
/// it qualifies.
fn better_member(
    view: &View,
    dcs_ms: u64,
    reported: Option<&MemberName>,
) -> Option<(MemberName, u64)> {
    let cluster = view.cluster.get()?;
    let with_time = |name: MemberName| {
        let theirs_ms = cluster.members.get(&name)?.doc.etcd_ms?;
        Some((name, theirs_ms))
    };
    successors(view, cluster)
        .into_iter()
        .filter_map(with_time)
        .filter(|(_, theirs_ms)| theirs_ms * LATENCY_RATIO_MIN <= dcs_ms)
        .min_by_key(|(name, theirs_ms)| (reported != Some(name), *theirs_ms))
}

/// The possible switchover candidates, according to their member keys. Lag is ignored, because the
/// keys are too stale to measure it and the switchover checks it anyway.
fn successors(view: &View, cluster: &Cluster) -> Vec<MemberName> {
    let streams = |member: &&Member| member.doc.is_streaming();
    let report = |member: &Member| PeerReport {
        name: member.name.clone(),
        response: status_from_member_key(member, Instant::default())
            .map_or_else(|it| PeerResponse::Silent(it.into()), PeerResponse::Status),
    };
    let reports: Vec<_> = cluster
        .other_members(&view.me.name)
        .filter(|member| is_synchronous(&view.settings, cluster, &member.name))
        .filter(streams)
        .map(report)
        .collect();
    let requirements = Requirements {
        settings: &view.settings,
        cluster,
        received: Received::CloseTo(Lsn(0)),
        slots: BTreeSet::new(),
        operator_override: false,
        last_resort: None,
    };
    requirements.able(&reports, true).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use crate::testing::*;
    use crate::{Observation, View, decide};
    use pgherd_types::postgres::WalSender;
    use pgherd_types::{Error, Revision, *};
    use std::sync::Arc;
    use std::time::Duration;

    /// The leader `a`, and the standbys `b` and `c` with low DCS latency.
    struct Leader {
        view: View,
        now: Now,
        cluster: Cluster,
        postgres: PostgresState,
    }

    impl Leader {
        fn new() -> Self {
            let case = primary().with_cluster(|cluster| {
                for (name, dcs_ms) in [("b", 16), ("c", 8)] {
                    let doc = &mut cluster.members.get_mut(&name.into()).unwrap().doc;
                    doc.role = Some(Role::Replica);
                    doc.replication_state = Some("streaming".into());
                    doc.xlog_location = Some(Lsn(1000));
                    doc.etcd_ms = Some(dcs_ms);
                }
            });
            let (cluster, postgres) = (case.cluster.clone(), case.postgres.clone());
            let (mut view, now) = case.build();
            // Discard the zero latencies that the fixture has recorded.
            view.network = Default::default();
            Self {
                view,
                now,
                cluster,
                postgres,
            }
        }

        fn member(&mut self, name: &str) -> &mut MemberDoc {
            &mut self.cluster.members.get_mut(&name.into()).unwrap().doc
        }

        /// Simulates these latencies for `seconds`, and returns the recommended candidate.
        fn passes(&mut self, seconds: u64, dcs_ms: u64, standbys_ms: [Option<u64>; 2]) -> String {
            for _ in 0..seconds / 10 {
                self.now.mono = self.now.mono + Duration::from_secs(10);
                self.observe(dcs_ms, standbys_ms);
            }
            let slow = self.view.network.slow.as_ref();
            slow.map_or(String::new(), |(slow, _)| slow.better.to_string())
        }

        fn observe(&mut self, dcs_ms: u64, standbys_ms: [Option<u64>; 2]) {
            let now = self.now;
            let sender = |flush_lag_ms| WalSender {
                flush_lag_ms,
                ..WalSender::default()
            };
            self.postgres.observed_at = now.mono;
            if let Server::Running(running) = &mut self.postgres.server {
                running.walsenders = standbys_ms.map(sender).into();
            }
            let grant = LeaseGrant {
                lease: LEASE,
                sent_at: now.mono.minus(Duration::from_millis(dcs_ms)),
                ttl_ms: 30_000,
                requested_ttl_ms: None,
            };
            for fact in [
                Observation::LeaseRenewed {
                    grant,
                    leader_proven: true,
                },
                Observation::Postgres(Arc::new(self.postgres.clone())),
                Observation::Cluster {
                    cluster: Arc::new(self.cluster.clone()),
                    read_at: grant.sent_at,
                },
            ] {
                self.view.apply(fact, now);
            }
        }

        /// What `pgherd list` shows below the table.
        fn trouble(&self) -> Option<Error> {
            let writes = decide(&self.view, self.now).upkeep.writes;
            writes.into_iter().find_map(|write| match write {
                DcsWrite::Member(doc) => Some(doc.trouble),
                _ => None,
            })?
        }
    }

    const SLOW: [Option<u64>; 2] = [Some(310), Some(305)];

    #[test]
    fn the_member_with_the_lowest_latency_is_recommended_after_a_slow_minute() {
        let mut leader = Leader::new();
        assert_eq!(leader.passes(50, 300, SLOW), "");
        assert_eq!(leader.trouble(), None);
        assert_eq!(leader.passes(30, 300, SLOW), "c");
        let expected = "the network of this leader is slow: DCS latency is at least 300 ms \
             (8 ms from c) and standby flush lag is at least 305 ms; \
             hint: consider pgherd switchover --candidate c";
        assert_eq!(
            leader
                .trouble()
                .as_ref()
                .map(ToString::to_string)
                .as_deref(),
            Some(expected)
        );
        leader.passes(60, 900, SLOW);
        assert_eq!(
            leader
                .trouble()
                .as_ref()
                .map(ToString::to_string)
                .as_deref(),
            Some(expected),
            "changed latencies do not cause a write of the member key"
        );
    }

    #[test]
    fn one_condition_is_not_enough() {
        let passes = |dcs_ms, standbys_ms| Leader::new().passes(600, dcs_ms, standbys_ms);
        assert_eq!(passes(300, SLOW), "c");
        assert_eq!(passes(4, SLOW), "", "the standbys may be slow");
        assert_eq!(passes(300, [Some(305), Some(2)]), "", "one standby is slow");
        assert_eq!(passes(300, [None, None]), "", "nothing is written");
        assert_eq!(
            passes(90, [Some(90), Some(90)]),
            "",
            "the members are merely distant"
        );
    }

    #[test]
    fn there_is_no_warning_without_a_healthy_low_latency_member() {
        let reported = |change: fn(&mut MemberDoc)| {
            let mut leader = Leader::new();
            for name in ["b", "c"] {
                change(leader.member(name));
            }
            leader.passes(600, 300, SLOW)
        };
        assert_eq!(reported(|_| {}), "c");
        assert_eq!(reported(|doc| doc.etcd_ms = None), "", "an older version");
        assert_eq!(
            reported(|doc| doc.etcd_ms = Some(64)),
            "",
            "etcd is slow there, too"
        );
        assert_eq!(reported(|doc| doc.replication_state = None), "");
        assert_eq!(reported(|doc| doc.state = "stopped".into()), "");
        assert_eq!(reported(|doc| doc.tags.nofailover = true), "");
    }

    #[test]
    fn in_a_synchronous_mode_a_synchronous_standby_is_recommended() {
        let mut leader = Leader::new();
        leader.view.settings.sync.mode = SyncMode::On;
        leader.cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(7),
            leader: Some("a".into()),
            quorum: 0,
            standbys: ["b".into()].into(),
        });
        assert_eq!(leader.passes(90, 300, SLOW), "b");
    }

    #[test]
    fn the_warning_clears_after_several_minutes() {
        let mut leader = Leader::new();
        leader.passes(90, 300, SLOW);
        assert_eq!(
            leader.passes(600, 300, [None, None]),
            "c",
            "nothing is written"
        );
        assert_eq!(leader.passes(100, 2, SLOW), "c", "the condition may recur");
        assert_eq!(leader.passes(200, 300, SLOW), "c");
        assert_eq!(leader.passes(290, 2, SLOW), "c");
        assert_eq!(leader.passes(20, 2, SLOW), "");
    }

    #[test]
    fn the_recommended_member_is_kept_while_it_is_eligible() {
        let mut leader = Leader::new();
        assert_eq!(leader.passes(90, 300, SLOW), "c");
        (leader.member("b").etcd_ms, leader.member("c").etcd_ms) = (Some(8), Some(16));
        assert_eq!(leader.passes(20, 300, SLOW), "c");
        leader.member("c").state = "stopped".into();
        assert_eq!(leader.passes(20, 300, SLOW), "b");
    }

    #[test]
    fn the_warning_clears_when_leadership_is_lost() {
        let mut leader = Leader::new();
        leader.passes(90, 300, SLOW);
        let successor = LeaderKey {
            name: "c".into(),
            lease: Some(LeaseId::new(3)),
        };
        leader.cluster.leader = Some(successor);
        let (cluster, now) = (Arc::new(leader.cluster.clone()), leader.now);
        let read_at = now.mono;
        leader
            .view
            .apply(Observation::Cluster { cluster, read_at }, now);
        assert_eq!(leader.view.network.slow, None);
    }
}
