//! pgherd's own metrics: decision and DCS latency, remaining lease time, and event counters.

use super::page::Page;
use pgherd_assessment::node::server;
use pgherd_types::{Disk, Inodes, Instant, NodeStatus, PRODUCT_VERSION, RunningServer, SyncMode};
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
        "Value is 1; the label is the reason id of the current decision.",
        [(reason, 1.0)],
    );
    let site = status.site.as_deref();
    page.gauges(
        "pgherd_site",
        "Value is 1; the label is the site of this node.",
        site.map(|site| (vec![("site", site)], 1.0)),
    );
    put_leadership(page, status, now);
    put_times(page, status, now);
    put_counts(page, status);
    put_disks(page, &status.disks);
    put_sync(page, status, server(status, now));
    if let Some(server) = server(status, now) {
        page.flag(
            "pgherd_postgres_write_stuck",
            "Value is 1 while a PostgreSQL process is stuck in a write.",
            server.stuck_write.is_some(),
        );
        let help = "Value is 1 while PostgreSQL is running but rejects pgherd's connections.";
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

fn put_leadership(page: &mut Page, status: &NodeStatus, now: Instant) {
    let left = status
        .leader_until
        .map_or(Duration::ZERO, |until| now.until(until));
    page.flag(
        "pgherd_leader",
        "Value is 1 while this node is the leader.",
        !left.is_zero(),
    );
    let help = "Time until this node's leadership expires unless the lease is renewed, 0 if it is not the \
     leader.";
    page.gauge("pgherd_lease_remaining_seconds", help, left.as_secs_f64());
    let addresses: Vec<_> = status.virtual_ips.iter().map(IpAddr::to_string).collect();
    let held = addresses
        .iter()
        .map(|address| (vec![("address", address.as_str())], 1.0));
    let help = "Value is 1 while this node holds the virtual IP address.";
    page.gauges("pgherd_virtual_ip", help, held);
    let better = status.slow_network.as_ref().map(|slow| &slow.better);
    let better = better.map(|member| (vec![("better", member.as_str())], 1.0));
    page.gauges(
        "pgherd_network_slow",
        "Value is 1 while this leader's network is slow; the label is a suggested switchover candidate.",
        better,
    );
    let early = status.early.as_ref();
    page.flag(
        "pgherd_leader_suspected",
        "Value is 1 while early_failover is on and this node cannot reach the leader.",
        early.is_some_and(|early| early.suspects.is_some()),
    );
    page.flag(
        "pgherd_pledged",
        "Value is 1 while this standby has cast a fencing vote and suspended replication from \
         the leader.",
        early.is_some_and(|early| early.voted.is_some()),
    );
}

fn put_times(page: &mut Page, status: &NodeStatus, now: Instant) {
    let store = &status.store;
    let counts = &status.counts;
    let help = "Duration of a decision.";
    page.times(
        "pgherd_decision_seconds",
        help,
        &[(vec![], &counts.decisions)],
    );
    let requests = [
        (vec![("request", "renew")], &counts.renewals),
        (vec![("request", "read")], &counts.readings),
    ];
    page.times(
        "pgherd_dcs_seconds",
        &format!("Response time of {store}."),
        &requests,
    );
    page.times(
        "pgherd_pgbouncer_pause_seconds",
        "Time that PgBouncer clients waited during a leader change or restart.",
        &[(vec![], &counts.pooler_pauses)],
    );
    let lost = status
        .dcs_lost_since
        .map_or(Duration::ZERO, |since| now.since(since));
    page.gauge(
        "pgherd_dcs_lost_seconds",
        &format!("Time since {store} became unreachable, 0 if it is reachable."),
        lost.as_secs_f64(),
    );
    let here = status
        .dcs_survey
        .leader_here
        .map(|here| (vec![], f64::from(u8::from(here))));
    page.gauges(
        "pgherd_dcs_leader_here",
        &format!("Value is 1 if the {store} leader runs on the same host as this primary."),
        here,
    );
    let troubles = status.dcs_survey.troubles.len();
    page.gauge(
        "pgherd_dcs_troubles",
        &format!("Number of problems that {store} reports."),
        troubles as f64,
    );
    let age = |at: Option<Instant>| at.map(|at| (vec![], now.since(at).as_secs_f64()));
    let read_at = status.cluster.as_ref().map(|(_, at)| *at);
    page.gauges(
        "pgherd_cluster_age_seconds",
        &format!("Time since the cluster was last read from {store}."),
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
    let store = &status.store;
    let counts = &status.counts;
    for (name, help, value) in [
        (
            "pgherd_failovers_total",
            "Unplanned leader changes.",
            counts.failovers,
        ),
        (
            "pgherd_planned_leader_changes_total",
            "Leader changes caused by a switchover, a manual failover or a stop of the leader's service.",
            counts.planned_leader_changes,
        ),
        (
            "pgherd_early_failovers_total",
            "Takeovers by this node before the lease of an unresponsive leader expired.",
            counts.early_failovers,
        ),
        (
            "pgherd_promotions_total",
            "Promotions of this node.",
            counts.promotions,
        ),
        (
            "pgherd_fences_total",
            "Number of times PostgreSQL was fenced because the lease was lost.",
            counts.fences,
        ),
        (
            "pgherd_dcs_losses_total",
            &format!("Number of times {store} became unreachable."),
            counts.dcs_losses,
        ),
        (
            "pgherd_refused_sends_total",
            "Internal messages that were not delivered.",
            counts.refused_sends,
        ),
        (
            "pgherd_invariant_breaches_total",
            "Decisions that were replaced because they would have violated an invariant.",
            counts.breaches,
        ),
        (
            "pgherd_sync_waits_cancelled_total",
            "Commits that stopped waiting for synchronous standbys without an acknowledgement.",
            counts.sync_waits_cancelled,
        ),
    ] {
        page.counter(name, help, value);
    }
}

fn put_disks(page: &mut Page, disks: &[Disk]) {
    let spaces: Vec<_> = disks
        .iter()
        .filter_map(|disk| Some((vec![("disk", disk.holds.as_str())], disk.room?)))
        .collect();
    let free = spaces
        .iter()
        .map(|(disk, room)| (disk.clone(), room.free_bytes as f64));
    page.gauges(
        "pgherd_disk_free_bytes",
        "Free space on the data volume, and on the WAL volume if it is separate.",
        free,
    );
    let sizes = spaces
        .iter()
        .map(|(disk, room)| (disk.clone(), room.total_bytes as f64));
    page.gauges("pgherd_disk_size_bytes", "Total size of the volume.", sizes);
    let inodes = |count: fn(Inodes) -> u64| {
        disks.iter().filter_map(move |disk| {
            Some((
                vec![("disk", disk.holds.as_str())],
                count(disk.inodes?) as f64,
            ))
        })
    };
    page.gauges(
        "pgherd_disk_free_inodes",
        "Free inodes on the volume. Absent if its file system does not limit them.",
        inodes(|inodes| inodes.free),
    );
    page.gauges(
        "pgherd_disk_inodes",
        "Total number of inodes on the volume.",
        inodes(|inodes| inodes.total),
    );
    let troubles = disks.iter().filter_map(|disk| {
        let (trouble, _) = disk.trouble()?;
        let labels = vec![("disk", disk.holds.as_str()), ("trouble", trouble.as_str())];
        Some((labels, 1.0))
    });
    page.gauges(
        "pgherd_disk_trouble",
        "Value is 1 while the disk is low on space or inodes, full, failing or unresponsive.",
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
        "Number of synchronous standbys in the sync key.",
        standbys as f64,
    );
    let quorum = key.map_or(0, |key| key.quorum);
    page.gauge(
        "pgherd_sync_quorum",
        "Quorum in the sync key.",
        f64::from(quorum),
    );
    let waiting = server.map_or(0, |server| server.sync.waiting.len());
    page.gauge(
        "pgherd_sync_commits_waiting",
        "Commits waiting for synchronous standbys, capped at 100.",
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
        "WAL retained for the slot, in bytes.",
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
