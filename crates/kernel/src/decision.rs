//! The output of the decision function.

use crate::Reason;
use crate::early::EarlyStep;
use crate::state::update::ViewUpdate;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use pgherd_types::site_record::SiteQuery;
use pgherd_types::{
    DcsWrite, Instant, LeaseId, MemberName, NodeRequestResult, Operation, OperationId,
    OperationTask, PeerTarget, RequestId, SlotTarget, StatusKey, SyncApply,
};

/// The single action that concerns this node's role.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    Hold,
    /// Acquire the leader lock if it is free.
    Acquire,
    /// Release the leader lock, and publish the last position for the next election.
    Release(Option<StatusKey>),
    /// Start an operation on PostgreSQL.
    Start {
        id: OperationId,
        operation: Operation,
        /// For operations that require the lock: until when they may make PostgreSQL writable.
        fence: Option<Instant>,
    },
    /// Cancel the running operation.
    Cancel(OperationId),
    /// Query the status of peers.
    Probe {
        round: u64,
        peers: Vec<PeerTarget>,
    },
    /// Write a key on which the next step depends.
    Write(DcsWrite),
    /// Shutdown is complete: exit the process.
    Exit,
}

/// Routine work that is due in addition to the action.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Upkeep {
    /// Renew the lease. With `true`, also verify the leader lock.
    pub renew: Option<bool>,
    /// As part of the renewal, obtain a new lease with this TTL and move this node's keys to it.
    pub new_ttl: Option<Duration>,
    /// Read the remaining time of this lease, to which another member's leader lock is attached.
    pub read_lease: Option<LeaseId>,
    /// Keys to write.
    pub writes: Vec<DcsWrite>,
    /// The `config` key is missing or invalid: write the last good configuration.
    pub repair_config: bool,
    /// Observe PostgreSQL immediately.
    pub observe: bool,
    /// Run a checkpoint in preparation for a shutdown.
    pub checkpoint: bool,
    /// Make this standby reconnect immediately, because its upstream has just started.
    pub reconnect: bool,
    /// Changes to replication slots, with the round number.
    pub slots: Option<(u64, SlotTarget)>,
    /// A change to PostgreSQL for synchronous replication, with the round number.
    pub sync: Option<(u64, SyncApply)>,
    /// Members to probe as for [`Action::Probe`], to verify their replication connections.
    pub verify_standbys: Option<(u64, Vec<PeerTarget>)>,
    /// Members whose PostgreSQL is queried for the same purpose, with its host and port.
    pub query_standbys: Vec<(MemberName, (String, u16))>,
    pub query_sites: Option<SiteQuery>,
    /// Strict mode without a standby: commits wait.
    pub commits_wait: bool,
    /// The members from which to request failsafe acknowledgements, with the round number.
    pub failsafe: Option<(u64, BTreeMap<MemberName, String>)>,
    /// Steps of an early failover.
    pub early: Vec<EarlyStep>,
    pub tasks: Vec<OperationTask>,
    /// The results of operator requests that have completed.
    pub responses: Vec<(RequestId, NodeRequestResult)>,
}

impl Upkeep {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Decision {
    pub role: Action,
    pub upkeep: Upkeep,
    pub reason: Reason,
    /// The change that the decision makes to the view.
    pub update: Option<ViewUpdate>,
    /// PostgreSQL could accept writes that the leader lock does not allow.
    pub fences: bool,
    /// When to decide again even without a new observation; always in the future.
    pub decide_again_at: Instant,
}
