//! May this member be promoted? [`table`] has the answer for the election, early failover,
//! switchovers and `explain`. [`requirements`] applies it to the successors of a leader.

pub mod conditions;
pub mod facts;
pub mod requirements;
pub mod synchronous;
pub mod table;
#[cfg(test)]
mod tests;
