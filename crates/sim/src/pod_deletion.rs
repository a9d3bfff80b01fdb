//! Marks a changing set of Pods for deletion, until the faults end.

use crate::rng::Rng;
use crate::world::World;
use std::collections::BTreeSet;

const PERIOD_MS: u64 = 25_000;

impl World {
    pub fn pod_deletion_tick(&mut self) {
        if !self.setup.deletes_pods || self.etcd.frozen_until > self.now {
            return;
        }
        let mut rng = Rng::new(self.setup.seed ^ ((self.now / PERIOD_MS) << 32));
        let is_active = (PERIOD_MS..self.setup.heal_at).contains(&self.now);
        let chosen = self.nodes.iter().filter(|_| is_active && rng.permille(500));
        let names = BTreeSet::from_iter(chosen.map(|it| it.me.name.clone()));
        if names != self.etcd.cluster.terminating {
            self.trace
                .line(self.now, || format!("*** terminating: {names:?}"));
            self.etcd
                .write_for_operator(|cluster| cluster.terminating = names);
            self.etcd_changed();
        }
    }
}
