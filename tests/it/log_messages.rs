//! Fragments of the log messages that tests wait for because the effect has no reason id, event or
//! other visible state. When one of these messages is reworded, only this file changes.

/// The REST API has started to accept connections.
pub const REST_API_LISTENING: &str = "REST API listens";
/// A new agent stops a primary whose recorded lease has expired.
pub const FENCED_AT_STARTUP: &str = "without a valid lease: stopping it before anything else";
/// A reload found a changed key that applies only after a restart of the agent.
pub const AGENT_RESTART_REQUIRED: &str = "restart pgherd to apply it";
/// A reload has replaced the endpoints, credentials or certificates for etcd.
pub const ETCD_SETTINGS_APPLIED: &str = "now using etcd at";
pub const DCS_CREDENTIALS_RENEWED: &str = "now using the renewed credentials";
/// The agent has written PostgreSQL's configuration files and reloaded them.
pub const CONFIG_FILES_WRITTEN: &str = "configuration files were written";
/// The guard process has acknowledged its first order.
pub const GUARD_READY: &str = "the guard process is ready";
/// The configuration file was applied after SIGHUP.
pub const CONFIG_RELOADED: &str = "configuration reloaded";
/// The REST API has switched to a new server certificate.
pub const CERTIFICATES_RENEWED: &str = "new connections use the renewed certificates";
/// Strict synchronous mode has no standby left.
pub const COMMITS_DELAYED: &str = "Commits will be delayed";
/// Precedes each new value of `synchronous_standby_names`.
pub const SYNC_NAMES_ASSIGNED: &str = "Assigning synchronous_standby_names to ";
/// Precedes the list of standbys that the leader writes to the `sync` key.
pub const SYNC_KEY_WRITTEN: &str = "Synchronous standby status assigned to ";
/// The primary writes WAL so that a new synchronous standby releases waiting commits.
pub const WAL_WRITTEN_FOR_WAITERS: &str = "writing a WAL record to trigger a reply";
/// The last message of a graceful shutdown.
pub const SHUTDOWN_COMPLETE: &str = "shutdown complete";
/// The agent has found its lease expired and requests a new one.
pub const LEASE_EXPIRED: &str = "has expired in etcd";
/// A clone is refused because WAL or tablespaces remain of an emptied data directory.
pub const UNLINKED_PARTS_REMAIN: &str = "run pgherd reinit to discard";
