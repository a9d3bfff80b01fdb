//! The whole output of one step.

use super::command::{self, Command};
use super::records::Records;
use crate::decision::Decision;
use crate::invariants::Breach;
use crate::lineage::timelines;
use crate::replica::replay_priority;
use crate::report::member;
use crate::state::view::View;
use crate::{Reason, poolers, slots};
use alloc::collections::BTreeSet;
use alloc::{string::String, vec::Vec};
use pgherd_types::{AddressClaims, FenceOrder, Instant, PoolerOrder, Role, Timeline};

/// The driver handles the fields in this order.
#[derive(Clone, PartialEq, Debug)]
#[must_use = "the node assumes that this is executed"]
pub struct Ready {
    pub persist: Records,
    /// When PostgreSQL must be stopped even if the agent has failed.
    pub fence: FenceOrder,
    pub desired: Desired,
    pub status: Status,
    /// When to step again even without an observation; always in the future.
    pub step_again_at: Instant,
    /// To be sent in this order.
    pub commands: Vec<Command>,
}

/// The state that other components should maintain. Every step repeats it, and the driver passes on
/// the changes.
#[derive(Clone, PartialEq, Debug)]
pub struct Desired {
    pub addresses: AddressClaims,
    /// No process of PostgreSQL may run, because another member may have been promoted.
    pub suspends_postgres: bool,
    /// A server that is started manually must not accept writes.
    pub forbids_primary: bool,
    /// Sessions that block WAL replay must be terminated.
    pub replay_has_priority: bool,
    /// PostgreSQL needs the parameters of a standby leader.
    pub leads_standby_cluster: bool,
    /// The first election after a recovery of the store is pending.
    pub in_store_recovery: bool,
    /// Later timelines in the archive are not the cluster's, and must not keep a standby from
    /// starting. `None` if that is unknown.
    pub foreign_timelines_after: Option<Timeline>,
    /// Whether commits would wait if this standby were promoted; `None` leaves that unchanged.
    pub sync_flag: Option<bool>,
    /// A member waits for the first checkpoint after this node's promotion.
    pub needs_checkpoint: bool,
    /// Whether logical slots need `hot_standby_feedback`; `None` if that is unknown.
    pub standby_feedback: Option<bool>,
    /// Whether PostgreSQL may synchronize logical slots itself; `None` if that is unknown.
    pub native_slot_sync: Option<bool>,
    /// `synchronized_standby_slots`; `None` if the parameter is not managed now.
    pub synchronized_standby_slots: Option<BTreeSet<String>>,
    pub poolers: PoolerOrder,
}

/// What the driver logs and counts. No behavior may depend on it.
#[derive(Clone, PartialEq, Debug)]
pub struct Status {
    pub reason: Reason,
    /// PostgreSQL could accept writes that the leader lock does not allow.
    pub is_fencing: bool,
    /// Strict synchronous mode has no standby, so commits wait.
    pub commits_wait: bool,
    /// The rules' decision violated an invariant and was replaced by a safe one. This is a bug.
    pub breach: Option<Breach>,
}

impl Ready {
    /// The decision must already be recorded in the view.
    pub(super) fn new(
        view: &View,
        decision: Decision,
        breach: Option<Breach>,
        now: Instant,
    ) -> Self {
        Self {
            persist: Records::of(view),
            fence: view.fence_order(now),
            desired: Desired {
                addresses: view.address_claims(now),
                suspends_postgres: view.server.is_suspended(),
                forbids_primary: view.forbids_primary(now),
                replay_has_priority: replay_priority::applies(view, now),
                leads_standby_cluster: member::role(view, now) == Role::StandbyLeader,
                in_store_recovery: (view.cluster.get())
                    .is_some_and(|it| it.status.recovery.is_some()),
                foreign_timelines_after: timelines::last_of_cluster(view),
                sync_flag: crate::sync::flag::wanted(view),
                needs_checkpoint: member::checkpoint_is_needed(view, now),
                standby_feedback: slots::feedback(view),
                native_slot_sync: slots::can_sync_natively(view),
                synchronized_standby_slots: slots::waited_for(view, now),
                poolers: poolers::order(view, now),
            },
            status: Status {
                reason: decision.reason,
                is_fencing: decision.fences,
                commits_wait: decision.upkeep.commits_wait,
                breach,
            },
            step_again_at: decision.decide_again_at,
            commands: command::list(view, decision.role, decision.upkeep, now),
        }
    }
}
