//! The names of all entries of the state directory. They are stable across releases.
//!
//! `tests/reference.rs` generates the table in the manual from the doc comments. A constant that
//! ends in `_DIR` is a subdirectory, whose contents are named by the module that owns it.

use std::fmt::Display;

/// A name with one variable part in angle brackets.
pub struct Pattern(&'static str);

impl Pattern {
    pub fn with(&self, value: impl Display) -> String {
        let mut parts = self.0.split(['<', '>']);
        let prefix = parts.next().unwrap_or_default();
        let suffix = parts.next_back().unwrap_or_default();
        format!("{prefix}{value}{suffix}")
    }
}

// Agent and fencing

/// Locked by the running agent; contains its process ID.
pub const LOCK: &str = "lock";
/// The identity of the last agent, to distinguish a restart from a duplicate member name.
pub const AGENT: &str = "agent";
/// The lease grant under which PostgreSQL may accept writes.
pub const LEASE: &str = "lease";
/// After a clean shutdown: the lease to which the leader lock may still be attached.
pub const LAST_LEASE: &str = "last_lease";
/// Exists in maintenance mode.
pub const PAUSED: &str = "paused";
/// Exists while a server runs that no agent has managed yet.
pub const UNMANAGED: &str = "unmanaged";
/// This member's failsafe acknowledgements.
pub const FAILSAFE_ACKNOWLEDGEMENTS: &str = "promises";
/// This member's fencing vote.
pub const FENCING_VOTE: &str = "pledge";
/// Locked by the guard process; contains its process ID.
pub const GUARD_LOCK: Pattern = Pattern("guard.v<version>.lock");
/// The socket of the guard process.
pub const GUARD_SOCKET: Pattern = Pattern("guard.v<version>.sock");
/// The log of the guard process and its stand-in.
pub const GUARD_LOG: &str = "guard.log";
/// Written by the health check of the data volume.
pub const DISK_CHECK: &str = "disk-check";
/// Reserves disk space for a start or a promotion while the volume is low on space.
pub const DISK_RESERVE: &str = "disk-reserve";
/// How far synchronous standbys have confirmed this primary's WAL, to refuse a rewind that loses it.
pub const PROTECTED_WAL: &str = "protected-wal";

// DCS

/// How far the cluster's keys have advanced, to detect a restored DCS.
pub const DCS_PROGRESS: &str = "dcs-progress";
/// The DCS in use, the other members, and a primary that may still be in maintenance mode.
pub const KNOWN_CLUSTER: &str = "known_cluster.json";
/// The passwords with which a restarted agent resumes its ZooKeeper session.
pub const ZOOKEEPER_SESSIONS: &str = "zookeeper_sessions";
/// The managed store: etcd's data, log and certificates.
pub const STORE_DIR: &str = "store";

// Events and client routing

/// The latest events.
pub const EVENTS: &str = "events.jsonl";
/// Earlier events.
pub const OLD_EVENTS: &str = "events.old.jsonl";
/// The last event delivered to a webhook.
pub const WEBHOOK_POSITION: Pattern = Pattern("webhook.<hash>");
/// Exists if callbacks last ran with the role `primary`.
pub const CALLBACK_ROLE: &str = "scripts_know_primary";
/// The virtual IP addresses that fencing must remove.
pub const VIRTUAL_IP: &str = "virtual-ip";
/// Exists while pgherd may have paused PgBouncer.
pub const PAUSED_POOLERS: &str = "paused-poolers";
/// The PgBouncer databases that must be resumed after `KILL`.
pub const KILLED_DATABASES: Pattern = Pattern("killed-databases-<pooler>");

// PostgreSQL and its configuration

/// Standard output and error of PostgreSQL.
pub const POSTGRES_LOG: &str = "postgres.log";
/// The previous part of `postgres.log`.
pub const OLD_POSTGRES_LOG: &str = "postgres.log.1";
/// Created by `pgherd init --adopt`; exists until the agent has restarted the adopted server.
pub const ADOPTION_RESTART: &str = "adoption_restart";
/// A container has stopped in maintenance mode; exists until the next one has started PostgreSQL.
pub const CONTAINER_RESTART: &str = "container_restart";
/// Exists until a promotion has finished.
pub const PROMOTING: &str = "promoting";
/// The value that pgherd has set for this parameter.
pub const STANDBY_NAMES: &str = "synchronous_standby_names";
/// The replication slots that pgherd may drop.
pub const MANAGED_SLOTS: &str = "managed_slots";
/// One file for each slot with the condition `consumer_ahead`; deleting it ends the condition.
pub const CONSUMERS_AHEAD_DIR: &str = "consumers_ahead";
/// The parameters of the last running server, used if a new configuration fails to start.
pub const WORKING_PARAMETERS: &str = "settings.worked";
/// Parameters that are being validated.
pub const PARAMETER_CHECK: &str = "parameters.check";
/// Scratch files for testing a configuration before a restart.
pub const TRIAL_DIR: &str = "trial";
/// The scratch files while they are being removed.
pub const FINISHED_TRIAL_DIR: &str = "trial.done";
/// The last `pg_hba.conf` that PostgreSQL rejected.
pub const REFUSED_HBA: &str = "pg_hba.refused";
/// The last `pg_ident.conf` that PostgreSQL rejected.
pub const REFUSED_IDENT: &str = "pg_ident.refused";
/// The CA certificates for TLS; recreated if missing.
pub const TLS_CA: &str = "postgresql-ca.crt";
/// The server's certificate and key; recreated if missing.
pub const TLS_IDENTITY: &str = "postgresql-server.pem";
/// The parameters for TLS; recreated if missing.
pub const TLS_PARAMETERS: &str = "postgresql-tls.conf";
/// A password file for replication, a tool or a script.
pub const PGPASS: Pattern = Pattern("pgpass.<purpose>");
/// The connection parameters of a running tool.
pub const SERVICE: Pattern = Pattern("service.<purpose>");

// Operators' requests

/// The last requested reinitialization and its result. Deleting it while the agent is stopped
/// withdraws the request.
pub const REINITIALIZATION: &str = "reinitialization.json";
/// Exists while a restart is scheduled.
pub const SCHEDULED_RESTART: &str = "scheduled_restart.json";
/// Exists while `pgherd continue-without-standby` applies to this primary.
pub const WITHOUT_STANDBY: &str = "without_standby";

// Bootstrap and cloning

/// The cluster whose database this member has run. While it exists, the member creates no empty one.
pub const INITIALIZED: &str = "initialized";
/// Marks an unfinished bootstrap, clone or restore, and identifies its process.
pub const OPERATION: &str = "operation";
/// Distinguishes the files of a failed clone or bootstrap from older ones.
pub const ATTEMPT: &str = "attempt";
/// Marks the data directory as incomplete while it is filled in place.
pub const IN_PLACE: &str = "in_place";
/// The steps of an unfinished replacement of the data directory.
pub const SWAP: &str = "exchange";
/// The locations of an external WAL directory and of tablespaces.
pub const EXTERNAL_PARTS: &str = "outside";
/// The list of directories kept from failed bootstraps.
pub const FAILED_COPIES: &str = "failed_copies";
/// The member's own files during a rewind or a clone. Those that differed from the source's remain
/// in `own_files.old.<time>/`, which is safe to delete.
pub const OWN_FILES_DIR: &str = "own_files";
/// The superuser's password while `initdb` runs.
pub const INITDB_PASSWORD: &str = "pwfile";
/// `pg_hba.conf` of the private server of a bootstrap or a restore.
pub const PRIVATE_HBA: &str = "bootstrap_hba.conf";
/// `pg_ident.conf` of the private server.
pub const PRIVATE_IDENT: &str = "bootstrap_ident.conf";
/// Statements for single-user mode.
pub const SINGLE_USER_SQL: &str = "single_user.sql";
/// Output of `initdb`.
pub const INITDB_LOG: &str = "initdb.log";
/// Output of a custom bootstrap method, or of its `restore_command`.
pub const BOOTSTRAP_LOG: Pattern = Pattern("bootstrap.<method>.log");
/// Output of `post_bootstrap`.
pub const POST_BOOTSTRAP_LOG: &str = "post_bootstrap.log";
/// Output of `pg_basebackup`.
pub const BASEBACKUP_LOG: &str = "basebackup.log";
/// Output of a custom replica method.
pub const REPLICA_METHOD_LOG: Pattern = Pattern("replica_method.<name>.log");
/// Output of copying a clone's WAL to the external WAL directory.
pub const WAL_COPY_LOG: &str = "wal-copy.log";

// Rewind

/// Marks an unfinished rewind.
pub const REWIND: &str = "rewind";
/// The WAL needed to repeat an interrupted rewind.
pub const REWIND_WAL_DIR: &str = "rewind_wal";
/// WAL discarded by rewinds; safe to delete.
pub const DIVERGED_WAL_DIR: &str = "diverged_wal";
/// A WAL segment of the leader, during a comparison with the local WAL.
pub const COMPARED_WAL_DIR: &str = "compared_wal";
/// Output of `pg_rewind`.
pub const REWIND_LOG: &str = "rewind.log";
/// Output of queries on another member, such as the source of a rewind.
pub const SOURCE_LOG: Pattern = Pattern("<purpose>-source.log");
/// Output of `archive_command` and `restore_command` during a rewind.
pub const REWIND_COMMAND_LOG: &str = "rewind-command.log";
/// Output of PostgreSQL in single-user mode.
pub const SINGLE_USER_LOG: &str = "single_user.log";

// Backups and the WAL archive

/// The generated `pgbackrest.conf`, which contains the credentials of the repository; pgBackRest's
/// locks and logs; WAL that is not archived yet; the records of the stanza, of the last restore test
/// and of data that a restore keeps.
pub const BACKUP_DIR: &str = "backup";
/// The default scratch directory of `pgherd backup verify`.
pub const VERIFY_DIR: &str = "verify";
/// Exists while a standby may restore WAL from the backup repository.
pub const ARCHIVE_REQUESTED: &str = "archive_requested";
/// Exists while a standby skips `restore_command`.
pub const ARCHIVE_GIVEN_UP: &str = "archive_given_up";
/// A link to pgherd, through which `restore_command` checks each segment.
pub const SEGMENT_CHECK: &str = "check_restored_segment";
/// Output of `restore_command` when the primary archives skipped timeline IDs.
pub const TIMELINE_PROBE_LOG: &str = "timeline-probe.log";

// Major upgrades

/// This member's progress in a major upgrade; removed when the upgrade ends.
pub const UPGRADE: &str = "upgrade.json";
/// The logs, rehearsal and new system catalogs of a major upgrade; removed when the upgrade ends.
pub const UPGRADE_DIR: &str = "upgrade";
/// Exists after a major upgrade or a revert until `after_upgrade` has succeeded.
pub const ARCHIVE_SUSPENDED: &str = "archive_suspended";
/// The upgrade for which `after_upgrade` has succeeded.
pub const ARCHIVE_PREPARED: &str = "archive_prepared";
/// The major version for which `after_upgrade` has succeeded.
pub const ARCHIVE_VERSION: &str = "archive_version";
