//! Adoption of a primary that was running before its agent started. The server keeps running; the
//! agent either acquires the leader lock for it or exits.

use crate::election::race;
use crate::steps::acquire_once;
use crate::verdict::Verdict;
use crate::{Action, Reason, View};
use pgherd_types::{Initialize, Now, RunningServer, SystemId};

/// The next step of the adoption.
pub fn adopt(view: &View, running: &RunningServer, at: Now) -> Verdict {
    let now = at.mono;
    let Some(cluster) = view.reachable_cluster() else {
        let unreachable = view.dcs_lost_since.is_some();
        return Verdict::hold(if unreachable {
            Reason::ServingUnmanaged
        } else {
            Reason::WaitingForDcs
        });
    };
    let registered = match (&cluster.initialize, view.system_id()) {
        (Some(Initialize::Done(key)), Some(ours)) if *key != ours => {
            return foreign(view, ours, *key);
        }
        (Some(Initialize::Done(_)), _) => true,
        (Some(Initialize::Garbage), _) => return Verdict::hold(Reason::InitializeIsGarbage),
        (Some(Initialize::InProgress { .. }) | None, _) => false,
    };
    match &cluster.leader {
        _ if view.key_is_ours() => Verdict::hold(Reason::AwaitingProof),
        Some(leader) if leader.name == view.me.name && leader.lease.is_some() => {
            Verdict::hold(Reason::LeaderKeyNamesUsButIsNotOurs {
                me: view.me.name.clone(),
            })
        }
        Some(leader) if leader.name != view.me.name && registered => Verdict::act(
            Action::Exit,
            Reason::NotAdopted {
                leader: leader.name.clone(),
            },
        ),
        Some(leader) if leader.name != view.me.name => {
            Verdict::hold(Reason::AwaitingRegistration {
                by: Some(leader.name.clone()),
            })
        }
        None if cluster.initialize.is_some() && !registered => {
            Verdict::hold(Reason::AwaitingRegistration { by: None })
        }
        _ if view.lease.current.is_none() => Verdict::hold(Reason::WaitingForDcs),
        // Other members with this system ID may exist, and one may have more WAL.
        _ if registered => race::race(view, cluster, running, at),
        _ if view.watchdog_failed => Verdict::hold(Reason::WatchdogUnusable),
        _ => acquire_once(view, now, Reason::AdoptingServer),
    }
}

/// The data directory belongs to another cluster. If the server is not managed yet, the agent is
/// misconfigured and exits.
pub fn foreign(view: &View, ours: SystemId, key: SystemId) -> Verdict {
    let reason = Reason::ForeignData { ours, key };
    if view.unmanaged.is_some() {
        Verdict::act(Action::Exit, reason)
    } else {
        Verdict::hold(reason)
    }
}
