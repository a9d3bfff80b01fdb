//! The status that the REST API, the metrics and the event log read. Leadership is published with
//! an expiry time, which readers compare with the clock.

use crate::election::race;
use crate::report::{member, progress, slow_network, troubles};
use crate::state::view::View;
use crate::{Reason, checkpoint, early, lineage, slots};
use alloc::borrow::ToOwned;
use pgherd_types::node_status::ReasonText;
use pgherd_types::{EarlyReport, Error, Losses, MemberName, NodeStatus, Now, Operation};

/// Prefix of every status line in maintenance mode. Patroni's tools match it.
const PAUSE: &str = "PAUSE";

pub fn of(view: &View, reason: &Reason, now: Now) -> NodeStatus {
    let postgres = view.postgres.get();
    let timeline = postgres.and_then(|postgres| {
        let checkpointed = postgres.control().map(|it| it.checkpoint_timeline);
        postgres.serving()?.timeline.or(checkpointed)
    });
    let operation = view.operation.as_ref().map(|running| &running.operation);
    NodeStatus {
        name: view.me.name.clone(),
        store: view.me.store.clone(),
        site: view.me.site.clone(),
        tags: member::tags(view),
        role: member::role(view, now.mono),
        phase: member::phase(view),
        awaits_reinitialization: member::awaits_reinitialization(view),
        leader_until: member::leads_until(view, now.mono),
        awaits_first_start: member::awaits_first_start(view),
        turned_at: now.mono,
        postgres: postgres.cloned(),
        cluster: view.cluster.get().cloned().zip(view.cluster.when()),
        dcs_lost_since: view.dcs_lost_since,
        settings: view.settings.clone(),
        system_id: view.system_id(),
        timeline,
        stray_timeline: view.history.stray_timeline(),
        operation: operation.map(Operation::name),
        is_fast_shutdown: operation == Some(&Operation::FAST_STOP),
        is_suspended: view.server.is_suspended(),
        lacks_wal: view.server.lacks_wal(now.mono),
        has_abandoned_data: lineage::has_abandoned_data(view),
        is_unverified: lineage::is_unverified(view),
        current_until: view.currency.until,
        computes_other_results: !view.result_defects().is_empty(),
        commits_wait_since: view.sync.commits_wait_since(),
        hands_over: view.leadership.handover().is_some(),
        scheduled_restart: view.operator.scheduled_restart().cloned(),
        lease: view.lease.current.map(|it| it.lease),
        failsafe_active: view.dcs_lost_since.is_some() && view.lease.agreed(now.mono),
        watchdog_failed: view.watchdog_failed,
        virtual_ips: view.virtual_ips.clone(),
        disks: view.disks.found.clone(),
        slow_network: slow_network::warning(view, now.mono).cloned(),
        candidacy: race::candidacy(view, now),
        failsafe_ack_until: race::failsafe_ack_until(view, now.mono),
        slot_notes: slots::notes(view, now.mono),
        safe_slots: slots::safe(view, now.mono),
        refused_request: view.operator.refused().cloned(),
        early: early_report(view),
        resignation: early::resignation(view, now.mono),
        progress: progress::of(view),
        checkpoint: checkpoint::progress(view, now.mono),
        leader_loss: (view.leader_change.loss.clone())
            .filter(|_| view.leader_change.failsafe_leader.is_none()),
        failsafe_leader: view.leader_change.failsafe_leader.clone(),
        own_failover: view.leader_change.summary.clone(),
        troubles: troubles::all(view, reason, now.mono),
        failing_operation: troubles::failing_operation(view, now.mono),
        reason: ReasonText {
            id: reason.id().to_owned(),
            text: message(view, &view.me.name, reason, None),
        },
        ..NodeStatus::default()
    }
}

pub fn message(
    view: &View,
    member: &MemberName,
    reason: &Reason,
    failed: Option<&Losses>,
) -> Error {
    let message = troubles::message_about(view, member, reason, failed);
    let has_prefix = matches!(
        reason,
        Reason::Paused { .. } | Reason::ReleasedBecauseStopped | Reason::ReleasedBecauseStandby
    );
    match view.settings.pause && !has_prefix {
        true => message.context(PAUSE),
        false => message,
    }
}

/// `None` without synchronous mode, or while `early_failover` is off.
fn early_report(view: &View) -> Option<EarlyReport> {
    let vote = view.early.fencing_vote.as_ref();
    if !view.settings.allows_early_failover() && vote.is_none() {
        return None;
    }
    let leader = view.leader_key();
    Some(EarlyReport {
        suspects: leader
            .filter(|leader| view.early.suspects(&leader.name, &view.settings))
            .map(|leader| leader.name.clone()),
        voted: vote.map(|vote| vote.leader.clone()),
        lease_decides: early::obstacle(view),
        remedy: early::remedy(view),
    })
}
