//! Determines why a leader was lost, and summarizes the failover once this node is promoted.

use crate::early;
use crate::state::leader_change::Outage;
use crate::state::view::View;
use core::time::Duration;
use pgherd_types::{
    Cluster, FailoverCause, FailoverKey, FailoverSummary, HandoverKind, Instant, LeaderKey,
    LeaderLoss, Lsn, Member, MemberName, Now, PeerResponse, Role, RunningServer, Schedule,
    SyncMode, SyncName, SyncNames, Timeline, WalLoss, millis,
};

/// What the probes of an early failover have shown about the leader.
#[derive(Copy, Clone, Default)]
pub(super) struct LeaderHealth {
    responded_at: Option<Instant>,
    /// The leader is suspected, or is this node and has resigned.
    has_failed: bool,
    /// The leader is this node, and has not begun to release the lock.
    keeps_lock: bool,
}

impl View {
    pub(super) fn health_of(&self, leader: &LeaderKey, now: Instant) -> LeaderHealth {
        LeaderHealth {
            responded_at: self.early.responded_at(&leader.name),
            has_failed: self.early.suspects(&leader.name, &self.settings)
                || early::resignation(self, now).is_some(),
            keeps_lock: leader.name == self.me.name && self.leadership.releasing().is_none(),
        }
    }

    /// `before` is the cluster before the last observation, and `health` describes its leader.
    pub(super) fn note_leader_change(
        &mut self,
        before: Option<&Cluster>,
        health: LeaderHealth,
        now: Now,
    ) {
        let Some(cluster) = self.cluster.get().cloned() else {
            return;
        };
        let holder = cluster.leader.as_ref().map(|key| &key.name);
        if let Some(before) = before
            && let Some(key) = before.leader.as_ref().filter(|it| holder != Some(&it.name))
        {
            self.leader_lost(key, before, &cluster, health, now);
        }
        self.note_failsafe_leader(holder, now.mono);
        let change = &mut self.leader_change;
        match cluster.leader_member() {
            Some(leader) if serves(leader) => {
                change.leader_down_since = None;
                // This node's own key may be older than its last demotion.
                if leader.name != self.me.name {
                    change.outage = None;
                }
            }
            Some(_) => _ = change.leader_down_since.get_or_insert(now.mono),
            None => {}
        }
        if cluster.is_reverting()
            && let Some(outage) = &mut change.outage
        {
            // The kept standby has no commit since the upgrade or the restore.
            (outage.had_sync_standbys, outage.wal_end) = (false, None);
        }
        self.note_promotion(&cluster, now);
    }

    fn note_failsafe_leader(&mut self, holder: Option<&MemberName>, now: Instant) {
        let Some(former) = self.leader_change.failsafe_leader.take() else {
            return;
        };
        let is_acknowledged = match former == self.me.name {
            true => self.lease.agreed(now),
            false => {
                !self.failsafe.is_released()
                    && self
                        .active_failsafe_ack(now)
                        .is_some_and(|(to, _)| *to == former)
            }
        };
        match holder {
            None if is_acknowledged => self.leader_change.failsafe_leader = Some(former),
            Some(holder) if *holder == former => self.leader_change.loss = None,
            _ => {}
        }
    }

    fn leader_lost(
        &mut self,
        key: &LeaderKey,
        before: &Cluster,
        cluster: &Cluster,
        health: LeaderHealth,
        now: Now,
    ) {
        // An end marker that was present while the lock was held belongs to an earlier term.
        let status = &cluster.status;
        let ended_on = status.ended_on.filter(|_| *status != before.status);
        let cause = cause(self, key, before, cluster, ended_on.is_some(), health, now);
        let down_since = self.leader_change.leader_down_since.take();
        // Consul grants longer leases than a short `ttl` requests.
        let granted = self
            .lease
            .current
            .map(|it| Duration::from_millis(it.ttl_ms));
        let healthy_at = match cause {
            FailoverCause::LeaseExpired => health
                .responded_at
                .max(Some(now.mono.minus(granted.unwrap_or(self.settings.ttl)))),
            FailoverCause::EarlyFailover => health.responded_at,
            _ => down_since,
        };
        let loss = LeaderLoss {
            leader: key.name.clone(),
            cause,
            noticed_at: now.mono,
            stall: self
                .leader_change
                .stall
                .take()
                .filter(|_| cause == FailoverCause::EarlyFailover),
        };
        let sync = before.sync.active();
        let former = before.doc_of(&key.name);
        let is_prepared = cause.is_planned() && ended_on.is_some();
        let blocked_ms = if is_prepared { status.blocked_ms } else { 0 };
        let outage = Outage {
            loss: loss.clone(),
            healthy_at: healthy_at
                .map(|at| at.minus(core::time::Duration::from_millis(blocked_ms))),
            wal_end: ended_on.map(|timeline| (timeline, status.optime)),
            had_sync_standbys: sync.is_some_and(|sync| sync.has_standbys_of(&key.name)),
            had_local_commits: former.is_some_and(|it| it.pgherd.is_some() && !it.commits_wait),
        };
        let change = &mut self.leader_change;
        change.loss = Some(loss);
        let is_involuntary = matches!(
            cause,
            FailoverCause::LeaseExpired | FailoverCause::LockRemoved
        );
        change.failsafe_leader = is_involuntary.then(|| key.name.clone());
        match &mut change.outage {
            // The holder was not seen as a primary, but it may have been one briefly.
            Some(first) if first.loss.leader != key.name => first.wal_end = None,
            _ => change.outage = Some(outage),
        }
    }

    fn note_promotion(&mut self, cluster: &Cluster, now: Now) {
        if !self.leads(now.mono) {
            let change = &mut self.leader_change;
            (change.elected_at, change.summary) = (None, None);
            self.sync.retained.clear();
            return;
        }
        let Some(server) = self.postgres.get().and_then(|it| it.serving()) else {
            return;
        };
        if self.settings.standby_cluster.is_some() {
            self.leader_change.outage = None;
        } else if server.in_recovery {
            if self.leader_change.elected_at.is_none() {
                self.leader_change.elected_at = Some(now.mono);
                self.sync.retained = retained_standbys(self, cluster);
            }
            self.sync.expected = expected_standbys(self, cluster, now.mono);
        } else if let Some(timeline) = server.timeline {
            let outage = self.leader_change.outage.take();
            if let Some(elected_at) = self.leader_change.elected_at.take() {
                let promoted = (server, timeline);
                self.leader_change.summary =
                    summary(self, cluster, outage.as_ref(), promoted, elected_at, now);
            }
        }
    }
}

/// The key of a failed member remains for up to `ttl`, so after a failure of the leader only a
/// response shows who is alive. After a switchover, the former primary is about to restart. A
/// DCS outage can expire the keys of healthy standbys although the leader lock survives it.
fn expected_standbys(view: &View, cluster: &Cluster, now: Instant) -> SyncNames {
    let round = view.peers.round();
    let round = round.filter(|it| now < it.requested_at + view.settings.ttl);
    let has_responded = |name: &MemberName| {
        let mut reports = round.iter().flat_map(|it| &it.reports);
        reports.any(|it| it.name == *name && matches!(it.response, PeerResponse::Status(_)))
    };
    let change = &view.leader_change;
    let loss = change.outage.as_ref().map(|outage| &outage.loss);
    let is_alive = |name: &MemberName| match loss {
        Some(loss) if !loss.cause.is_planned() => change.survivors.contains(name),
        Some(loss) if loss.leader == *name => true,
        _ => match cluster.doc_of(name) {
            Some(doc) => doc.is_operational(),
            None => has_responded(name),
        },
    };
    let streams = |name: &SyncName| view.sync.tags.get(name).is_some_and(|it| !it.nostream);
    let names = view.peers.last_seen().map(|(name, _)| name);
    names
        .filter(|name| is_alive(name))
        .map(SyncName::from)
        .filter(streams)
        .chain(view.sync.retained.iter().cloned())
        .filter(|name| !view.peers.has_left(name.member()))
        .collect()
}

/// A primary that succeeds itself keeps its synchronous standbys even if they do not respond,
/// because they may be recovering from the same outage.
fn retained_standbys(view: &View, cluster: &Cluster) -> SyncNames {
    let me = &view.me.name;
    let was_primary = (cluster.status.published_by.as_ref()).is_some_and(|(name, _)| name == me);
    let key = cluster.sync.active().filter(|it| it.is_led_by(&me.into()));
    let key = key.filter(|_| was_primary && !view.system_id_changed(cluster));
    key.map(|it| it.standbys.clone()).unwrap_or_default()
}

/// Whether the member key shows a running primary or standby leader.
fn serves(member: &Member) -> bool {
    member.doc.is_running() && matches!(member.doc.role, Some(Role::Primary | Role::StandbyLeader))
}

/// The DCS does not report why a key disappeared, so the cause is inferred from the other keys and
/// from the last reading of the lease.
fn cause(
    view: &View,
    key: &LeaderKey,
    before: &Cluster,
    cluster: &Cluster,
    was_handed_over: bool,
    health: LeaderHealth,
    now: Now,
) -> FailoverCause {
    if view.rollback().is_some() {
        return FailoverCause::DcsRestored;
    }
    let member = cluster.members.get(&key.name);
    let last_known = member.or_else(|| before.members.get(&key.name));
    let was_serving = last_known.is_some_and(serves);
    let lease_is_alive = member.is_some_and(|member| member.lease == key.lease);
    let is_replaced = cluster.leader.is_some();
    let is_due = |request: &&FailoverKey| match &request.schedule {
        None => true,
        // The leader's clock may be ahead of this node's.
        Some(Schedule::At { at, .. }) => was_handed_over || *at <= now.wall,
        Some(Schedule::Garbage(_)) => false,
    };
    let request = cluster.manual().or(before.manual()).filter(is_due);
    let request = request.filter(|it| it.leader.as_ref().is_none_or(|name| *name == key.name));
    // Patroni writes no end marker. On ZooKeeper it releases the lock by closing its session.
    let is_patroni_switchover = last_known.is_some_and(|it| it.doc.pgherd.is_none())
        && request.is_some_and(|it| it.kind() == HandoverKind::Switchover)
        && (member.is_some() || !was_serving || cluster.lock_end.is_some());
    let is_shutdown = last_known.is_some_and(|it| it.doc.shutting_down);
    // A standby leader writes no end marker either.
    let is_standby_leader = lease_is_alive && view.settings.standby_cluster.is_some();
    let has_released = was_handed_over
        || is_standby_leader
        || (key.name == view.me.name && view.leadership.has_released());
    if !has_released && !is_patroni_switchover {
        let kept_lock = lease_is_alive && (was_serving || health.has_failed || health.keeps_lock);
        if is_replaced && kept_lock && view.settings.allows_early_failover() {
            return FailoverCause::EarlyFailover;
        }
        let was_watched = !is_replaced && key.name != view.me.name && key.lease.is_some();
        let has_expired = match view.leader_lease.vanished() {
            Some(lock) => !lock.early && !lease_is_alive,
            None => was_watched || !lease_is_alive,
        };
        if has_expired {
            return FailoverCause::LeaseExpired;
        }
    }
    match request.map(FailoverKey::kind) {
        Some(HandoverKind::Switchover) => FailoverCause::Switchover,
        Some(_) => FailoverCause::ManualFailover,
        None if is_shutdown => FailoverCause::Shutdown,
        // This node has missed the reads that showed the request, if there was one.
        None if is_replaced => FailoverCause::Unknown,
        None if has_released || !was_serving => FailoverCause::SteppedDown,
        None => FailoverCause::LockRemoved,
    }
}

/// `None` if no other leader is known to have preceded this one.
fn summary(
    view: &View,
    cluster: &Cluster,
    outage: Option<&Outage>,
    (server, timeline): (&RunningServer, Timeline),
    elected_at: Instant,
    now: Now,
) -> Option<FailoverSummary> {
    let publisher = cluster.status.published_by.as_ref().map(|(name, _)| name);
    let holder = outage.map(|outage| &outage.loss.leader);
    // This node may have held the lock without being promoted, as after an incomplete takeover.
    let mut others = holder.into_iter().chain(publisher);
    let former = others.find(|name| **name != view.me.name).or(holder)?;
    // An agent that has started without a leader finds the end of the last term in the key.
    let recorded_end = cluster
        .status
        .ended_on
        .map(|it| (it, cluster.status.optime));
    let wal_end = outage.map_or(recorded_end, |outage| outage.wal_end);
    let unseen_cause = recorded_end.map_or(FailoverCause::Unknown, |_| FailoverCause::Shutdown);
    // Restored keys do not show which WAL the last primary had, or who had acknowledged it.
    let is_restored = view.dcs_rollback.won_election();
    let (wal_loss, lost_bytes) = if view.system_id_changed(cluster) || is_restored {
        (WalLoss::Possible, None)
    } else {
        wal_loss(cluster, former, wal_end, server, timeline)
    };
    // A manual failover may promote a member that the `sync` key does not list.
    let is_forced = cluster
        .manual()
        .is_some_and(|request| request.kind() == HandoverKind::ManualFailover);
    let has_sync_mode = view.settings.sync_mode() != SyncMode::Off;
    let commits_waited = server.sync.local_commits.is_empty()
        && outage.is_some_and(|it| it.had_sync_standbys && !it.had_local_commits);
    Some(FailoverSummary {
        at: now.wall,
        former: former.clone(),
        leader: view.me.name.clone(),
        timeline,
        cause: outage.map_or(unseen_cause, |outage| outage.loss.cause),
        detection_ms: outage.and_then(|it| Some(millis(it.loss.noticed_at.since(it.healthy_at?)))),
        election_ms: outage.map(|it| millis(elected_at.since(it.loss.noticed_at))),
        promotion_ms: Some(millis(now.mono.since(elected_at))),
        wal_loss,
        lost_bytes,
        synchronous: has_sync_mode && !is_restored && !is_forced && commits_waited,
    })
}

/// Compares the former primary's last published position with the point at which the new history
/// leaves its timeline. The new primary has not written `status` yet.
fn wal_loss(
    cluster: &Cluster,
    former: &MemberName,
    wal_end: Option<(Timeline, Lsn)>,
    server: &RunningServer,
    timeline: Timeline,
) -> (WalLoss, Option<u64>) {
    let switch_point = |ended: Timeline| {
        let row = server.history.iter().find(|row| row.timeline == ended);
        row.map(|row| row.switch_lsn)
    };
    // A timeline in between may have had commits.
    if let Some((ended, end)) = wal_end
        && ended.next() == timeline
        && switch_point(ended) >= Some(end)
    {
        return (WalLoss::None, Some(0));
    }
    let status = &cluster.status;
    let published = status.published_by.as_ref();
    let Some((_, ended)) = published.filter(|(name, _)| name == former) else {
        return (WalLoss::Possible, None);
    };
    let Some(switch_lsn) = switch_point(*ended) else {
        let is_abandoned = !server.history.is_empty() && *ended < timeline;
        let loss = match is_abandoned {
            true => WalLoss::Certain,
            false => WalLoss::Possible,
        };
        return (loss, None);
    };
    let padding = status
        .padding
        .map_or(0, |padding| padding.between(switch_lsn, status.optime));
    match status.optime.ahead_of(switch_lsn).saturating_sub(padding) {
        0 => (WalLoss::Possible, None),
        bytes => (WalLoss::Certain, Some(bytes)),
    }
}

#[cfg(test)]
mod tests;
