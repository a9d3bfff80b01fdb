//! Checks a decision against the local form of each invariant. The checker shares no code with the
//! rules and reads only plain facts from the view. A violation panics in tests and in the
//! simulator; in production a safe action replaces the decision.

mod restore;
mod takeover;
mod upgrade;

use crate::{Action, Decision, LeaderLock, View};
use core::time::Duration;
use pgherd_types::{
    Cluster, DataDirectory, DcsWrite, Error, MemberName, Now, Operation, OperationId, Role, err,
};

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Breach {
    /// The identifier used in the documentation and in logs.
    pub id: &'static str,
    /// What was about to happen.
    pub what: Error,
}

pub fn check(view: &View, decision: &Decision, now: Now) -> Result<(), Breach> {
    let breach = |id, what: &str| {
        Err(Breach {
            id,
            what: err!("{what}: {:?} because {:?}", decision.role, decision.reason),
        })
    };
    let held_until = match view.lease.lock(now.mono) {
        LeaderLock::Held { until } => Some(until),
        LeaderLock::KeyMissing { .. } | LeaderLock::NotHeld => None,
    };
    let data = view.postgres.get().map(|p| &p.data);
    if let Action::Start {
        operation, fence, ..
    } = &decision.role
    {
        if operation.needs_lock() && (held_until.is_none() || *fence != held_until) {
            return breach(
                "S2",
                "becoming writable without the lock or with a fence deadline other than the lease's",
            );
        }
        if matches!(
            operation,
            Operation::Clone { replace: false, .. } | Operation::Restore | Operation::Bootstrap
        ) && data != Some(&DataDirectory::Empty)
        {
            return breach("S6", "overwriting a data directory that is not empty");
        }
        if matches!(
            operation,
            Operation::Clone { replace: true, .. } | Operation::Rewind { .. }
        ) && (held_until.is_some() || !view.is_stopped())
        {
            return breach(
                "S6",
                "replacing the data directory of a running server or of the leader",
            );
        }
        if operation.needs_lock() && view.settings.standby_cluster.is_some() {
            return breach("S2", "becoming writable in a standby cluster");
        }
        let written_by = view
            .cluster
            .get()
            .and_then(|c| c.sync.active())
            .and_then(|key| key.leader.as_ref());
        let synchronous = view.settings.sync_mode() != pgherd_types::SyncMode::Off;
        if matches!(operation, Operation::Promote { .. })
            && synchronous
            && written_by != Some(&view.me.name)
        {
            return breach("S5", "promoting before the sync key names this node");
        }
        if let Operation::Promote { timeline, .. } = operation {
            let mine = view.serving().and_then(|r| r.timeline);
            if view.leadership.reservation() != Some(*timeline)
                || mine.is_some_and(|mine| *timeline <= mine)
            {
                return breach(
                    "S4",
                    "promoting to a timeline that is not reserved or not higher than the current one",
                );
            }
        }
        if let Operation::Follow { upstream } | Operation::StartReplica { upstream } = operation
            && upstream
                .as_ref()
                .is_some_and(|it| is_deposed_primary(view, &it.member))
        {
            return breach("S5", "streaming from a primary that does not hold the lock");
        }
        if let Err((id, what)) =
            upgrade::check(view, operation).and(restore::check(view, operation))
        {
            return breach(id, what);
        }
        if view.operation.is_some() {
            return breach("S1", "two operations at a time");
        }
    }
    // An unmanaged server keeps running until it is adopted or found to conflict with the cluster.
    let runs_without_lock = view.settings.pause || resumes(view, now) || view.is_left_running();
    let must_be_fenced = !runs_without_lock || view.becomes_writable();
    if must_be_fenced
        && view.may_be_writable()
        && view.lease.lock(now.mono) == LeaderLock::NotHeld
        && !is_being_fenced(view, decision)
    {
        return breach("S1", "staying writable without the lock");
    }
    if matches!(decision.role, Action::Release(_)) && must_be_fenced && view.may_be_writable() {
        return breach("S1", "releasing the lock while commits may be acknowledged");
    }
    // A lock verification may detect a missing key before any cluster read does.
    let vanished = matches!(view.lease.lock(now.mono), LeaderLock::KeyMissing { .. });
    let left = |c: &Cluster| {
        c.leader
            .as_ref()
            .is_none_or(|key| key.name == view.me.name && key.lease.is_none())
    };
    let key_free = vanished || view.cluster.get().is_some_and(|cluster| left(cluster));
    if decision.role == Action::Acquire && !key_free {
        return breach("S2", "acquiring a lock that is already held");
    }
    // A node that takes its own lock again is the former holder.
    let standby = view.serving();
    if decision.role == Action::Acquire
        && !vanished
        && standby.is_some_and(|server| server.in_recovery)
        && view.leader_lease.vanished().is_some()
    {
        return breach(
            "S1",
            "taking the lock while its former holder may accept writes",
        );
    }
    if decision.role == Action::Acquire
        && standby.is_some_and(|server| server.in_recovery)
        && ignores_paused_primary(view)
    {
        return breach("S1", "taking the lock from a primary in maintenance mode");
    }
    for step in &decision.upkeep.early {
        if let Err((id, what)) = takeover::check(view, step) {
            return breach(id, what);
        }
    }
    let leader_write = |w: &DcsWrite| {
        matches!(
            w,
            DcsWrite::Status(_)
                | DcsWrite::LegacyOptime(_)
                | DcsWrite::History(_)
                | DcsWrite::FailoverHistory(_)
                | DcsWrite::ReserveTimeline { .. }
                | DcsWrite::Config(_)
                | DcsWrite::Failsafe(_)
                | DcsWrite::Sync(_)
                | DcsWrite::DropSync { .. }
                | DcsWrite::ClearFailover { .. }
                | DcsWrite::ChangeSystem(_)
        )
    };
    let writes_as_leader = decision.upkeep.writes.iter().any(leader_write)
        || matches!(&decision.role, Action::Write(w) if leader_write(w));
    if writes_as_leader && held_until.is_none() {
        return breach("S4", "writing a leader-only key without the lock");
    }
    if decision.decide_again_at <= now.mono {
        return breach("L1", "the next decision is not scheduled in the future");
    }
    Ok(())
}

/// The former holder has no member key that could show it stopped, and no operator has stated that.
fn ignores_paused_primary(view: &View) -> bool {
    let (Some(known), Some(cluster)) = (&view.known_cluster, view.cluster.get()) else {
        return false;
    };
    let is_absent = |name| !cluster.members.contains_key(name);
    Some(known.system) == view.system_id()
        && known.paused_primary.as_ref().is_some_and(is_absent)
        && !cluster.manual().is_some_and(|key| key.primary_is_down)
}

fn is_deposed_primary(view: &View, name: &MemberName) -> bool {
    view.cluster.get().is_some_and(|cluster| {
        let role = cluster.doc_of(name).and_then(|it| it.role);
        let holds_lock = cluster.is_led_by(name);
        matches!(role, Some(Role::Primary | Role::Promoted)) && !holds_lock
    })
}

/// Whether maintenance mode has just ended and the lock is free, so that a running primary may
/// still acquire it.
fn resumes(view: &View, now: Now) -> bool {
    let just_resumed = view
        .history
        .resumed_at()
        .is_some_and(|at| now.mono < at + Duration::from_secs(2));
    let others = |c: &Cluster| c.other_leader(&view.me.name).is_some();
    just_resumed && view.cluster.get().is_some_and(|cluster| !others(cluster))
}

/// Whether a shutdown is running or starting, or the operation that could make PostgreSQL writable
/// is being cancelled.
fn is_being_fenced(view: &View, decision: &Decision) -> bool {
    let under_way = view
        .operation
        .as_ref()
        .is_some_and(|r| matches!(r.operation, Operation::Stop { .. }) || r.cancelled);
    under_way
        || matches!(
            &decision.role,
            Action::Start {
                operation: Operation::Stop { .. },
                ..
            } | Action::Cancel(_)
        )
}

/// The replacement for a decision that violates an invariant: an immediate shutdown for S1 and S2,
/// otherwise no action.
pub fn safe_decision(view: &View, decision: Decision, breach: &Breach) -> Decision {
    let stop = Action::Start {
        id: OperationId(view.requests.last_operation + 1),
        operation: Operation::IMMEDIATE_STOP,
        fence: None,
    };
    let role = match (breach.id, view.operation.is_some()) {
        ("S1" | "S2", false) if view.may_be_writable() => stop,
        _ => Action::Hold,
    };
    Decision {
        role,
        upkeep: crate::Upkeep {
            renew: decision.upkeep.renew,
            new_ttl: decision.upkeep.new_ttl,
            ..Default::default()
        },
        ..decision
    }
}
