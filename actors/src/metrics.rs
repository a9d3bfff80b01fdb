//! Counts what happens in the coordinator, for `/metrics`. No decision depends on these counts.

mod sync_waits;

use pgherd_assessment::operation_progress::kept_standby;
use pgherd_kernel::{EarlyFact, Node, Observation};
use pgherd_types::{Counts, MemberName, Now, Operation, OperationEnd};
use std::time::Duration;
use sync_waits::SyncWaits;

#[derive(Default)]
pub struct Metrics {
    counts: Counts,
    /// The last known leader.
    leader: Option<MemberName>,
    /// A switchover, failover or revert was requested since this leader was elected.
    was_requested: bool,
    /// That leader has announced a clean stop.
    leader_has_left: bool,
    fenced: bool,
    sync_waits: SyncWaits,
}

impl Metrics {
    /// Called before the observation is passed to the kernel.
    pub fn fact(&mut self, fact: &Observation, kernel: &Node, now: Now) {
        match fact {
            Observation::Cluster { cluster, read_at } => {
                self.counts.readings.add(now.mono.since(*read_at));
                let awaits_revert =
                    cluster.is_reverting() && self.leader.as_ref() != kept_standby(cluster);
                if let Some(last) = self.leader.as_ref().and_then(|it| cluster.members.get(it)) {
                    // Its agent may restart before the election has ended.
                    self.leader_has_left = last.doc.shutting_down
                        || (self.leader_has_left
                            && cluster
                                .leader_member()
                                .is_none_or(|it| it.name != last.name));
                }
                self.was_requested |= cluster.manual().is_some() || awaits_revert;
                if let Some(leader) = &cluster.leader {
                    self.led_by(&leader.name);
                }
            }
            Observation::LeaseRenewed { grant, .. } => {
                self.counts.renewals.add(now.mono.since(grant.sent_at))
            }
            Observation::DcsLost { .. } if kernel.is_dcs_reachable() => self.counts.dcs_losses += 1,
            Observation::Postgres(state) => {
                self.counts.sync_waits_cancelled += self.sync_waits.update(state.running());
            }
            Observation::Early(EarlyFact::TookOver { .. }) => self.counts.early_failovers += 1,
            Observation::OperationFinished {
                end: OperationEnd::Done,
                ..
            } => {
                let operation = kernel.operation();
                self.counts.promotions +=
                    u64::from(matches!(operation, Some(Operation::Promote { .. })));
            }
            _ => {}
        }
    }

    fn led_by(&mut self, leader: &MemberName) {
        if self.leader.as_ref() == Some(leader) {
            return;
        }
        // the first leader that this agent sees is not a change
        if self.leader.replace(leader.clone()).is_some() {
            let count = if self.was_requested || self.leader_has_left {
                &mut self.counts.planned_leader_changes
            } else {
                &mut self.counts.failovers
            };
            *count += 1;
        }
        (self.was_requested, self.leader_has_left) = (false, false);
    }

    pub fn decided(&mut self, is_fencing: bool) {
        // the kernel repeats this decision until PostgreSQL has stopped, but it is one fence
        self.counts.fences += u64::from(is_fencing && !self.fenced);
        self.fenced = is_fencing;
    }

    /// Records how long PgBouncer clients waited during a leader change or restart.
    pub fn clients_waited(&mut self, waited: Duration) {
        self.counts.pooler_pauses.add(waited);
    }

    pub fn breach(&mut self) {
        self.counts.breaches += 1;
    }

    pub fn turned(&mut self, took: Duration) {
        self.counts.decisions.add(took);
    }

    pub fn counts(&self) -> Counts {
        Counts {
            refused_sends: crate::mailbox::refused_total(),
            ..self.counts.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{Cluster, FailoverKey, Instant, LeaderKey, Revision, WallTime};
    use std::sync::Arc;

    fn led(metrics: &mut Metrics, leader: Option<&str>, was_requested: bool) -> (u64, u64) {
        let leader = leader.map(|name| LeaderKey {
            name: name.into(),
            lease: None,
        });
        let failover = was_requested.then(|| FailoverKey {
            mod_revision: Revision::new(1),
            leader: Some("a".into()),
            candidate: None,
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        });
        let cluster = Arc::new(Cluster {
            leader,
            failover,
            ..Cluster::default()
        });
        let now = Now {
            mono: Instant::from_millis(5),
            wall: WallTime(0),
        };
        let fact = Observation::Cluster {
            cluster,
            read_at: Instant::from_millis(2),
        };
        metrics.fact(&fact, &Node::new(Default::default(), now.mono), now);
        (
            metrics.counts().planned_leader_changes,
            metrics.counts().failovers,
        )
    }

    #[test]
    fn a_leader_change_is_a_failover_unless_it_was_requested() {
        let mut metrics = Metrics::default();
        for (leader, was_requested, expected) in [
            (Some("a"), false, (0, 0)),
            (None, false, (0, 0)),
            (Some("a"), false, (0, 0)),
            (None, false, (0, 0)),
            (Some("b"), false, (0, 1)),
            (Some("b"), true, (0, 1)),
            (None, true, (0, 1)),
            (Some("a"), false, (1, 1)),
            (Some("c"), false, (1, 2)),
        ] {
            assert_eq!(
                led(&mut metrics, leader, was_requested),
                expected,
                "{leader:?}"
            );
        }
        assert_eq!(
            metrics.counts().readings.sum(),
            Duration::from_millis(9 * 3)
        );
    }

    #[test]
    fn the_loss_of_the_dcs_is_counted_once() {
        let mut metrics = Metrics::default();
        let mut kernel = Node::new(Default::default(), Instant::default());
        let now = Now {
            mono: Instant::from_millis(5),
            wall: WallTime(0),
        };
        for _ in 0..3 {
            let fact = Observation::DcsLost {
                since: Instant::from_millis(1),
            };
            metrics.fact(&fact, &kernel, now);
            let _ = kernel.step([fact], now);
        }
        assert_eq!(metrics.counts().dcs_losses, 1);
    }
}
