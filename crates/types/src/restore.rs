//! A point-in-time recovery of the whole cluster: its state in the DCS, and the work on a member.

use crate::{
    Cluster, ClusterOperation, Error, Lsn, MemberName, OperationKind, OperationState, Plan,
    Planned, Revert, ShutdownCheckpoint, Stage, SystemId, Timeline, WallTime,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strum::IntoStaticStr;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum RestorePhase {
    #[default]
    Checking,
    Stopping,
    /// The last WAL is archived, and the kept standby stops at the shutdown checkpoint.
    Keeping,
    /// The primary's data directory is overwritten.
    Restoring,
    /// Written by the commit. The restored cluster serves clients.
    Unconfirmed,
    Reverting,
    /// The end of a check, with or without obstacles.
    Checked,
    Done,
    Aborted,
    Reverted,
}

impl RestorePhase {
    pub const fn has_ended(self) -> bool {
        matches!(
            self,
            Self::Checked | Self::Done | Self::Aborted | Self::Reverted
        )
    }
    /// The restore is in progress, and has not changed any data.
    pub const fn can_abort(self) -> bool {
        matches!(self, Self::Checking | Self::Stopping | Self::Keeping)
    }
    /// The cluster accepts no writes.
    pub const fn pauses_writes(self) -> bool {
        matches!(
            self,
            Self::Stopping | Self::Keeping | Self::Restoring | Self::Reverting
        )
    }
    /// The text on the wire.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// Where a recovery ends, as an operator states it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreTarget {
    pub end: RecoveryEnd,
    /// `None` selects the timeline that was current at that point.
    pub timeline: Option<Timeline>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryEnd {
    /// The end of the WAL.
    #[default]
    Latest,
    /// The last commit up to this time, in microseconds since the Unix epoch.
    Time(i64),
    /// The latest restore point with this name.
    Name(String),
    /// The last record that begins before this position.
    Lsn(Lsn),
}

/// A target that has been found in the repository.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The label of the backup from which the recovery begins.
    pub backup: String,
    pub timeline: Timeline,
    pub lsn: Lsn,
    pub bound: Bound,
    /// After a failover, the last segment of a timeline is archived only as a partial file, or as
    /// the first one of its successor. The name in the archive, and the name that recovery needs.
    pub substitute: Option<(String, String)>,
}

/// How [`RestorePoint::lsn`] limits the recovery.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// The record that begins there is not replayed.
    #[default]
    Before,
    /// The record that begins there is the last one.
    After,
    /// The whole archive is replayed, which must reach the segment of that position.
    ArchiveEnd,
}

/// What a member must look up in the repository.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoreQuery {
    pub target: RestoreTarget,
    /// As in [`Restore`].
    pub without_primary: bool,
    pub keeps_all: bool,
}

/// The result of the check.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreFindings {
    pub point: RestorePoint,
    /// The time of the last commit or restore point that is replayed, if it was found.
    pub last_kept_at: Option<WallTime>,
    pub first_discarded_at: Option<WallTime>,
    /// The commits that were counted. There are more if `is_count_partial` is set.
    pub discarded: u64,
    pub is_count_partial: bool,
    /// The latest backup from which the current data can be recovered, if there is one.
    pub current_backup: Option<String>,
    /// The highest timeline in the archive.
    pub highest_timeline: Timeline,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Error>,
    /// Without a primary: the end of the WAL in the archive and on this member.
    #[serde(skip)]
    pub wal_end: Option<ShutdownCheckpoint>,
    /// Without a primary: why this member cannot reach the target. One with more WAL may.
    #[serde(skip)]
    pub obstacle: Option<Error>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Restore {
    pub phase: RestorePhase,
    pub target: RestoreTarget,
    pub check_only: bool,
    /// The member that does the work and becomes the primary. A revert can change it.
    pub leader: MemberName,
    /// The standby that keeps the current data. Without one, a revert uses the repository.
    pub kept: Option<MemberName>,
    /// Set once the check has passed.
    pub findings: Option<RestoreFindings>,
    /// Set once the primary has stopped. Without a primary, it is the end of the WAL.
    pub shutdown: Option<ShutdownCheckpoint>,
    /// The timeline that the work creates. It is `None` until the lock is acquired.
    pub timeline: Option<Timeline>,
    /// The highest timeline that earlier work of this operation may have created.
    pub abandoned_timeline: Option<Timeline>,
    /// The obstacles, or why the restore was aborted or is reverted automatically.
    pub errors: Vec<Error>,
    /// No primary was running at the request. The member with the most WAL does the work.
    pub without_primary: bool,
    /// Every member keeps its data until the restore is finished, because none is known to work.
    pub keeps_all: bool,
    /// Without a primary: the members whose WAL was compared. Any other may have later commits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub compared: Vec<MemberName>,
    /// The restore that this one corrects. It applies again if this one ends before `restoring`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corrected: Option<Box<Self>>,
    /// A correction that was only checked, or aborted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_correction: Option<Box<Self>>,
}

impl Restore {
    /// False if no working data has preceded the restore.
    pub fn is_revertible(&self) -> bool {
        self.kept.is_some()
            || (self.findings.as_ref()).is_some_and(|it| it.current_backup.is_some())
    }
}

/// The timeline that the last restore or its revert has created. It is higher than every earlier
/// one, so a data directory on a lower timeline must never be promoted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestoredTimeline {
    pub system_id: SystemId,
    pub timeline: Timeline,
    /// [`Restore::compared`], if the restore was to keep every commit.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub compared: Vec<MemberName>,
}

impl RestoredTimeline {
    /// Whether the restore may lack commits that this member has.
    pub fn has_overlooked(&self, member: &MemberName) -> bool {
        !self.compared.is_empty() && !self.compared.contains(member)
    }
}

/// Work that needs PostgreSQL to be stopped, and leaves it stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestoreStep {
    /// Save the WAL that the primary has not archived before its shutdown.
    ArchiveTail,
    /// Overwrite the data directory with a backup, recover it, and create this timeline.
    Recover {
        point: RestorePoint,
        timeline: Timeline,
    },
    /// Like `Recover`, without a primary. The unarchived WAL is saved first, and with `keeps_data`
    /// the data directory is moved aside.
    Replace {
        point: RestorePoint,
        timeline: Timeline,
        keeps_data: bool,
    },
    /// Continue the kept data on this timeline.
    Resume { timeline: Timeline },
}

impl ClusterOperation {
    pub const fn restore(&self) -> Option<&Restore> {
        match &self.plan {
            Plan::Restore(restore) => Some(restore),
            _ => None,
        }
    }
}

impl Planned for Restore {
    fn state(&self) -> OperationState {
        OperationState {
            kind: OperationKind::Restore,
            phase: self.phase as u8,
            step: 0,
            is_active: !self.phase.has_ended(),
        }
    }

    fn describe(&self, cluster: &Cluster) -> Option<String> {
        let detail = match (self.phase, &self.kept) {
            (RestorePhase::Checking, _) => String::new(),
            (RestorePhase::Unconfirmed, Some(kept))
                if cluster
                    .progress_of(kept)
                    .is_none_or(|it| it.stage != Stage::Stopped) =>
            {
                format!(
                    "; {kept} is down or has lost the previous data, so a revert needs --from-repository"
                )
            }
            (RestorePhase::Unconfirmed, Some(kept)) => format!(
                "; {kept} keeps the previous data until pgherd restore --finish or --revert"
            ),
            (RestorePhase::Unconfirmed, None) if !self.is_revertible() => {
                "; run pgherd restore --finish, or restore to another target".to_owned()
            }
            (RestorePhase::Unconfirmed, None) => {
                "; run pgherd restore --finish or --revert".to_owned()
            }
            _ => format!(" on {}; writes are paused", self.leader),
        };
        Some(format!("restore: {}{detail}", self.phase.as_str()))
    }

    fn event(&self, id: u64) -> (&'static str, Value) {
        let data = json!({
            "id": id, "phase": self.phase, "check": self.check_only, "leader": self.leader,
            "kept": self.kept, "errors": self.errors,
        });
        ("restore.phase", data)
    }

    fn is_check(&self) -> bool {
        self.check_only
    }

    fn revert(&self) -> Option<Revert<'_>> {
        (self.phase == RestorePhase::Reverting).then_some(Revert {
            kept: self.kept.as_ref(),
            unreachable_hint: "start it, or add --from-repository",
        })
    }

    /// The members still have their damaged data.
    fn must_be_witnessed(&self) -> bool {
        match self.phase {
            RestorePhase::Restoring => self.without_primary,
            phase => phase == RestorePhase::Unconfirmed && self.keeps_all,
        }
    }

    fn conflict_hint(&self) -> &'static str {
        "run pgherd restore --finish or --revert"
    }

    fn follow_command(&self) -> &'static str {
        "restore"
    }

    fn abort_command(&self, scope: &str) -> Option<String> {
        let can_revert = self.phase == RestorePhase::Restoring && self.is_revertible();
        (self.phase.can_abort() || can_revert).then(|| format!("restore {scope} --revert"))
    }
}
