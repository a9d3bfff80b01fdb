//! An operator moves the members to another DCS one at a time, without maintenance mode. Until the
//! last one has moved, two stores have keys of the cluster. No invariant about primaries or commits
//! is suspended.

use crate::etcd::{Etcd, Reply, Request};
use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::rng::Rng;
use crate::scenario::{Setup, recovery_period};
use crate::world::{Ev, World};
use pgherd_types::SyncMode;
use std::collections::BTreeSet;

/// The new DCS while some members still use the former one. Its leases do not expire meanwhile.
#[derive(Debug)]
pub struct NextDcs {
    etcd: Etcd,
    members: BTreeSet<usize>,
}

impl Setup {
    /// The members move in any order, and their agents may restart in between.
    pub fn changing_dcs(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x0DC5_C4A6);
        let mut setup = Self::focused(seed, &[Fault::AgentRestart]);
        let ttl = setup.settings.ttl.as_millis() as u64;
        let mut remaining = Vec::from_iter(0..setup.nodes);
        let mut at = rng.range(20_000, 25_000);
        setup.faults.clear();
        while !remaining.is_empty() {
            let n = remaining.swap_remove(rng.below(remaining.len() as u64) as usize);
            let planned = |at, fault, lasts| PlannedFault {
                at,
                fault,
                target: FaultTarget::Node(n),
                lasts: Some(lasts),
            };
            setup.faults.push(planned(at, Fault::DcsChanged, 15_000));
            at += 15_000 + rng.range(1_000, 2 * ttl);
            if rng.permille(300) {
                setup.faults.push(planned(at, Fault::AgentRestart, 0));
                at += 2_000;
            }
        }
        setup.heal_at = at + 5_000;
        setup.end_at = setup.heal_at + recovery_period(&setup.settings);
        let modes = [SyncMode::Off, SyncMode::On, SyncMode::Quorum];
        setup.settings.sync.mode = modes[rng.below(3) as usize];
        setup
    }
}

impl World {
    /// Whether node `n` has left the DCS that the checkers observe.
    pub fn uses_next_dcs(&self, n: usize) -> bool {
        self.next_dcs
            .as_ref()
            .is_some_and(|it| it.members.contains(&n))
    }

    /// `None` if node `n` has not moved.
    pub(crate) fn serve_on_next_dcs(&mut self, n: usize, request: &Request) -> Option<Reply> {
        let next = self
            .next_dcs
            .as_mut()
            .filter(|it| it.members.contains(&n))?;
        let reply = (next.etcd).serve(n, &self.nodes[n].me.name, request, self.now);
        // The watchers of both stores are notified together.
        self.etcd.changed |= std::mem::take(&mut next.etcd.changed);
        Some(reply)
    }

    /// Changes the configuration of node `n`, whose service has been stopped.
    pub(crate) fn move_to_next_dcs(&mut self, n: usize) {
        self.agent_exit(n);
        self.nodes[n].me.dcs_location = "next".to_owned();
        let next = self.next_dcs.get_or_insert_with(|| NextDcs {
            etcd: self.etcd.successor(),
            members: BTreeSet::new(),
        });
        next.members.insert(n);
        let count = self.nodes.len();
        let Some(next) = self.next_dcs.take_if(|it| it.members.len() == count) else {
            return;
        };
        self.etcd = next.etcd;
        self.checks.awaits_moved_members = true;
        for (lease, held) in self.etcd.leases.clone() {
            self.push(held.expires.max(self.now), Ev::LeaseCheck { lease });
        }
        self.trace
            .count("happened:all members moved to another DCS");
    }
}
