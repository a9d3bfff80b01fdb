//! The relation of a data directory to the cluster's history.

pub mod divergence;
pub mod lost_wal;
#[cfg(test)]
mod tests;
pub mod timelines;
