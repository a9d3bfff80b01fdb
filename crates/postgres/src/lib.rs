//! Manages one PostgreSQL server: its data directory, processes, configuration files and SQL. This
//! crate is independent of the actors and makes no decisions. Functions that are not `async` may
//! block, so call them on a thread that may block.
//!
//! Each module imports only from those before it (`tests/layers.rs` checks that):
//! 1. `process`: the cancellation, errors and environment of operations
//! 2. `settings`: the configuration that the server must run with
//! 3. `server`: the handle of one server, its binaries and its connections
//! 4. `sql`: every statement
//! 5. `config_files`: writes PostgreSQL's configuration files
//! 6. `data_dir`: creates, swaps and cleans up data directories
//! 7. `observe`: observes the data directory, the processes and the running server
//! 8. `slots`: manages replication slots
//! 9. `prewarm`: keeps the primary's working set in a standby's page cache
//! 10. `repository`: runs pgBackRest, and reads the backups and the archive
//! 11. `operations`: one file for each operation that the kernel can request
//!
//! The modules are public for `pgherd-backup` and `pgherd-upgrade`. Other crates use the re-exports.

pub mod conditions;
pub mod config_files;
pub mod data_dir;
mod observe;
pub mod operations;
mod prewarm;
pub mod process;
pub mod repository;
pub mod server;
pub mod settings;
pub mod slots;
pub mod sql;

pub use config_files::auto_conf_advice::differing_entries;
pub use config_files::cache_file::{cached_config, cached_dynamic};
pub use config_files::debian::{competing_debian_cluster, misregistration};
pub use config_files::overrides::{dynamic_value, overrides};
pub use config_files::parameter_validation::{
    ParameterReport, validate_changed_parameters, validate_local_parameters,
};
pub use config_files::preloaded::libraries as preloaded_libraries;
pub use config_files::reload::{apply_dynamic, reload_config};
pub use config_files::sync_names::apply as apply_sync;
pub use config_files::write_check::unwritable_reason;
pub use data_dir::contents::observe_data_directory;
pub use data_dir::disabled::{Disabled, Subscription as DisabledSubscription};
pub use data_dir::in_place::kept::discard as discard_kept_data;
pub use data_dir::tool::words as command_words;
pub use data_dir::wal::segment_check::run_if_requested as check_restored_segment;
pub use data_dir::wal::wal_end::{WAL_SEARCH_TIMEOUT, wal_end, wal_end_on_disk};
pub use observe::host_check::{Extent, HostCheck, HostResult, check_host, find_unlogged_tables};
pub use observe::hung_restore::end_hung_restores;
pub use observe::inspection::inspect;
pub use observe::remote_site::query_sites;
pub use observe::requirements::{REQUIREMENT_KINDS, missing_requirements};
pub use observe::server_check::{ServerCheck, check_server};
pub use observe::standby_clusters::watch_standby_clusters;
pub use observe::{Observation, Observer, find_wal_end, needs_wal_end};
pub use operations::adopt::announce as announce_adoption;
pub use operations::analyze::{analyze_after_promotion, analyze_changed_tables};
pub use operations::basebackup::refusal as basebackup_refusal;
pub use operations::bootstrap::bootstrap;
pub use operations::clone::{clone_by_basebackup, clone_from, clone_preferring_backup, restore};
pub use operations::compare_wal::compare_wal;
pub use operations::copy_slots::{check_slot_copy, copy as copy_slots};
pub use operations::first_checkpoint::checkpoint_for_rewind;
pub use operations::follow::follow;
pub use operations::full_volume::free_space as free_full_volume;
pub use operations::initdb::INITDB_FORBIDDEN;
pub use operations::invalidate_slots::{begin as invalidate_slots, remove_released_wal};
pub use operations::pg_rewind::REWIND_FORBIDDEN;
pub use operations::promote::{forget_promotion, pre_promote, promote, promotion_is_unfinished};
pub use operations::rewind::rewind;
pub use operations::rewind_check::rewind_obstacles;
pub use operations::roles::{change_passwords, complete as complete_roles};
pub use operations::shutdown_preparation::prepare_shutdown;
pub use operations::start::{start_primary, start_replica};
pub use operations::stop::{stop_fast, stop_immediately};
pub use operations::subscriptions::SubscriptionGuard;
pub use operations::timeline_gaps::GapArchiver;
pub use operations::unblock_replay::prioritize_replay;
pub use prewarm::Prewarmer;
pub use process::control::{OperationControl, WatchdogGate};
pub use process::error::{OperationError, Outcome};
pub use repository::catalog::Backup;
pub use repository::version::require_support as require_backup_support;
pub use repository::{repository_full, require_pgbackrest, time_text};
pub use server::accept::{probe_member, responds as server_responds};
pub use server::archiving::only_archives;
pub use server::closed::{
    close_directory, hold_back_successor, open_directory, open_directory_at_exit,
};
pub use server::programs::parse_major_version;
pub use server::scripts::{ScriptEnd, run_script};
pub use server::session::{identifier as sql_identifier, literal as sql_literal};
pub use server::state_dir::{StateDir, agent_runs, locate as state_dir_for};
pub use server::{BootstrapCheck, Postgres};
pub use settings::backup::{BackupSource, Location, REPLICA_METHOD, RepositoryOptions};
pub use settings::binaries::{BinaryVersion, VERSION_PLACEHOLDER};
pub use settings::bootstrap_method::BootstrapMethod;
pub use settings::lockout::{admits_member, lockouts};
pub use settings::managed_tls::ManagedTls;
pub use settings::methods::ReplicaMethod;
pub use settings::options::{
    DEFAULT_CTL_TIMEOUT, PostgresOptions, known_user_name, os_user, user_name,
};
pub use settings::paths::{staging_dir, state_dir, uncreatable_reason};
pub use settings::server_config::ServerConfig;
pub use slots::align::align as align_slots;
pub use slots::consumer_check::ConsumerCheck;
pub use slots::marks::await_consumers;
pub use sql::replication::wal_of;
pub use sql::server_facts::ARCHIVE_BACKLOG;
