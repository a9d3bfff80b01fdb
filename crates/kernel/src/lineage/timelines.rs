//! The databases that a recovery of the managed store has left behind. One may return with a higher
//! WAL position or timeline than the survivors had, and still lack every later commit.
//!
//! The cluster therefore continues only through a promotion, to a timeline above any that such a
//! database may have used. That also makes it the latest timeline in a WAL archive.
//!
//! If such a database returns, it has diverged, and is not elected automatically while `history`
//! records the skipped timeline IDs.
//!
//! A survivor may have diverged from a lost timeline that is in the WAL archive. PostgreSQL would
//! refuse to start, so for this election the agent starts it on its own timeline. If the archive
//! has only the history file of the lost timeline, the agent restarts PostgreSQL without the
//! archive before the promotion, because that timeline would otherwise be recorded as the parent.
//!
//! A primary in maintenance mode cannot avoid this promotion: it acquires the lock only if every
//! database reports a timeline that is not higher than its own.

use crate::View;
use pgherd_types::{Cluster, ControlData, Lsn, MemberName, StoreRecovery, Timeline};

/// More promotions than a survivor is likely to have missed. PostgreSQL may run `restore_command`
/// once for each.
const SKIPPED_TIMELINES: u32 = 32;

/// The ID for the promotion of this node, which is on the timeline `mine`. If a lost database
/// returned on the same timeline, its divergence would go unnoticed.
pub(crate) fn unused_timeline(view: &View, cluster: &Cluster, mine: Timeline) -> Timeline {
    let accepts_loss = |it: &&StoreRecovery| !it.lost.is_empty() || cluster.manual().is_some();
    let recovery = cluster.status.recovery.as_deref().filter(accepts_loss);
    let skipped = recovery.map_or(0, |it| skipped(&view.me.name, it));
    let seen = (view.history.highest_timeline()).max(view.history.source_timeline());
    let highest = seen.unwrap_or(mine).max(mine);
    Timeline(highest.0.saturating_add(skipped)).next()
}

/// Each database skips a different number of IDs, because two survivors may each be recovered
/// without the other.
fn skipped(me: &MemberName, recovery: &StoreRecovery) -> u32 {
    let before = recovery.databases.iter().filter(|name| *name < me);
    before.fold(SKIPPED_TIMELINES, |sum, _| sum + SKIPPED_TIMELINES)
}

/// Whether a primary on this timeline needs an election instead of just acquiring the lock. It may
/// have run through the recovery in maintenance mode, while another database was promoted.
pub(crate) fn requires_election(view: &View, cluster: &Cluster, timeline: Timeline) -> bool {
    let is_not_ahead = |name: &MemberName| {
        let theirs = cluster.members.get(name).and_then(|it| it.doc.timeline);
        *name == view.me.name || theirs.is_some_and(|it| it <= timeline)
    };
    (cluster.status.recovery.as_ref()).is_some_and(|it| !it.databases.iter().all(is_not_ahead))
}

/// If this WAL position was abandoned by a recovery, the timeline that the cluster continued on. A
/// gap in the timeline IDs identifies the recovery.
pub(crate) fn abandoned_for(
    cluster: &Cluster,
    timeline: Timeline,
    position: Lsn,
) -> Option<Timeline> {
    let rows = cluster.history.as_ref()?;
    let current = cluster.status.published_by.as_ref().map(|(_, it)| *it);
    let successors = rows.iter().skip(1).map(|row| row.timeline).chain(current);
    rows.iter().zip(successors).find_map(|(row, next)| {
        let is_recovery = next.0.saturating_sub(row.timeline.0) > SKIPPED_TIMELINES;
        let has_diverged = (timeline, position) > (row.timeline, row.switch_lsn) && timeline < next;
        (is_recovery && has_diverged).then_some(next)
    })
}

/// Whether no member can have been promoted since this data directory was a primary. Timelines are
/// unique, so it suffices that no newer one has been reserved or recorded.
pub(crate) fn may_resume(cluster: &Cluster, control: &ControlData) -> bool {
    !control.standby_signal
        && cluster
            .latest_timeline()
            .is_none_or(|latest| latest <= control.wal_timeline())
}
