//! The decision function.

use crate::election::race;
use crate::fencing::{remote_site, replica_address, resumed, stop};
use crate::leader::{lead, outdated_lock};
use crate::lifecycle::{adopt, busy, crash_loop, maintenance, recover, shutdown, trouble};
use crate::operator::restart;
use crate::replica::{bootstrap, dcs_unreachable, follow, reinitialize, suspend_replication};
use crate::situation::Situation;
use crate::state::update::ViewUpdate;
use crate::steps::release_once;
use crate::verdict::Verdict;
use crate::{Decision, Reason, View, cluster_operation, standby_cluster, upkeep};
use alloc::borrow::ToOwned;
use core::time::Duration;
use pgherd_types::{Instant, Now};

/// Decides what to do now. The result depends only on the view and the time.
pub fn decide(view: &View, now: Now) -> Decision {
    let at = now.mono;
    let verdict = match Situation::of(view, now) {
        Situation::Unfenced => stop::unfenced(view, at),
        Situation::Isolated => stop::isolated(view, at),
        Situation::Resumed(until) => resumed::acquire_lock(view, until, at),
        Situation::Leaving => shutdown::shut_down(view, at),
        Situation::Busy(running) => busy::busy(view, running, at),
        Situation::Releasing(status) => release_once(view, at, status.clone(), Reason::GivingUpKey),
        Situation::NothingKnown => Verdict::hold(Reason::NothingKnown),
        Situation::Orphaned => stop::orphaned(view, at),
        _ if view.lock_is_outdated() && view.dcs_lost_since.is_none() => {
            outdated_lock::release(view, at)
        }
        Situation::Unusable(cause) => trouble::unusable(view, cause, at),
        Situation::NameTaken(api_url) => Verdict::hold(Reason::NameTaken {
            me: view.me.name.clone(),
            api_url: api_url.to_owned(),
        }),
        Situation::Unmanaged(running) => adopt::adopt(view, running, now),
        Situation::Removed => cluster_operation::removed(view, at),
        Situation::NoCluster => Verdict::hold(Reason::WaitingForDcs),
        Situation::UnleasedLeaderKey => lead::remove_key_without_lease(view, at),
        Situation::Empty(cluster) => bootstrap::empty(view, cluster, at),
        Situation::Foreign { ours, key } => adopt::foreign(view, ours, key),
        Situation::ReplicationSuspended(cluster, postgres) => {
            suspend_replication::suspend_replication(view, cluster, postgres, at)
        }
        Situation::Paused(cluster, postgres) => maintenance::paused(view, cluster, postgres, now),
        Situation::ClusterOperation(verdict) => *verdict,
        Situation::RollingRestart => restart::begin(view, ViewUpdate::RollingRestartBegun, at),
        Situation::Restart => restart::restart(view, at),
        Situation::ScheduledRestart(restart) => restart::scheduled(view, restart, at),
        Situation::Reinitialize(cluster) => reinitialize::reinitialize(view, cluster, at),
        Situation::Unregistered(cluster, control) => {
            bootstrap::unregistered(view, cluster, control, at)
        }
        Situation::Down(cluster, control) => {
            let start = recover::down(view, cluster, control, at);
            let start = outdated_lock::before_start(view, cluster, start, at);
            crash_loop::pace(view, cluster, start, at)
        }
        Situation::NotServing(cluster, server) => trouble::not_serving(view, cluster, server, at),
        Situation::KeyMissing => lead::key_vanished(view, at),
        Situation::Leading(cluster, running) => lead::leading(view, cluster, running, now),
        Situation::AwaitingPromotion(cluster, running) => {
            outdated_lock::verify_inherited(view, cluster, at)
                .unwrap_or_else(|| lead::elected(view, cluster, running, at))
        }
        Situation::PrimaryInStandbyCluster => standby_cluster::demote(view, at),
        Situation::StandbyLeader(cluster, running) => {
            standby_cluster::leading(view, cluster, running, now)
        }
        Situation::ReplicaWithoutDcs(cluster, running) => {
            dcs_unreachable::standby(view, cluster, running, at)
        }
        Situation::Race(cluster, running) => race::race(view, cluster, running, now),
        Situation::Following(cluster, running) => follow::follow(view, cluster, running, at),
    };
    finish(view, now, remote_site::enforce(view, verdict, at))
}

fn finish(view: &View, now: Now, verdict: Verdict) -> Decision {
    let (upkeep, upkeep_at) = upkeep::owed(view, now, &verdict);
    let fence_at = match view.lock(now.mono) {
        crate::LeaderLock::Held { until } | crate::LeaderLock::KeyMissing { until } => Some(until),
        crate::LeaderLock::NotHeld => None,
    };
    let usual = now.mono + view.settings.loop_wait;
    let earliest = now.mono + Duration::from_millis(1);
    let address_at = replica_address::turn_at(view, now.mono).filter(|at| now.mono < *at);
    let decide_again_at = [verdict.again_at, upkeep_at, fence_at, address_at]
        .into_iter()
        .flatten()
        .fold(usual, Instant::min)
        .max(earliest);
    let Verdict {
        role,
        reason,
        update,
        fences,
        ..
    } = verdict;
    Decision {
        role,
        upkeep,
        reason,
        update,
        fences,
        decide_again_at,
    }
}
