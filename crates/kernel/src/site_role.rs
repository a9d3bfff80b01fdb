//! Keeps two sites from accepting writes at the same time.
//!
//! The sites share no DCS. Each records its role in its `site_role` key, its servers publish that
//! role in a parameter, and the agents query the servers of the other site. Any member may write
//! the key, with a compare-and-swap.
//!
//! - `promotion`: a standby cluster is promoted only with evidence that its source is fenced, or
//!   on an operator's statement. The promotion begins a new term.
//! - `clearance`: a site that finds a later term is superseded. It records that, and stops its
//!   primary. A site that has been down starts no primary before it has reached the other one.
//! - `record`: the resulting writes and queries.
//! - `servers`: what a report shows.
//!
//! Timeline IDs cannot order the sites, because each site assigns them independently in its own
//! failovers. They are compared only with a site that publishes no term, or if the terms do not
//! show which promotion was the later one.

pub mod clearance;
pub mod promotion;
pub mod record;
mod servers;

#[cfg(test)]
mod tests;
