//! The status document: the body of `GET /patroni` and of every health check. The keys and their
//! order match Patroni's; pgherd's additions are in `extension`.

mod election;
mod extension;

pub use extension::{
    Cache, Connections, Disk, EarlyFailover, Reason, Refusal, ReinitializationStatus, Slot,
    StandbyClusterStatus, StatusExtension, Timing, Upstream,
};

use crate::Field;
use indexmap::IndexMap;
use pgherd_types::{Lsn, MemberName, Result, Timeline, addressee, err};
use serde::Serialize;
use serde_json::{Map, Value};

/// The parameters that require a restart, by name.
pub type PendingParameters = IndexMap<String, ParameterChange>;

document! {
    /// The status of a member. The fields that describe PostgreSQL are absent unless it responds.
    pub struct Status {
        /// The state of PostgreSQL, such as `running`.
        #[schema(value_type = String)]
        state: Field<String>,
        postmaster_start_time?: Option<String>,
        #[schema(value_type = String)]
        role: Field<String>,
        /// As `server_version_num`.
        server_version?: Option<u64>,
        #[schema(value_type = Xlog)]
        xlog?: Field<Xlog>,
        /// An alternative name of `xlog`, which pgherd never sends.
        #[serde(skip)]
        wal: Field<Xlog>,
        sync_standby?: bool,
        quorum_standby?: bool,
        #[serde(skip_serializing_if = "Field::is_absent")]
        #[schema(value_type = Option<u64>)]
        timeline: Field<Timeline>,
        /// `streaming` or `in archive recovery`.
        #[schema(value_type = String)]
        replication_state?: Field<String>,
        replication?: Vec<ReplicationConnection>,
        /// Maintenance mode is on.
        pause?: bool,
        /// The cluster has no leader, or this member cannot reach the DCS.
        cluster_unlocked?: bool,
        #[schema(value_type = bool)]
        failsafe_mode_is_active?: Field<bool>,
        /// The last successful read from the DCS, in seconds since 1970.
        #[schema(minimum = 0)]
        dcs_last_seen: i64,
        #[schema(value_type = Object)]
        tags?: Map<String, Value>,
        site?: Option<String>,
        database_system_identifier?: Option<String>,
        pending_restart?: bool,
        #[schema(value_type = std::collections::BTreeMap<String, ParameterChange>)]
        pending_restart_reason?: PendingParameters,
        #[schema(value_type = Identity)]
        patroni: Field<Identity>,
        /// `schedule` and the conditions, as requested.
        #[schema(value_type = Object)]
        scheduled_restart?: Option<Map<String, Value>>,
        /// The watchdog is required and cannot be used.
        watchdog_failed?: bool,
        #[schema(value_type = StatusExtension)]
        pgherd?: Field<StatusExtension>,
    }

    /// WAL positions in bytes, or 0 while the end of WAL is unknown. A primary reports `location`,
    /// and a standby the other fields.
    pub struct Xlog {
        #[schema(value_type = u64)]
        location?: Option<Lsn>,
        #[schema(value_type = u64)]
        received_location?: Option<Lsn>,
        #[schema(value_type = u64)]
        replayed_location?: Option<Lsn>,
        #[serde(skip_serializing_if = "Field::is_absent")]
        #[schema(value_type = Option<String>)]
        replayed_timestamp: Field<String>,
        paused?: Option<bool>,
    }

    /// A row of `pg_stat_replication`.
    pub struct ReplicationConnection {
        usename: String,
        #[schema(value_type = String)]
        application_name: Option<String>,
        #[schema(required)]
        client_addr: Option<String>,
        state: String,
        sync_state: String,
        sync_priority: i32,
    }

    pub struct ParameterChange {
        old_value: String,
        new_value: String,
    }

    /// The responding member.
    pub struct Identity {
        /// The version of Patroni that the member runs or is compatible with.
        #[schema(value_type = String)]
        version: Option<String>,
        #[schema(value_type = String)]
        scope: Option<String>,
        // Old versions of Patroni omit the name.
        #[schema(value_type = String)]
        name: Option<String>,
    }
}

impl Status {
    /// Any JSON value can be parsed as a status, so this tells a real one from other documents.
    pub const fn is_recognized(&self) -> bool {
        self.state.is_present()
            || self.role.is_present()
            || self.xlog.is_present()
            || self.wal.is_present()
    }

    pub fn name(&self) -> Option<&str> {
        self.patroni.get()?.name.as_deref()
    }

    pub fn scope(&self) -> Option<&str> {
        self.patroni.get()?.scope.as_deref()
    }

    /// Parses the response of this member. The status code only reflects the member's role, so the
    /// body is checked instead.
    pub fn of_member(scope: &str, name: &MemberName, code: u16, body: &[u8]) -> Result<Self> {
        let document = serde_json::from_slice(body)
            .ok()
            .filter(Self::is_recognized);
        let document = document.ok_or_else(|| err!("status {code} without a status document"))?;
        match document.other_identity(scope, name) {
            Some(other) => Err(err!("a different member responded: {other}")),
            None => Ok(document),
        }
    }

    /// The member that has responded, if it is not the expected one. Old versions omit the name.
    pub fn other_identity(&self, scope: &str, name: &MemberName) -> Option<String> {
        let is_other = |reported: Option<&str>, wanted: &str| {
            reported.is_some_and(|reported| !wanted.is_empty() && reported != wanted)
        };
        let other = is_other(self.name(), name.as_str()) || is_other(self.scope(), scope);
        other.then(|| {
            addressee(
                self.scope().unwrap_or_default(),
                &self.name().unwrap_or(name.as_str()).into(),
            )
        })
    }

    /// Patroni returns this document for every path that it does not know.
    pub const fn is_from_patroni(&self) -> bool {
        self.patroni.is_present() && self.pgherd.is_absent()
    }

    pub fn has_primary_role(&self) -> bool {
        matches!(self.role.as_str(), Some("primary" | "master"))
    }
}

/// The body of a health check that the stand-in serves while the agent is down.
#[derive(Serialize)]
pub struct StandInStatus {
    pub state: &'static str,
    pub role: &'static str,
}

#[cfg(test)]
mod tests;
