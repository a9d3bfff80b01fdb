//! Leader election: which members may acquire a free leader lock, and in which order.
//!
//! Reading order: `race` (the rule), `ineligibility` and `ranking` (who may win), `backoff` (who
//! goes first), `ballot` (synchronous modes), then the special cases. `requirements` applies the
//! same conditions before a leader steps down.

pub mod after_handover;
pub mod after_rollback;
#[cfg(test)]
mod after_rollback_tests;
pub mod backoff;
pub mod ballot;
pub mod copies;
pub mod former_primary;
pub mod ineligibility;
pub mod race;
pub mod ranking;
pub mod requirements;
#[cfg(test)]
mod skipped_timeline_tests;
pub mod unreadable;
