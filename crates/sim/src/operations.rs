//! Cluster operations. They have their own workloads: `explore --operations`, and for restores
//! `explore --like RestoredTimelineIgnored`.
//!
//! `workload` draws a run, `key` is the `operation` key, and `upgrade` and `restore` are the work on a
//! member. This file is the operator who requests the operation, and it injects each fault at its moment.

pub mod key;
pub mod restore;
pub mod upgrade;
pub mod workload;

use crate::checkers::operations::Epoch;
use crate::faults::{FaultTarget, PlannedFault};
use crate::world::{Ev, World};
use pgherd_kernel::plan_operation;
use pgherd_types::{Cluster, Keep, MemberName, OperationRequest, Plan, Upgrade};
use workload::{ANY_STANDBY, Moment, Trigger, Victim};

/// The progress of the workload. Times are simulation time.
#[derive(Debug, Default)]
pub struct OperationRun {
    healthy_since: Option<u64>,
    /// The postmaster of each node when the operation was requested; empty before that.
    pub postmasters: Vec<u64>,
    /// The step or phase in the `operation` key.
    pub moment: Option<Moment>,
    /// The shutdown checkpoint of the upgrade, which outlives the key.
    pub shutdown: Option<pgherd_types::ShutdownCheckpoint>,
    /// When the key reached that step or phase.
    pub advanced_at: u64,
    /// When the operator tries to abort, confirm or revert.
    ending_due_at: Option<u64>,
    /// That request was accepted.
    pub was_ended: bool,
    was_corrected: bool,
    /// The number of triggers that have fired.
    fired: usize,
    /// When the last of their faults ends.
    faults_end_at: u64,
    /// The checkers' knowledge of the old system, from the commit until a revert.
    pub old_system: Option<Epoch>,
    /// The number of commits and reverts, and the ID of their operation.
    pub system_changes: u32,
    pub upgrade_id: u64,
    /// The number of data directories that were replaced with a clone since the request.
    pub reinitializations: u32,
    pub restore: restore::RestoreRun,
}

impl World {
    /// The operator acts at most once per client tick.
    pub fn operator_tick(&mut self) {
        let Some(workload) = &self.setup.operation else {
            return;
        };
        let run = &self.operation;
        if run.postmasters.is_empty() {
            if self.now >= workload.earliest_at {
                self.request_when_healthy(workload.request.clone());
            }
        } else if let Some(ending) = &workload.ending
            && !run.was_ended
            && run.ending_due_at.is_some_and(|at| at <= self.now)
        {
            if workload.corrects && !run.was_corrected {
                self.correct_restore(&workload.request.clone());
            } else {
                self.operation.was_ended = self.request_operation(&ending.request.clone());
            }
        }
        if self.setup.random_failures && self.setup.seed % 2 == 1 {
            self.replace_ended_upgrade();
        }
        self.reinitialize_overlooked_members();
    }

    /// A member that has missed a restore without a primary keeps its data until an operator gives
    /// it up. This operator follows the hint.
    fn reinitialize_overlooked_members(&mut self) {
        let operation = self.etcd.cluster.operation.as_ref();
        let Some(restored) = operation.and_then(|it| it.restored.clone()) else {
            return;
        };
        for n in 0..self.nodes.len() {
            let name = &self.nodes[n].me.name;
            let trouble = self
                .etcd
                .cluster
                .doc_of(name)
                .and_then(|it| it.trouble.as_ref());
            if restored.has_overlooked(name)
                && trouble.is_some_and(|it| it.to_string().contains("pgherd reinit"))
                && self.request_reinitialize(n)
            {
                self.trace.count("happened:overlooked member reinitialized");
            }
        }
    }

    /// The ending is due again once the restore is unconfirmed for the second time.
    fn correct_restore(&mut self, request: &OperationRequest) {
        self.operation.was_corrected = true;
        if self.request_operation(request) {
            self.trace.count("happened:restore corrected");
            self.operation.ending_due_at = None;
        }
    }

    /// The next operation removes the upgrade from the key, while members may still be down.
    fn replace_ended_upgrade(&mut self) {
        let has_ended = |it: &Upgrade| it.converted.is_some() && it.phase.has_ended();
        if !self.upgrade().is_some_and(has_ended) || self.etcd.frozen_until > self.now {
            return;
        }
        let request = OperationRequest::Upgrade {
            to: workload::NEW_VERSION + 1,
            keep: Keep::None,
            check_only: true,
            accepted: Default::default(),
        };
        let (cluster, wall) = (&self.etcd.cluster, self.clocks(0).wall);
        if let Ok(mut next) = plan_operation(cluster, &self.setup.settings, &request, wall)
            && let Plan::Upgrade(check) = &mut next.plan
        {
            check.phase = pgherd_types::UpgradePhase::Checked;
            self.trace.count("happened:ended upgrade replaced");
            self.etcd
                .write_for_operator(|cluster| key::put(cluster, &next));
            self.etcd_changed();
        }
    }

    fn request_when_healthy(&mut self, mut request: OperationRequest) {
        if !self.is_healthy() {
            self.operation.healthy_since = None;
            return;
        }
        let Some(since) = self.operation.healthy_since else {
            self.operation.healthy_since = Some(self.now);
            return self.change_parameter();
        };
        // Every member has published its state by then.
        let published_at = since + 2 * self.ms(self.setup.settings.loop_wait) + 1000;
        if let OperationRequest::Upgrade { keep, .. } | OperationRequest::Restore { keep, .. } =
            &mut request
            && *keep == Keep::Member(ANY_STANDBY.into())
        {
            let standby = self.victim(Victim::Standby(self.setup.seed as usize / 8));
            *keep = Keep::Member(self.nodes[standby].me.name.clone());
        }
        if self.now >= published_at && self.request_operation(&request) {
            self.operation.postmasters = self.nodes.iter().map(|it| it.pg.pid).collect();
            if (self.setup.operation.as_ref()).is_some_and(|it| it.replaces_packages) {
                self.replace_packages();
            }
        }
    }

    fn replace_packages(&mut self) {
        for node in &mut self.nodes {
            node.pg.outdated_postmaster = Some(node.pg.pid);
        }
        let standby = self.victim(Victim::Standby(self.setup.seed as usize));
        self.nodes[standby].pg.receiver = None;
    }

    fn change_parameter(&mut self) {
        let pending = self.setup.operation.iter().flat_map(|it| &it.pending);
        for (n, max_connections) in pending {
            let pg = &mut self.nodes[*n].pg;
            pg.pending_restart = Some((pg.pid, *max_connections));
        }
    }

    /// Returns whether the request was accepted.
    fn request_operation(&mut self, request: &OperationRequest) -> bool {
        let (mut cluster, wall) = (Cluster::clone(&self.etcd.cluster), self.clocks(0).wall);
        if cluster.operation.is_none()
            && self
                .setup
                .operation
                .as_ref()
                .is_some_and(|it| it.without_primary)
        {
            cluster.leader = None;
        }
        let planned = plan_operation(&cluster, &self.setup.settings, request, wall);
        let Some(operation) = planned.ok().filter(|_| self.etcd.frozen_until <= self.now) else {
            return false;
        };
        self.trace.line(self.now, || format!("*** {request:?}"));
        self.etcd
            .write_for_operator(|cluster| key::put(cluster, &operation));
        self.operation_written();
        self.etcd_changed();
        true
    }

    /// Must be called after every write of the `operation` key.
    pub fn operation_written(&mut self) {
        let Some(operation) = &self.etcd.cluster.operation else {
            return;
        };
        self.operation.shutdown = operation.upgrade().and_then(|it| it.shutdown);
        let (moment, errors) = match &operation.plan {
            Plan::Restart(it) if operation.is_active() => (Moment::Step(it.step), Vec::new()),
            Plan::Restart(it) => (Moment::End(it.phase), it.error.iter().cloned().collect()),
            Plan::Member(it) => (
                Moment::Member(it.phase()),
                it.error.iter().cloned().collect(),
            ),
            Plan::Rotation(_) => unreachable!("the simulator has no secrets"),
            Plan::Upgrade(it) => (Moment::Phase(it.phase), it.errors.clone()),
            Plan::Restore(it) => (Moment::Restore(it.phase), it.errors.clone()),
        };
        if self.operation.moment.replace(moment) == Some(moment) {
            return;
        }
        self.operation.advanced_at = self.now;
        self.trace.count(&format!("reached:{moment:?}"));
        self.trace
            .line(self.now, || format!("operation key: {moment:?} {errors:?}"));
        self.reach(moment, None);
    }

    /// Starts whatever the workload has planned for this moment. `worker` is the node that has
    /// reached it, unless the whole cluster has.
    pub fn reach(&mut self, moment: Moment, worker: Option<usize>) {
        let Some(workload) = &self.setup.operation else {
            return;
        };
        if let Some(ending) = workload.ending.as_ref().filter(|it| it.moment == moment) {
            self.operation.ending_due_at = Some(self.now + ending.delay_ms);
        }
        let count = workload.triggers.len();
        while let Some(trigger) = self.next_trigger().filter(|it| it.moment == moment) {
            let victim = self.victim(trigger.victim);
            if matches!(moment, Moment::Work(work) if work.runs_on_every_member())
                && worker != Some(victim)
            {
                return;
            }
            let is_workers = matches!(moment, Moment::Work(_) | Moment::SystemChangeSent);
            self.fire(&trigger, worker.filter(|_| is_workers).unwrap_or(victim));
            // L1 counts from the end of the last fault.
            let ends_at = self.operation.faults_end_at + 1;
            if self.operation.fired == count && ends_at < self.setup.heal_at {
                self.setup.heal_at = ends_at;
                self.push(ends_at, Ev::Heal);
            }
        }
    }

    /// Triggers fire in order, and not after the faults were healed.
    fn next_trigger(&self) -> Option<Trigger> {
        let triggers = &self.setup.operation.as_ref()?.triggers;
        let trigger = triggers.get(self.operation.fired)?;
        (self.now + trigger.delay_ms + trigger.lasts_ms < self.setup.heal_at).then_some(*trigger)
    }

    fn fire(&mut self, trigger: &Trigger, n: usize) {
        let (at, index) = (self.now + trigger.delay_ms, self.setup.faults.len());
        self.setup.faults.push(PlannedFault {
            at,
            fault: trigger.fault,
            target: FaultTarget::Node(n),
            lasts: Some(trigger.lasts_ms),
        });
        self.push(at, Ev::Fault { index });
        self.operation.fired += 1;
        self.operation.faults_end_at = self.operation.faults_end_at.max(at + trigger.lasts_ms);
    }

    /// A role that no member has falls to the leader.
    fn victim(&self, victim: Victim) -> usize {
        let leader = self.etcd.leader().or(self.etcd.last_holder).unwrap_or(0);
        let operation = self.etcd.cluster.operation.as_ref();
        let restarting = operation.and_then(|it| self.node_named(&it.restart()?.current()?.member));
        let singled_out = self.kept().or(restarting);
        let others: Vec<usize> = (0..self.nodes.len())
            .filter(|n| *n != leader && Some(*n) != singled_out)
            .collect();
        match victim {
            Victim::Standby(rank) if !others.is_empty() => others[rank % others.len()],
            Victim::KeptOrRestarting => singled_out.unwrap_or(leader),
            Victim::Standby(_) | Victim::Leader => leader,
        }
    }

    /// The moments that a fault on node `n` would hit now.
    pub fn moments_of(&self, n: usize) -> Vec<Moment> {
        let work = self.nodes[n].upgrade.work.map(Moment::Work);
        let commit = self
            .is_changing_system(n)
            .then_some(Moment::SystemChangeSent);
        let moments = [self.operation.moment, work, commit];
        moments.into_iter().flatten().collect()
    }

    pub fn upgrade(&self) -> Option<&Upgrade> {
        self.etcd.cluster.upgrade()
    }

    /// The standby that keeps, or has kept, the previous data.
    pub fn kept(&self) -> Option<usize> {
        let kept = match self.etcd.cluster.restore() {
            Some(restore) => &restore.kept,
            None => &self.upgrade()?.kept,
        };
        self.node_named(kept.as_ref()?)
    }

    fn node_named(&self, name: &MemberName) -> Option<usize> {
        self.nodes.iter().position(|node| node.me.name == *name)
    }
}
