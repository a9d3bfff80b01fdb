//! The bodies of requests that change state. Those of an early failover are in [`crate::early`].
//!
//! The server does not parse an operator's request into these types. It validates the fields one by
//! one, because an invalid field must be an error, with the message that Patroni's tools expect.

use crate::Field;
use crate::lenient::indivisible;
use pgherd_types::Lsn;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use utoipa::ToSchema;

document! {
    /// A switchover requires `leader`, and a failover `candidate`.
    pub struct LeaderChangeRequest {
        leader?: Option<String>,
        candidate?: Option<String>,
        /// An alternative name of `candidate`.
        member?: Option<String>,
        /// For a switchover without a candidate: the site in which one is chosen.
        site?: Option<String>,
        scheduled_at?: Option<String>,
        /// For a failover: states that the former primary is not running, if that cannot be proved.
        primary_is_down?: Option<bool>,
        /// For a switchover: accepts a candidate whose host lacks what the databases need.
        allow_unfit?: Option<bool>,
    }

    pub struct RestartRequest {
        /// Restart only if PostgreSQL is older than this version.
        postgres_version?: Option<String>,
        schedule?: Option<String>,
        /// Restart only if the member has this role.
        role?: Option<RestartRole>,
        /// Restart only if a changed parameter requires it.
        restart_pending?: bool,
        /// How long PostgreSQL may take to start: seconds, or a number with a unit.
        #[schema(value_type = String)]
        timeout?: Option<Value>,
    }

    pub struct ReinitializeRequest {
        /// Cancel any operation in progress.
        #[schema(required = false)]
        force: bool,
        /// Clone from the leader even if a replica could be the source.
        #[schema(required = false)]
        from_leader: bool,
    }

    pub struct RollingRestartRequest {
        /// Skip the members without a pending restart.
        #[schema(required = false)]
        restart_pending: bool,
    }

    /// Either `to` with its options, or only `action`.
    pub struct UpgradeRequest {
        /// The new major version.
        to?: Option<u64>,
        /// Only run the checks.
        check?: Option<bool>,
        /// Accept the loss of logical slots.
        drop_slots?: Option<bool>,
        /// Accept that indexes need `REINDEX` afterwards.
        reindex_later?: Option<bool>,
        /// The standby that stays on the old version, or `none`.
        keep?: Option<String>,
        action?: Option<UpgradeAction>,
    }

    pub struct MemberChangeRequest {
        member: String,
        /// `add`, `drain`, `undrain` or `remove`.
        action: String,
        /// For `add`: `host:port` of the member's REST API.
        address?: Option<String>,
        /// For `add`: the member votes in the managed store.
        voter?: bool,
        /// Accept the loss of the last standby, or of the store's tolerance for a failure.
        allow_degraded?: bool,
    }

    pub struct RotationRequest {
        /// `begin`, `confirm` or `abort`.
        action: String,
    }

    pub struct RevertConfigRequest {
        /// The version to restore.
        revert: u64,
    }

    pub struct BackupRequest {
        /// The default is `incremental`. `wal` only archives the current WAL, `expire` applies the
        /// retention, `create_repository` replaces a lost repository, and `take_over` claims that of
        /// another cluster.
        kind?: Option<BackupRequestKind>,
    }

    /// Either one target with its options, or only `action`.
    pub struct RestoreRequest {
        /// A timestamp with an offset.
        to_time?: Option<String>,
        /// The name of a restore point.
        to_name?: Option<String>,
        to_lsn?: Option<String>,
        /// Recover all WAL.
        to_latest?: Option<bool>,
        /// The default is the timeline that was current at the target.
        timeline?: Option<u64>,
        /// Only run the check.
        check?: Option<bool>,
        /// The standby that keeps the current data, or `none`.
        keep?: Option<String>,
        action?: Option<RestoreAction>,
    }

    /// The primary that requests a failsafe acknowledgement.
    pub struct FailsafeRequest {
        name: String,
        conn_url: String,
        api_url: String,
        /// The positions of the primary's slots, in bytes.
        #[schema(value_type = Option<BTreeMap<String, u64>>)]
        slots: Field<BTreeMap<String, Lsn>>,
    }

    /// A request or a response that is signed with the secret of the managed store.
    pub struct SignedMessage {
        #[schema(value_type = String)]
        signature: Option<String>,
        #[schema(value_type = String)]
        message: Option<String>,
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestartRole {
    Primary,
    StandbyLeader,
    Replica,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UpgradeAction {
    Abort,
    Confirm,
    Revert,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupRequestKind {
    Full,
    Incremental,
    Wal,
    Expire,
    CreateRepository,
    TakeOver,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreAction {
    Finish,
    Revert,
    RevertFromRepository,
}

indivisible!(RestartRole, UpgradeAction, BackupRequestKind, RestoreAction);
