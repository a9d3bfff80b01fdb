//! Every decision about the managed store, as a pure state machine. Like the kernel, this crate is
//! `no_std`. The supervisor in `crates/managed-store` and the simulator in `tests` are its two drivers.
//!
//! A driver collects [`Facts`], passes them to [`Planner::step`], executes the returned [`Action`]
//! and starts over. It may be killed at any point, so facts are always collected again.
//!
//! pgherd contains no consensus code. The DCS client is the same as for an external etcd, and
//! fencing depends on nothing in this crate.
//!
//! In each step an agent queries the other listed agents and every known etcd member, and performs
//! one action. A query carries the report of its sender, so an agent also knows the unlisted agents
//! that are in contact with it.
//!
//! Reading order: `facts`, `action`, `planner`, `identity`, `founding`, `joining`, `maintenance`, `requests`
//! (operator commands), `compatibility`, `hang`, `placement`, `status`. `recovery` is separate from the
//! planner: it has the data-loss rules of `pgherd store recover`.
//!
//! # Invariants
//!
//! 1. **An empty member never votes under an old ID.** A store is founded with one member, and all
//!    others enter as learners. A learner is promoted only by its own agent, after the commit
//!    point.
//! 2. **Unreachability never founds a store or removes a voter.** Neither does a damaged record.
//! 3. **An agent uses only the store that it has recorded.** The CA is derived from the secret and
//!    the store's ID, so a request to another store fails in the TLS handshake, before it can have
//!    an effect.
//! 4. **A restart or removal must leave a quorum.** etcd serializes membership changes, and allows
//!    one learner.
//! 5. **A node's own list of members proves nothing.** It may be outdated or copied. Joining, and
//!    starting etcd under another name or address, need the consent of other agents.
//!
//! A founding or join has one commit point: the file `member/pgherd.json` in etcd's data directory,
//! which names the store and the member ID. A directory without it is deleted, and the attempt
//! starts over. No other progress is recorded, so a crash at any step needs no special recovery.

#![cfg_attr(not(test), no_std)]

#[macro_use]
extern crate alloc;

mod action;
mod compatibility;
mod facts;
mod founding;
mod hang;
mod identity;
mod joining;
mod maintenance;
mod placement;
mod planner;
pub mod recovery;
mod requests;
mod status;
#[cfg(test)]
mod testing;
mod version;

pub use action::{Action, Launch, Wait};
pub use facts::{
    Alarm, Data, EtcdMember, Facts, Identity, MemberId, Probe, Process, Record, Report, Role,
    StoreId, Vitals,
};
pub use placement::LeaderPlacement;
pub use planner::Planner;
pub use requests::{check_recovery, check_removal, check_restart};
pub use status::{MemberState, MemberStatus, StoreProblem, StoreStatus};
pub use version::Version;
