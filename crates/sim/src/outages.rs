//! Runs in which the primary of a busy cluster fails for a long time. They check what pgherd
//! reports to an operator: the predicted failover (L10) and the recommended manual failover (L11).

use crate::checkers::deadlines::Deadline;
use crate::etcd::next_revision;
use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::mutants::InjectedBug;
use crate::rng::Rng;
use crate::scenario::{Setup, recovery_period, settings};
use crate::world::World;
use pgherd_types::{FailoverKey, SyncMode};

/// The cluster has bootstrapped and is synchronous by this time.
const SETTLED_AT: u64 = 45_000;
/// Allowance beyond `early_failover_timeout` for the probes, the restart of a warm voter, and the
/// promotion.
const EARLY_FAILOVER_MS: u64 = 8_000;

pub const FAILURES: [Fault; 9] = [
    Fault::Reboot,
    Fault::Reboot,
    Fault::NodeDeath,
    Fault::PostgresStall,
    Fault::StallDuringLoad,
    Fault::StartHangs,
    Fault::BackendCrash,
    Fault::SmartShutdown,
    Fault::SharedMemoryRemoved,
];

#[derive(Copy, Clone, PartialEq, Eq)]
enum Predicted {
    Early,
    AfterTtl,
}

impl Setup {
    /// The first node is the primary. In a third of the runs standbys fail too, and an operator
    /// intervenes.
    pub fn with_outage(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0x0007_A6E5);
        let mut setup = Self::without_faults(seed, rng);
        let ttl = setup.settings.ttl.as_millis() as u64;
        let at = SETTLED_AT + 30_000 + rng.below(10_000);
        let heal_at = at + 6 * ttl + 30_000;
        let mut plan = |at: u64, fault, n, until: u64| {
            let (target, lasts) = (FaultTarget::Node(n), Some(until - at));
            setup.faults.push(PlannedFault {
                at,
                fault,
                target,
                lasts,
            });
        };
        if rng.permille(600) {
            plan(SETTLED_AT, Fault::BatchJob, 0, heal_at);
        }
        for n in 1..setup.nodes {
            match rng.below(3) {
                0 => plan(SETTLED_AT + 2_000, Fault::Restart, n, at),
                1 => plan(
                    at - rng.range(1, 25_000),
                    Fault::RecoveryConflict,
                    n,
                    heal_at,
                ),
                _ => {}
            }
        }
        let failure = match rng.pick(&FAILURES) {
            // The load would invalidate the prediction, because the lag limit applies.
            Fault::StallDuringLoad if setup.settings.sync.mode == SyncMode::Off => {
                Fault::PostgresStall
            }
            failure => failure,
        };
        plan(at, failure, 0, heal_at);
        if rng.permille(330) {
            let absence = rng.pick(&[Fault::Shutdown, Fault::Reboot, Fault::Isolation]);
            plan(at - rng.below(25_000), absence, 1, at + rng.range(1, ttl));
            for n in (2..setup.nodes).filter(|_| rng.permille(700)) {
                plan(at, Fault::Reboot, n, heal_at);
            }
            plan(at + 2 * ttl + 5_000, Fault::RecommendedFailover, 1, heal_at);
        } else if rng.permille(150) {
            plan(SETTLED_AT, Fault::PromotionHangs, 1, at + ttl + 10_000);
        } else {
            setup.outage_at = Some(at);
        }
        setup.faults.sort_by_key(|planned| planned.at);
        (setup.heal_at, setup.end_at) = (heal_at, heal_at + recovery_period(&setup.settings));
        setup
    }

    pub(crate) fn without_faults(seed: u64, rng: &mut Rng) -> Self {
        let (ttl, loop_wait, retry_timeout) = rng.pick(&[(30, 10, 10), (10, 2, 2)]);
        let mut settings = settings(ttl, loop_wait, retry_timeout);
        settings.early_failover = rng.permille(800);
        settings.failsafe_mode = rng.permille(500);
        settings.sync.mode = rng.pick(&[SyncMode::Off, SyncMode::On, SyncMode::Quorum]);
        settings.sync.strict = rng.permille(300);
        settings.rewind.use_pg_rewind = Some(true);
        let mut setup = Self {
            nodes: rng.pick(&[2, 3, 3, 4]),
            settings,
            faults: Vec::new(),
            write_bytes: 200,
            random_failures: false,
            ends_early: true,
            first_leader: Some(0),
            ..Self::asynchronous(seed)
        };
        for n in 1..setup.nodes {
            let tags = setup.tags.entry(n).or_default();
            (tags.nofailover, tags.nosync) = (rng.permille(100), rng.permille(100));
            tags.failover_priority = (!tags.nofailover && rng.permille(200)).then_some(2);
        }
        setup
    }
}

impl World {
    /// What `pgherd status` would show on node `n`.
    fn predicted_failover(&self, n: usize) -> Option<Predicted> {
        Some(match self.summary(n)?.failover_time?.cause {
            None => Predicted::Early,
            Some(_) => Predicted::AfterTtl,
        })
    }

    /// Sets the deadlines for a fault that is about to hit primary `n`.
    pub fn note_outage(&mut self, n: usize, fault: Fault) {
        let standbys = (0..self.nodes.len()).filter(|m| *m != n && !self.nodes[*m].me.tags.nosync);
        let deadline = Deadline {
            violation: "L12: a leader that does not serve was neither restarted nor replaced",
            since: self.now,
            within: self.serve_within(),
            excluded: None,
            needs_commit: !self.sync.strict || standbys.count() > 1,
        };
        if matches!(
            fault,
            Fault::BackendCrash | Fault::SmartShutdown | Fault::SharedMemoryRemoved
        ) {
            return self.checks.deadlines.push(deadline);
        }
        let predictions: Vec<_> = (0..self.nodes.len())
            .filter_map(|m| self.predicted_failover(m))
            .collect();
        if predictions.is_empty() {
            return;
        }
        self.trace.count("happened:failover predicted");
        let deadline = Deadline {
            violation: "L10: the predicted failover did not restore writes",
            excluded: Some(n),
            ..deadline
        };
        self.checks.deadlines.push(deadline);
        if predictions.contains(&Predicted::Early)
            && matches!(fault, Fault::Reboot | Fault::NodeDeath)
        {
            self.trace.count("happened:early failover predicted");
            self.checks.deadlines.push(Deadline {
                violation: "L10: the predicted early failover did not happen",
                within: self.ms(self.setup.settings.early_failover_timeout) + EARLY_FAILOVER_MS,
                needs_commit: false,
                ..deadline
            });
        }
    }

    /// Requests a failover to the most advanced standby. The operator states that the primary is
    /// down only if that is required and true.
    pub fn request_recommended_failover(&mut self) -> bool {
        let cluster = &self.etcd.cluster;
        let candidates = self.nodes.iter().filter(|node| node.pg.in_recovery);
        let candidate = candidates
            .filter_map(|node| cluster.members.get(&node.me.name))
            .filter(|it| it.doc.tags.allows_promotion() && it.doc.xlog_location.is_some())
            .filter(|it| !cluster.is_led_by(&it.name))
            .max_by_key(|it| (it.doc.timeline, it.doc.xlog_location));
        let Some(candidate) = candidate.filter(|_| self.responsive_primary().is_none()) else {
            return false;
        };
        let needs_statement = cluster.needs_down_statement(&self.setup.settings, &candidate.name);
        if needs_statement {
            if self.nodes.iter().any(|node| node.pg.may_be_writable()) {
                return false;
            }
            self.trace.count("happened:primary stated to be down");
        }
        let request = FailoverKey {
            mod_revision: next_revision(cluster),
            leader: None,
            candidate: Some(candidate.name.clone()),
            schedule: None,
            site: None,
            primary_is_down: needs_statement
                && self.setup.injected != Some(InjectedBug::DownStatementIgnored),
            allow_unfit: false,
        };
        self.etcd
            .write_for_operator(|cluster| cluster.failover = Some(request));
        self.note_manual_failover();
        self.etcd_changed();
        self.checks.deadlines.push(Deadline {
            violation: "L11: the recommended manual failover did not end with a primary",
            since: self.now,
            within: self.serve_within(),
            excluded: None,
            needs_commit: !self.sync.strict,
        });
        true
    }
}
