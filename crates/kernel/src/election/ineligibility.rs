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

#[cfg(test)]
mod tests {
    use crate::View;
    use crate::testing::{Case, check, primary, replica, silent};
    use core::time::Duration;
    use pgherd_types::{DcsWrite, FailoverKey, Instant, Lsn, Revision, SyncName, WalPadding};

    fn alone(case: Case) -> Case {
        case.unlocked()
            .peers(vec![("b", silent()), ("c", silent())])
    }

    #[test]
    fn a_restored_backup_is_not_promoted_before_its_archive_is_resumed() {
        let is_delayed = |stage, has_streamed| {
            let (mut view, _) = replica().build();
            view.me.upgrade.stage = stage;
            view.me.upgrade.archive_pending = Some(crate::testing::SYSTEM);
            view.cluster_operation.has_streamed = has_streamed;
            super::suspended_archive(&view).is_some()
        };
        assert!(is_delayed(super::Stage::Checked, false));
        assert!(!is_delayed(super::Stage::Checked, true));
        assert!(!is_delayed(super::Stage::Switched, false));
    }

    #[test]
    fn every_condition_is_published_in_the_member_key() {
        let published = |change: fn(&mut View)| {
            let (_, decision) = replica().with_view(change).decide();
            let mut writes = decision.upkeep.writes.into_iter();
            writes.any(|write| matches!(write, DcsWrite::Member(doc) if doc.ineligible.is_some()))
        };
        assert!(!published(|_| {}));
        assert!(published(|view| view.watchdog_failed = true));
        assert!(published(|view| view
            .leadership
            .promotion_vetoed(Instant::from_millis(59_000))));
        assert!(published(|view| view
            .promotion
            .failed(Instant::from_millis(59_500))));
    }

    #[test]
    fn the_leader_ranks_an_ineligible_standby_like_one_with_nofailover() {
        let case = primary().with_cluster(|cluster| {
            cluster.members.get_mut(&"c".into()).unwrap().doc.ineligible =
                Some("no watchdog".into());
        });
        let (view, now) = case.build();
        let members = view.sync_view(now.mono).unwrap().members;
        let ranked_last = |name| members[&SyncName::from(name)].nofailover;
        assert_eq!((ranked_last("b"), ranked_last("c")), (false, true));
    }

    #[test]
    fn the_delay_after_failed_promotions_doubles_up_to_the_ttl() {
        let failed = |times, ago_ms| {
            alone(replica()).with_view(|view| {
                let at = Instant::from_millis(60_000).minus(Duration::from_millis(ago_ms));
                (0..times).for_each(|_| view.promotion.failed(at));
            })
        };
        for (times, delay_ms) in [(1, 1000), (2, 2000), (4, 8000), (100, 30_000)] {
            check(failed(times, delay_ms - 1), "Hold", "PromotionBackoff");
            check(failed(times, delay_ms), "Acquire", "Acquiring");
        }
    }

    #[test]
    fn a_manual_failover_skips_the_delay_only_once() {
        let requested_at = |ms| {
            alone(replica())
                .with_cluster(|cluster| {
                    let candidate = Some("a".into());
                    cluster.failover = Some(FailoverKey {
                        candidate,
                        ..FailoverKey::default()
                    });
                })
                .with_view(|view| {
                    view.history
                        .request_seen(Some(Revision::new(0)), Instant::from_millis(ms));
                    view.promotion.failed(Instant::from_millis(59_500));
                })
        };
        check(requested_at(59_600), "Acquire", "Acquiring");
        check(requested_at(59_400), "Hold", "PromotionBackoff");
    }

    #[test]
    fn segment_padding_is_not_lag() {
        let lagging = |padding_start| {
            alone(replica()).with_cluster(|cluster| {
                let end = Lsn(16 << 20);
                cluster.status.optime = Lsn(end.0 + 40);
                cluster.status.padding = Some(WalPadding {
                    start: Lsn(padding_start),
                    end,
                });
            })
        };
        check(lagging(8192), "Acquire", "Acquiring");
        check(lagging(2 << 20), "Hold", "LagTooLarge");
    }
}
