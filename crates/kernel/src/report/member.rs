//! The status that this node publishes: its member key, its role and its state.

use crate::eligibility::table;
use crate::lineage::origin;
use crate::report::{history, progress, troubles};
use crate::state::operator_requests::PendingRequest;
use crate::sync::duty;
use crate::verdict::Verdict;
use crate::{Action, LeaderLock, View, checkpoint, early};
use alloc::borrow::ToOwned;
use alloc::vec::Vec;
use pgherd_types::{
    COMPATIBLE_VERSION, Instant, MemberDoc, Operation, PRODUCT_VERSION, Role, RunningServer,
    Server, ServerPhase, SyncMode, Tags,
};

/// The first minor releases in which commits wait for synchronous standbys immediately after a
/// start.
const SYNC_AT_STARTUP_VERSIONS: [u32; 5] = [130_021, 140_018, 150_013, 160_009, 170_005];

/// Other members detect divergence from the timeline in the leader's member key and from the
/// `history` key, which does not identify its writer. A new primary therefore publishes its
/// timeline only once `history` is up to date, or together with a substitute for that key.
fn history_is_current(view: &View, running: &RunningServer) -> bool {
    running.in_recovery
        || view
            .cluster
            .get()
            .is_none_or(|cluster| history::owed(view, cluster, running).is_none())
}

/// The desired value of the member key.
pub(crate) fn member_doc(view: &View, verdict: &Verdict, now: Instant) -> Option<MemberDoc> {
    let postgres = view.postgres.get()?;
    let (running, serving) = (postgres.running(), postgres.serving());
    // While the end of the WAL is unknown, other members would rely on the replay position instead.
    let standby = serving.filter(|r| r.in_recovery && r.position().is_some());
    let position = |lsn: pgherd_types::Lsn| (!lsn.is_zero()).then_some(lsn);
    let history = serving.and_then(|server| history::substitute(view, server));
    Some(MemberDoc {
        conn_url: Some(view.me.conn_url.clone()),
        api_url: Some(view.me.api_url.clone()),
        proxy_url: view.me.proxy_url.clone(),
        site: view.me.site.clone(),
        state: phase(view).as_str().to_owned(),
        role: Some(role(view, now)),
        version: Some(COMPATIBLE_VERSION.to_owned()),
        pgherd: Some(PRODUCT_VERSION.to_owned()),
        tags: if begins_to_copy(view, &verdict.role) {
            never_synchronous(&view.me.tags)
        } else if matches!(
            verdict.reason,
            crate::Reason::ReplicationLimitReached { .. }
        ) {
            without_slot(view.me.tags.clone())
        } else {
            tags(view)
        },
        xlog_location: serving.and_then(|r| r.position()).and_then(position),
        receive_lsn: standby.and_then(|r| position(r.received)),
        replay_lsn: standby.and_then(|r| position(r.replayed)),
        replication_state: serving
            .and_then(|r| r.replication_state())
            .map(str::to_owned),
        timeline: serving
            .filter(|r| history.is_some() || history_is_current(view, r))
            .and_then(|r| r.timeline),
        history,
        replication_limits: running.and_then(|server| server.replication_limits),
        pending_restart: running.is_some_and(|r| r.pending_restart),
        pending_restart_reason: running
            .map(|r| r.pending_restart_reason.clone())
            .unwrap_or_default(),
        scheduled_restart: view.operator.scheduled_restart().cloned(),
        pause: view.settings.pause,
        checkpoint_pending: checkpoint_pending(view, now),
        awaits_leader_checkpoint: matches!(
            verdict.reason,
            crate::Reason::AwaitingCheckpoint { .. }
        ),
        awaits_checkpointer: crate::sync::flag::awaits_checkpointer(view, now),
        trouble: troubles::first(view, &verdict.reason, now),
        ineligible: table::published(view, now).map(|reason| reason.message(&view.me.store)),
        dcs_rollback: view
            .rollback()
            .filter(|rollback| rollback.is_witnessed)
            .map(|rollback| rollback.timeline),
        stray_timeline: (view.history.own_stray_timeline())
            .filter(|it| Some(*it) > view.history.highest_timeline()),
        replay_held_up: running.is_some_and(|r| r.replay_held_up.is_some()),
        sync_names: running
            .filter(|r| {
                !r.in_recovery && view.settings.sync_mode() != SyncMode::Off && view.leads(now)
            })
            .map(|r| r.sync.names.clone()),
        early_failover: view.me.early_failover
            && view.settings.allows_early_failover()
            && supports_early_failover(running),
        supports_challenges: true,
        heartbeat: None,
        failsafe_hold: false,
        has_foreign_data: matches!(verdict.reason, crate::Reason::ForeignData { .. })
            || origin::may_have_foreign_wal(view),
        may_be_leader: may_be_leader(view, now),
        delays_replay: running
            .is_some_and(|it| it.in_recovery && (it.delays_replay || it.replay_paused)),
        yields_sync: view.slots.copies.yields_since.is_some(),
        failsafe_ack: None,
        failsafe_releases: Default::default(),
        detects_rollback: true,
        unfenced_members: (view.cluster.get())
            .map(|cluster| view.own_unfenced_members(cluster))
            .unwrap_or_default(),
        stall: (view.leader_change.loss.as_ref())
            .and_then(|loss| loss.stall)
            .filter(|it| view.settings.early_failover_timeout.as_secs() < it.tolerated_by_s()),
        shutting_down: view.shutdown.is_some() && !view.server_outlives_agent(),
        commits_wait: view.settings.sync_mode() != SyncMode::Off && view.server.commits_wait(),
        slot: Some(view.me.slot_name()),
        certificates: view.me.certificates.clone(),
        poolers: None,
        virtual_ips: view.virtual_ips.clone(),
        conditions: view.me.conditions.clone(),
        shared_settings: view.me.shared_settings.clone(),
        host: view.me.host.clone(),
        consumer_slots: crate::slots::consumer::present(view),
        etcd_ms: view.network.shown_dcs_ms,
        progress: progress::of(view),
        streamed_wal: progress::streamed_wal(view),
        checkpoint: checkpoint::progress(view, now),
        standbys: view.standby_lags.published(),
        bypassed_sources: view.bypassed_sources.names().cloned().collect(),
        runs_operations: true,
        reads_records: true,
        operation: None,
        backup: view
            .me
            .backup
            .clone()
            .map(|report| pgherd_types::BackupReport {
                knows_all_restores: true,
                ..report
            }),
    })
}

/// Early failover requires that every commit waits for standbys.
fn supports_early_failover(running: Option<&RunningServer>) -> bool {
    running.is_none_or(|it| {
        it.sync.waits_for_standbys() && waits_for_standbys_at_startup(it.server_version)
    })
}

/// Older minor releases skip the wait briefly after a start. `version` is `server_version_num`.
pub fn waits_for_standbys_at_startup(version: u32) -> bool {
    match version / 10_000 {
        0..=12 => false,
        major => SYNC_AT_STARTUP_VERSIONS
            .iter()
            .find(|minor| **minor / 10_000 == major)
            .is_none_or(|minor| version >= *minor),
    }
}

/// If the leader key is deleted during a promotion or a shutdown, the other members must not take
/// this member's role or state as evidence that it accepts no writes.
fn may_be_leader(view: &View, now: Instant) -> bool {
    let operation = view.operation.as_ref().map(|it| &it.operation);
    let has_begun = matches!(
        operation,
        Some(Operation::Promote { .. } | Operation::StartPrimary)
    );
    let may_still_write = !view.leadership.has_released()
        && view.postgres.get().is_some_and(|it| {
            it.server != Server::Stopped && it.control().is_some_and(|it| !it.standby_signal)
        });
    (has_begun || may_still_write || view.lock(now) != LeaderLock::NotHeld)
        && (role(view, now), phase(view)) != (Role::Primary, ServerPhase::Running)
}

/// The tags to publish. A standby that is about to stop sets `nosync`, to be removed from the
/// synchronous standbys.
pub fn tags(view: &View) -> Tags {
    if duty::requests_sync_release(view) {
        never_synchronous(&view.me.tags)
    } else {
        view.me.tags.clone()
    }
}

/// Whether the current decision stops this standby to copy slots. No other member may rely on it
/// from now on.
fn begins_to_copy(view: &View, role: &Action) -> bool {
    let copies = matches!(
        role,
        Action::Start {
            operation: Operation::CopySlots { .. },
            ..
        }
    );
    view.settings.sync_mode() != SyncMode::Off && copies
}

/// The other members keep no slot, and so no WAL, for a member with the tag `nostream`.
fn without_slot(mut tags: Tags) -> Tags {
    tags.shown.retain(|(name, _)| name != "nostream");
    tags.shown.push(("nostream".to_owned(), "true".to_owned()));
    tags.nostream = true;
    tags
}

fn never_synchronous(tags: &Tags) -> Tags {
    let tags = tags.clone();
    let mut shown: Vec<_> = tags
        .shown
        .iter()
        .filter(|(name, _)| !["nosync", "sync_priority"].contains(&name.as_str()))
        .cloned()
        .collect();
    shown.extend([
        ("nosync".to_owned(), "true".to_owned()),
        ("sync_priority".to_owned(), "0".to_owned()),
    ]);
    Tags {
        nosync: true,
        sync_priority: Some(0),
        shown,
        ..tags
    }
}

/// The control file of a new primary still shows the old timeline: pg_rewind would compare the
/// wrong one.
pub(crate) fn checkpoint_pending(view: &View, now: Instant) -> bool {
    let Some(postgres) = view.postgres.get().filter(|_| view.leads(now)) else {
        return false;
    };
    match (
        postgres.serving().filter(|running| !running.in_recovery),
        postgres.control(),
    ) {
        (Some(running), Some(control)) => running
            .timeline
            .is_some_and(|ours| control.checkpoint_timeline < ours),
        _ => false,
    }
}

/// Whether a member needs that checkpoint for its rewind. Otherwise PostgreSQL's own spread checkpoint
/// suffices, which does not slow down the application. Patroni does not publish that need.
pub(crate) fn checkpoint_is_needed(view: &View, now: Instant) -> bool {
    let may_wait = |it: &pgherd_types::Member| {
        it.doc.awaits_leader_checkpoint || (it.doc.pgherd.is_none() && !it.doc.is_streaming())
    };
    let cluster = view.cluster.get().filter(|_| view.operation.is_none());
    checkpoint_pending(view, now)
        && cluster.is_some_and(|it| it.other_members(&view.me.name).any(may_wait))
}

/// Until when this node may report itself as the leader. A leader stops doing so as soon as it
/// disconnects its clients for a shutdown, so that they are not sent back. So does an isolated leader
/// that cannot acknowledge commits, because another member may have taken over.
pub fn leads_until(view: &View, now: Instant) -> Option<Instant> {
    let LeaderLock::Held { until } = view.lock(now) else {
        return None;
    };
    let awaits_restart = view.service.needs_restart_since().is_some() && !view.settings.pause;
    let stops = phase(view) == ServerPhase::Stopping || awaits_restart;
    let serves = view.serving().is_some();
    let exits = view.shutdown.is_some() && !view.server_outlives_agent();
    let leaves = (exits || view.leadership.handover().is_some()) && !serves;
    // A restarted agent has only its recorded lease, which an early failover does not wait for.
    let may_be_replaced = view.may_be_succeeded_early()
        && view.cluster.get().is_none()
        && view.postgres.get().is_some()
        && !serves;
    let until = early::isolated_at(view).map_or(until, |isolated_at| until.min(isolated_at));
    (!leaves && !stops && !may_be_replaced).then_some(until)
}

/// A bootstrap leaves PostgreSQL stopped, because a primary starts only under the leader lock.
pub fn awaits_first_start(view: &View) -> bool {
    let last = view.ended.as_ref();
    last.is_some_and(|it| it.operation == Operation::Bootstrap)
        && phase(view) != ServerPhase::Running
}

/// The role to show.
pub fn role(view: &View, now: Instant) -> Role {
    let Some(postgres) = view.postgres.get() else {
        return Role::Uninitialized;
    };
    let Some(control) = postgres.control() else {
        return Role::Uninitialized;
    };
    let operation = view.operation.as_ref().map(|running| &running.operation);
    match &postgres.server {
        Server::Running(r) | Server::Refusing(r) if !r.in_recovery => Role::Primary,
        _ if control.standby_signal
            && view.settings.standby_cluster.is_some()
            && view.leads(now) =>
        {
            Role::StandbyLeader
        }
        _ if control.standby_signal => Role::Replica,
        _ if view.leads(now) => Role::Primary,
        // An election may wait for this evidence, and a start can include a long recovery.
        _ if matches!(operation, Some(Operation::StartReplica { .. })) => Role::Replica,
        _ => Role::Demoted,
    }
}

/// Whether a requested reinitialization is incomplete. A client that polls immediately must not
/// confuse the old server with the result.
pub fn awaits_reinitialization(view: &View) -> bool {
    matches!(
        view.operator.pending(),
        Some(PendingRequest::Reinitialize { .. })
    )
}

/// The state to show.
pub fn phase(view: &View) -> ServerPhase {
    let failed = |kind: fn(&Operation) -> bool| crate::steps::failed(view, kind);
    match view.operation.as_ref().map(|running| &running.operation) {
        Some(Operation::Bootstrap) if view.me.custom_bootstrap => {
            return ServerPhase::RunningCustomBootstrap;
        }
        Some(Operation::Bootstrap) => return ServerPhase::InitializingNewCluster,
        Some(Operation::Clone { .. } | Operation::Restore) => return ServerPhase::CreatingReplica,
        Some(Operation::StartPrimary | Operation::StartReplica { .. } | Operation::Stop { .. })
            if matches!(
                view.operator.pending(),
                Some(PendingRequest::Restart { .. })
            ) =>
        {
            return ServerPhase::Restarting;
        }
        Some(Operation::StartPrimary | Operation::StartReplica { .. }) => {
            return ServerPhase::Starting;
        }
        Some(Operation::Stop { .. }) => return ServerPhase::Stopping,
        Some(
            Operation::PrePromote
            | Operation::Promote { .. }
            | Operation::Follow { .. }
            | Operation::Rewind { .. }
            | Operation::CompareWal { .. }
            | Operation::CopySlots { .. }
            | Operation::CheckSlotCopy { .. }
            | Operation::Upgrade(_)
            | Operation::PointInTime(_),
        )
        | None => {}
    }
    match view.postgres.get().map(|p| &p.server) {
        Some(Server::Running(_) | Server::Refusing(_)) => ServerPhase::Running,
        Some(Server::Starting | Server::WarmStandby(_) | Server::Unresponsive(_)) => {
            ServerPhase::Starting
        }
        Some(Server::Stopping | Server::Archiving) => ServerPhase::Stopping,
        Some(Server::Orphaned) => ServerPhase::Crashed,
        Some(Server::Stopped)
            if failed(|o| {
                matches!(o, Operation::StartPrimary | Operation::StartReplica { .. })
            }) =>
        {
            ServerPhase::StartFailed
        }
        // In maintenance mode the operator may have killed the server. Tools wait for `stopped`.
        Some(Server::Stopped) if view.server.has_crashed() && !view.settings.pause => {
            ServerPhase::Crashed
        }
        Some(Server::Stopped) if failed(|o| matches!(o, Operation::Bootstrap)) => {
            if view.me.custom_bootstrap {
                ServerPhase::CustomBootstrapFailed
            } else {
                ServerPhase::InitdbFailed
            }
        }
        Some(Server::Stopped) | None => ServerPhase::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::*;
    use crate::{Observation, Reason};
    use pgherd_types::{OperationEnd, Revision, SyncKey, SyncSeen};
    use std::time::Duration;

    #[test]
    fn a_failed_start_after_a_crash_is_reported_as_start_failed() {
        let crashed = || primary().stopped().with_view(crash);
        assert_eq!(phase(&crashed().build().0), ServerPhase::Crashed);
        let paused = crashed().with_view(|view| view.settings.pause = true);
        assert_eq!(phase(&paused.build().0), ServerPhase::Stopped);
        let failed = crashed().ended(
            Operation::StartPrimary,
            OperationEnd::Failed("no space left".into()),
        );
        assert_eq!(phase(&failed.build().0), ServerPhase::StartFailed);
    }

    #[test]
    fn a_former_primary_is_a_replica_as_soon_as_it_starts_as_one() {
        let case = replica().stopped();
        let (mut view, now) = case.with_control(|it| it.standby_signal = false).build();
        assert_eq!(role(&view, now.mono), Role::Demoted);
        view.operation = Some(crate::state::view::RunningOperation {
            id: pgherd_types::OperationId(1),
            operation: Operation::StartReplica { upstream: None },
            since: now.mono,
            cancelled: false,
        });
        assert_eq!(role(&view, now.mono), Role::Replica);
    }

    #[test]
    fn a_leader_that_has_disconnected_its_clients_does_not_report_leadership() {
        let leads = |case: Case| {
            let (view, now) = case.build();
            leads_until(&view, now.mono).is_some()
        };
        let shutting_down =
            |case: Case| case.with_view(|v| v.shutdown = Some(Instant::from_millis(59_000)));
        assert!(
            leads(primary()) && leads(primary().stopped()),
            "PostgreSQL will be restarted"
        );
        assert!(
            leads(shutting_down(primary())),
            "clients are still connected"
        );
        assert!(!leads(shutting_down(primary().stopped())));
        assert!(
            leads(shutting_down(primary()).with_view(|v| v.settings.pause = true)),
            "PostgreSQL keeps running"
        );
        let handover = crate::state::leadership::Handover::FailedDisk;
        assert!(!leads(
            primary()
                .stopped()
                .with_view(|v| v.leadership.begin_handover(handover))
        ));
    }

    #[test]
    fn an_isolated_leader_soon_stops_reporting_leadership() {
        let sync = SyncKey {
            mod_revision: Revision::new(7),
            leader: Some("a".into()),
            quorum: 0,
            standbys: ["b".into()].into(),
        };
        let waits_for_b = primary()
            .with_server(|server| (server.sync.names, server.sync.managed) = ("b".into(), true))
            .with_view(|v| {
                (v.me.early_failover, v.settings.early_failover) = (true, true);
                v.settings.sync.mode = SyncMode::On;
            })
            .with_cluster(|c| {
                let members = c.members.values_mut();
                members.for_each(|member| member.doc.early_failover = true);
                c.sync = SyncSeen::Valid(sync);
            });
        let (mut view, now) = waits_for_b.build();
        let by_lease = leads_until(&view, now.mono).unwrap();
        let soon = now.mono + Duration::from_secs(1);
        assert!(by_lease > soon, "etcd is reachable");
        view.apply(Observation::DcsLost { since: now.mono }, now);
        view.contacts.poll_completed(&[], now.mono);
        assert_eq!(leads_until(&view, now.mono), Some(soon));
    }

    /// For example, a leader that has not read the parameter would not turn clients away when it is
    /// partitioned.
    #[test]
    fn early_failover_support_is_published_only_when_enabled() {
        let shows = |is_on: bool| {
            let case = primary()
                .with_view(|v| {
                    (v.me.early_failover, v.settings.early_failover) = (true, is_on);
                    v.settings.sync.mode = SyncMode::On;
                })
                .with_server(|server| {
                    (server.sync.commit, server.server_version) = ("on".into(), 150_013);
                });
            let (view, now) = case.build();
            let verdict = Verdict::hold(Reason::WaitingForDcs);
            member_doc(&view, &verdict, now.mono).is_some_and(|doc| doc.early_failover)
        };
        assert!(shows(true) && !shows(false));
    }

    #[test]
    fn a_standby_that_is_shutting_down_publishes_nosync() {
        let leaving = |mode| {
            replica().with_view(|v| {
                v.settings.sync.mode = mode;
                v.shutdown = Some(Instant::from_millis(59_000));
                v.me.tags.shown = vec![
                    ("nosync".to_owned(), "false".to_owned()),
                    ("zone".to_owned(), "1".to_owned()),
                ];
            })
        };
        let text = |case: Case| format!("{:?}", tags(&case.build().0).shown);
        assert_eq!(
            text(leaving(SyncMode::On)),
            r#"[("zone", "1"), ("nosync", "true"), ("sync_priority", "0")]"#
        );
        assert_eq!(
            text(leaving(SyncMode::Off)),
            r#"[("nosync", "false"), ("zone", "1")]"#
        );
    }

    #[test]
    fn paused_replay_is_published_as_a_delay() {
        for is_paused in [false, true] {
            let (view, now) = crate::testing::replica()
                .with_server(|it| it.replay_paused = is_paused)
                .build();
            let doc = super::member_doc(
                &view,
                &crate::verdict::Verdict::hold(crate::Reason::AskingPeers),
                now.mono,
            );
            assert_eq!(doc.unwrap().delays_replay, is_paused);
        }
    }
}
