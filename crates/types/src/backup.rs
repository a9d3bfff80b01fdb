//! What a member with a `backup` section publishes about the repository.

use crate::WallTime;
use serde::{Deserialize, Serialize};

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum BackupKind {
    Full,
    /// pgherd takes none of these, but lists and restores them.
    #[serde(alias = "diff")]
    Differential,
    #[serde(alias = "incr")]
    Incremental,
}

impl BackupKind {
    /// The text on the wire.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// `pgherd_backup` in the member key. The codec adds the problems, from the conditions.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupReport {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest: Option<LatestBackup>,
    /// The earliest time from which the WAL has no gap up to the end of the archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recoverable_from: Option<WallTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running: Option<BackupKind>,
    /// The primary has read the repository in this term, so a missing `latest` means none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_surveyed: bool,
    /// `None` from a release without scheduled verifications.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,

    /// The agent knows restores without a primary, to the end of the WAL, and corrections.
    pub knows_all_restores: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LatestBackup {
    /// pgBackRest's name of the backup.
    pub label: String,
    pub kind: BackupKind,
    pub finished_at: WallTime,
}

/// Whether this member is testing a restore, and what it knows of the tests on all members.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verification {
    pub is_running: bool,
    /// When the last scheduled run ended, with any result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<WallTime>,
    /// The last run that passed, whether scheduled or manual.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passed: Option<PassedVerification>,
}

/// Ordered by time.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PassedVerification {
    pub finished_at: WallTime,
    /// The duration of the restore and the recovery, without the check of the data.
    pub recovery_ms: u64,
}

impl PassedVerification {
    /// Rounded up.
    pub const fn recovery_s(&self) -> u64 {
        self.recovery_ms / 1000 + 1
    }
}
