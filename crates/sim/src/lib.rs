//! A deterministic cluster simulator. Each node runs the production kernel, everything around the
//! kernel is a model, and a seed determines the whole run.
//!
//! `docs/inside/simulation.md` describes the scope of the model. The modules, in reading order:
//!
//! - A run: `scenario`, `configuration`, `sync_settings`, `world`, `rng`, `trace`.
//! - The agent: `node`, `agent`, `operator`, `sync_manager`, `early`, `poolers`, `statements`.
//! - The DCS: `dcs`, `etcd`, `store`, `network`.
//! - PostgreSQL: `postgres`, `server`, `storage`, `hot_standby`, `sync_rep`, `walsenders`, `slots`,
//!   `archive`, `base_backup`.
//! - Its users: `client`, `consumers`, `requests`, `remote`, `remote_site`.
//! - Faults: `faults`, `hangs`, `disks`, `disk_restore`, `dcs_rollback`, `dcs_change`,
//!   `foreign_receiver`, `pod_deletion`.
//! - Dedicated runs: `operations`, `disturbances`, `outages`, `slow_primary`, `slow_links`,
//!   `sites`, `challenges`, `checkpointer`, `new_connections`.
//! - Verification: `checkers`, `mutants`, `digest`.
//! - Drivers: `explore`, `scenario_file`.

pub mod agent;
pub mod archive;
pub mod base_backup;
pub mod challenges;
pub mod checkers;
pub mod checkpointer;
pub mod client;
pub mod configuration;
pub mod consumers;
pub mod dcs;
pub mod dcs_change;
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
pub mod remote_site;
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
