//! Events of this node.

use super::{Happening, Phases, ms, slots};
use pgherd_assessment::operation_progress::pauses_writes;
use pgherd_types::{DcsSurvey, DiskTrouble, DiskUse, NodeStatus, Role, RunningServer, millis};
use serde_json::{Value, json};
use std::net::IpAddr;

pub fn changes(
    last: &NodeStatus,
    status: &NodeStatus,
    phases: &mut Phases,
    happened: &mut Vec<Happening>,
) {
    lead(last, status, phases);
    reason(last, status, phases, happened);
    role(last, status, phases, happened);
    if last.phase != status.phase {
        let data = json!({"from": last.phase.as_str(), "to": status.phase.as_str()});
        happened.push(Happening::new("postgresql.state", data));
    }
    addresses(last, status, happened);
    disks(last, status, happened);
    stuck_write(status, phases, happened);
    early_failover(last, status, happened);
    operation(last, status, phases, happened);
    login(last, status, happened);
    if let (Some(before), Some(after)) = (server(last), server(status)) {
        servers(before, after, happened);
        let is_released = !before.sync.names.is_empty() && after.sync.names.is_empty();
        let is_strict = last.settings.is_strict() && status.settings.is_strict();
        if is_released && is_strict && after.sync.managed && !after.in_recovery {
            let data = json!({"waited_for": before.sync.names});
            happened.push(Happening::new("sync.waived", data));
        }
        stream(status, after, phases, happened);
        slots::changes(before, after, happened);
    }
    slots::notes(status, phases, happened);
    switches(last, status, happened);
    store(&last.dcs_survey, &status.dcs_survey, happened);
}

fn server(status: &NodeStatus) -> Option<&RunningServer> {
    status.running()
}

/// Reports when PostgreSQL starts or stops rejecting pgherd's connections. An unresponsive server
/// yields no event.
fn login(last: &NodeStatus, status: &NodeStatus, happened: &mut Vec<Happening>) {
    let refusal = |status: &NodeStatus| status.postgres.as_ref().and_then(|p| p.refusal().cloned());
    let (before, after) = (refusal(last), refusal(status));
    let serves = status.serving().is_some();
    if serves && before != after {
        happened.push(Happening::new(
            "postgresql.login",
            json!({"refused": after}),
        ));
    }
}

/// Reports when a standby stops or resumes receiving WAL. A cluster operation stops the primary on
/// purpose, so an error is reported only if it outlasts the pause.
fn stream(
    status: &NodeStatus,
    after: &RunningServer,
    phases: &mut Phases,
    happened: &mut Vec<Happening>,
) {
    let cluster = status.cluster.as_ref();
    let is_paused = cluster.is_some_and(|(it, _)| pauses_writes(it));
    if !is_paused && phases.stream_error != after.stream_error {
        phases.stream_error.clone_from(&after.stream_error);
        happened.push(Happening::new(
            "replication.stream",
            json!({"error": after.stream_error}),
        ));
    }
}

/// Reports an unresponsive leader, and when this standby suspends or resumes replication from it.
fn early_failover(last: &NodeStatus, status: &NodeStatus, happened: &mut Vec<Happening>) {
    let suspects = |status: &NodeStatus| status.early.as_ref()?.suspects.clone();
    let voted = |status: &NodeStatus| status.early.as_ref()?.voted.clone();
    for (kind, before, after) in [
        ("leader.suspected", suspects(last), suspects(status)),
        ("leader.pledged", voted(last), voted(status)),
    ] {
        if before != after {
            happened.push(Happening::new(kind, json!({"leader": after})));
        }
    }
}

fn lead(last: &NodeStatus, status: &NodeStatus, phases: &mut Phases) {
    match (last.leader_until, status.leader_until) {
        (None, Some(_)) => phases.acquired_at = Some(status.turned_at),
        (Some(_), None) => phases.acquired_at = None,
        (None, None) | (Some(_), Some(_)) => {}
    }
}

/// Some reasons are events: a fence, the steps of an election, the shutdown.
fn reason(
    last: &NodeStatus,
    status: &NodeStatus,
    phases: &mut Phases,
    happened: &mut Vec<Happening>,
) {
    let cause = shown(status);
    if status.counts.fences > last.counts.fences {
        return happened.push(Happening::new("fence.fired", json!({"reason": cause})));
    }
    if last.reason.id == status.reason.id {
        return;
    }
    let id = status.reason.id.as_str();
    let has_no_leader = status
        .cluster()
        .is_some_and(|it| it.leader.is_none() && !it.is_reverting());
    if id == "ShuttingDown" {
        happened.push(Happening::new("agent.stopping", json!({})));
    } else if has_no_leader
        && status.dcs_lost_since.is_none()
        && status.leader_until.is_none()
        && phases.steps.insert(id.to_owned())
    {
        happened.push(Happening::new("race.step", json!({"reason": cause})));
    }
}

fn shown(status: &NodeStatus) -> Value {
    json!({"id": status.reason.id, "text": status.reason.text})
}

fn role(
    last: &NodeStatus,
    status: &NodeStatus,
    phases: &mut Phases,
    happened: &mut Vec<Happening>,
) {
    if last.role == status.role {
        return;
    }
    let mut data =
        json!({"from": last.role.as_str(), "to": status.role.as_str(), "reason": shown(status)});
    if status.role == Role::Primary && phases.acquired_at.is_some() {
        let lost_to_key = phases
            .leaderless_at
            .zip(phases.acquired_at)
            .map(|(lost, key)| key.since(lost));
        data["phases"] = json!({
            "leader_lost_to_key_ms": lost_to_key.map(millis),
            "key_to_primary_ms": ms(phases.acquired_at, status),
        });
    }
    data["timeline"] = json!(status.timeline);
    happened.push(Happening::new("role.changed", data));
}

fn addresses(last: &NodeStatus, status: &NodeStatus, happened: &mut Vec<Happening>) {
    for (kind, without, with) in [
        ("address.removed", status, last),
        ("address.added", last, status),
    ] {
        let is_changed = |address: &&IpAddr| !without.virtual_ips.contains(address);
        for address in with.virtual_ips.iter().filter(is_changed) {
            happened.push(Happening::new(kind, json!({"address": address})));
        }
    }
}

/// Reports when a disk becomes low on space, full or unwritable, and when it recovers.
fn disks(last: &NodeStatus, status: &NodeStatus, happened: &mut Vec<Happening>) {
    for holds in [DiskUse::Data, DiskUse::Wal] {
        let trouble = |status: &NodeStatus| {
            let disk = status.disks.iter().find(|disk| disk.holds == holds)?;
            disk.trouble()
        };
        let (before, after) = (trouble(last), trouble(status));
        let kind =
            |trouble: &Option<(DiskTrouble, String)>| trouble.as_ref().map(|(kind, _)| *kind);
        if kind(&before) != kind(&after) {
            let data = json!({
                "disk": holds.as_str(),
                "trouble": kind(&after).map(DiskTrouble::as_str),
                "text": after.map(|(_, text)| text),
            });
            happened.push(Happening::new("disk.trouble", data));
        }
    }
}

/// Reports when a PostgreSQL write hangs and when it completes. An unresponsive server yields no
/// event.
fn stuck_write(status: &NodeStatus, phases: &mut Phases, happened: &mut Vec<Happening>) {
    let Some(server) = server(status) else { return };
    if phases.stuck_write != server.stuck_write {
        phases.stuck_write.clone_from(&server.stuck_write);
        happened.push(Happening::new(
            "disk.write_stuck",
            json!({"text": server.stuck_write}),
        ));
    }
}

fn operation(
    last: &NodeStatus,
    status: &NodeStatus,
    phases: &mut Phases,
    happened: &mut Vec<Happening>,
) {
    if last.operation != status.operation {
        if let Some(ended) = last.operation {
            let data =
                json!({"operation": ended, "took_ms": ms(phases.operation_at.take(), status)});
            happened.push(Happening::new("operation.ended", data));
        }
        if let Some(begun) = status.operation {
            (phases.operation_at, phases.tenths) = (Some(status.turned_at), 0);
            happened.push(Happening::new(
                "operation.started",
                json!({"operation": begun, "reason": shown(status)}),
            ));
        }
    }
    let Some(progress) = status
        .postgres
        .as_ref()
        .and_then(|postgres| postgres.progress)
    else {
        return;
    };
    let shown = json!(progress);
    let (Some(done), Some(total)) = (shown["done_bytes"].as_u64(), shown["total_bytes"].as_u64())
    else {
        return;
    };
    let tenths = done
        .saturating_mul(10)
        .checked_div(total)
        .unwrap_or(0)
        .min(10);
    if tenths > phases.tenths {
        phases.tenths = tenths;
        let data = json!({"operation": status.operation, "done_bytes": done, "total_bytes": total});
        happened.push(Happening::new("operation.progress", data));
    }
}

fn servers(before: &RunningServer, after: &RunningServer, happened: &mut Vec<Happening>) {
    if before.postmaster_start_time != after.postmaster_start_time {
        let data = json!({"started_at": after.postmaster_start_time});
        happened.push(Happening::new("postgresql.restarted", data));
    }
    if !before.pending_restart && after.pending_restart {
        let names: Vec<&str> = after
            .pending_restart_reason
            .iter()
            .map(|(name, _, _)| name.as_str())
            .collect();
        happened.push(Happening::new(
            "restart.pending",
            json!({"settings": names}),
        ));
    }
}

/// Reports changes of the DCS itself.
fn store(last: &DcsSurvey, survey: &DcsSurvey, happened: &mut Vec<Happening>) {
    let here = |survey: &DcsSurvey| survey.leader_here == Some(true) && survey.moved_to.is_none();
    if here(last) != here(survey) {
        happened.push(Happening::new("dcs.leader", json!({"here": here(survey)})));
    }
    if let Some(to) = survey
        .moved_to
        .as_ref()
        .filter(|_| last.moved_to != survey.moved_to)
    {
        happened.push(Happening::new("dcs.leader.moved", json!({"to": to})));
    }
    if last.troubles != survey.troubles {
        happened.push(Happening::new(
            "dcs.trouble",
            json!({"troubles": survey.troubles}),
        ));
    }
}

fn switches(last: &NodeStatus, status: &NodeStatus, happened: &mut Vec<Happening>) {
    let breaches = |status: &NodeStatus| status.counts.breaches > 0;
    for (kind, before, after) in [
        (
            "maintenance.changed",
            last.settings.pause,
            status.settings.pause,
        ),
        (
            "failsafe.changed",
            last.failsafe_active,
            status.failsafe_active,
        ),
        (
            "watchdog.changed",
            !last.watchdog_failed,
            !status.watchdog_failed,
        ),
        ("invariant.breached", breaches(last), breaches(status)),
    ] {
        if before != after {
            happened.push(Happening::new(kind, json!({"on": after})));
        }
    }
    if last.scheduled_restart != status.scheduled_restart {
        let at = status
            .scheduled_restart
            .as_ref()
            .map(|restart| restart.text.as_str());
        happened.push(Happening::new("restart.scheduled", json!({"at": at})));
    }
}
