//! After the leader lock has vanished without expiring ([`crate::state::leader_lease`]), no member
//! may take it while its former holder may still accept writes.
//!
//! The lease was last renewed before the lock vanished, so the fence deadline lies less than one
//! `ttl` later. The wait ends sooner with evidence that the former primary has stopped.

use crate::View;
use crate::state::leader_lease::VanishedLock;
use pgherd_types::{
    Cluster, FailoverCause, Instant, LockEnd, Member, MemberName, Role, RunningServer, Server,
    ServerPhase,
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
        // deadline.
        let is_over = self.former_fence_deadline() <= Some(now)
            || (self.settings.standby_cluster.is_some() && !lock.early)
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
    let refuses = |(name, _): &(MemberName, _)| view.early.refuses_since(name, lock.noticed_at);
    if lock.holder.as_ref().is_some_and(refuses) {
        return true;
    }
    if let Some(reported) = cluster.lock_end {
        return reported != LockEnd::Removed;
    }
    let was_handed_over =
        cluster.status.ended_on.is_some() && cluster.latest_timeline() <= cluster.status.ended_on;
    if was_handed_over {
        return true;
    }
    if let Some((name, lease)) = &lock.holder {
        // The lock is released only after the last commit, which may be before the shutdown ends.
        let released = |member: &Member| {
            member.lease == Some(*lease) && member.doc.state == ServerPhase::Stopping.as_str()
        };
        let member = cluster.members.get(name);
        if member.is_some_and(|member| is_read_only_or_down(member) || released(member)) {
            return true;
        }
    }
    // If the cause is unknown, an ordinary expiry is assumed unless the primary is visibly alive.
    // Otherwise every start of a whole cluster would take a `ttl` longer.
    let postgres = view.postgres.get();
    !lock.early
        && postgres.is_some_and(|postgres| {
            match postgres.serving() {
                Some(standby) => !streams_from_primary(cluster, standby),
                // A frozen standby may still have its connection.
                None => !matches!(postgres.server, Server::Unresponsive(_)),
            }
        })
}

fn is_read_only_or_down(member: &Member) -> bool {
    matches!(member.doc.role, Some(Role::Replica | Role::StandbyLeader)) || member.doc.is_down()
}

fn streams_from_primary(cluster: &Cluster, standby: &RunningServer) -> bool {
    let mut members = cluster.members.values();
    let source = members.find(|member| member.doc.endpoint() == standby.upstream);
    standby.streaming && !source.is_some_and(is_read_only_or_down)
}

#[cfg(test)]
mod tests;
