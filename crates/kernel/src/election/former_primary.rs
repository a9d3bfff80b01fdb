//! After the leader lock has vanished without an observed expiry ([`crate::state::leader_lease`]),
//! no member may take it while its former holder may still accept writes.
//!
//! The lease was last renewed before the lock vanished, so the fence deadline lies less than one
//! `ttl` later. The wait ends sooner with other [`FenceEvidence`].

use crate::View;
use crate::state::dcs_rollback;
use crate::state::fence_evidence::FenceEvidence;
use crate::state::leader_lease::VanishedLock;
use alloc::collections::BTreeSet;
use alloc::string::String;
use pgherd_types::{
    Cluster, FailoverCause, Instant, LockEnd, Member, MemberName, PostgresState, Role,
    RunningServer, Server, ServerPhase, SyncName,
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
        let evidence = find_evidence(self, cluster, lock).or_else(|| {
            (self.former_fence_deadline() <= Some(now)).then_some(FenceEvidence::DeadlinePassed)
        });
        if let Some(evidence) = evidence {
            self.leader_lease.fenced(evidence, now);
            if self.history.leaderless_since().is_some() {
                self.history.election_begins(now);
            }
        }
    }
}

/// The evidence that does not depend on the time.
fn find_evidence(view: &View, cluster: &Cluster, lock: &VanishedLock) -> Option<FenceEvidence> {
    // A standby leader accepts no writes, but it keeps the virtual IP address until its deadline.
    // It is awaited only if it is known to have existed.
    if view.settings.standby_cluster.is_some() && lock.holder.is_none() && !lock.is_missed_term {
        return Some(FenceEvidence::NoStandbyLeader);
    }
    // Refused connections alone prove nothing: a firewall may reject them, or a backend survive.
    if let Some((holder, _)) = &lock.holder
        && view.peers.may_exit_silently(holder)
        && view.early.refuses_since(holder, lock.noticed_at)
    {
        return Some(FenceEvidence::ConnectionsRefused);
    }
    match cluster.lock_end {
        Some(LockEnd::Expired) => Some(FenceEvidence::LeaseExpired),
        Some(LockEnd::Released) => Some(FenceEvidence::LockReleased),
        Some(LockEnd::Removed) => None,
        None if cluster.was_handed_over() => Some(FenceEvidence::Handover),
        None if cluster.status.recovery.is_some() && !lock.early => {
            Some(FenceEvidence::StoreRecovery)
        }
        None if holder_may_be_writable(cluster, lock) => None,
        None if lock.early => Some(FenceEvidence::HolderStopped),
        None => evidence_for_any_term(view, cluster),
    }
}

/// False if the holder is unknown.
fn holder_may_be_writable(cluster: &Cluster, lock: &VanishedLock) -> bool {
    let Some((name, lease)) = &lock.holder else {
        return false;
    };
    // The lock is released only after the last commit, which may be before the shutdown ends.
    let has_released = |holder: &Member| {
        holder.lease == Some(*lease)
            && holder.doc.state == ServerPhase::Stopping.as_str()
            && !holder.doc.may_be_leader
    };
    let holder = cluster.members.get(name);
    !holder.is_some_and(|holder| holder.doc.is_read_only_or_down() || has_released(holder))
}

/// This node may have missed a whole term. Every promotion first reserves a timeline, so only the
/// member that has published the latest one can be a primary. Without such a member, any can.
fn evidence_for_any_term(view: &View, cluster: &Cluster) -> Option<FenceEvidence> {
    let stopped = || {
        cluster
            .members
            .values()
            .filter(|it| it.doc.is_read_only_or_down())
    };
    let mut own_names = BTreeSet::from([SyncName::from(&view.me.name)]);
    own_names.extend(view.former_name(cluster));
    let mut names = BTreeSet::from_iter(stopped().map(|member| SyncName::from(&member.name)));
    if let Some((name, timeline)) = &cluster.status.published_by
        && Some(*timeline) >= cluster.latest_timeline()
    {
        return match SyncName::from(name) {
            name if own_names.contains(&name) => Some(FenceEvidence::OwnTimeline),
            name if names.contains(&name) => Some(FenceEvidence::LastPrimaryStopped),
            _ => None,
        };
    }
    names.extend(own_names);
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
    let is_disconnected = |postgres: &PostgresState| match postgres.serving() {
        Some(standby) => !streams_from_primary(cluster, standby),
        // A frozen standby may still have its connection.
        None => !matches!(postgres.server, Server::Unresponsive(_)),
    };
    let all_have_stopped = known.difference(&names).all(has_no_data)
        && cluster.status.retain_slots.iter().all(has_stopped_owner)
        && view
            .postgres
            .get()
            .is_some_and(|state| is_disconnected(state));
    all_have_stopped.then_some(FenceEvidence::AllMembersStopped)
}

fn streams_from_primary(cluster: &Cluster, standby: &RunningServer) -> bool {
    let mut members = cluster.members.values();
    let source = members.find(|member| member.doc.endpoint() == standby.upstream);
    standby.streaming && !source.is_some_and(|it| it.doc.is_read_only_or_down())
}

#[cfg(test)]
mod tests;
