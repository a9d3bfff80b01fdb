//! The configuration of synchronous replication: how it is drawn, and how operators change it or
//! tamper with the `sync` key.

use crate::etcd::next_revision;
use crate::faults::{self, Fault, FaultTarget, PlannedFault};
use crate::mutants::InjectedBug;
use crate::rng::Rng;
use crate::scenario::Setup;
use crate::world::World;
use pgherd_kernel::Observation;
use pgherd_types::{CrossSite, SyncMode, SyncSeen, SyncSettings};

/// Formats the configuration as JSON members of the `config` key.
pub fn text(sync: &SyncSettings) -> String {
    let mode = match sync.mode {
        SyncMode::Off => "off",
        SyncMode::On => "on",
        SyncMode::Quorum => "quorum",
    };
    let (strict, count) = (sync.strict, sync.node_count);
    let lag = sync.maximum_lag.map_or(-1, |lag| lag as i64);
    let cross_site = match sync.cross_site {
        CrossSite::Any => String::new(),
        other => format!(",\"synchronous_cross_site\":\"{}\"", other.as_str()),
    };
    let spare_count = sync.spare_count.map_or_else(String::new, |count| {
        format!(",\"synchronous_spare_count\":{count}")
    });
    format!(
        ",\"synchronous_mode\":\"{mode}\",\"synchronous_mode_strict\":{strict},\"synchronous_node_count\":{count},\"maximum_lag_on_syncnode\":{lag}{cross_site}{spare_count}"
    )
}

/// Parses the `config` key. Returns `None` if it does not configure synchronous replication.
pub fn read(text: &str) -> Option<SyncSettings> {
    let value = |name: &str| {
        let rest = text.split(&format!("\"{name}\":")).nth(1)?;
        rest.split([',', '}']).next()
    };
    let mode = match value("synchronous_mode")? {
        "\"on\"" => SyncMode::On,
        "\"quorum\"" => SyncMode::Quorum,
        _ => SyncMode::Off,
    };
    Some(SyncSettings {
        mode,
        strict: value("synchronous_mode_strict") == Some("true"),
        node_count: value("synchronous_node_count")?.parse().ok()?,
        spare_count: value("synchronous_spare_count").and_then(|text| text.parse().ok()),
        maximum_lag: value("maximum_lag_on_syncnode")?.parse().ok(),
        cross_site: value("synchronous_cross_site")
            .and_then(|text| CrossSite::parse(text.trim_matches('"')))
            .unwrap_or_default(),
    })
}

/// Has its own generator, so that it does not affect the other values of a seed.
pub(crate) fn any_spare_count(seed: u64) -> Option<u32> {
    [None, None, Some(0), Some(1), Some(1)][Rng::new(seed ^ 0x5BA2E).below(5) as usize]
}

fn any_settings(rng: &mut Rng, modes: &[SyncMode], spare_count: Option<u32>) -> SyncSettings {
    SyncSettings {
        mode: modes[rng.below(modes.len() as u64) as usize],
        strict: rng.permille(300),
        node_count: if rng.permille(650) { 1 } else { 2 },
        spare_count,
        maximum_lag: rng.permille(150).then(|| rng.range(200, 20_000)),
        cross_site: CrossSite::Any,
    }
}

impl Setup {
    /// Adds synchronous replication to half of the runs, without affecting the other runs.
    pub fn maybe_synchronous(self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x0051_AC00);
        if rng.permille(500) {
            self
        } else {
            self.synchronous(&[SyncMode::On, SyncMode::Quorum, SyncMode::Off])
        }
    }

    /// Selects one of these modes. Some runs also get more nodes, or operator actions that affect
    /// synchronous replication.
    pub fn synchronous(mut self, modes: &[SyncMode]) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x51AC);
        self.settings.sync = any_settings(&mut rng, modes, any_spare_count(self.seed));
        if rng.permille(if self.settings.sync.mode == SyncMode::Quorum {
            500
        } else {
            150
        }) {
            self.nodes = rng.range(3, 5) as usize;
        }
        let mut count = if rng.permille(400) {
            rng.range(1, 3)
        } else {
            0
        };
        if self.settings.sync.mode == SyncMode::Off {
            count = count.max(1);
        }
        for number in 0..count {
            let at = rng.range(12_000, self.heal_at - 1000);
            let fault = match (number, self.settings.sync.mode) {
                (0, SyncMode::Off) => Fault::SyncSettings,
                _ => faults::SYNCHRONOUS[rng.below(3) as usize],
            };
            self.faults.push(PlannedFault {
                at,
                fault,
                target: FaultTarget::Leader,
                lasts: None,
            });
        }
        self.faults.sort_by_key(|planned| planned.at);
        self
    }

    /// Can a synchronous mode be enabled at any time during this run?
    pub fn may_be_synchronous(&self) -> bool {
        self.settings.sync.mode != SyncMode::Off
            || self.faults.iter().any(|it| it.fault == Fault::SyncSettings)
    }
}

impl World {
    /// Draws the tags `nosync` and `sync_priority`.
    pub fn tag_synchronous(&mut self) {
        if !self.setup.random_failures || !self.setup.may_be_synchronous() {
            return;
        }
        for node in &mut self.nodes {
            node.me.tags.nosync = self.sync_rng.permille(80);
            node.me.tags.sync_priority = self
                .sync_rng
                .permille(150)
                .then(|| self.sync_rng.range(0, 3) as i32);
        }
    }

    /// Draws and applies a configuration that differs from the current one.
    pub fn change_sync_settings(&mut self) {
        let modes = [SyncMode::Off, SyncMode::On, SyncMode::Quorum];
        let before = self.sync;
        while self.sync == before {
            self.sync = any_settings(&mut self.sync_rng, &modes, before.spare_count);
        }
        let after = text(&self.sync);
        self.trace.line(self.now, || {
            format!("*** settings {}", after.trim_start_matches(','))
        });
        if self.sync.mode == SyncMode::Off {
            self.suspend_guarantee();
        }
        let sync = self.sync;
        self.change_config(|config| config.sync = Some(sync));
    }

    /// Deletes or corrupts the `sync` key, as an operator could with etcdctl.
    pub fn tamper_with_sync_key(&mut self, fault: Fault) -> bool {
        if self.etcd.cluster.sync.active().is_none() {
            return false;
        }
        self.suspend_guarantee();
        self.etcd.write_for_operator(|cluster| {
            cluster.sync = match fault {
                Fault::SyncKeyGarbage => SyncSeen::Garbage {
                    mod_revision: next_revision(cluster),
                },
                _ => SyncSeen::Absent,
            };
        });
        self.etcd_changed();
        true
    }

    /// Deletes an invalid `sync` key, as an operator has to: it excludes from elections every
    /// member that does not remember the last valid key.
    pub fn repair_sync_key(&mut self) {
        if matches!(self.etcd.cluster.sync, SyncSeen::Garbage { .. }) {
            self.trace
                .count("happened:invalid sync key deleted by an operator");
            self.etcd
                .write_for_operator(|cluster| cluster.sync = SyncSeen::Absent);
            self.etcd_changed();
        }
    }

    /// Injected bug: while the cluster has no leader, the node ignores the `sync` key.
    pub fn forget_sync_key(&mut self, n: usize, fact: Option<&mut Observation>) {
        if self.setup.injected != Some(InjectedBug::BlindToSyncKey) {
            return;
        }
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        if let Some(Observation::Cluster { cluster, .. }) = fact
            && cluster.leader.is_none()
            && cluster.sync != SyncSeen::Absent
        {
            std::sync::Arc::make_mut(cluster).sync = SyncSeen::Absent;
            agent.kernel.view_mut().sync.last_key = None;
        }
    }

    /// Part of the injected bugs that make a vote too low. The positions that the primary
    /// published disqualify nearly every such vote, so the standbys do not see them.
    pub fn forget_published_positions(&self, n: usize, fact: Option<&mut Observation>) {
        use InjectedBug::{PositionReadTooEarly, VoteDuringReplay, VoteNotOnDisk};
        if let Some(PositionReadTooEarly | VoteDuringReplay | VoteNotOnDisk) = self.setup.injected
            && let Some(Observation::Cluster { cluster, .. }) = fact
            && !cluster.is_led_by(&self.nodes[n].me.name)
        {
            std::sync::Arc::make_mut(cluster).status.flushed.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_text_round_trips() {
        for maximum_lag in [None, Some(7)] {
            let sync = SyncSettings {
                mode: SyncMode::Quorum,
                strict: true,
                node_count: 2,
                spare_count: maximum_lag.and(Some(1)),
                maximum_lag,
                cross_site: CrossSite::PreferRemote,
            };
            assert_eq!(
                read(&format!("{{\"pause\":false{}}}", text(&sync))),
                Some(sync)
            );
        }
        assert_eq!(read("{}"), None);
    }
}
