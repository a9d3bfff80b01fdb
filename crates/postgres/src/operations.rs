//! The operations that the kernel can request, one per file, and helpers that only they use.
//!
//! - Bootstrap: `bootstrap`, `initdb`, `custom_bootstrap`, `private_server`, `roles`.
//! - Clone and restore: `clone`, `basebackup`, `from_repository`, `replica_plan`, `resume_restore`,
//!   `source_configuration`, `restored`.
//! - Start: `start`, `spawn`, `start_failure`, `origins`, `full_volume`. `adopt` and `by_hand`
//!   handle a server that pgherd has not started.
//! - Standby: `follow`, `stop_receiving`, `unblock_replay`.
//! - Promotion: `promote`, `first_checkpoint`, `analyze`.
//! - Stop: `shutdown_preparation`, `checkpoint`, `stop`, `shutdown_timer`, `crash_restart`, and
//!   what delays it: `wal_receivers`, `waiting_workers`, `pending_clients`.
//! - Rewind: `rewind`, `pg_rewind`, `single_user`, `source_files`, `rewind_check`, `compare_wal`.
//! - WAL archive: `unarchived_wal`, `ready_wal`, `timeline_gaps`, `upgrade_marker`, `shell`.
//! - Replication slots and logical replication: `copy_slots`, `invalidate_slots`, `subscriptions`.

pub(crate) mod adopt;
pub(crate) mod analyze;
pub(crate) mod basebackup;
pub mod bootstrap;
pub(crate) mod by_hand;
pub(crate) mod checkpoint;
pub(crate) mod clone;
pub(crate) mod compare_wal;
pub(crate) mod copy_slots;
mod crash_restart;
pub(crate) mod custom_bootstrap;
pub(crate) mod first_checkpoint;
pub(crate) mod follow;
pub mod from_repository;
pub(crate) mod full_volume;
pub(crate) mod initdb;
pub(crate) mod invalidate_slots;
pub(crate) mod origins;
mod pending_clients;
pub(crate) mod pg_rewind;
pub(crate) mod private_server;
pub(crate) mod promote;
pub mod ready_wal;
mod replica_plan;
pub mod restored;
mod resume_restore;
pub mod rewind;
pub(crate) mod rewind_check;
pub mod roles;
pub mod shell;
pub(crate) mod shutdown_preparation;
mod shutdown_timer;
pub(crate) mod single_user;
mod source_configuration;
pub(crate) mod source_files;
pub mod spawn;
pub mod start;
mod start_failure;
pub(crate) mod stop;
pub(crate) mod stop_receiving;
pub(crate) mod subscriptions;
pub(crate) mod timeline_gaps;
pub mod unarchived_wal;
pub(crate) mod unblock_replay;
pub mod upgrade_marker;
mod waiting_workers;
pub(crate) mod wal_receivers;
