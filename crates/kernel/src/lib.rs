//! Every decision of pgherd, as a pure state machine.
//!
//! This crate uses no clock, I/O, threads, randomness or hash-dependent ordering. It is `no_std`,
//! so that the compiler enforces this.
//!
//! A driver passes [`Observation`]s to [`Node::step`] and executes the [`Ready`] that it returns.
//! The coordinator and the simulator are the two drivers. Inside a step:
//!
//! 1. `transitions` folds the observations into the view (`state`).
//! 2. `situation` classifies the view, and `decide` calls the rule for that situation. The rules
//!    are in `fencing`, `election`, `leader`, `replica`, `lifecycle` and `operator`.
//! 3. `upkeep` adds routine work, planned by `sync`, `slots`, `early`, `poolers` and `report`.
//! 4. `invariants` checks the decision, independently of the rules.
//! 5. `transitions` records the requests, so that the same facts do not cause them twice.
//!
//! The other modules:
//!
//! - The interface: `node`, `observation`, `reason`, `explain`, `same_moment`, `simulation`.
//! - The building blocks of a rule: `verdict`, `decision`, `steps`.
//! - Questions that several rules share: `eligibility`, `lineage`, `cascade`, `registry`, `status`.
//! - Features with rules of their own: `checkpoint`, `cluster_operation`, `standby_cluster`,
//!   `site_role`.
//!
//! There are no dependency cycles between files; `tests/layers.rs` checks that.

#![cfg_attr(not(test), no_std)]

#[macro_use]
extern crate alloc;

mod cascade;
mod checkpoint;
mod cluster_operation;
mod decide;
mod decision;
mod early;
mod election;
mod eligibility;
mod explain;
mod fencing;
mod invariants;
mod leader;
mod lifecycle;
mod lineage;
mod node;
mod observation;
mod operator;
mod poolers;
mod reason;
mod registry;
mod replica;
mod report;
mod same_moment;
#[cfg(feature = "simulation")]
pub mod simulation;
mod site_role;
mod situation;
mod slots;
mod standby_cluster;
mod state;
mod status;
mod steps;
pub mod sync;
#[cfg(test)]
mod testing;
mod transitions;
mod upkeep;
mod verdict;

pub use cluster_operation::request::plan as plan_operation;
pub use early::EarlyFact;
pub use eligibility::facts::Received;
pub use eligibility::requirements::{NoCandidate, Obstacle, Requirements, is_synchronous};
pub use explain::{Candidate, Prediction};
pub use invariants::Breach;
pub use node::{
    Command, Desired, Evidence, Exit, Node, ProbePurpose, Quiescent, Ready, RecordedVote, Records,
    Startup, Status,
};
pub use observation::Observation;
pub use poolers::{Change, PauseFailures};
pub use reason::Reason;
pub use report::member::waits_for_standbys_at_startup;
pub use slots::required_slots;
pub use state::checkpoints::CheckpointReport;
pub use state::dcs_rollback::{ClusterRole, DcsProgress};
pub use state::failsafe::{FailsafeAck, FailsafeAcks};
pub use state::fence_evidence::FenceEvidence;
pub use state::lease::{LeaderLock, LeaseView};
pub use state::lineage::Protected;
pub use state::peers::PeerRound;
pub use state::view::{Me, Unmanaged};
pub use sync::may_become_voter;

pub(crate) use decide::decide;
pub(crate) use decision::{Action, Decision, Upkeep};
pub(crate) use state::view::{Seen, View};
