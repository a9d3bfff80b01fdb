//! Series of our own: how quickly the node decides and the DCS answers, how long it may lead, what it has seen happen.

use super::page::Page;
use crate::health::server;
use pgherd_types::{Disk, Instant, NodeStatus, PRODUCT_VERSION, RunningServer, SyncMode};
use std::net::IpAddr;
use std::time::Duration;

pub fn put(page: &mut Page, status: &NodeStatus, now: Instant) {
    let version = vec![("version", PRODUCT_VERSION)];
    page.gauges(
        "pgherd_info",
        "Value is 1; the label is the version of pgherd.",
        [(version, 1.0)],
    );
    let reason = vec![("reason", status.reason.id.as_str())];
    page.gauges(
        "pgherd_reason",
        "Value is 1; the label is the reason of the node's present decision.",
        [(reason, 1.0)],
    );
    put_lead(page, status, now);
    put_times(page, status, now);
    put_counts(page, status);
    put_disks(page, &status.disks);
    put_sync(page, status, server(status, now));
    if let Some(server) = server(status, now) {
        page.flag(
            "pgherd_postgres_write_stuck",
            "Value is 1 while a process of PostgreSQL is stuck in a write.",
            server.stuck_write.is_some(),
        );
        let help = "Value is 1 while PostgreSQL runs but refuses pgherd's login.";
        page.flag(
            "pgherd_postgres_login_refused",
            help,
            server.refuses.is_some(),
        );
        let help = "Value is 1 while a standby cannot stream.";
        page.flag("pgherd_stream_error", help, server.stream_error.is_some());
        put_slots(page, server);
        put_standbys(page, server);
    }
}

fn put_lead(page: &mut Page, status: &NodeStatus, now: Instant) {
    let left = status
        .leader_until
        .map_or(Duration::ZERO, |until| now.until(until));
    page.flag(
        "pgherd_leader",
        "Value is 1 while this node is the leader.",
        !left.is_zero(),
    );
    let help = "How long this node stays the leader without another renewal of its lease, 0 if it is not the leader.";
    page.gauge("pgherd_lease_remaining_seconds", help, left.as_secs_f64());
    let addresses: Vec<_> = status.virtual_ips.iter().map(IpAddr::to_string).collect();
    let held = addresses
        .iter()
        .map(|address| (vec![("address", address.as_str())], 1.0));
    let help = "Value is 1 while this node has the virtual IP address.";
    page.gauges("pgherd_virtual_ip", help, held);
    let better = status.slow_network.as_ref().map(|slow| &slow.better);
    let better = better.map(|member| (vec![("better", member.as_str())], 1.0));
    page.gauges(
        "pgherd_network_slow",
        "Value is 1 while the network of this leader is slow; the label is a member that would lead better.",
        better,
    );
    let early = status.early.as_ref();
    page.flag(
        "pgherd_leader_suspected",
        "Value is 1 while the leader does not answer this node, where early_failover is on.",
        early.is_some_and(|early| early.suspects.is_some()),
    );
    page.flag(
        "pgherd_pledged",
        "Value is 1 while this standby receives nothing from a silent leader, so that another member can take over.",
        early.is_some_and(|early| early.pledged.is_some()),
    );
}

fn put_times(page: &mut Page, status: &NodeStatus, now: Instant) {
    let counts = &status.counts;
    let help = "Time of a decision.";
    page.times(
        "pgherd_decision_seconds",
        help,
        &[(vec![], &counts.decisions)],
    );
    let requests = [
        (vec![("request", "renew")], &counts.renewals),
        (vec![("request", "read")], &counts.readings),
    ];
    page.times("pgherd_dcs_seconds", "Response time of etcd.", &requests);
    page.times(
        "pgherd_pgbouncer_pause_seconds",
        "How long clients of PgBouncer have waited for a change of the leader or a restart.",
        &[(vec![], &counts.pooler_pauses)],
    );
    let lost = status
        .dcs_lost_since
        .map_or(Duration::ZERO, |since| now.since(since));
    page.gauge(
        "pgherd_dcs_lost_seconds",
        "How long etcd has not answered, 0 if it answers.",
        lost.as_secs_f64(),
    );
    let here = status
        .dcs_survey
        .leader_here
        .map(|here| (vec![], f64::from(u8::from(here))));
    page.gauges(
        "pgherd_dcs_leader_here",
        "Value is 1 if etcd's own leader runs on the host of this primary.",
        here,
    );
    let troubles = status.dcs_survey.troubles.len();
    page.gauge(
        "pgherd_dcs_troubles",
        "Number of problems that etcd reports.",
        troubles as f64,
    );
    let age = |at: Option<Instant>| at.map(|at| (vec![], now.since(at).as_secs_f64()));
    let read_at = status.cluster.as_ref().map(|(_, at)| *at);
    page.gauges(
        "pgherd_cluster_age_seconds",
        "Time since the cluster was last read from etcd.",
        age(read_at),
    );
    let observed_at = status
        .postgres
        .as_ref()
        .map(|postgres| postgres.observed_at);
    page.gauges(
        "pgherd_look_age_seconds",
        "Time since PostgreSQL was last checked.",
        age(observed_at),
    );
    page.gauges(
        "pgherd_turn_age_seconds",
        "Time since the last decision.",
        age(Some(status.turned_at)),
    );
}

fn put_counts(page: &mut Page, status: &NodeStatus) {
    let counts = &status.counts;
    for (name, help, value) in [
        (
            "pgherd_failovers_total",
            "Unplanned changes of the leader.",
            counts.failovers,
        ),
        (
            "pgherd_planned_leader_changes_total",
            "Changes of the leader by a requested switchover or failover.",
            counts.planned_leader_changes,
        ),
        (
            "pgherd_early_failovers_total",
            "How often this node took over before the lease of a silent leader had expired.",
            counts.early_failovers,
        ),
        (
            "pgherd_promotions_total",
            "Promotions of this node.",
            counts.promotions,
        ),
        (
            "pgherd_fences_total",
            "How often PostgreSQL was stopped because its lease was lost.",
            counts.fences,
        ),
        (
            "pgherd_dcs_losses_total",
            "How often etcd stopped answering.",
            counts.dcs_losses,
        ),
        (
            "pgherd_refused_sends_total",
            "Internal messages that were not delivered.",
            counts.refused_sends,
        ),
        (
            "pgherd_invariant_breaches_total",
            "Decisions that were replaced, because they would have broken a guarantee.",
            counts.breaches,
        ),
        (
            "pgherd_sync_waits_cancelled_total",
            "Commits that stopped waiting for synchronous standbys without a confirmation.",
            counts.sync_waits_cancelled,
        ),
    ] {
        page.counter(name, help, value);
    }
}

fn put_disks(page: &mut Page, disks: &[Disk]) {
    let rooms: Vec<_> = disks
        .iter()
        .filter_map(|disk| Some((vec![("disk", disk.holds.as_str())], disk.room?)))
        .collect();
    let free = rooms
        .iter()
        .map(|(disk, room)| (disk.clone(), room.free_bytes as f64));
    page.gauges(
        "pgherd_disk_free_bytes",
        "Free space on the disk of the data directory, and of WAL if that has a disk of its own.",
        free,
    );
    let sizes = rooms
        .iter()
        .map(|(disk, room)| (disk.clone(), room.total_bytes as f64));
    page.gauges("pgherd_disk_size_bytes", "Size of the same disk.", sizes);
    let troubles = disks.iter().filter_map(|disk| {
        let (trouble, _) = disk.trouble()?;
        let labels = vec![("disk", disk.holds.as_str()), ("trouble", trouble.as_str())];
        Some((labels, 1.0))
    });
    page.gauges(
        "pgherd_disk_trouble",
        "Value is 1 while the disk is short of room, full, failing or silent.",
        troubles,
    );
}

fn put_sync(page: &mut Page, status: &NodeStatus, server: Option<&RunningServer>) {
    let mode = match status.settings.sync_mode() {
        SyncMode::Off => 0.0,
        SyncMode::On => 1.0,
        SyncMode::Quorum => 2.0,
    };
    page.gauge(
        "pgherd_sync_mode",
        "synchronous_mode: 0 off, 1 on, 2 quorum.",
        mode,
    );
    let cluster = status.cluster.as_ref().map(|(cluster, _)| cluster);
    let key = cluster.and_then(|cluster| cluster.sync.active_in(status.settings.sync_mode()));
    page.flag(
        "pgherd_sync_active",
        "Value is 1 if synchronous replication is active.",
        key.is_some(),
    );
    let standbys = key.map_or(0, |key| key.standbys.len());
    page.gauge(
        "pgherd_sync_standbys",
        "Number of synchronous standbys in the key sync.",
        standbys as f64,
    );
    let quorum = key.map_or(0, |key| key.quorum);
    page.gauge(
        "pgherd_sync_quorum",
        "Quorum in the key sync.",
        f64::from(quorum),
    );
    let waiting = server.map_or(0, |server| server.sync.waiting.len());
    page.gauge(
        "pgherd_sync_commits_waiting",
        "Commits that wait for synchronous standbys, at most 100.",
        waiting as f64,
    );
}

fn put_slots(page: &mut Page, server: &RunningServer) {
    let position = server.position().unwrap_or(server.replayed);
    let kind = |physical| if physical { "physical" } else { "logical" };
    let labels = |slot: &'_ pgherd_types::postgres::SeenSlot| kind(slot.physical);
    let active = server.slots.iter().map(|slot| {
        (
            vec![("slot", slot.name.as_str()), ("type", labels(slot))],
            f64::from(u8::from(slot.active)),
        )
    });
    page.gauges(
        "pgherd_slot_active",
        "Value is 1 if a consumer is connected to the slot.",
        active,
    );
    let retained = server.slots.iter().filter_map(|slot| {
        let bytes = position.ahead_of(slot.restart_lsn?);
        Some((
            vec![("slot", slot.name.as_str()), ("type", labels(slot))],
            bytes as f64,
        ))
    });
    page.gauges(
        "pgherd_slot_retained_bytes",
        "WAL that is kept for the slot, in bytes.",
        retained,
    );
}

/// Several connections may have the same name, but a series must be unique.
fn put_standbys(page: &mut Page, server: &RunningServer) {
    let mut lags = std::collections::BTreeMap::new();
    for sender in &server.walsenders {
        let Some(flushed) = sender.flushed else {
            continue;
        };
        let bytes = server
            .position()
            .unwrap_or(server.replayed)
            .ahead_of(flushed);
        let least = lags
            .entry(sender.application_name.as_str())
            .or_insert(bytes);
        *least = bytes.min(*least);
    }
    let lags = lags
        .into_iter()
        .map(|(standby, bytes)| (vec![("standby", standby)], bytes as f64));
    page.gauges(
        "pgherd_standby_lag_bytes",
        "WAL that a connected standby has not flushed yet, in bytes.",
        lags,
    );
}
