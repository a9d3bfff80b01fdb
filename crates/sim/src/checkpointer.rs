//! Runs in which the standbys fail and return during a fast checkpoint, while the primary's agent
//! restarts. The checkpointer does not reload meanwhile, so `synchronous_standby_names` shows a
//! standby for which commits do not wait. In strict mode an operator lets the commits continue.
//!
//! Other runs draw whose checkpointer is busy, when, and which routine event happens meanwhile (L16).

use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::rng::Rng;
use crate::scenario::{Setup, recovery_period};
use crate::world::{Ev, World};
use pgherd_types::{StandbyNames, SyncFlag, SyncKind, SyncMode};

/// The cluster has bootstrapped and is synchronous by this time.
const SETTLED_AT: u64 = 45_000;
/// Commits have stopped waiting for a failed standby after this time.
const OUTAGE_MS: u64 = 30_000;
/// The longest write pause of a planned event, and of a power loss. With two databases, the first
/// includes the start of the former primary.
const PLANNED_PAUSE_MS: u64 = 3_500;
const FAILOVER_PAUSE_MS: u64 = 6_000;

impl Setup {
    /// One event while some members are in checkpoints of 20 to 60 s.
    pub fn with_busy_checkpointers(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0xB05C_4EC4);
        let mut setup = Self::with_slow_links(seed);
        (setup.nodes, setup.slow_links) = (rng.pick(&[2, 3, 4]), None);
        // A lone primary in strict mode accepts no writes.
        setup.settings.sync.strict = setup.nodes > 2 && rng.permille(500);
        let event_at = SETTLED_AT + 15_000;
        let (fault, target, pause_ms) = rng.pick(&[
            (Fault::Switchover, FaultTarget::Leader, PLANNED_PAUSE_MS),
            (Fault::Shutdown, FaultTarget::Node(1), PLANNED_PAUSE_MS),
            (Fault::NodeDeath, FaultTarget::Leader, FAILOVER_PAUSE_MS),
        ]);
        setup.faults = Vec::new();
        for node in 0..setup.nodes {
            let checkpoint = PlannedFault {
                at: rng.range(SETTLED_AT, event_at),
                fault: Fault::FastCheckpoint,
                target: FaultTarget::Node(node),
                lasts: Some(rng.range(20_000, 60_000)),
            };
            setup.faults.extend(rng.permille(700).then_some(checkpoint));
        }
        setup.faults.sort_by_key(|planned| planned.at);
        setup.faults.push(PlannedFault {
            at: event_at,
            fault,
            target,
            lasts: Some(70_000),
        });
        (setup.write_every, setup.write_pause_max_ms) = (100, Some(pause_ms));
        setup
    }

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
    /// Passes on a change of the flag that a standby's agent wants.
    pub fn set_standby_flag(&mut self, n: usize, wanted: Option<bool>) {
        let node = &mut self.nodes[n];
        let sent = node
            .agent
            .as_mut()
            .map(|it| std::mem::replace(&mut it.sync_flag, wanted));
        let (Some(is_on), Some(data)) = (wanted, node.pg.data.as_mut()) else {
            return;
        };
        if sent != Some(wanted) && data.standby_signal {
            data.names = is_on.then(|| StandbyNames::blocked(SyncKind::First));
            let pid = node.pg.pid;
            self.push(self.now + 5, Ev::Reload { n, pid });
        }
    }

    /// L16: no checkpoint prolongs the write pause of an event.
    pub(crate) fn check_write_pause(&mut self) {
        let applies = (SETTLED_AT..self.setup.heal_at).contains(&self.now);
        if let Some(limit) = self.setup.write_pause_max_ms.filter(|_| applies)
            && self.now > self.checks.acknowledged_at + limit
        {
            self.fail(format!("L16: no commit was acknowledged for {limit} ms"));
        }
    }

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
