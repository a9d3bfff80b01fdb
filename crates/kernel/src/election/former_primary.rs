//! After the leader lock has vanished without an observed expiry ([`crate::state::leader_lease`]),
//! no member may take it while its former holder may still accept writes.
//!
//! The lease was last renewed before the lock vanished, so the fence deadline lies less than one
//! `ttl` later. The wait ends sooner with evidence that the former primary has stopped.

use crate::View;
use crate::state::dcs_rollback;
use crate::state::leader_lease::VanishedLock;
use alloc::collections::BTreeSet;
use alloc::string::String;
use pgherd_types::{
    Cluster, FailoverCause, Instant, LockEnd, Member, MemberName, Role, RunningServer, Server,
    ServerPhase, SyncName,
};

impl View {
    /// Until when the former holder of the leader lock may accept writes. The result stays `Some`
    /// until the first observation after that time.
    pub fn former_fence_deadline(&self) -> Option<Instant> {
        let lock = self.leader_lease.vanished()?;
        Some(lock.noticed_at + self.failsafe_ack_duration())
    }

    /// The member whose ports are probed, to find out whether it has stopped.
    pub(crate) fn former_lock_holder(&self) -> Option<&MemberName> {
        let (name, _) = self.leader_lease.vanished()?.holder.as_ref()?;
        Some(name)
    }

    /// Whether the former holder has certainly not released the lock itself. Patroni may release it
    /// before its member key shows the demotion.
    pub(crate) fn lock_was_removed(&self) -> bool {
        let Some(loss) = &self.leader_change.loss else {
            return false;
        };
        let member = self
            .cluster
            .get()
            .and_then(|it| it.members.get(&loss.leader));
        loss.cause == FailoverCause::LockRemoved && member.is_none_or(|it| it.doc.pgherd.is_some())
    }

    /// Ends the wait if possible. The election begins only then, because the former primary may
    /// have sent WAL until now, and earlier positions are stale.
    pub(crate) fn check_former_primary(&mut self, now: Instant) {
        let (Some(lock), Some(cluster)) = (self.leader_lease.vanished(), self.cluster.get()) else {
            return;
        };
        // A standby leader accepts no writes, but it keeps the virtual IP address until its
        // deadline. It is awaited only if it is known to have existed.
        let was_held = lock.holder.is_some() || lock.is_missed_term;
        let is_over = self.former_fence_deadline() <= Some(now)
            || (self.settings.standby_cluster.is_some() && !was_held)
            || has_stopped(self, cluster, lock);
        if is_over {
            self.leader_lease.clear();
            if self.history.leaderless_since().is_some() {
                self.history.election_begins(now);
            }
        }
    }
}

fn has_stopped(view: &View, cluster: &Cluster, lock: &VanishedLock) -> bool {
    // Refused connections alone prove nothing: a firewall may reject them, or a backend survive.
    let refuses = |(name, _): &(MemberName, _)| {
        view.peers.may_exit_silently(name) && view.early.refuses_since(name, lock.noticed_at)
    };
    if lock.holder.as_ref().is_some_and(refuses) {
        return true;
    }
    if let Some(reported) = cluster.lock_end {
        return reported != LockEnd::Removed;
    }
    if cluster.was_handed_over() {
        return true;
    }
    let holder_has_stopped = lock.holder.as_ref().is_none_or(|(name, lease)| {
        // The lock is released only after the last commit, which may be before the shutdown ends.
        let released = |it: &Member| {
            it.lease == Some(*lease)
                && it.doc.state == ServerPhase::Stopping.as_str()
                && !it.doc.may_be_leader
        };
        cluster
            .members
            .get(name)
            .is_some_and(|it| is_read_only_or_down(it) || released(it))
    });
    // The operator of a recovery has stated that the missing databases are down.
    let is_recovered = cluster.status.recovery.is_some() && !lock.early;
    is_recovered || (holder_has_stopped && (lock.early || has_no_primary(view, cluster)))
}

/// This node may have missed a whole term. Every promotion first reserves a timeline, so only the
/// member that has published the latest one can be a primary. Without such a member, any can.
fn has_no_primary(view: &View, cluster: &Cluster) -> bool {
    let stopped = || {
        cluster
            .members
            .values()
            .filter(|it| is_read_only_or_down(it))
    };
    let mut names = BTreeSet::from_iter(stopped().map(|it| SyncName::from(&it.name)));
    names.insert(SyncName::from(&view.me.name));
    names.extend(view.former_name(cluster));
    if let Some((name, timeline)) = &cluster.status.published_by
        && Some(*timeline) >= cluster.latest_timeline()
    {
        return names.contains(&name.into());
    }
    let mut known = dcs_rollback::members(cluster);
    known.extend(view.peers.last_seen().map(|(name, _)| name.into()));
    let publisher = cluster.status.published_by.iter().map(|(name, _)| name);
    let registered = cluster.listed_members(&view.settings).into_iter().flatten();
    known.extend(
        publisher
            .chain(registered.map(|(name, _)| name))
            .map(SyncName::from),
    );
    let has_stopped_owner =
        |slot: &String| *slot == view.me.slot_name() || stopped().any(|it| it.slot_name() == *slot);
    let has_no_data = |name: &SyncName| {
        cluster
            .doc_of(name.member())
            .is_some_and(|it| it.role == Some(Role::Uninitialized))
    };
    known.difference(&names).all(has_no_data)
        && cluster.status.retain_slots.iter().all(has_stopped_owner)
        && view
            .postgres
            .get()
            .is_some_and(|postgres| match postgres.serving() {
                Some(standby) => !streams_from_primary(cluster, standby),
                // A frozen standby may still have its connection.
                None => !matches!(postgres.server, Server::Unresponsive(_)),
            })
}

fn is_read_only_or_down(Member { doc, .. }: &Member) -> bool {
    !doc.may_be_leader
        && (matches!(doc.role, Some(Role::Replica | Role::StandbyLeader)) || doc.is_down())
}

fn streams_from_primary(cluster: &Cluster, standby: &RunningServer) -> bool {
    let mut members = cluster.members.values();
    let source = members.find(|member| member.doc.endpoint() == standby.upstream);
    standby.streaming && !source.is_some_and(is_read_only_or_down)
}

#[cfg(test)]
mod tests;
