//! May this member be promoted? [`table`] has the answer for the election, early failover,
//! switchovers and `explain`. [`requirements`] applies it to the successors of a leader.
//!
//! A failing leader and `pgherd status` rely on the same table. A condition bars a member, delays
//! it or is a warning. No member waits for one that is barred, whereas members with less WAL wait
//! for one that is delayed. A member with a warning remains a candidate, but its member key reports
//! it as ineligible, so the leader prefers another synchronous standby.
//!
//! A member at a changed address also needs evidence from the others (`election::copies`).

pub mod conditions;
pub mod facts;
pub mod requirements;
pub mod synchronous;
pub mod table;
#[cfg(test)]
mod tests;
