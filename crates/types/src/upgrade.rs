//! A major upgrade: its state in the DCS, the work on each member, and what a member has recorded.

use crate::{
    Cluster, ClusterOperation, ControlData, Error, Lsn, MemberName, OperationKind, OperationState,
    Plan, Planned, Revert, Stage, SystemId, Timeline,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strum::IntoStaticStr;

#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum UpgradePhase {
    #[default]
    Checking,
    Stopping,
    Converting,
    Linking,
    /// Written by the commit.
    Switching,
    Finishing,
    /// A standby is kept on the old version.
    Unconfirmed,
    Confirming,
    Reverting,
    /// The end of `--check`, with or without obstacles.
    Checked,
    Done,
    Aborted,
    Reverted,
}

impl UpgradePhase {
    pub const fn pauses_writes(self) -> bool {
        use UpgradePhase::{Converting, Linking, Reverting, Stopping, Switching};
        matches!(
            self,
            Stopping | Converting | Linking | Switching | Reverting
        )
    }

    pub const fn has_ended(self) -> bool {
        matches!(
            self,
            Self::Checked | Self::Done | Self::Aborted | Self::Reverted
        )
    }
    /// The upgrade is in progress, and can be aborted without any loss.
    pub const fn precedes_commit(self) -> bool {
        matches!(
            self,
            Self::Checking | Self::Stopping | Self::Converting | Self::Linking
        )
    }
    /// The text on the wire.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Upgrade {
    pub phase: UpgradePhase,
    /// The old major version; 0 until the leader has checked.
    pub from: u32,
    pub to: u32,
    /// The primary that runs `pg_upgrade` and serves the bundle.
    pub leader: MemberName,
    /// The standbys that are upgraded with the primary.
    pub standbys: Vec<MemberName>,
    /// The standby that stays on the old version.
    pub kept: Option<MemberName>,
    /// The operator has not selected that standby, so the leader may select another.
    pub keeps_by_default: bool,
    /// Set if the user maintains `synchronous_standby_names`.
    pub waited_for: Option<WaitedFor>,
    pub check_only: bool,
    #[serde(flatten)]
    pub accepted: AcceptedLosses,
    /// Set once all checks have passed. Every standby must replay this far before clients are paused.
    pub position: Option<Lsn>,
    /// Set once the old primary has stopped.
    pub shutdown: Option<ShutdownCheckpoint>,
    /// Set once `pg_upgrade` has succeeded.
    pub converted: Option<Converted>,
    /// The obstacles, or why the upgrade was aborted.
    pub errors: Vec<Error>,
    pub notes: Vec<Error>,
    /// What has gone wrong after the commit without stopping the upgrade.
    pub warnings: Vec<Error>,
    /// How long writes will probably wait, in milliseconds.
    pub estimate_ms: Option<u64>,
    /// How long writes have waited, in milliseconds; `None` if the leader has changed.
    pub paused_ms: Option<u64>,
}

/// What the operator allows an upgrade to lose or invalidate.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AcceptedLosses {
    /// Logical slots may be lost.
    pub drop_slots: bool,
    /// Indexes may need `REINDEX` afterwards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reindex_later: bool,
}

/// A commit waits for `number` of these standbys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WaitedFor {
    pub number: usize,
    pub members: Vec<MemberName>,
}

impl WaitedFor {
    pub fn is_satisfied_by(&self, is_available: impl Fn(&MemberName) -> bool) -> bool {
        self.members.iter().filter(|it| is_available(it)).count() >= self.number
    }
}

/// The last checkpoint of the old primary before `pg_upgrade`.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShutdownCheckpoint {
    pub system_id: SystemId,
    pub timeline: Timeline,
    pub lsn: Lsn,
}

impl ShutdownCheckpoint {
    /// `None` unless the server was shut down cleanly. Only then are all pages up to the checkpoint
    /// on disk; neither the replay position nor the sizes of the files prove that.
    pub fn of(control: &ControlData) -> Option<Self> {
        (control.state.is_shut_down() && !control.rewind_interrupted).then_some(Self {
            system_id: control.system_id,
            timeline: control.checkpoint_timeline,
            lsn: control.checkpoint_lsn,
        })
    }
}

/// The result of `pg_upgrade`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Converted {
    /// The new system identifier.
    pub system_id: SystemId,
    /// The last checkpoint of `pg_upgrade`; `None` from a release that does not record it.
    #[serde(default)]
    pub checkpoint: Option<Lsn>,
    /// The bundle contains the files that a standby cannot link from its old data directory.
    pub bundle_bytes: u64,
    /// In hexadecimal.
    pub bundle_sha256: String,
    pub linked_bytes: u64,
    /// The duration of the conversion, in milliseconds.
    pub took_ms: u64,
}

/// What a member has recorded in its state directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeRecord {
    /// The ID of the operation; 0 if there are no files of an upgrade.
    pub id: u64,
    pub from: u32,
    pub to: u32,
    pub stage: Stage,
    /// The obstacles that the check has found.
    pub errors: Vec<Error>,
    pub notes: Vec<Error>,
    /// The check has found a WAL archive in use.
    pub uses_archive: bool,
    /// What the task `Finish` could not do.
    pub warnings: Vec<Error>,
    /// Leader only.
    pub estimate_ms: Option<u64>,
    /// From the stage `Linked` on.
    pub converted: Option<Converted>,
    /// The WAL archive is suspended until `after_upgrade` has prepared it for this system.
    pub archive_pending: Option<SystemId>,
}

/// Work that needs PostgreSQL to be stopped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeStep {
    /// Run `pg_upgrade` and write the bundle. The old data directory remains usable.
    Convert { id: u64 },
    /// Build the new data directory from the old one and the bundle. The old one remains usable.
    Link {
        id: u64,
        to: u32,
        /// The member that serves the bundle, and the URL of its REST API.
        source: (MemberName, String),
        shutdown: ShutdownCheckpoint,
        converted: Converted,
    },
    /// Stop using the WAL archive on the old version, because it now belongs to the new one.
    SuspendArchive {
        id: u64,
        from: u32,
        to: u32,
        converted: Converted,
    },
    /// Replace the old data directory with the new one.
    Switch,
}

/// Work that runs beside PostgreSQL, one task at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeTask {
    /// Find the obstacles. The leader also rehearses the upgrade and initializes the new cluster.
    Check {
        id: u64,
        to: u32,
        is_leader: bool,
        accepted: AcceptedLosses,
        /// The member from which a standby tests the download, and the URL of its REST API.
        source: Option<(MemberName, String)>,
    },
    /// Run `after_upgrade`, resume the WAL archive, and collect statistics on the primary.
    Finish { is_primary: bool },
    /// Remove the record and every file of the upgrade that is not in use.
    Discard,
}

impl ClusterOperation {
    pub const fn upgrade(&self) -> Option<&Upgrade> {
        match &self.plan {
            Plan::Upgrade(upgrade) => Some(upgrade),
            _ => None,
        }
    }
}

impl Planned for Upgrade {
    fn state(&self) -> OperationState {
        OperationState {
            kind: OperationKind::Upgrade,
            phase: self.phase as u8,
            step: 0,
            is_active: !self.phase.has_ended(),
        }
    }

    fn describe(&self, _: &Cluster) -> Option<String> {
        let detail = match &self.kept {
            _ if self.phase.pauses_writes() => "; writes are paused".to_owned(),
            Some(kept) if self.phase == UpgradePhase::Unconfirmed => format!(
                "; {kept} stays stopped on {} until pgherd upgrade --confirm or --revert",
                self.from
            ),
            _ if self.check_only => " only".to_owned(),
            _ => String::new(),
        };
        let (to, phase) = (self.to, self.phase.as_str());
        Some(format!("major upgrade to PostgreSQL {to}: {phase}{detail}"))
    }

    fn event(&self, id: u64) -> (&'static str, Value) {
        let data = json!({
            "id": id, "phase": self.phase, "from": Some(self.from).filter(|it| *it > 0),
            "to": self.to, "check": self.check_only, "kept": self.kept,
            "estimate_ms": self.estimate_ms, "paused_ms": self.paused_ms, "errors": self.errors,
        });
        ("upgrade.phase", data)
    }

    fn is_check(&self) -> bool {
        self.check_only
    }

    fn revert(&self) -> Option<Revert<'_>> {
        (self.phase == UpgradePhase::Reverting).then_some(Revert {
            kept: self.kept.as_ref(),
            unreachable_hint: "start it",
        })
    }

    fn awaits_replay(&self) -> bool {
        self.position.is_some()
    }

    fn must_be_witnessed(&self) -> bool {
        self.phase == UpgradePhase::Checking
    }

    fn conflict_hint(&self) -> &'static str {
        match self.phase {
            UpgradePhase::Unconfirmed => "confirm or revert it",
            _ => "wait for it, or abort it",
        }
    }

    fn follow_command(&self) -> &'static str {
        "upgrade"
    }

    fn abort_command(&self, scope: &str) -> Option<String> {
        self.phase
            .precedes_commit()
            .then(|| format!("upgrade {scope} --abort"))
    }
}
