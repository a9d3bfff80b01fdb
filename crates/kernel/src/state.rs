//! What one node knows. [`view::View`] is the whole; each other module owns one part of it.
//!
//! - The whole, and the changes that a rule can request: `view`, `update`, `requests`.
//! - This node's lease and term: `lease`, `leadership`, `promotion`, `failsafe`, `outages`.
//! - The DCS: `cluster_history`, `dcs_rollback`, `network`.
//! - The previous leader: `leader_lease`, `fence_evidence`, `leader_change`, `primary_defects`.
//! - The other members: `peers`, `contacts`, `standby_lags`, `replica_address`.
//! - The local server: `server_history`, `service`, `crash_recovery`, `checkpoints`, `disks`,
//!   `lineage`, `currency`.
//! - Commits: `commit_safety`, `unreplicated`.
//! - Replication sources: `upstream`, `bypassed_sources`, `remote_hosts`, `remote_site`.
//! - Operators' requests: `operator_requests`, `cluster_operation`, `step_progress`.

pub mod bypassed_sources;
pub mod checkpoints;
pub mod cluster_history;
pub mod cluster_operation;
pub mod commit_safety;
pub mod contacts;
pub mod crash_recovery;
pub mod currency;
pub mod dcs_rollback;
pub mod disks;
pub mod failsafe;
pub mod fence_evidence;
pub mod leader_change;
pub mod leader_lease;
pub mod leadership;
pub mod lease;
pub mod lineage;
pub mod network;
pub mod operator_requests;
pub mod outages;
pub mod peers;
pub mod primary_defects;
pub mod promotion;
pub mod remote_hosts;
pub mod remote_site;
pub mod replica_address;
pub mod requests;
pub mod server_history;
pub mod service;
pub mod standby_lags;
pub mod step_progress;
pub mod unreplicated;
pub mod update;
pub mod upstream;
pub mod view;
