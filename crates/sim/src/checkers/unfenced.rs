//! When L4 allows an election to wait for a member that no lease fences. Like [`super::lock_loss`],
//! the rule follows from the simulated faults alone.

use crate::postgres::Proc;
use crate::world::World;

/// A node that has held the leader lock in maintenance mode.
#[derive(Copy, Clone, Debug)]
pub struct PausedHolder {
    node: usize,
    /// When the mode was last on, or a member last could not report or read the state.
    uncertain_at: u64,
}

impl World {
    /// Runs after every event.
    pub(super) fn note_unfenced_members(&mut self) {
        let holder = self.etcd.leader().filter(|_| !self.lock_is_free());
        self.checks.awaits_moved_members &= holder.is_none();
        if let Some(node) =
            holder.filter(|it| self.config.pause || self.evidence(*it).durable.paused)
        {
            let uncertain_at = self.now;
            self.checks.paused_holder = Some(PausedHolder { node, uncertain_at });
        }
        let Some(mut paused) = self.checks.paused_holder else {
            return;
        };
        if self.config.pause || !(0..self.nodes.len()).all(|n| self.reports_its_state(n)) {
            paused.uncertain_at = self.now;
        }
        let settings = &self.setup.settings;
        let known_at = paused.uncertain_at + self.ms(settings.loop_wait + settings.retry_timeout);
        self.checks.paused_holder = (self.now < known_at).then_some(paused);
    }

    /// Whether node `n` may wait for another member's key.
    pub(super) fn awaits_unfenced_member(&self, n: usize) -> bool {
        let is_hidden = |it: PausedHolder| it.node != n && !self.reports_its_state(it.node);
        let has_no_position =
            |m: usize| !self.reports_its_state(m) || self.nodes[m].pg.proc != Proc::Running;
        self.checks.paused_holder.is_some_and(is_hidden)
            || self.uses_next_dcs(n)
            || (self.checks.awaits_moved_members && (0..self.nodes.len()).any(has_no_position))
    }
}
