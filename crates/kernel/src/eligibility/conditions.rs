//! The conditions of the eligibility table. If one applies, it returns its reason, and when it ends
//! automatically. The first paragraph of each comment appears in the manual.

use super::facts::{Facts, Received};
use super::synchronous;
use crate::lineage::Lineage;
use crate::lineage::origin;
use crate::verdict::Verdict;
use crate::{Reason, View};
use pgherd_types::{Cluster, FailoverKey, Initialize, Stage, SyncMode, Timeline, TimelineCause};

/// The pending step of a standby that cannot be promoted while it rejects the agent's connections.
pub const AWAITING_CONNECTION: &str = "waiting for PostgreSQL to accept connections from the agent";

/// The member has the tag `nofailover`, or `failover_priority: 0`.
pub fn tags(it: &Facts) -> Option<Verdict> {
    (it.priority <= 0).then(|| Verdict::hold(Reason::NotAllowedToPromote))
}

/// The `initialize` key is invalid.
pub fn unknown_system(it: &Facts) -> Option<Verdict> {
    it.local?;
    let is_invalid = it.cluster.initialize == Some(Initialize::Garbage);
    is_invalid.then(|| Verdict::hold(Reason::InitializeIsGarbage))
}

/// A required watchdog is unusable.
pub fn watchdog(it: &Facts) -> Option<Verdict> {
    it.watchdog_failed
        .then(|| Verdict::hold(Reason::WatchdogUnusable))
}

/// The data directory has not reached the timeline of the last restore.
pub fn before_restore(it: &Facts) -> Option<Verdict> {
    let step = match it.local.is_some_and(|(view, _)| view.lineage.has_cloned()) {
        true => "replaying the WAL up to the restored timeline",
        false => "the data directory is from before the restore",
    };
    matches!(it.lineage(), Lineage::Superseded(_, TimelineCause::Restore))
        .then(|| Verdict::hold(Reason::PointInTimeRecovery { step }))
}

/// In a synchronous mode, PostgreSQL rejects the agent's connections.
pub fn rejects_agent(it: &Facts) -> Option<Verdict> {
    let (view, _) = it.local?;
    let step = AWAITING_CONNECTION;
    cannot_set_sync_standbys(view, it.cluster)
        .then(|| Verdict::hold(Reason::PreparingSynchronous { step }))
}

/// `pre_promote` has failed within the last `ttl` seconds.
pub fn vetoed(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local?;
    let until = view.leadership.promotion_vetoed_at()? + it.settings.ttl;
    (now < until).then(|| Verdict::hold_until(Reason::PromotionRefusedLately, until))
}

/// In failsafe mode, no leader has registered the member.
///
/// A manual failover requires proof, or the operator's statement, that the former primary is down.
///
/// The others may have acknowledged a primary that this member does not know about.
pub fn unregistered(it: &Facts) -> Option<Verdict> {
    let is_listed = it
        .cluster
        .listed_members(it.settings)?
        .contains_key(it.name);
    let is_down = |key: &FailoverKey| {
        key.primary_is_down || !it.cluster.may_have_failsafe_primary(it.settings, it.name)
    };
    let is_overridden = it.is_forced() && it.request.is_some_and(is_down);
    (!is_listed && !is_overridden).then(|| Verdict::hold(Reason::NotInFailsafeTopology))
}

/// The member has given a failsafe acknowledgement, or may have before its agent started.
///
/// This lasts until the leader releases it, or for `ttl`, even if failsafe mode has been disabled.
pub fn failsafe_ack(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local?;
    if view.failsafe.is_released() {
        return None;
    }
    if let Some((to, until)) = view.active_failsafe_ack(now) {
        return Some(Verdict::hold_until(
            Reason::FailsafeAcknowledged { to: to.clone() },
            until,
        ));
    }
    let has_others = it
        .cluster
        .listed_members(it.settings)
        .is_some_and(|members| members.len() > 1);
    let unknown_acks_expire_at = view.failsafe.acks().known_since + view.settings.ttl;
    // A primary that has shut down relies on no acknowledgement.
    if has_others && !view.no_primary_since_handover(it.cluster) && now < unknown_acks_expire_at {
        return Some(Verdict::hold_until(
            Reason::FailsafeAckUnknown,
            unknown_acks_expire_at,
        ));
    }
    None
}

/// The lock was not seen to expire, and its holder may still accept writes.
pub fn unfenced_primary(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local?;
    let deadline = view.former_fence_deadline()?;
    let reason = Reason::AwaitingFence {
        holder: view.former_lock_holder().cloned(),
        left_s: now.until(deadline).as_secs(),
        is_unexpected: view.lock_was_removed(),
    };

    Some(if now < deadline {
        Verdict::hold_until(reason, deadline)
    } else {
        Verdict::hold(reason).after_observation()
    })
}

/// Another member may be a primary without the lock: it has not left maintenance mode, or may use
/// another DCS. A manual failover needs `--primary-is-down`.
pub fn unfenced_members(it: &Facts) -> Option<Verdict> {
    let (view, _) = it.local?;
    let members = view.unfenced_members(it.cluster);
    let is_overridden = it.is_forced() && it.request.is_some_and(|key| key.primary_is_down);
    (!members.is_empty() && !is_overridden).then(|| Verdict {
        // The other members may be waiting for this position.
        needs_observation: it.position.is_zero(),
        ..Verdict::hold(Reason::PrimaryMayBeRunning {
            members: members.into_iter().collect(),
            is_new_dcs: view.is_in_new_dcs(),
        })
    })
}

/// PostgreSQL has just failed as the primary. The delay doubles from 1 s up to `ttl`.
pub fn failed_promotion(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local?;
    let (failures, until) = view.promotion.backoff(it.settings.ttl, now)?;
    let reason = Reason::PromotionBackoff { failures };
    Some(Verdict::hold_until(reason, until))
}

/// A backup of an upgraded cluster was restored, and `restore_command` is still suspended.
///
/// A promotion would discard the archived WAL. If `after_upgrade` keeps failing, only a standby that
/// is known to lack WAL waits for it. A standby that has streamed never waits.
pub fn suspended_archive(it: &Facts) -> Option<Verdict> {
    let (view, _) = it.local?;
    let record = &view.me.upgrade;
    let is_copy =
        record.stage < Stage::Switched && record.archive_pending == Some(view.system_id()?);
    let is_about_to_resume =
        view.cluster_operation.failure.is_none() && !it.cluster.has_active_operation();
    let lacks_wal = view.serving()?.position() < Some(it.cluster.status.optime);
    (is_copy && !view.cluster_operation.has_streamed && (is_about_to_resume || lacks_wal))
        .then(|| Verdict::hold(Reason::ArchiveSuspended))
}

/// The `sync` key does not admit the member.
pub fn not_synchronous(it: &Facts) -> Option<Verdict> {
    let (view, _) = it.local?;
    let (bar, members) = synchronous::ballot(view, it.cluster, it.request).err()?;
    Some(Verdict::hold(Reason::NotSynchronous { bar, members }))
}

/// The member has lost WAL that it had flushed.
pub fn lost_wal(it: &Facts) -> Option<Verdict> {
    match it.lineage() {
        Lineage::LacksWal(lost) => Some(Verdict::hold(lost.reason())),
        _ => None,
    }
}

/// The member was promoted outside pgherd, and another member was the cluster's last primary.
pub fn foreign_timeline(it: &Facts) -> Option<Verdict> {
    let Some((view, _)) = it.local else {
        let is_foreign = it.cluster.doc_of(it.name)?.has_foreign_data;
        let cause = "its WAL may not be the cluster's".into();
        return is_foreign.then(|| Verdict::hold(Reason::Ineligible { cause }));
    };
    let (primary, timeline) = origin::rival(view, it.cluster)?;
    Some(Verdict::hold(Reason::ForeignTimeline { timeline, primary }))
}

/// The host would compute other results than the primary.
pub fn other_results(it: &Facts) -> Option<Verdict> {
    let defects = it.local?.0.result_defects().join(", ");
    let is_accepted = it.request.is_some_and(|key| key.allow_unfit);
    (!defects.is_empty() && !is_accepted).then(|| Verdict::hold(Reason::HostUnfit { defects }))
}

/// The lag exceeds `maximum_lag_on_failover`, except in a synchronous election.
pub fn lag(it: &Facts) -> Option<Verdict> {
    let streams_from_source = |(view, _): (&View, _)| {
        view.serving()
            .zip(view.remote())
            .is_some_and(|(server, source)| server.streaming && server.follows(&source))
    };
    let (lag_bytes, limit_bytes) = match it.received {
        Received::Anything => return None,
        // The winner has every acknowledged commit, however large its lag.
        Received::Electable(_) if it.has_ballot() => return None,
        // In a standby cluster, the published position may be on a timeline that was rewound.
        Received::Electable(_) if it.local.is_some_and(streams_from_source) => return None,
        Received::UpTo(needed) => (needed.ahead_of(it.position), 0),
        Received::CloseTo(leader) | Received::Electable(leader) => {
            let padding = it.cluster.status.padding;
            let padding = padding.map_or(0, |padding| padding.between(it.position, leader));
            let lag = leader.ahead_of(it.position).saturating_sub(padding);
            (lag, it.settings.maximum_lag_on_failover)
        }
    };
    let reason = Reason::LagTooLarge {
        lag_bytes,
        limit_bytes,
    };
    (lag_bytes > limit_bytes && !it.position.is_zero()).then(|| Verdict::hold(reason))
}

/// The primary has shut down cleanly, and the member lacks some of its WAL, unless it was streaming
/// until then.
///
/// The shutdown of a machine can terminate the WAL senders before the last records are written. A
/// standby that has kept running is then as eligible as after a crash, if the `sync` key or the last
/// position before the shutdown vouches for it.
pub fn before_shutdown(it: &Facts) -> Option<Verdict> {
    let ((view, _), status) = (it.local?, &it.cluster.status);
    let (end, shutdown) = (it.position, status.optime);
    let is_final = it.cluster.leader.is_none()
        && view.postgres.when() >= view.history.leaderless_since()
        && !end.is_zero();
    let is_behind = status.system == view.system_id()
        && it.settings.standby_cluster.is_none()
        && it.timeline <= Some(status.shutdown_timeline()?)
        && end < shutdown;
    let was_streaming =
        view.lineage.has_streamed && (it.has_ballot() || end >= view.lineage.last_published);
    (is_final && is_behind && !was_streaming)
        .then(|| Verdict::hold(Reason::BehindShutdown { end, shutdown }))
}

/// A later timeline has had a primary. In a synchronous election this applies only with
/// `check_timeline`.
///
/// The winner of a synchronous election has every acknowledged commit of that timeline, if there is
/// one. The timelines of a standby cluster are those of its source.
pub fn old_timeline(it: &Facts) -> Option<Verdict> {
    let ours = it.timeline;
    let is_asynchronous = matches!(it.received, Received::Electable(_)) && !it.has_ballot();
    let is_checked = (it.settings.check_timeline || (is_asynchronous && ours.is_some()))
        && it.settings.standby_cluster.is_none()
        && it.received != Received::Anything;
    let rows = it.cluster.history.as_ref();
    let recorded = rows.map(|rows| rows.last().map_or(Timeline(1), |row| row.timeline.next()));
    let published = it.cluster.last_primary().map(|(_, on)| *on);
    let latest = recorded.max(published).filter(|_| is_checked)?;
    (ours < Some(latest)).then(|| Verdict::hold(Reason::TimelineBehind { ours, latest }))
}

/// A recovery of the managed store has left this database behind.
pub fn before_recovery(it: &Facts) -> Option<Verdict> {
    let Lineage::Superseded(latest, TimelineCause::StoreRecovery) = it.lineage() else {
        return None;
    };
    let ours = it.timeline;
    Some(Verdict::hold(Reason::TimelineBehind { ours, latest }))
}

/// The DCS refuses the member's requests for the free leader lock. The member keeps trying.
pub fn lock_refused(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local.filter(|_| it.cluster.leader.is_none())?;
    let cause = Some(view.requests.lock_refusal(now)?.into());
    Some(Verdict::hold(Reason::AcquireRefused { cause }))
}

/// A disk is full, failing or unresponsive. The member is promoted only as a last resort.
pub fn unfit_disk(it: &Facts) -> Option<Verdict> {
    let (view, now) = it.local?;
    let is_unfit = view.disks.is_unfit(it.settings, now);
    is_unfit.then(|| Verdict::hold(Reason::DiskUnfitForPrimary))
}

/// In a synchronous mode, `synchronous_standby_names` must be verified before a promotion. That is
/// impossible on a server that rejects the agent's connections.
pub fn cannot_set_sync_standbys(view: &View, cluster: &Cluster) -> bool {
    let synchronous =
        view.settings.sync_mode() != SyncMode::Off || cluster.sync.revision().is_some();
    let rejects = view.serving().is_some() && view.controllable().is_none();
    synchronous && rejects && view.settings.standby_cluster.is_none()
}
