//! Detects a DCS that has gone back in time, as after a restore from a backup.
//!
//! Revisions do not show that reliably: a restore may raise them, and leases may survive it. The
//! values do. The reserved timeline, the leader's published position and the revision of the `sync`
//! key only grow, so a read in which one of them has decreased is from the past. A member that
//! notices this reports it in its member key, for the members that never saw the later values.
//!
//! A recovery of the managed store announces itself in the `status` key, because no surviving
//! member may have seen the later values.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use core::time::Duration;
use pgherd_types::{
    Cluster, Initialize, Instant, Lsn, Member, MemberName, Revision, StoreRecovery, SyncKey,
    SyncName, SystemId, Timeline,
};

/// How far the keys had advanced. It is persisted, and therefore omits the leader's position, which
/// changes constantly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DcsProgress {
    pub system: SystemId,
    /// The highest reserved timeline.
    pub timeline: Timeline,
    /// The revision of the `sync` key.
    pub sync: Option<Revision>,
    /// The members that had a key or were in the `sync` key. The restored keys may not show them.
    pub members: BTreeSet<SyncName>,
    pub role: ClusterRole,
}

/// Where the cluster's latest WAL came from.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum ClusterRole {
    #[default]
    Primary,
    /// From the source of a standby cluster. This lasts until a promotion is complete.
    Standby,
    /// From its own primary, but the configuration is restored, and may predate its promotion.
    /// This outlasts a rewind or a clone, which copies the same commits from another member.
    Restored,
}

impl DcsProgress {
    /// `None` while the keys describe no system, or are changing from one system to another.
    fn of(cluster: &Cluster, role: ClusterRole) -> Option<Self> {
        let Some(Initialize::Done(system)) = cluster.initialize else {
            return None;
        };
        let is_upgrading = cluster.upgrade().is_some_and(|it| !it.phase.has_ended());
        let is_settled = !is_upgrading && cluster.status.system.is_none_or(|it| it == system);
        is_settled.then(|| Self {
            system,
            timeline: reserved_timeline(cluster),
            sync: cluster.sync.revision(),
            members: members(cluster),
            role,
        })
    }

    fn precedes(&self, other: &Self) -> bool {
        let sync = other.sync.zip(self.sync);
        self.timeline < other.timeline
            || sync.is_some_and(|(other, ours)| other.is_written_after(Some(ours)))
    }
}

/// A rollback that no leader has repaired yet. The keys may name the wrong leader and the wrong
/// synchronous standbys.
#[derive(Clone, Debug)]
pub struct Rollback {
    /// The highest timeline that was reserved before the rollback.
    pub timeline: Timeline,
    /// This node has seen the later values itself. Only such a node reports the rollback, so that
    /// members do not repeat each other's reports forever.
    pub is_witnessed: bool,
    pub recovery: Option<Box<StoreRecovery>>,
    noticed_at: Instant,
    restored_position: Option<(Timeline, Lsn)>,
    restored_sync: Option<SyncKey>,
}

#[derive(Clone, Debug, Default)]
pub struct DcsRollback {
    /// The last progress before any unrepaired rollback.
    progress: Option<DcsProgress>,
    current: Option<Rollback>,
    last_noticed_at: Option<Instant>,
    /// This node has requested the leader lock in an election that took the rollback into account.
    won_election: bool,
}

impl DcsRollback {
    pub fn new(progress: Option<DcsProgress>) -> Self {
        Self {
            progress,
            ..Self::default()
        }
    }

    pub fn progress(&self) -> Option<&DcsProgress> {
        self.progress.as_ref()
    }

    pub fn current(&self) -> Option<&Rollback> {
        self.current.as_ref()
    }

    pub fn role(&self) -> ClusterRole {
        self.progress().map(|it| it.role).unwrap_or_default()
    }

    /// Must follow [`Self::cluster_read`].
    pub fn role_read(&mut self, is_standby_cluster: bool, has_primary: bool) {
        let Some(DcsProgress { role, .. }) = &mut self.progress else {
            return;
        };
        *role = match (*role, &self.current) {
            (ClusterRole::Primary, Some(_)) => ClusterRole::Restored,
            (ClusterRole::Primary, None) if is_standby_cluster => ClusterRole::Standby,
            (_, None) if has_primary && !is_standby_cluster => ClusterRole::Primary,
            (unchanged, _) => unchanged,
        };
    }

    /// Whether a key that was first read at this time may have come from the backup.
    pub fn may_have_restored(&self, first_read_at: Instant) -> bool {
        self.last_noticed_at >= Some(first_read_at)
    }

    /// Whether this node's term began with an election after a rollback.
    pub fn won_election(&self) -> bool {
        self.won_election
    }

    pub fn election_entered(&mut self) {
        self.won_election = self.current.is_some();
    }

    pub fn cluster_read(
        &mut self,
        before: Option<&Cluster>,
        cluster: &Cluster,
        me: &MemberName,
        now: Instant,
    ) {
        let progress = DcsProgress::of(cluster, self.role());
        let both = self.progress.as_ref().zip(progress.as_ref());
        let is_same_system = both.is_some_and(|(known, read)| known.system == read.system);
        if !is_same_system || self.is_repaired_by_another(cluster, me) {
            (self.current, self.progress) = (None, progress.clone());
        }
        let recovery = &cluster.status.recovery;
        let is_new = recovery.is_some() && before.is_none_or(|it| it.status.recovery != *recovery);
        if let Some(known) = self.progress.as_mut().filter(|_| is_new) {
            // The revisions of a new store begin at 1.
            known.sync = None;
            let timeline = known.timeline.max(reserved_timeline(cluster));
            self.won_election = false;
            self.notice(cluster, timeline, false, now);
        }
        if let Some((known, read)) = self.progress.as_ref().zip(progress.as_ref()) {
            let positions = before.and_then(position).zip(position(cluster));
            let position_decreased =
                is_same_system && positions.is_some_and(|(before, read)| read < before);
            let is_known = self.current.as_ref().is_some_and(|it| it.is_witnessed);
            if position_decreased || (read.precedes(known) && !is_known) {
                self.won_election = false;
                self.notice(cluster, known.timeline, true, now);
            }
            if let Some(timeline) = newly_reported(before, cluster, me) {
                self.notice(cluster, timeline.max(read.timeline), false, now);
            }
        }
        if self.current.is_none() {
            self.progress = progress;
        }
    }

    fn notice(&mut self, cluster: &Cluster, timeline: Timeline, is_witnessed: bool, now: Instant) {
        let known = self.current.take();
        self.current = Some(Rollback {
            timeline: known
                .as_ref()
                .map_or(timeline, |it| it.timeline.max(timeline)),
            is_witnessed: is_witnessed || known.as_ref().is_some_and(|it| it.is_witnessed),
            recovery: cluster
                .status
                .recovery
                .clone()
                .or(known.and_then(|it| it.recovery)),
            noticed_at: now,
            restored_position: position(cluster),
            restored_sync: cluster.sync.active().cloned(),
        });
        self.last_noticed_at = Some(now);
    }

    /// The leader has published a later position, or has rewritten the `sync` key. The revision of
    /// that key proves nothing, because it also changes when the value is repeated. The
    /// writes of Patroni or an earlier release prove nothing either: it may use a restored lock.
    fn is_repaired_by_another(&self, cluster: &Cluster, me: &MemberName) -> bool {
        let leader = cluster.leader_member();
        let leader = leader.filter(|it| it.name != *me && it.doc.detects_rollback);
        let (Some(rollback), Some(leader)) = (&self.current, leader) else {
            return false;
        };
        let publisher = cluster.status.published_by.as_ref().map(|(name, _)| name);
        let has_published =
            publisher == Some(&leader.name) && position(cluster) > rollback.restored_position;
        let is_rewritten = |key: &SyncKey| {
            let repeated = |restored: &SyncKey| {
                (&restored.leader, restored.quorum, &restored.standbys)
                    == (&key.leader, key.quorum, &key.standbys)
            };
            key.is_led_by(&SyncName::from(&leader.name))
                && !rollback.restored_sync.as_ref().is_some_and(repeated)
        };
        let has_timeline = reserved_timeline(cluster) >= rollback.timeline;
        has_published || (has_timeline && cluster.sync.active().is_some_and(is_rewritten))
    }

    /// Ends a rollback that was noticed at least `age` before this time.
    pub fn repaired(&mut self, at: Instant, age: Duration) {
        let is_covered = |it: &mut Rollback| it.noticed_at + age <= at;
        if self.current.take_if(is_covered).is_some()
            && let Some(progress) = &mut self.progress
        {
            // The next read sets the new baseline.
            (progress.timeline, progress.sync) = (Timeline(1), None);
        }
    }
}

/// The members that have a key or are in the `sync` key.
pub(crate) fn members(cluster: &Cluster) -> BTreeSet<SyncName> {
    let mut names: BTreeSet<SyncName> = cluster.members.keys().map(SyncName::from).collect();
    if let Some(key) = cluster.sync.active() {
        names.extend(key.leader.iter().map(SyncName::from));
        names.extend(key.standbys.iter().cloned());
    }
    names
}

/// On Kubernetes the reservation is deleted with the leader object, which is not a rollback.
fn reserved_timeline(cluster: &Cluster) -> Timeline {
    let timeline = cluster.timeline_reserved.or(cluster.latest_timeline());
    timeline.unwrap_or(Timeline(1))
}

fn position(cluster: &Cluster) -> Option<(Timeline, Lsn)> {
    let (_, timeline) = cluster.status.published_by.as_ref()?;
    Some((*timeline, cluster.status.optime))
}

/// The highest timeline among the reports that were not in the previous read.
fn newly_reported(
    before: Option<&Cluster>,
    cluster: &Cluster,
    me: &MemberName,
) -> Option<Timeline> {
    let is_new = |member: &&Member| {
        let before = before.and_then(|before| before.members.get(&member.name));
        member.name != *me && before.is_none_or(|it| it.doc.dcs_rollback != member.doc.dcs_rollback)
    };
    let members = cluster.members.values().filter(is_new);
    members.filter_map(|member| member.doc.dcs_rollback).max()
}
