//! The responses of the endpoints of cluster operations.

use crate::schemas;
use pgherd_types::{Error, MemberName, RestartPhase, RotationPhase, Stage, UpgradePhase};
use serde::Serialize;
use utoipa::ToSchema;

document! {
    /// The cluster operation or the backup to which a request has been applied.
    pub struct ClusterOperationAccepted {
        #[schema(value_type = u64)]
        id: Option<u64>,
    }
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct UpgradeStatus {
    pub id: u64,
    #[schema(value_type = schemas::UpgradePhase)]
    pub phase: UpgradePhase,
    /// The old major version; null until the leader has checked.
    #[schema(required)]
    pub from: Option<u32>,
    pub to: u32,
    /// Only the checks are run.
    pub check: bool,
    #[schema(value_type = String)]
    pub leader: MemberName,
    /// The standby that stays on the old version.
    #[schema(value_type = Option<String>, required)]
    pub kept: Option<MemberName>,
    /// How long writes will probably wait.
    #[schema(required)]
    pub estimate_ms: Option<u64>,
    /// How long writes have waited.
    #[schema(required)]
    pub paused_ms: Option<u64>,
    #[schema(value_type = Vec<String>)]
    pub errors: Vec<Error>,
    #[schema(value_type = Vec<String>)]
    pub notes: Vec<Error>,
    #[schema(value_type = Vec<String>)]
    pub warnings: Vec<Error>,
    pub members: Vec<UpgradeMember>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct UpgradeMember {
    #[schema(value_type = String)]
    pub name: MemberName,
    /// What the member has completed; null if it reports nothing.
    #[schema(value_type = Option<String>, required)]
    pub stage: Option<Stage>,
    #[schema(value_type = Vec<String>)]
    pub errors: Vec<Error>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct RollingRestartStatus {
    pub id: u64,
    #[schema(value_type = schemas::RestartPhase)]
    pub phase: RestartPhase,
    /// The member of each step, in order.
    #[schema(value_type = Vec<String>)]
    pub members: Vec<MemberName>,
    /// The number of completed steps.
    #[schema(value_type = u64)]
    pub completed: usize,
    #[schema(value_type = Option<String>, required)]
    pub error: Option<Error>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct MemberChangeStatus {
    pub id: u64,
    pub member: String,
    pub action: &'static str,
    /// `running`, `done` or `failed`.
    pub phase: &'static str,
    #[schema(value_type = Option<String>, required)]
    pub error: Option<Error>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct RotationStatus {
    pub id: u64,
    #[schema(value_type = String)]
    pub phase: RotationPhase,
    /// `running`, `done` or `failed`.
    pub result: &'static str,
    /// Why the rotation is waiting or has failed.
    #[schema(value_type = Option<String>, required)]
    pub error: Option<Error>,
    #[schema(value_type = Vec<String>)]
    pub notes: Vec<Error>,
}
