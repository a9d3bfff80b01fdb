//! The responses of `/backup` and `/restore`. Times are in RFC 3339 format.

use crate::schemas;
use crate::summary::Problem;
use pgherd_types::{BackupKind, Error, MemberName, RestorePhase};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The repository as the responding member sees it. While a primary runs, a standby reports only
/// the backups.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    pub repository: String,
    /// The backups of the current major version, the oldest first.
    pub backups: Vec<BackupEntry>,
    /// More than one if the archived WAL has a gap.
    pub recoverable: Vec<RecoverablePeriod>,
    /// The next scheduled backup; null if there is none.
    #[schema(required)]
    pub next: Option<NextBackup>,
    /// The recent attempts of this agent, the oldest first.
    pub attempts: Vec<BackupAttempt>,
    pub problems: Vec<Problem>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupEntry {
    pub label: String,
    #[schema(value_type = schemas::BackupKind)]
    pub kind: BackupKind,
    pub started_at: String,
    pub finished_at: String,
    pub timeline: u32,
    /// The size of the restored data directory.
    pub bytes: u64,
    /// What the backup has added to the repository.
    pub stored_bytes: u64,
    /// The backup has pages with an invalid checksum.
    #[serde(default)]
    pub damaged: bool,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RecoverablePeriod {
    pub from: String,
    /// When its last WAL segment was archived.
    pub to: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct NextBackup {
    #[schema(value_type = schemas::BackupKind)]
    pub kind: BackupKind,
    pub at: String,
    /// The time zone of the schedule.
    pub time_zone: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct BackupAttempt {
    pub id: u64,
    #[schema(value_type = schemas::BackupKind)]
    pub kind: BackupKind,
    pub state: AttemptState,
    /// How much has been copied; null until that is known.
    #[schema(required)]
    pub percent: Option<u8>,
    #[schema(value_type = Option<String>, required)]
    pub error: Option<Error>,
    /// The warnings of pgBackRest.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub warnings: Vec<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AttemptState {
    Waiting,
    Running,
    Done,
    Failed,
}

/// After a correction that was only checked or aborted, `check`, `findings` and `errors` describe it.
#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct RestoreStatus {
    pub id: u64,
    #[schema(value_type = schemas::RestorePhase)]
    pub phase: RestorePhase,
    /// Only the check is run.
    pub check: bool,
    /// The member that does the work.
    #[schema(value_type = String)]
    pub leader: MemberName,
    /// The standby that keeps the previous data.
    #[schema(value_type = Option<String>, required)]
    pub kept: Option<MemberName>,
    /// Null until the check has passed.
    #[schema(required)]
    pub findings: Option<RestoreFindings>,
    #[schema(value_type = Vec<String>)]
    pub errors: Vec<Error>,
}

#[derive(Clone, PartialEq, Debug, Serialize, ToSchema)]
pub struct RestoreFindings {
    /// The label of the backup from which the recovery begins.
    pub backup: String,
    /// Where the recovery ends.
    pub timeline: u32,
    pub lsn: String,
    #[schema(required)]
    pub last_kept_at: Option<String>,
    #[schema(required)]
    pub first_discarded_at: Option<String>,
    /// The number of discarded commits at the time of the check.
    pub discarded: u64,
    /// Counting was stopped early, so there may be more.
    pub count_is_partial: bool,
}
