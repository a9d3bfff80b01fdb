//! Draws the tags and dynamic settings that most clusters leave at their defaults.
//! `tests/configuration.rs` fails if a tag or setting that the kernel reads is never drawn.

use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::World;
use pgherd_types::{SlotMatcher, Tags};
use std::time::Duration;

/// A physical slot that a user created on the first primary. pgherd does not manage it.
pub const USER_SLOT: &str = "backup";

/// Replaces `value` with one of `choices` in a third of the calls.
fn vary<T: Copy>(rng: &mut Rng, value: &mut T, choices: &[T]) {
    if rng.permille(330) {
        *value = rng.pick(choices);
    }
}

impl Setup {
    /// Varies the settings in 40 % of the runs.
    pub fn maybe_varied_settings(mut self) -> Self {
        let rng = &mut Rng::new(self.seed ^ 0x05E7_7165);
        if !rng.permille(400) {
            return self;
        }
        let (settings, seconds) = (&mut self.settings, Duration::from_secs);
        vary(
            rng,
            &mut settings.maximum_lag_on_failover,
            &[20_000, 64 << 20],
        );
        vary(rng, &mut settings.member_slots_ttl, &[0, 5].map(seconds));
        vary(rng, &mut settings.max_timelines_history, &[1, 2, 5]);
        vary(
            rng,
            &mut settings.primary_race_backoff,
            &[2, 8].map(seconds),
        );
        vary(
            rng,
            &mut settings.early_failover_timeout,
            &[3, 10].map(seconds),
        );
        vary(rng, &mut settings.rewind.use_pg_rewind, &[Some(false)]);
        vary(rng, &mut settings.check_timeline, &[true]);
        vary(rng, &mut settings.disk_stall_timeout, &[0, 10].map(seconds));
        vary(rng, &mut settings.slots.drop_unknown, &[true]);
        vary(rng, &mut settings.slots.wal_warning, &[0, 10_000]);
        vary(rng, &mut settings.slots.consumers_wait, &[true]);
        settings.slots.stops_consumers = settings.slots.consumers_wait;
        if rng.permille(330) {
            settings.slots.ignore.push(SlotMatcher {
                name: Some(USER_SLOT.to_owned()),
                ..SlotMatcher::default()
            });
        }
        vary(rng, &mut settings.offload_clones, &[true]);
        self.has_user_slot = true;
        self
    }

    /// Tags members in 30 % of the runs. One member stays untagged, so that the cluster can be
    /// bootstrapped, and `replicatefrom` never forms a cycle. It names the leader whenever its
    /// target holds the leader lock.
    pub fn maybe_tagged(mut self) -> Self {
        let rng = &mut Rng::new(self.seed ^ 0x0000_7A65);
        if !rng.permille(300) {
            return self;
        }
        let untagged = rng.below(self.nodes as u64) as usize;
        let node_at = |rank: usize| (untagged + rank) % self.nodes;
        for rank in 1..self.nodes {
            let source = node_at(rng.below(rank as u64) as usize);
            let tags = Tags {
                nofailover: rng.permille(150),
                failover_priority: rng.permille(60).then_some(0),
                noloadbalance: rng.permille(200),
                nostream: rng.permille(80),
                replicatefrom: rng.permille(500).then(|| format!("n{}", source + 1)),
                ..Tags::default()
            };
            self.tags.insert(node_at(rank), tags);
        }
        self
    }
}

impl World {
    /// Adds the tags of the setup to those that were drawn for each node.
    pub fn apply_configured_tags(&mut self) {
        for (n, configured) in &self.setup.tags {
            let tags = &mut self.nodes[*n].me.tags;
            *tags = Tags {
                failover_priority: configured.failover_priority.or(tags.failover_priority),
                sync_priority: configured.sync_priority.or(tags.sync_priority),
                clonefrom: configured.clonefrom || tags.clonefrom,
                nosync: configured.nosync || tags.nosync,
                ..configured.clone()
            };
        }
    }
}
