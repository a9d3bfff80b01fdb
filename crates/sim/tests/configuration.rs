//! Every tag and dynamic setting that the kernel reads is drawn at random.
//!
//! The patterns below have no `..`, so a new field does not compile until it is listed. Draw it in
//! `src/configuration.rs`, or list it as `unread` if the kernel ignores it.

use pgherd_sim::faults::Fault;
use pgherd_sim::remote;
use pgherd_sim::scenario::Setup;
use pgherd_sim::trace::Trace;
use pgherd_sim::world::World;
use pgherd_types::{RewindPolicy, Settings, SlotSettings, SyncSettings, Tags};
use std::collections::{BTreeMap, BTreeSet};

/// The values that each field has taken.
type Values = BTreeMap<&'static str, BTreeSet<String>>;

/// Destructures a struct exhaustively, and records its `drawn` fields. The `nested` fields are
/// bound for another call.
macro_rules! record {
    ($values:ident, $kind:ident = $value:expr; drawn: $($drawn:ident),+ $(; nested: $($nested:ident),+)? $(; unread: $($unread:ident),+)?) => {
        let $kind { $($drawn,)+ $($($nested,)+)? $($($unread: _,)+)? } = $value;
        $(
            let name = concat!(stringify!($kind), "::", stringify!($drawn));
            $values.entry(name).or_default().insert(format!("{:?}", $drawn));
        )+
    };
}

fn record_settings(values: &mut Values, settings: &Settings) {
    record!(values, Settings = settings;
        drawn: ttl, loop_wait, retry_timeout, maximum_lag_on_failover, primary_start_timeout, member_slots_ttl, use_slots,
            max_timelines_history, pause, primary_race_backoff, check_timeline, failsafe_mode, early_failover,
            early_failover_timeout, disk_stall_timeout, standby_cluster, standby_section, remote_site,
            dcs_outage_demote_early, offload_clones;
        nested: slots, sync, rewind;
        unread: primary_stop_timeout);
    record!(values, SlotSettings = slots; drawn: permanent, ignore, drop_unknown, wal_warning, consumers_wait, stops_consumers, adopts,
        adopts_natively; unread: invalidates);
    record!(values, SyncSettings = sync; drawn: mode, strict, node_count, spare_count, maximum_lag, cross_site);
    record!(values, RewindPolicy = rewind; drawn: use_pg_rewind, replace_on_failure, replace_on_divergence);
}

fn record_tags(values: &mut Values, tags: &Tags) {
    record!(values, Tags = tags;
        drawn: nofailover, failover_priority, noloadbalance, clonefrom, nostream, replicatefrom, nosync, sync_priority;
        unread: shown);
}

/// The configuration of a run, including the values that its faults enable.
fn settings_of(setup: &Setup) -> Settings {
    let has = |fault| setup.faults.iter().any(|planned| planned.fault == fault);
    Settings {
        pause: has(Fault::Pause),
        standby_cluster: has(Fault::StandbyCluster).then(remote::section),
        standby_section: has(Fault::StandbyCluster).then(String::new),
        ..setup.settings.clone()
    }
}

#[test]
fn every_tag_and_setting_takes_at_least_two_values() {
    let mut values = Values::new();
    let setups = (1..=300)
        .map(Setup::draw)
        .chain((2..=3).map(Setup::with_consumer_slot));
    for setup in setups.chain((1..=10).map(Setup::with_sites)) {
        let world = World::new(setup, Trace::default());
        record_settings(&mut values, &settings_of(&world.setup));
        for node in &world.nodes {
            record_tags(&mut values, &node.me.tags);
        }
    }
    values.retain(|_, seen| seen.len() < 2);
    assert!(values.is_empty(), "never drawn: {values:#?}");
}
