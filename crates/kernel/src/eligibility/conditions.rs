//! Conditions on this node that prevent its promotion, whatever its WAL position. The node
//! publishes them, so that the leader chooses another synchronous standby and an operator sees them
//! in time.

use crate::lineage::precedes_restore;
use crate::{Reason, View};
use pgherd_types::{Cluster, Instant, Stage, SyncMode};

/// The pending step of a standby that cannot be promoted while it rejects the agent's connections.
pub(crate) const AWAITING_CONNECTION: &str =
    "waiting for PostgreSQL to accept connections from the agent";

/// Why this node cannot be promoted.
pub(crate) struct Ineligible {
    pub reason: Reason,
    /// When the condition ends automatically.
    pub until: Option<Instant>,
}

/// A condition that also applies to a manual failover.
pub(crate) fn always(view: &View, cluster: &Cluster, now: Instant) -> Option<Ineligible> {
    let refused_until = view
        .leadership
        .promotion_vetoed_at()
        .map(|at| at + view.settings.ttl);
    let (reason, until) = if view.watchdog_failed {
        (Reason::WatchdogUnusable, None)
    } else if precedes_restore(view) {
        let step = match view.lineage.has_cloned() {
            true => "replaying the WAL up to the restored timeline",
            false => "the data directory is from before the restore",
        };
        (Reason::PointInTimeRecovery { step }, None)
    } else if cannot_set_sync_standbys(view, cluster) {
        let step = AWAITING_CONNECTION;
        (Reason::PreparingSynchronous { step }, None)
    } else if refused_until > Some(now) {
        (Reason::PromotionRefusedLately, refused_until)
    } else {
        return None;
    };
    Some(Ineligible { reason, until })
}

/// The delay after failed promotions. A manual failover overrides it once.
pub(crate) fn backoff(view: &View, now: Instant) -> Option<Ineligible> {
    let (failures, until) = view.promotion.backoff(view.settings.ttl, now)?;
    Some(Ineligible {
        reason: Reason::PromotionBackoff { failures },
        until: Some(until),
    })
}

/// A backup of an upgraded cluster is restored with a suspended `restore_command`, and a promotion
/// would discard the archived WAL. If `after_upgrade` keeps failing, only a standby that is known to
/// lack WAL waits for it. A standby that has streamed never waits. A manual failover overrides this.
pub(crate) fn suspended_archive(view: &View) -> Option<Ineligible> {
    let (record, cluster) = (&view.me.upgrade, view.cluster.get()?);
    let is_copy =
        record.stage < Stage::Switched && record.archive_pending == Some(view.system_id()?);
    let is_about_to_resume = view.cluster_operation.failure.is_none()
        && !cluster.operation.as_ref().is_some_and(|it| it.is_active());
    let lacks_wal = view.serving()?.position() < Some(cluster.status.optime);
    (is_copy && !view.cluster_operation.has_streamed && (is_about_to_resume || lacks_wal))
        .then_some(Ineligible {
            reason: Reason::ArchiveSuspended,
            until: None,
        })
}

/// What the member key reports. The tags are not included, because they are published anyway.
pub(crate) fn published(view: &View, now: Instant) -> Option<Reason> {
    let cluster = view.cluster.get().filter(|_| !view.leads(now))?;
    let ineligible = always(view, cluster, now).or_else(|| backoff(view, now));
    let disk_failed = view.disks.is_unfit(&view.settings, now);
    ineligible
        .map(|ineligible| ineligible.reason)
        .or(disk_failed.then_some(Reason::DiskUnfitForPrimary))
}

/// In a synchronous mode, `synchronous_standby_names` must be verified before a promotion. That is
/// impossible on a server that rejects the agent's connections.
pub(crate) fn cannot_set_sync_standbys(view: &View, cluster: &Cluster) -> bool {
    let synchronous =
        view.settings.sync_mode() != SyncMode::Off || cluster.sync.revision().is_some();
    let postgres = view.postgres.get();
    let rejects = postgres.is_some_and(|it| it.serving().is_some() && it.running().is_none());
    synchronous && rejects && view.settings.standby_cluster.is_none()
}
