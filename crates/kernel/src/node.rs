//! The kernel's entry point.

mod command;
mod queries;
mod ready;
mod records;

pub use command::{Command, Exit, ProbePurpose, Quiescent};
pub use queries::Evidence;
pub use ready::{Desired, Ready, Status};
pub use records::{RecordedVote, Records};

use crate::decide::decide;
use crate::state::dcs_rollback::DcsRollback;
use crate::state::failsafe::FailsafeMemory;
use crate::state::view::{Me, View};
use crate::sync::Waiver;
use crate::{Observation, invariants};
use pgherd_types::{Instant, Now, PoolerSettings, Settings};

/// What an agent knows before its first observation.
#[derive(Clone, Debug, Default)]
pub struct Startup {
    pub me: Me,
    /// The dynamic configuration until the `config` key is read.
    pub settings: Settings,
    pub poolers: PoolerSettings,
    /// What the previous agent persisted.
    pub records: Records,
    pub watchdog_failed: bool,
    /// See [`Node::reseed`].
    pub random: u64,
}

/// The decision-making state of one member.
#[derive(Clone, Debug)]
pub struct Node {
    view: View,
}

impl Node {
    pub fn new(startup: Startup, now: Instant) -> Self {
        let Startup {
            me,
            mut settings,
            poolers,
            records,
            watchdog_failed,
            random,
        } = startup;
        // Maintenance mode stays on until the `config` key shows otherwise.
        settings.pause |= records.paused;
        // A grant from another DCS proves no lock in this one.
        let former_dcs = records
            .known_cluster
            .as_ref()
            .and_then(|it| it.dcs.as_ref());
        let has_moved = former_dcs.is_some_and(|it| *it != me.dcs_location);
        let leader_grant = records.leader_grant.filter(|_| !has_moved);
        let mut view = View::new(me, settings, leader_grant, now);
        view.sync.inherits_writes = leader_grant.is_some();
        if records.continues_without_standby {
            view.sync.waiver = Waiver::Granted;
        }
        view.unmanaged = records.unmanaged;
        if let Some(protected) = records.protected {
            view.lineage.protected_up_to(protected);
        }
        view.dcs_rollback = DcsRollback::new(records.dcs_progress);
        view.known_cluster = records.known_cluster;
        view.poolers.settings = poolers;
        view.watchdog_failed = watchdog_failed;
        view.random = random;
        if let Some(acks) = records.failsafe_acks {
            view.failsafe = FailsafeMemory::new(acks);
        }
        records.fencing_vote.restore(&mut view.early, now);
        Self { view }
    }

    /// Applies the observations in order, decides, and checks the decision against the invariants.
    /// Call it without observations at [`Ready::step_again_at`].
    ///
    /// The node assumes that the result is executed: it does not repeat a command until the
    /// response is overdue.
    pub fn step(&mut self, observations: impl IntoIterator<Item = Observation>, now: Now) -> Ready {
        let view = &mut self.view;
        let mut lease_was_renewed = false;
        for observation in observations {
            lease_was_renewed |= matches!(observation, Observation::LeaseRenewed { .. });
            view.apply(observation, now);
        }
        let mut decision = decide(view, now);
        let breach = invariants::check(view, &decision, now).err();
        if let Some(breach) = &breach {
            decision = invariants::safe_decision(view, decision, breach);
        }
        view.dispatched(&decision, now);
        let mut ready = Ready::new(view, decision, breach, now.mono);
        if lease_was_renewed {
            ready.commands.extend(command::extend_fence(view, now.mono));
        }
        ready
    }

    /// Provides the number that breaks the next tie between members, because the kernel has no
    /// source of randomness. Call it for every [`Command::StartOperation`].
    pub fn reseed(&mut self, random: u64) {
        self.view.random = random;
    }
}

/// For the simulator and the property tests.
#[cfg(feature = "simulation")]
impl Node {
    pub fn view(&self) -> &View {
        &self.view
    }

    pub fn view_mut(&mut self) -> &mut View {
        &mut self.view
    }
}

#[cfg(test)]
mod tests;
