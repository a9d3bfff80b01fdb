//! What successive reads of the DCS show and a single one does not.

use pgherd_types::{Cluster, Instant, Member, MemberName, Revision, Settings, Timeline};

#[derive(Clone, Debug, Default)]
pub struct ClusterHistory {
    leaderless_since: Option<Instant>,
    /// The previous leader, and when it was seen to have lost the lock.
    previous_leader: Option<(MemberName, Instant)>,
    highest_timeline: Option<Timeline>,
    stray_timeline: Option<Timeline>,
    own_stray_timeline: Option<Timeline>,
    /// The revision of the `failover` key, and when it was first seen.
    request: Option<(Revision, Instant)>,
    was_standby_cluster: bool,
    demoted_at: Instant,
    resumed_at: Option<Instant>,
}

impl ClusterHistory {
    /// Since when the cluster has had no leader, as far as the election is concerned.
    pub fn leaderless_since(&self) -> Option<Instant> {
        self.leaderless_since
    }

    /// The member that held the leader lock before the present leader, or last.
    pub fn previous_leader(&self) -> Option<&MemberName> {
        self.previous_leader.as_ref().map(|(name, _)| name)
    }

    /// Whether this member is the previous leader, and has lost the lock since this time.
    pub fn has_left_since(&self, leader: &MemberName, since: Instant) -> bool {
        let previous = self.previous_leader.as_ref();
        previous.is_some_and(|(name, at)| name == leader && *at >= since)
    }

    /// The highest timeline ever seen. A DCS restored from a backup may not record it.
    pub fn highest_timeline(&self) -> Option<Timeline> {
        self.highest_timeline
    }

    /// The highest timeline that a member has published after a promotion outside pgherd. Its history
    /// file may be in the WAL archive, even after the member has been rewound.
    pub fn stray_timeline(&self) -> Option<Timeline> {
        self.stray_timeline.max(self.own_stray_timeline)
    }

    /// Like `stray_timeline`, for this member alone.
    pub fn own_stray_timeline(&self) -> Option<Timeline> {
        self.own_stray_timeline
    }

    /// The local server is a primary on this timeline, although another member is the leader.
    pub fn primary_beside_leader(&mut self, timeline: Option<Timeline>, leader: &Member) {
        let known = self.highest_timeline.max(leader.doc.timeline);
        if known.is_some() && timeline > known {
            self.own_stray_timeline = self.own_stray_timeline.max(timeline);
        }
    }

    /// When the current request for a switchover or failover was first seen.
    pub fn request_seen_at(&self) -> Option<Instant> {
        self.request.map(|(_, at)| at)
    }

    /// This was a standby cluster, and the local server has not been a primary since.
    pub fn was_standby_cluster(&self) -> bool {
        self.was_standby_cluster
    }

    /// When the configuration last made this a standby cluster.
    pub fn demoted_at(&self) -> Instant {
        self.demoted_at
    }

    /// When maintenance mode ended, until a request for the leader lock has shown who holds it.
    pub fn resumed_at(&self) -> Option<Instant> {
        self.resumed_at
    }

    pub fn cluster_read(&mut self, before: Option<&Cluster>, cluster: &Cluster, now: Instant) {
        self.timeline_seen(cluster.latest_timeline());
        let published = cluster.members.values().map(|it| it.doc.stray_timeline);
        self.stray_timeline = published.fold(self.stray_timeline, Option::max);
        self.request_seen(cluster.failover.as_ref().map(|key| key.mod_revision), now);
        let holder = cluster.leader.as_ref().map(|key| &key.name);
        let before = before.and_then(|before| before.leader.as_ref());
        if let Some(before) = before.filter(|before| holder != Some(&before.name)) {
            self.leader_left(before.name.clone(), now);
        }
        match (holder, self.leaderless_since) {
            (Some(_), _) => self.leaderless_since = None,
            (None, None) => self.election_begins(now),
            (None, Some(_)) => {}
        }
    }

    /// The cluster has another system identifier, whose timelines begin at 1.
    pub fn forget_timelines(&mut self) {
        self.highest_timeline = None;
        (self.stray_timeline, self.own_stray_timeline) = (None, None);
    }

    pub fn timeline_seen(&mut self, timeline: Option<Timeline>) {
        self.highest_timeline = self.highest_timeline.max(timeline);
    }

    pub fn request_seen(&mut self, revision: Option<Revision>, now: Instant) {
        if revision != self.request.map(|(known, _)| known) {
            self.request = revision.map(|revision| (revision, now));
        }
    }

    pub fn leader_left(&mut self, leader: MemberName, now: Instant) {
        self.previous_leader = Some((leader, now));
    }

    /// WAL positions that were sampled earlier are stale for this election.
    pub fn election_begins(&mut self, at: Instant) {
        self.leaderless_since = Some(at);
    }

    pub fn settings_changed(&mut self, before: &Settings, after: &Settings, now: Instant) {
        if before.pause != after.pause {
            self.resumed_at = (!after.pause).then_some(now);
        }
        if before.standby_cluster.is_none() && after.standby_cluster.is_some() {
            self.demoted_at = now;
        }
        self.was_standby_cluster |= before.standby_cluster.is_some();
    }

    /// A request for the leader lock has succeeded, or has found another holder.
    pub fn lock_holder_known(&mut self) {
        self.resumed_at = None;
    }

    pub fn local_primary_seen(&mut self) {
        self.was_standby_cluster = false;
    }
}
