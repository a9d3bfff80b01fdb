//! The two ways in which the view changes: an observation arrives, or a decision is dispatched.

mod cluster;
mod cluster_operation;
mod currency;
mod dispatched;
mod leader_change;
mod lock;
mod observed;
mod remote_site;
mod server;
