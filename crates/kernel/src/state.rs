//! What one node knows. [`view::View`] is the whole; each other module owns one part of it.

pub mod cluster_history;
pub mod cluster_operation;
pub mod commit_safety;
pub mod contacts;
pub mod crash_recovery;
pub mod dcs_rollback;
pub mod disks;
pub mod failsafe;
pub mod leader_change;
pub mod leader_lease;
pub mod leadership;
pub mod lease;
pub mod lineage;
pub mod network;
pub mod operator_requests;
pub mod outages;
pub mod peers;
pub mod promotion;
pub mod replica_address;
pub mod requests;
pub mod server_history;
pub mod standby_lags;
pub mod unreplicated;
pub mod update;
pub mod upstream;
pub mod view;
