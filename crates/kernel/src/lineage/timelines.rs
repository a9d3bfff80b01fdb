//! Chooses the ID of a new timeline, and records why it began.
//!
//! # Unique IDs
//!
//! At promotion, PostgreSQL increments the highest timeline ID that it knows. If pg1 is promoted to
//! timeline 6 and fails before any standby learns of it, pg2 also chooses 6. When pg1 returns, it
//! appears healthy although its data differs, and it could even win a later election.
//!
//! A leader therefore reserves the ID in the `timeline` key before it promotes. The write compares
//! both the leader's lease and the key's revision. To make PostgreSQL skip IDs that were reserved
//! earlier, the agent creates placeholder history files
//! (`crates/postgres/src/data_dir/wal/timeline_files.rs`).
//!
//! - Patroni does not reserve IDs, so uniqueness is not guaranteed in a mixed cluster.
//! - Neither does the source of a standby cluster, so the standby leader reserves every ID that it
//!   sees in a member key. The promotion of a standby cluster also skips 16 IDs, which the source
//!   may have used in failovers that no member has seen.
//! - Nor does a promotion outside pgherd, so that member publishes the ID, and all remember it.
//! - A DCS that was restored from a backup may have lost reservations, so a new leader skips every
//!   ID that its agent has seen.
//!
//! # After a recovery of the managed store
//!
//! A database that a recovery of the managed store has left behind may return with a higher WAL
//! position or timeline than the survivors had, and still lack every later commit. The cluster
//! therefore continues only through a promotion, to a timeline above any that such a database may
//! have used. That also makes it the latest timeline in a WAL archive. The promotion skips 32 IDs,
//! or a multiple that differs for each survivor.
//!
//! A survivor may have diverged from a lost timeline that is in the WAL archive. PostgreSQL would
//! refuse to start, so for this election the agent starts it on its own timeline. If the archive
//! has only the history file of the lost timeline, the agent restarts PostgreSQL without the
//! archive before the promotion, because that timeline would otherwise be recorded as the parent.
//!
//! A primary in maintenance mode cannot avoid this promotion: it acquires the lock only if every
//! database reports a timeline that is not higher than its own.

use crate::View;
use crate::state::dcs_rollback::ClusterRole;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ControlData, MemberName, RunningServer, StoreRecovery, Timeline, TimelineCause,
    TimelineOrigin,
};

/// More promotions than a survivor is likely to have missed. PostgreSQL may run `restore_command`
/// once for each.
const SKIPPED_TIMELINES: u32 = 32;
/// More failovers than a standby cluster is likely to have missed in its source. Older releases take
/// a gap of `SKIPPED_TIMELINES` for a recovery of the store.
const UNSEEN_SOURCE_TIMELINES: u32 = 16;

/// The ID for the promotion of this node, which is on the timeline `mine`. If a lost database
/// returned on the same timeline, its divergence would go unnoticed.
pub(crate) fn unused_timeline(view: &View, cluster: &Cluster, mine: Timeline) -> Timeline {
    let accepts_loss = |it: &&StoreRecovery| !it.lost.is_empty() || cluster.manual().is_some();
    let recovery = cluster.status.recovery.as_deref().filter(accepts_loss);
    let skipped = recovery.map_or(0, |it| skipped(&view.me.name, it));
    let seen = view.history.highest_timeline().max(used_elsewhere(view));
    let highest = seen.unwrap_or(mine).max(left_to_source(view, mine));
    Timeline(highest.0.saturating_add(skipped)).next()
}

/// The last timeline in a WAL archive that can be the cluster's. A later one comes from a promotion
/// outside pgherd, as in a restore of every member. A standby cluster follows such promotions.
pub(crate) fn last_of_cluster(view: &View) -> Option<Timeline> {
    let cluster = view.cluster.get()?;
    let seen = view.history.highest_timeline().unwrap_or(Timeline(1));
    match cluster.status.recovery {
        Some(_) => Some(Timeline(1)),
        None => view.settings.standby_cluster.is_none().then_some(seen),
    }
}

/// The highest ID that the source of a standby cluster may have used without this node's knowledge.
pub(crate) fn left_to_source(view: &View, mine: Timeline) -> Timeline {
    match follows_source(view) {
        true => Timeline(mine.0.saturating_add(UNSEEN_SOURCE_TIMELINES)),
        false => mine,
    }
}

/// The source of a standby cluster reserves no IDs in this DCS, so only the members know them.
pub(crate) fn follows_source(view: &View) -> bool {
    view.dcs_rollback.role() == ClusterRole::Standby
}

/// The highest timeline on which another member has followed that source.
pub(crate) fn of_source(view: &View) -> Option<Timeline> {
    follows_source(view).then(|| view.peers.highest_timeline())?
}

/// The highest timeline that was used without a reservation: by that source, in the WAL archive, or
/// by a member that was promoted outside pgherd.
pub(crate) fn used_elsewhere(view: &View) -> Option<Timeline> {
    let archived = view.serving().and_then(|it| it.used_timeline);
    (of_source(view).max(archived)).max(view.history.stray_timeline())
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
        let theirs = cluster.doc_of(name).and_then(|it| it.timeline);
        *name == view.me.name || theirs.is_some_and(|it| it <= timeline)
    };
    (cluster.status.recovery.as_ref()).is_some_and(|it| !it.databases.iter().all(is_not_ahead))
}

/// What the leader publishes. The first primary after a recovery of the store records its own
/// timeline, in the write that removes the announcement of the recovery.
pub(crate) fn origins(
    view: &View,
    cluster: &Cluster,
    running: &RunningServer,
) -> Vec<TimelineOrigin> {
    let origin = |timeline: Option<Timeline>, cause, parent| {
        Some(TimelineOrigin {
            timeline: timeline?,
            cause,
            parent,
        })
    };
    let restore = origin(cluster.restored_timeline(), TimelineCause::Restore, None);
    let recovery = match running.history.last() {
        Some(row) if cluster.status.recovery.is_some() && !running.in_recovery => {
            let parent = Some((row.timeline, row.switch_lsn));
            origin(running.timeline, TimelineCause::StoreRecovery, parent)
        }
        _ => cluster.origin(TimelineCause::StoreRecovery),
    };
    let origins = restore.into_iter().chain(recovery);
    origins
        .filter(|_| !view.system_id_changed(cluster))
        .collect()
}

/// Whether no member can have been promoted since this data directory was a primary. Timelines are
/// unique, so it suffices that no newer one has been reserved or recorded.
pub(crate) fn may_resume(cluster: &Cluster, control: &ControlData) -> bool {
    !control.standby_signal
        && cluster
            .latest_timeline()
            .is_none_or(|latest| latest <= control.wal_timeline())
}
