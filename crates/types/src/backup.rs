//! What a member with a `backup` section publishes about the repository.

use crate::{Error, WallTime};
use serde::{Deserialize, Serialize};

#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Differential => "differential",
            Self::Incremental => "incremental",
        }
    }
}

/// `pgherd_backup` in the member key. A standby reports only its problems.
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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<BackupProblem>,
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

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupProblem {
    /// One of [`Self::IDS`], unless a later release has published it.
    pub id: String,
    /// Includes a hint.
    pub text: Error,
}

impl BackupProblem {
    pub const REPOSITORY_FAILING: &str = "repository_failing";
    pub const REPOSITORY_DIFFERS: &str = "repository_differs";
    pub const ARCHIVE_FAILING: &str = "archive_failing";
    pub const ARCHIVE_GAP: &str = "archive_gap";
    pub const BACKUP_FAILED: &str = "backup_failed";
    pub const BACKUP_OVERDUE: &str = "backup_overdue";
    pub const RETENTION_UNSET: &str = "retention_unset";
    pub const BACKUP_WARNING: &str = "backup_warning";
    pub const BACKUP_DAMAGED: &str = "backup_damaged";
    pub const REPOSITORY_FULL: &str = "repository_full";
    pub const IDS: [&str; 10] = [
        Self::REPOSITORY_FAILING,
        Self::REPOSITORY_DIFFERS,
        Self::ARCHIVE_FAILING,
        Self::ARCHIVE_GAP,
        Self::BACKUP_FAILED,
        Self::BACKUP_OVERDUE,
        Self::RETENTION_UNSET,
        Self::BACKUP_WARNING,
        Self::BACKUP_DAMAGED,
        Self::REPOSITORY_FULL,
    ];

    /// The member key has a limited size, so a long text is cut.
    pub fn new(id: &str, text: &Error) -> Self {
        const CHARACTERS_MAX: usize = 700;
        Self {
            id: id.to_owned(),
            text: text.truncated(CHARACTERS_MAX),
        }
    }
}
