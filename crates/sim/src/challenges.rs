//! Runs in which no majority can confirm the failure of the leader, so the voter challenges it.

use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::scenario::Setup;
use pgherd_types::SyncMode;

/// With two members, no combination of these may cause an early failover (L6).
pub const HARMLESS: [Fault; 3] = [Fault::PeerCut, Fault::EtcdFreeze, Fault::EtcdLeaderChange];

const FAILURES: [Fault; 7] = [
    Fault::Reboot,
    Fault::NodeDeath,
    Fault::Isolation,
    Fault::StalledIsolation,
    Fault::PeerCut,
    Fault::SlowLink,
    Fault::EtcdLeaderChange,
];

impl Setup {
    /// Two members with a broken link and an unreliable DCS. Strict mode keeps the standby a voter.
    pub fn with_broken_link(seed: u64) -> Self {
        let mut setup = Self::flapping_members(seed, 2, &HARMLESS);
        (setup.settings.sync.strict, setup.random_failures) = (true, false);
        setup
    }

    /// The leader of two members fails repeatedly.
    pub fn failing_pair(seed: u64) -> Self {
        Self::flapping_members(seed, 2, &FAILURES)
    }

    /// The same with three members, one of which is down until the faults are healed.
    pub fn degraded(seed: u64) -> Self {
        let mut setup = Self::flapping_members(seed, 3, &FAILURES);
        let at = 11_000;
        let down = PlannedFault {
            at,
            fault: Fault::NodeDeath,
            target: FaultTarget::Drawn,
            lasts: Some(setup.heal_at - at),
        };
        setup.faults.insert(0, down);
        setup
    }

    fn flapping_members(seed: u64, nodes: usize, kinds: &[Fault]) -> Self {
        let mode = [SyncMode::On, SyncMode::Quorum][(seed % 2) as usize];
        let mut setup = Self::flapping(seed, mode, kinds);
        (setup.nodes, setup.settings.sync.node_count) = (nodes, 1);
        setup
    }
}
