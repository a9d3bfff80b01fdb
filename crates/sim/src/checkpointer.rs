//! Runs in which the standbys fail and return during a fast checkpoint, while the primary's agent
//! restarts. The checkpointer does not reload meanwhile, so `synchronous_standby_names` shows a
//! standby for which commits do not wait. In strict mode an operator lets the commits continue.

use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::rng::Rng;
use crate::scenario::{Setup, recovery_period};
use crate::world::World;
use pgherd_types::{SyncFlag, SyncMode};

/// The cluster has bootstrapped and is synchronous by this time.
const SETTLED_AT: u64 = 45_000;
/// Commits have stopped waiting for a failed standby after this time.
const OUTAGE_MS: u64 = 30_000;

impl Setup {
    /// The only standby returns during a checkpoint. It fails again later, or the primary does.
    pub fn with_long_checkpoint(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0xC4EC_F1A6);
        let mut setup = Self::with_slow_links(seed);
        (setup.nodes, setup.slow_links) = (2, None);
        setup.settings.sync.strict = rng.permille(500);
        let (returns_at, checkpoint_ms) = (SETTLED_AT + OUTAGE_MS, rng.range(5_000, 40_000));
        let planned = |at, fault, node, lasts| PlannedFault {
            at,
            fault,
            target: FaultTarget::Node(node),
            lasts: Some(lasts),
        };
        let mut during =
            |from, to, fault, node, lasts| planned(rng.range(from, to), fault, node, lasts);
        let last_at = returns_at + 50_000;
        setup.faults = vec![
            planned(SETTLED_AT, Fault::NodeDeath, 1, OUTAGE_MS),
            during(SETTLED_AT, returns_at, Fault::ContinueWithoutStandby, 0, 0),
            during(SETTLED_AT, returns_at, Fault::AgentRestart, 0, 500),
            planned(returns_at, Fault::FastCheckpoint, 0, checkpoint_ms),
            during(returns_at, returns_at + 15_000, Fault::AgentRestart, 0, 500),
            during(
                returns_at + 15_000,
                last_at,
                Fault::NodeDeath,
                usize::from(seed.is_multiple_of(2)),
                OUTAGE_MS,
            ),
        ];
        setup.faults.sort_by_key(|planned| planned.at);
        setup.heal_at = last_at + OUTAGE_MS + 1;
        setup.end_at = setup.heal_at + recovery_period(&setup.settings);
        setup
    }
}

impl World {
    /// What the agent of node `n` can prove. It must see the checkpointer outside a checkpoint.
    pub fn seen_sync_flag(&mut self, n: usize) -> SyncFlag {
        let node = &mut self.nodes[n];
        let sync = &mut node.pg.sync;
        if sync.in_force.is_none() {
            sync.flag_proven_by = None;
        } else if sync.checkpoint_until <= self.now {
            sync.flag_proven_by = Some(node.inc);
        }
        if sync.shown.is_none() || sync.flag_proven_by == Some(node.inc) {
            return SyncFlag::Proven;
        }
        if sync.checkpoint_until > self.now {
            self.trace.count("happened:flag unproven in a checkpoint");
        }
        SyncFlag::Unproven
    }

    /// S15: in strict mode, a commit skips the wait only in an outage that an operator has accepted.
    /// Only the runs of this module are checked, because others enable strict mode on a running
    /// primary.
    pub fn check_commit_may_skip_wait(&mut self, n: usize) {
        let is_waiver = |it: &PlannedFault| it.fault == Fault::ContinueWithoutStandby;
        let is_strict = self.sync.strict && self.sync.mode != SyncMode::Off;
        if !is_strict || self.now < SETTLED_AT || !self.setup.faults.iter().any(is_waiver) {
            return;
        }
        match self.checks.guarantee.waived_on {
            Some(node) if node == n => self.trace.count("happened:commit with strict mode waived"),
            _ => self.fail(format!(
                "S15: n{} acknowledged a commit without a standby in strict mode",
                n + 1
            )),
        }
    }
}
