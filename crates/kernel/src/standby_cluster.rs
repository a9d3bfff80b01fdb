//! Standby clusters: the holder of the leader lock replicates from another cluster, the other
//! members replicate from it, and no member is promoted. The dynamic configuration selects the
//! mode, but a promotion also needs the approval of `site_role::promotion`.
//!
//! Elections work as usual, but the lock needs no fence because a standby acknowledges no commits.
//!
//! - The leader keeps the lock when the mode changes, unless another member has more WAL. A primary
//!   that becomes a standby leader shuts down cleanly, publishes its final position, archives its
//!   last WAL segment and restarts as a standby.
//! - A standby leader hands over without a shutdown, because all its WAL comes from elsewhere.
//! - A standby leader, like a cascading standby, stops replicating before it is promoted. Incoming
//!   WAL could otherwise move it to a timeline beyond the reserved one.
//! - Divergence is detected from timeline history files, which PostgreSQL fetches before it finds
//!   that it cannot follow the new timeline. If the local timeline ended before the replay
//!   position, the data directory has diverged. This needs no connection to the source, and also
//!   works on the replicas of the standby leader.
//! - An invalid `standby_cluster` section is ignored, so that a typo cannot promote or demote a
//!   cluster.
//!
//! A promotion skips the timeline IDs that the source may have used (`lineage`). PostgreSQL
//! then refuses to stream to a member on one of them.

use crate::leader::{switchover, terminating};
use crate::lineage::divergence;
use crate::replica::{diverged, upstream};
use crate::site_role::promotion;
use crate::state::dcs_rollback::ClusterRole;
use crate::state::update::ViewUpdate;
use crate::steps::{follow_leader, set_upstream, start_unless_failing, write_once};
use crate::verdict::Verdict;
use crate::{Reason, View, checkpoint, status};
use core::time::Duration;
use pgherd_types::postgres::ControlState;
use pgherd_types::{
    Cluster, ControlData, DcsWrite, Instant, Now, Operation, Role, RunningServer, StandbyCluster,
};

/// How long a demoted primary accepts writes during its checkpoints. This is a fence and has a fixed
/// time, because the other cluster may have been promoted already.
const DEMOTION_DELAY_MAX: Duration = Duration::from_secs(30);

/// The standby leader follows the remote primary, or only the archive if no host is configured.
pub fn leading(view: &View, cluster: &Cluster, running: &RunningServer, at: Now) -> Verdict {
    let now = at.mono;
    if let Some(found) = divergence::from_source(running) {
        // The data directory is rewound only after this node has released the lock.
        return if may_rewind(view) {
            diverged::release(view, found, now)
        } else {
            diverged::report(found)
        };
    }
    switchover::requested(view, cluster, running, at)
        .or_else(|| terminating::request_switchover(view, cluster, now))
        .unwrap_or_else(|| follow_remote(view, running, now))
}

/// Keeps the standby leader replicating from the remote primary.
pub fn follow_remote(view: &View, running: &RunningServer, now: Instant) -> Verdict {
    let upstream = view.remote();
    let as_wanted = match &upstream {
        Some(wanted) if view.settings.pause => running.follows(wanted),
        Some(wanted) => !upstream::differs(running, wanted),
        None => running.upstream.is_none(),
    };
    let source = view.settings.standby_cluster.as_ref();
    if as_wanted {
        let me = view.me.name.clone();
        return Verdict {
            // Observations probe the hosts, and `loop_wait` is too long to wait for the result.
            needs_observation: source.is_some_and(StandbyCluster::has_several_hosts),
            ..Verdict::hold(Reason::StandbyLeaderWithLock { me })
        };
    }
    let follows_source = source.is_some_and(|source| source.is_upstream_of(running));
    match upstream {
        Some(it) if follows_source && !running.follows(&it) => follow_leader(view, now, it),
        _ => set_upstream(view, now, upstream, Reason::PromotedToStandbyLeader),
    }
}

/// Before its promotion, a standby detaches from any upstream that may still send WAL from the
/// other cluster, directly or through another member. That WAL could be on a newer timeline than
/// the reserved one. In an ordinary failover or switchover the upstream is the former primary, so
/// nothing needs to be done. Any other upstream is left even if it sends nothing at present, because
/// the WAL receiver may reconnect during the promotion.
pub fn leave(view: &View, running: &RunningServer, now: Instant) -> Option<Verdict> {
    let Some(upstream) = &running.upstream else {
        return running
            .streaming
            .then(|| Verdict::hold(Reason::LeavingRemotePrimary).after_observation());
    };
    // A former primary that has handed over keeps its walsenders until its postmaster exits.
    let ended_on = view.cluster.get().and_then(|it| it.status.ended_on);
    let has_ended = !running.streaming || (ended_on.is_some() && running.timeline == ended_on);
    let harmless = !view.history.was_standby_cluster()
        && (view.peers.role_at(upstream) == Some(Some(Role::Primary))
            || (view.peers.was_primary_at(upstream) && has_ended));
    (!harmless)
        .then(|| set_upstream(view, now, None, Reason::LeavingRemotePrimary).after_observation())
}

/// Demotes the primary of a cluster that has become a standby cluster. It shuts down cleanly, so
/// that the other cluster can receive all its WAL, and keeps the lock.
pub fn demote(view: &View, now: Instant) -> Verdict {
    let stop = Operation::FAST_STOP;
    let demoted_at = view.history.demoted_at();
    checkpoint::first(view, demoted_at, now)
        .filter(|_| now < demoted_at + DEMOTION_DELAY_MAX)
        .unwrap_or_else(|| start_unless_failing(view, now, stop, Reason::DemotingToStandbyCluster))
}

/// PostgreSQL is stopped and this node holds the lock. A former primary first publishes its
/// shutdown checkpoint, which is the position that the other cluster must reach before it is
/// promoted.
pub fn down_with_lock(
    view: &View,
    cluster: &Cluster,
    control: &ControlData,
    now: Instant,
) -> Verdict {
    if let Some(found) = view
        .lineage
        .diverged()
        .cloned()
        .filter(|_| may_rewind(view))
    {
        return diverged::release(view, found, now);
    }
    let was_primary = !control.standby_signal && control.state == ControlState::ShutDown;
    if was_primary
        && cluster.status.optime != control.checkpoint_lsn
        && view.dcs_lost_since.is_none()
        && view.requests.refusal("status", now).is_none()
    {
        let status = status::of_stopped(view, &cluster.status, control);
        return write_once(
            view,
            now,
            DcsWrite::Status(status),
            Reason::PublishingShutdownCheckpoint,
        );
    }
    let start = Operation::StartReplica {
        upstream: view.remote(),
    };
    Verdict {
        update: view
            .leadership
            .handover()
            .map(|_| ViewUpdate::HandoverAbandoned),
        ..start_unless_failing(view, now, start, Reason::StartingAsStandbyLeader)
    }
}

/// Stops a standby that has diverged from the remote primary, if `pg_rewind` may repair it.
pub fn stop_if_diverged(view: &View, running: &RunningServer, now: Instant) -> Option<Verdict> {
    view.settings.standby_cluster.as_ref()?;
    let found = divergence::from_source(running).filter(|_| may_rewind(view))?;
    let (stop, known) = (Operation::FAST_STOP, ViewUpdate::Diverged(found.clone()));
    Some(Verdict::start(view, now, stop, Reason::Diverged(found)).with_update(known))
}

/// Rewinds a stopped server that has diverged from the remote primary and does not hold the lock.
pub fn rewind_if_diverged(view: &View, now: Instant) -> Option<Verdict> {
    view.settings.standby_cluster.as_ref()?;
    let found = view
        .lineage
        .diverged()
        .cloned()
        .filter(|_| may_rewind(view))?;
    let from = view.remote()?;
    let leader = from.member.clone();
    Some(diverged::rewinding(
        view,
        Operation::Rewind { from },
        leader,
        found,
        now,
    ))
}

/// A former primary in a standby cluster. Only the remote primary can determine whether it has
/// diverged, and `pg_rewind` changes nothing if it has not.
pub fn former_primary(view: &View, now: Instant) -> Option<Verdict> {
    view.settings.standby_cluster.as_ref()?;
    let from = view.remote().filter(|_| may_rewind(view))?;
    Some(start_unless_failing(
        view,
        now,
        Operation::Rewind { from },
        Reason::ComparingWithRemotePrimary,
    ))
}

/// A restored configuration may predate the promotion of this cluster, whose commits the remote
/// primary does not have. A cluster whose promotion is wanted needs a standby leader to decide it,
/// even if the source is lost.
fn may_rewind(view: &View) -> bool {
    let rewindable = view.control().is_some_and(|control| control.rewindable);
    view.settings.rewind.use_pg_rewind == Some(true)
        && rewindable
        && !promotion::is_wanted(view)
        && view.remote().is_some()
        && view.dcs_rollback.role() != ClusterRole::Restored
        && view.dcs_rollback.current().is_none()
}

#[cfg(test)]
mod tests;
