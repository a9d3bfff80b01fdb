//! The schemas of types that documents embed from `pgherd-types` and `pgherd-membership`. Those
//! crates hold the decision logic's data and do not depend on utoipa.
//!
//! `serde(remote)` ties each definition to its original: it does not compile if their fields or
//! variants differ.

use pgherd_membership as membership;
use pgherd_types as types;
use pgherd_types::Error;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The progress of a clone or rewind.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "types::CopyProgress")]
pub struct CopyProgress {
    #[schema(value_type = String)]
    pub operation: types::CopyKind,
    pub done_bytes: u64,
    pub total_bytes: Option<u64>,
    pub eta_s: Option<u64>,
}

/// A lasting failure of a member.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "types::Condition")]
pub struct Condition {
    pub id: String,
    /// `advice`, `warning` or `critical`.
    #[schema(value_type = String)]
    pub severity: types::Severity,
    /// In milliseconds since the epoch.
    #[schema(value_type = Option<i64>)]
    pub since: Option<types::WallTime>,
    pub cause: String,
    pub remedy: String,
    #[serde(default)]
    pub impairs_primary: bool,
    #[serde(default)]
    pub cluster_wide: bool,
}

/// A setting of `synchronous_commit` with which commits do not wait for standbys.
#[derive(Serialize, ToSchema)]
#[serde(
    remote = "types::LocalCommits",
    tag = "scope",
    rename_all = "snake_case"
)]
pub enum LocalCommits {
    Server {
        level: String,
    },
    Sessions {
        role: Option<String>,
        database: Option<String>,
        level: String,
    },
    Subscription {
        name: String,
        database: String,
        level: String,
    },
    Unknown,
}

#[derive(Serialize, ToSchema)]
#[serde(remote = "types::UpgradePhase", rename_all = "snake_case")]
pub enum UpgradePhase {
    Checking,
    Stopping,
    Converting,
    Linking,
    Switching,
    Finishing,
    Unconfirmed,
    Confirming,
    Reverting,
    Checked,
    Done,
    Aborted,
    Reverted,
}

#[derive(Serialize, ToSchema)]
#[serde(remote = "types::RestorePhase", rename_all = "snake_case")]
pub enum RestorePhase {
    Checking,
    Stopping,
    Keeping,
    Restoring,
    Unconfirmed,
    Reverting,
    Checked,
    Done,
    Aborted,
    Reverted,
}

#[derive(Serialize, ToSchema)]
#[serde(remote = "types::BackupKind", rename_all = "snake_case")]
pub enum BackupKind {
    Full,
    Differential,
    Incremental,
}

#[derive(Serialize, ToSchema)]
#[serde(remote = "types::RestartPhase", rename_all = "snake_case")]
pub enum RestartPhase {
    Restarting,
    Done,
    Failed,
    Aborted,
}

/// The health of the managed store.
#[derive(Deserialize, ToSchema)]
#[serde(remote = "membership::StoreStatus")]
pub struct StoreStatus {
    /// Null until a store has been created.
    pub id: Option<String>,
    pub generation: u64,
    pub quorum: bool,
    /// The name of etcd's leader.
    pub leader: Option<String>,
    /// How many more voters can fail without the loss of the quorum.
    #[schema(value_type = u64)]
    pub failures_tolerated: usize,
    #[schema(value_type = Vec<StoreMember>)]
    pub members: Vec<membership::MemberStatus>,
    #[schema(value_type = Vec<StoreProblem>)]
    pub problems: Vec<membership::StoreProblem>,
    /// By member, `etcd` and `witness` if their binaries have been replaced since they started.
    #[serde(default)]
    #[schema(value_type = std::collections::BTreeMap<String, Vec<String>>)]
    pub replaced_binaries: std::collections::BTreeMap<String, Vec<pgherd_types::Program>>,
    #[serde(skip)]
    pub older_agents: Vec<String>,
}

#[derive(Deserialize, ToSchema)]
#[serde(remote = "membership::MemberStatus")]
pub struct StoreMember {
    pub name: String,
    pub id: Option<String>,
    #[schema(value_type = StoreMemberState)]
    pub state: membership::MemberState,
    pub healthy: bool,
    pub version: Option<String>,
    /// Null if the member's agent does not respond.
    #[schema(value_type = Option<String>)]
    pub role: Option<membership::Role>,
    /// Absent if the member has no site, or its agent does not respond.
    #[serde(default)]
    #[schema(nullable = false)]
    pub site: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(remote = "membership::MemberState", rename_all = "snake_case")]
pub enum StoreMemberState {
    Voter,
    Learner,
    Absent,
}

#[derive(Deserialize, ToSchema)]
#[serde(remote = "membership::StoreProblem")]
pub struct StoreProblem {
    pub id: String,
    pub critical: bool,
    #[schema(value_type = String)]
    pub text: Error,
    #[serde(skip)]
    pub member: String,
}
