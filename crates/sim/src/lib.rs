//! A deterministic cluster simulator. Each node runs the production kernel, everything around the
//! kernel is a model, and a seed determines the whole run.
//!
//! Suggested reading order: `scenario` (the setup of a run), `world` (time and events), `node`,
//! `agent` (the coordinator's turn), `dcs`, `etcd` and `store`, `operator`, `server` and
//! `postgres`, `slots` and `consumers`, `sync_rep`, `walsenders` and `sync_manager`, `poolers`,
//! `network`, `client`, `faults`, `operations`, and then `checkers`, which are independent of the decision rules.
//! `docs/inside/simulation.md` describes the scope of the model.

pub mod agent;
pub mod archive;
pub mod base_backup;
pub mod challenges;
pub mod checkers;
pub mod client;
pub mod configuration;
pub mod consumers;
pub mod dcs;
pub mod dcs_rollback;
pub mod digest;
pub mod disk_restore;
pub mod disks;
pub mod disturbances;
pub mod early;
pub mod etcd;

pub mod explore;
pub mod faults;
pub mod foreign_receiver;
pub mod hangs;
pub mod hot_standby;
pub mod mutants;
pub mod network;
pub mod new_connections;
pub mod node;
pub mod operations;
pub mod operator;
pub mod outages;
mod pod_deletion;
pub mod poolers;
pub mod postgres;
pub mod remote;
pub mod requests;
pub mod rng;
pub mod scenario;
pub mod scenario_file;
pub mod server;
pub mod sites;
pub mod slots;
pub mod slow_links;
pub mod slow_primary;
pub mod statements;
pub mod storage;
pub mod store;
pub mod sync_manager;
pub mod sync_rep;
pub mod sync_settings;
pub mod trace;
pub mod walsenders;
pub mod world;
