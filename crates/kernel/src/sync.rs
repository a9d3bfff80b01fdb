//! Synchronous replication: which standbys PostgreSQL waits for, what the `sync` key guarantees,
//! and the order in which the two change. At all times, any member that the key allows to win an
//! election has every acknowledged commit (invariant S5).
//!
//! `synchronous_standby_names` determines which standbys a commit waits for, and the `sync` key
//! which members may be promoted. They cannot be changed atomically, and a change to either can
//! fail, be repeated or take effect late. The leader orders its changes so that the **quorum
//! guarantee** always holds: for every acknowledged commit, at most `quorum` of the standbys in the
//! key lack that commit. With `synchronous_mode: on`, `quorum` is 0.
//!
//! **Changing the standbys.** A standby is added to the key only after it has proved that it has
//! all earlier commits (`ready`), and is removed from the key before PostgreSQL stops waiting for
//! it. For example, pg3 replaces pg2 as follows:
//!
//! | Step | `synchronous_standby_names` | `sync` key |
//! | --- | --- | --- |
//! | initial state | pg2 | pg2 |
//! | commits wait for both | pg2, pg3 | pg2 |
//! | pg3 has caught up | pg2, pg3 | pg3 |
//! | pg2 is released | pg3 | pg3 |
//!
//! The same steps apply if pg2 has failed, so the key never becomes empty while a replacement
//! exists. If no standby remains outside strict mode, the leader first reduces the key to itself
//! and then clears the parameter. `crates/postgres/src/config_files/sync_names.rs` describes when a
//! change of the parameter takes effect.
//!
//! **The checkpointer's flag.** Commits wait only once the checkpointer has read a non-empty value
//! ([`pgherd_types::SyncFlag`]). No standby is proven before that is known, and `flag` prepares it for
//! a promotion. A key that lists standbys of this primary carries the proof across a restart of the agent.
//!
//! **Driver contract.** While this node holds the leader lock and PostgreSQL is out of recovery,
//! the driver repeats these steps:
//!
//! 1. Read the key with its revision. In one poll of PostgreSQL, read `synchronous_standby_names`
//!    and `pg_stat_replication`, and then the flush position. Call [`ReadyMemory::observe`] and
//!    build a [`SyncView`].
//! 2. Call [`next_step`] and execute that one step. A write or deletion of the key compares both
//!    its revision (or its absence) **and** the lease of the leader key.
//!    `synchronous_standby_names` is set through the configuration file and a reload. It is
//!    considered in effect only when PostgreSQL shows it and 100 ms have passed, so that every
//!    walsender has reloaded it.
//! 3. Observe and plan again; a plan is never stored. [`SyncStep::Wait`] needs no timer other than
//!    the one that clears `reconnect_grace`, because every new observation triggers the planner.
//!
//! A step with an unknown outcome must not be treated as failed. For the key, the driver reports it
//! in [`SyncView::in_doubt`]. A change of `synchronous_standby_names` must be awaited or repeated
//! until PostgreSQL shows it, before any other step. When PostgreSQL stops or is no longer a
//! primary, the driver calls [`ReadyMemory::forget`].
//!
//! Before a promotion, [`before_promotion`] is called in the same way. An election uses
//! [`may_race`] and [`votes`]. The planner does not see which names are pending (`admission`).
//!
//! The modules, in reading order:
//!
//! - The quorum arithmetic: `state`. The two modes: `priority` and `quorum`, which are generic so
//!   that `tests/sync_planner.rs` can check every state.
//! - The planner: `view`, `ready`, `eligible`, `sites`, `voters`, `plan`, `promotion`.
//! - Its driver in the kernel: `duty`, `observed`, `memory`, `admission`, `timeline_proof`.
//! - Unresponsive and slow standbys: `progress`, `silence`, `grace`, `waiver`.
//! - The identity of a connection: `identity`, `verification`.
//! - Leader changes: `race`, `fencing_vote`, `flag`.

pub(crate) mod admission;
pub mod duty;
mod eligible;
mod fencing_vote;
pub(crate) mod flag;
mod grace;
pub mod identity;
mod memory;
mod observed;
mod plan;
pub mod priority;
mod progress;
mod promotion;
pub mod quorum;
mod race;
mod ready;
mod silence;
mod sites;
pub mod state;
#[cfg(test)]
mod testing;
mod timeline_proof;
pub(crate) mod verification;
mod view;
pub(crate) mod voters;
pub(crate) mod waiver;

pub use eligible::{Eligible, eligible};
pub use fencing_vote::{FencingVote, Tally, key_of_new_leader, tally};
pub use grace::{DeadlineCause, StandbyDeadline};
pub use memory::{SyncMemory, Waiver};
pub use plan::{KeyWrite, SyncStep, Waiting, next_step};
pub use promotion::before_promotion;
use promotion::before_promotion_without_flag;
pub use race::{Ballot, Bar, Count, Peer, RaceRule, have_all_commits, may_race, remember, votes};
pub use ready::{ReadyMemory, StandbyRow, SyncState};
pub use view::{Presence, SyncMember, SyncView};
pub use voters::may_become_voter;
