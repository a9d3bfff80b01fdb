//! Makes a running server reject new sessions. PostgreSQL has no parameter for that, and
//! `pg_hba.conf` may belong to the user. A session fails, however, if a library in
//! `session_preload_libraries` cannot be loaded, and the error shows the library's name.
//!
//! A superuser can override the parameter when connecting, as pgherd's own sessions do. From
//! PostgreSQL 15 on, physical replication ignores it.

pub(crate) const PARAMETER: &str = "session_preload_libraries";
pub(crate) const VALUE: &str = "\"pgherd: this primary is isolated and rejects connections\"";
