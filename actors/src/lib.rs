//! The actors of the agent. Each owns one piece of state, and they communicate only through the
//! messages in `pgherd_messages`. Only `wiring` refers to all of them. `start_up` and `name_check`
//! run before they start.
//!
//! # Decisions and fencing
//!
//! - `coordinator` owns the kernel: it applies observations, publishes the status and dispatches
//!   commands. `metrics` holds its counters.
//! - `fence_keeper` stops PostgreSQL at the fence deadline, and `address_keeper` manages the virtual
//!   IP addresses. Both are threads, so that no actor can delay them, and receive their orders
//!   through `shared`.
//!
//! # The DCS and other members
//!
//! - `dcs_watcher` owns the lease and the connections to the DCS, and reads the cluster.
//! - `store_manager` runs the managed store, if there is one.
//! - `cluster_requests` handles switchovers, the dynamic configuration and the requests that begin
//!   or end a cluster operation.
//! - `rotator` replaces the cluster's secrets.
//! - `peer_prober` queries other members for the kernel, and `member_survey` for `GET /summary`.
//!   Both use `peer_client`.
//! - `peer_access`, `shared_settings` and `host_comparison` detect members whose configurations or
//!   hosts do not fit together.
//!
//! # PostgreSQL and its host
//!
//! - `postgres_monitor` observes PostgreSQL periodically, on request, and when the postmaster or a
//!   walsender (`walsender_watch`) exits. `host_keeper` repeats the check of the host, and
//!   `cache_keeper` keeps the primary's working set in a standby's memory.
//! - `postgres_operator` runs one long operation at a time and writes the configuration files.
//! - `slot_manager` reconciles replication slots, and `sync_manager` applies changes to synchronous
//!   replication.
//! - `backup_keeper` takes backups. Without them, `backlog_keeper` archives a former primary's WAL.
//! - `pooler_keeper` pauses PgBouncers during a leader change and redirects them to the leader.
//! - `disk_keeper` checks the file systems, on threads of its own.
//!
//! # Reporting
//!
//! - `events` is the event log, which a thread derives from the published status.
//! - `callbacks` runs the user's scripts when the published status changes.
//! - `conditions` declares the conditions that the actors raise.
//!
//! # State files for the next agent
//!
//! `failsafe_record` (failsafe acknowledgements), `vote_record` (the fencing vote),
//! `progress_record` (how far the DCS has advanced), `cluster_record` (the DCS in use and the other
//! members), `protected_record` (the confirmed WAL), `request_records` (operators' requests) and
//! `last_lease` (the lease after a graceful shutdown). `background_record` writes those on which no
//! command depends.
//!
//! `mailbox` has the functions with which all actors send messages.

pub mod address_keeper;
mod background_record;
mod backlog_keeper;
mod backup_keeper;
mod cache_keeper;
pub mod callbacks;
pub mod cluster_record;
pub mod cluster_requests;
pub mod conditions;
pub mod coordinator;
pub mod dcs_watcher;
mod disk_keeper;
pub mod events;
pub mod failsafe_record;
pub mod fence_keeper;
mod host_comparison;
mod host_keeper;
pub mod last_lease;
pub mod mailbox;
mod member_survey;
mod metrics;
pub mod name_check;
pub mod peer_access;
pub mod peer_client;
pub mod peer_prober;
pub mod pooler_keeper;
pub mod postgres_monitor;
pub mod postgres_operator;
pub mod progress_record;
pub mod protected_record;
pub mod request_records;
pub mod rotator;
mod shared;
pub mod shared_settings;
pub mod slot_manager;
pub mod start_up;
pub mod store_manager;
pub mod sync_manager;
pub mod vote_record;
mod walsender_watch;
pub mod wiring;
