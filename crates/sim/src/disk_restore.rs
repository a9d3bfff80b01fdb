//! The data and state directories of the leader or of a standby are restored from an earlier
//! snapshot, and the node is started again.

use crate::faults::{Fault, FaultTarget, PlannedFault};
use crate::postgres::{Data, Proc};
use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::{Ev, World};
use pgherd_kernel::{Protected, RecordedVote};
use pgherd_types::{LeaseGrant, SyncMode};

/// How long the restore takes if the node is to start within its lease.
const QUICK_RESTORE_MS: u64 = 1_000;
/// How long a restored standby takes to boot.
const STANDBY_BOOT_MS: u64 = 5_000;

#[derive(Debug)]
pub struct DiskSnapshot {
    data: Data,
    lease: Option<LeaseGrant>,
    fencing_vote: RecordedVote,
    protected: Option<Protected>,
    /// Identifies the boot: a lease record is void after a reboot.
    clock_offset: u64,
}

impl Setup {
    pub(crate) fn maybe_with_restored_standby(self) -> Self {
        match Rng::new(self.seed ^ 0x0D15_C57B).permille(80) {
            true => self.with_restored_standby(),
            false => self,
        }
    }

    /// A synchronous cluster with few other faults, in which a standby is restored.
    pub fn restoring_standby(seed: u64) -> Self {
        let mut setup = Self::focused(seed, &[Fault::AgentRestart, Fault::EtcdCut]);
        setup.faults.truncate(2);
        setup.settings.sync.mode = [SyncMode::On, SyncMode::Quorum][(seed % 2) as usize];
        setup.settings.early_failover = seed % 4 < 2;
        setup.settings.rewind.use_pg_rewind = Some(true);
        setup.with_restored_standby()
    }

    /// Restores a standby. In most runs, the leader fails before that standby has booted.
    fn with_restored_standby(mut self) -> Self {
        let rng = &mut Rng::new(self.seed ^ 0x57B0_D15C);
        let restored_at = rng.range(12_000, self.heal_at - STANDBY_BOOT_MS);
        let age = rng.range(200, 12_000);
        self.faults.push(PlannedFault {
            at: restored_at - age,
            fault: Fault::StandbyDiskRestored,
            target: FaultTarget::Node(rng.below(self.nodes as u64) as usize),
            lasts: Some(age),
        });
        if rng.permille(700) {
            self.faults.push(PlannedFault {
                at: restored_at + rng.below(STANDBY_BOOT_MS - 1_000),
                fault: Fault::NodeDeath,
                target: FaultTarget::Leader,
                lasts: None,
            });
        }
        self.faults.sort_by_key(|planned| planned.at);
        self
    }
}

impl World {
    /// Whether node `n` runs in the role that this fault restores. A standby that forgets its
    /// fencing vote is outside the guarantee.
    fn is_restorable(&self, index: usize, n: usize) -> bool {
        let (node, is_leader) = (&self.nodes[n], self.etcd.leader() == Some(n));
        match self.setup.faults[index].fault {
            Fault::StandbyDiskRestored => {
                !is_leader
                    && node.pg.receiver.is_some()
                    && node.recorded_fencing_vote == RecordedVote::Nothing
            }
            _ => is_leader && node.pg.writable,
        }
    }

    /// Takes a snapshot, which is restored at `restore_at`. Returns false if node `n` has the wrong
    /// role.
    pub fn snapshot_disk(&mut self, index: usize, n: usize, restore_at: u64) -> bool {
        let is_restorable = self.is_restorable(index, n);
        let node = &mut self.nodes[n];
        let Some(data) = node.pg.data.clone().filter(|_| is_restorable) else {
            return false;
        };
        node.snapshot = Some(DiskSnapshot {
            data,
            lease: node.recorded,
            fencing_vote: node.recorded_fencing_vote.clone(),
            protected: node.recorded_protected,
            clock_offset: node.clock.offset,
        });
        self.push(restore_at, Ev::DiskRestore { index, node: n });
        true
    }

    /// Powers the node off and restores the snapshot, if the node still has the same role.
    pub fn restore_disk(&mut self, index: usize, n: usize) {
        let is_restorable = self.is_restorable(index, n) && self.nodes[n].pg.proc == Proc::Running;
        let Some(snapshot) = self.nodes[n].snapshot.take().filter(|_| is_restorable) else {
            return;
        };
        let fault = self.setup.faults[index].fault;
        let downtime = match fault {
            Fault::DiskRestoredAfterLease => self.ttl_longest() + QUICK_RESTORE_MS,
            Fault::StandbyDiskRestored => STANDBY_BOOT_MS,
            _ => QUICK_RESTORE_MS,
        };
        self.power_off(n, fault);
        let node = &mut self.nodes[n];
        node.lost_by_restore = node.pg.data.replace(snapshot.data);
        let same_boot = snapshot.clock_offset == node.clock.offset;
        node.recorded = snapshot.lease.filter(|_| same_boot);
        node.recorded_fencing_vote = snapshot.fencing_vote;
        node.recorded_protected = snapshot.protected;
        self.checks.timelines[n] = None;
        self.trace.count("happened:disk restored from a snapshot");
        self.trace.line(self.now, || {
            format!("n{}    disk restored from the snapshot", n + 1)
        });
        let back_at = match self.setup.random_failures {
            true => (self.now + downtime).min(self.setup.heal_at),
            false => self.now + downtime,
        };
        self.setup.heal_at = self.setup.heal_at.max(back_at);
        self.push(back_at, Ev::FaultEnd { index, node: n });
    }
}
