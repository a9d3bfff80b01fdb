//! Manages the replication slots of this server, and queries the leader about its slots.

pub(crate) mod align;
pub(crate) mod consumer_check;
mod consumer_gate;
mod consumer_reports;
mod consumer_stop;
pub(crate) mod decoding_start;
pub(crate) mod demand;
pub(crate) mod leader;
mod logical_advance;
pub(crate) mod marks;
mod sessions;
pub(crate) mod slot_files;
pub(crate) mod snapshots;
pub mod state_file;
