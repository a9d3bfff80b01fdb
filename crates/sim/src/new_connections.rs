//! New connections between one node and the other members fail, while the existing ones work.
//! Replication and the connections to the DCS continue. The model has no persistent connection for
//! probes, so every request between agents is affected.

use crate::faults::Fault;
use crate::scenario::Setup;
use crate::world::{Ev, World};
use pgherd_types::SyncMode;

/// How a new connection fails.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum ConnectFailure {
    /// It times out, as with a full connection tracking table.
    Dropped,
    /// A firewall refuses it.
    Rejected,
    /// It is not attempted, as with a host name that has never been resolved.
    LocalError,
}

pub const ALL: [Fault; 3] = [
    Fault::NewConnections(ConnectFailure::Dropped),
    Fault::NewConnections(ConnectFailure::Rejected),
    Fault::NewConnections(ConnectFailure::LocalError),
];

/// The kinds that are combined with all other faults. A member without a replication connection
/// cannot distinguish a rejection from a stopped server.
pub const DRAWN: [Fault; 2] = [ALL[0], ALL[2]];

impl Setup {
    /// A cluster under load with early failover, whose only faults are failing new connections.
    pub fn with_failing_connections(seed: u64) -> Self {
        let mode = [SyncMode::On, SyncMode::Quorum][(seed % 2) as usize];
        Self::flapping(seed, mode, &ALL)
    }
}

impl World {
    pub(crate) fn block_connections(
        &mut self,
        index: usize,
        how: ConnectFailure,
        n: usize,
        over: u64,
    ) {
        self.net.blocked.push((index, n, how));
        self.push(over, Ev::FaultEnd { index, node: n });
    }

    /// L6: node `n` has suspended replication for an early failover.
    pub(crate) fn check_vote_has_cause(&mut self, n: usize) {
        let has_only =
            |kinds: &[Fault]| self.setup.faults.iter().all(|it| kinds.contains(&it.fault));
        // A primary that reaches neither the DCS nor its standby stops itself, and resigns.
        let is_harmless = self.setup.nodes == 2
            && has_only(&crate::challenges::HARMLESS)
            && self.nodes.iter().any(|it| it.pg.writable);
        if has_only(&ALL) || is_harmless {
            self.fail(format!(
                "L6: n{} suspends replication from a healthy primary",
                n + 1
            ));
        }
    }
}
