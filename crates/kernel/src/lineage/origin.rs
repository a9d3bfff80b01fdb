//! A promotion outside pgherd reserves no ID, so the leader's timeline of the same ID may be another
//! one. Streaming from it would overwrite the last local segment.
//!
//! One rule prevents that: a former primary whose promotion the history does not record gets no
//! upstream until its WAL has been compared with the leader's. The content of `standby.signal`
//! records that the data directory was a primary, so the rule also holds after a restart. Until
//! then the member is not promoted automatically either ([`rival`]).

use crate::View;
use alloc::boxed::Box;
use alloc::sync::Arc;
use pgherd_types::{Cluster, ControlData, Member, MemberName, Operation, Timeline, WalComparison};

/// What the history shows about the promotion that began the local timeline.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// This member made it as the leader, or has replicated the timeline from a leader.
    Recorded,
    /// The data directory was a primary, but the history names another leader or none.
    Suspect,
    /// The history has no such row, or names no leader for a standby's timeline.
    Unknown,
}

pub fn origin(view: &View) -> Origin {
    let (Some(control), Some(cluster)) = (view.control(), view.cluster.get()) else {
        return Origin::Unknown;
    };
    let ours = control.wal_timeline();
    let mut rows = cluster.current_history().iter();
    let parent = rows.rfind(|row| row.timeline < ours);
    match parent.map(|row| row.new_leader.as_deref()) {
        _ if control.has_duplicate_timeline => Origin::Suspect,
        _ if ours == Timeline(1) => Origin::Recorded,
        Some(Some(name)) if !control.was_primary || name == view.me.name.as_str() => {
            Origin::Recorded
        }
        Some(_) if control.was_primary => Origin::Suspect,
        _ => Origin::Unknown,
    }
}

/// Whether the rule forbids an upstream. It does not apply in a standby cluster, or while the DCS
/// has gone back in time, because the history is then not the record of promotions.
pub fn is_unverified_primary(view: &View) -> bool {
    let is_verified = || {
        let leader = view.cluster.get()?.leader_member()?;
        Some(!comparison(view, leader)?.has_duplicate_id)
    };
    view.control().is_some_and(|it| it.was_primary)
        && has_reliable_history(view)
        && origin(view) != Origin::Recorded
        && is_verified() != Some(true)
}

/// The cluster's last primary and the local timeline, if this data directory was a primary on the
/// same timeline ID, or on a later one that no member has reserved. The `history` key cannot show
/// that, because a primary may fail before it has written its row.
pub fn rival(view: &View, cluster: &Cluster) -> Option<(MemberName, Timeline)> {
    let ours = view.control().filter(|it| it.was_primary)?.wal_timeline();
    let (primary, theirs) = cluster.last_primary()?;
    let is_other = *primary != view.me.name && view.me.former_name.as_ref() != Some(primary);
    let is_unreserved = ours > *theirs && Some(ours) > cluster.latest_timeline();
    let is_comparable = has_reliable_history(view) && !view.system_id_changed(cluster);
    (is_other && is_comparable && (ours == *theirs || is_unreserved))
        .then(|| (primary.clone(), ours))
}

/// Another member must not stream from this one in an election, although the timeline IDs are equal.
pub fn may_have_foreign_wal(view: &View) -> bool {
    let has_rival = |cluster: &Arc<Cluster>| rival(view, cluster).is_some();
    view.cluster.get().is_some_and(has_rival) && is_unverified_primary(view)
}

pub fn has_reliable_history(view: &View) -> bool {
    view.settings.standby_cluster.is_none() && view.rollback().is_none()
}

/// The operation that compares the data directory, in its current state, with the leader's WAL.
pub fn comparison_with(view: &View, leader: &Member) -> Option<Operation> {
    let control = ControlData {
        wal_end: None,
        wal_extent: None,
        has_duplicate_timeline: false,
        ..view.control()?.clone()
    };
    Some(Operation::CompareWal {
        from: leader.upstream()?,
        leader_timeline: leader.doc.timeline?,
        is_suspect: origin(view) == Origin::Suspect,
        control: Box::new(control),
    })
}

/// The result of that operation, if it has succeeded.
pub fn comparison(view: &View, leader: &Member) -> Option<WalComparison> {
    view.lineage.comparison(|| comparison_with(view, leader))
}
