//! The faults of Consul, Kubernetes and ZooKeeper.

use super::Store;
use crate::etcd::next_revision;
use crate::faults::Fault;
use crate::network::End;
use crate::scenario::Setup;
use crate::world::{Ev, World};

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum StoreFault {
    /// The node's Consul agent restarts. Its sessions end, and Consul is unreachable meanwhile.
    ConsulAgentRestart,
    /// The node is isolated, and Consul ends its sessions.
    SessionEndedWhileIsolated,
    /// A deposed Consul leader confirms renewals, which have no effect.
    RenewalsIgnored,
    /// A Kubernetes operator annotates the objects, which changes their versions.
    ForeignAnnotation,
    /// Writes of `sync`, `history` and `config` time out, and are applied during the next acquire.
    LateWrites,
    /// The next agent that takes the lock on Kubernetes crashes before the second step.
    CrashBetweenSteps,
    /// The node is isolated together with its ZooKeeper follower.
    FollowerIsolated,
    /// The leader of the ZooKeeper ensemble loses power.
    EnsembleLeaderLost,
}

impl Store {
    /// The faults that only this store has.
    pub fn faults(self) -> &'static [Fault] {
        match self {
            Self::Etcd => &[],
            Self::Consul => &[
                Fault::Store(StoreFault::ConsulAgentRestart),
                Fault::Store(StoreFault::SessionEndedWhileIsolated),
                Fault::Store(StoreFault::RenewalsIgnored),
            ],
            Self::Kubernetes => &[
                Fault::Store(StoreFault::ForeignAnnotation),
                Fault::Store(StoreFault::LateWrites),
                Fault::Store(StoreFault::CrashBetweenSteps),
            ],
            Self::ZooKeeper => &[
                Fault::Store(StoreFault::FollowerIsolated),
                Fault::Store(StoreFault::EnsembleLeaderLost),
            ],
        }
    }

    /// The counters that must be nonzero after many runs, in addition to one for each fault.
    pub fn must_happen(self) -> &'static [&'static str] {
        match self {
            Self::Etcd => &[],
            Self::Consul => &[
                "happened:early failover",
                "happened:record expired",
                "happened:renewal without effect",
                "happened:session replaced",
                "reason:TakingVanishedKeyAgain",
            ],
            Self::Kubernetes => &[
                "happened:crash between the steps of a takeover",
                "happened:crash between the steps of an acquire",
                "happened:early failover",
                "happened:record expired",
                "happened:second step refused",
                "happened:version conflict",
                "happened:write applied without the lock",
            ],
            Self::ZooKeeper => &[
                "happened:early failover",
                "happened:keys moved to another lease",
                "happened:lease expired",
            ],
        }
    }
}

impl Setup {
    /// The same run on another store, in most cases with some of that store's faults.
    pub fn on(self, store: Store) -> Self {
        match store {
            Store::Etcd => self,
            _ => Self { store, ..self }.sometimes(0x0057_02E0, 700, 4, store.faults()),
        }
    }
}

impl World {
    /// Returns whether the fault had an effect.
    pub fn apply_store_fault(
        &mut self,
        index: usize,
        fault: StoreFault,
        n: usize,
        over: u64,
    ) -> bool {
        if !self.setup.store.faults().contains(&Fault::Store(fault)) {
            return false;
        }
        match fault {
            StoreFault::ConsulAgentRestart => {
                self.net.cuts.push((index, End::Node(n), End::Etcd));
                self.net.cuts.push((index, End::Etcd, End::Node(n)));
                self.push(over, Ev::FaultEnd { index, node: n });
                self.end_sessions_of(n);
            }
            StoreFault::SessionEndedWhileIsolated => {
                self.cut(index, Fault::Isolation, n, over);
                self.end_sessions_of(n);
            }
            StoreFault::RenewalsIgnored => self.store.consul.ignores_renewals_until = over,
            StoreFault::ForeignAnnotation => {
                self.store.kubernetes.has_foreign_change = true;
                let revision = next_revision(&self.etcd.cluster);
                if let Some(key) = &mut self.etcd.cluster.failover {
                    key.mod_revision = revision;
                }
                self.etcd.bump_sync_revision();
                self.etcd_changed();
            }
            StoreFault::LateWrites => self.store.kubernetes.queues_writes_until = over,
            StoreFault::CrashBetweenSteps => self.store.kubernetes.crashes_next_holder = true,
            StoreFault::FollowerIsolated => {
                self.cut(index, Fault::Isolation, n, over);
                self.lose_follower_report(n);
            }
            StoreFault::EnsembleLeaderLost => self.lose_ensemble_leader(),
        }
        true
    }

    /// Consul ends the sessions of node `n`. No invariant is suspended for that.
    pub fn end_sessions_of(&mut self, n: usize) {
        let leases = self.etcd.leases.iter().filter(|(_, it)| it.owner == n);
        for lease in leases.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_session(lease);
        }
        self.etcd_changed();
    }

    /// Node `n` has completed the first step of `what`.
    pub(super) fn maybe_crash_between_steps(&mut self, n: usize, what: &str) {
        let is_due = std::mem::take(&mut self.store.kubernetes.crashes_next_holder);
        if is_due && self.now < self.setup.heal_at {
            self.trace
                .count(&format!("happened:crash between the steps of {what}"));
            self.agent_exit(n);
            let at = self.now + self.rng.range(200, 2000);
            self.push(at.min(self.setup.heal_at), Ev::AgentStart { n });
        }
    }
}
