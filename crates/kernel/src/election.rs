//! Leader election: which of the [eligible](crate::eligibility) members acquires a free leader lock.
//!
//! The source code calls the election the race. Its steps are:
//!
//! 1. Each candidate reads its own position and probes all other members in parallel.
//! 2. The candidate with the most WAL creates the leader key, on the condition that it does not
//!    exist. The DCS lets only one such write succeed.
//! 3. The winner runs `pre_promote` and reserves a timeline ID in the DCS (`lineage::timelines`).
//! 4. Once the guard process has confirmed the fence deadline (`fencing`) and a required watchdog
//!    is armed, PostgreSQL is promoted to that timeline. It is never promoted below the position
//!    that won the election.
//! 5. The other members follow the new leader. A member tagged `replicatefrom` connects to its
//!    source only when the source's member key shows a standby on the new timeline, because the
//!    source could be the deposed primary.
//!
//! A switchover (`leader::handover`) needs no election; see `after_handover`.
//!
//! Reading order: `race` (the rule), `ranking` (who has the most WAL), `preference` (who wins a
//! tie), `backoff` (who waits for whom), `ballot` (synchronous modes), then the special cases.

pub mod after_handover;
pub mod after_rollback;
#[cfg(test)]
mod after_rollback_tests;
pub mod backoff;
pub mod ballot;
mod catch_up;
pub mod copies;
pub mod former_primary;
mod hosts;
pub mod preference;
pub mod race;
pub mod ranking;
#[cfg(test)]
mod skipped_timeline_tests;
mod unfenced_members;
pub mod unreadable;
