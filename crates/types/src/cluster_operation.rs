//! An operation with several steps on the whole cluster: the `operation` key, and what each member
//! reports about it (`crates/kernel/src/cluster_operation.rs`).

use crate::restore::{Restore, RestoreTarget, RestoredTimeline};
use crate::upgrade::Upgrade;
use crate::{
    CheckpointProgress, Cluster, Error, Lsn, MemberAction, MemberChange, MemberName, PhaseResult,
    RestoreFindings, RestoreQuery, Result, Revision, RollingRestart, Rotation, RotationAttempt,
    SystemId, UpgradeTask,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The `operation` key. It remains after the operation has ended, until the next one begins.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClusterOperation {
    /// Differs from that of every earlier operation.
    pub id: u64,
    #[serde(flatten)]
    pub plan: Plan,
    /// The result of earlier major upgrades. Each operation inherits it from its predecessor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// The result of the last restore. Each operation inherits it from its predecessor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredTimeline>,
    /// The revision of the key; `None` for the first operation of a cluster, before it is written.
    #[serde(skip)]
    pub revision: Option<Revision>,
}

/// Distinguishes a member that has missed an upgrade from one that belongs to another cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lineage {
    pub system_id: SystemId,
    /// The systems that upgrades and reverts have replaced with this one, oldest first.
    pub replaced: Vec<SystemId>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Plan {
    Restart(RollingRestart),
    Upgrade(Upgrade),
    Restore(Restore),
    Member(MemberChange),
    Rotation(Rotation),
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum OperationKind {
    Restart,
    Upgrade,
    Restore,
    Member,
    Rotation,
}

impl OperationKind {
    pub const ALL: [Self; 5] = [
        Self::Restart,
        Self::Upgrade,
        Self::Restore,
        Self::Member,
        Self::Rotation,
    ];

    /// The path of the REST endpoint, without its slash.
    pub const fn path(self) -> &'static str {
        match self {
            Self::Restart => "rolling-restart",
            Self::Upgrade => "upgrade",
            Self::Restore => "restore",
            Self::Member => "member-change",
            Self::Rotation => "rotation",
        }
    }

    /// A noun phrase for messages.
    pub const fn description(self) -> &'static str {
        match self {
            Self::Restart => "rolling restart",
            Self::Upgrade => "major upgrade",
            Self::Restore => "restore",
            Self::Member => "member change",
            Self::Rotation => "rotation",
        }
    }
}

/// How far an operation has come. Each change restarts the timeouts, and is an event.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct OperationState {
    pub kind: OperationKind,
    /// The discriminant of the operation's own phase.
    pub phase: u8,
    pub step: usize,
    pub is_active: bool,
}

/// What the code that all operations share must know about one.
pub trait Planned {
    fn state(&self) -> OperationState;

    /// One line about the operation while it is active, without a capital or a full stop.
    fn describe(&self, cluster: &Cluster) -> Option<String>;

    /// The type and the data of the event for the current state.
    fn event(&self, id: u64) -> (&'static str, Value);

    /// The operation only runs its checks, and changes nothing.
    fn is_check(&self) -> bool {
        false
    }

    /// `None` unless the operation is being reverted.
    fn revert(&self) -> Option<Revert<'_>> {
        None
    }

    /// The standbys must replay a position. This restarts the timeouts, but is not an event.
    fn awaits_replay(&self) -> bool {
        false
    }

    /// Later rules depend on whether an agent was running in the current phase.
    fn must_be_witnessed(&self) -> bool {
        false
    }

    /// The hint for a request that is refused because this operation is active.
    fn conflict_hint(&self) -> &'static str {
        "wait for it, or abort it"
    }

    /// The subcommand that shows the progress.
    fn follow_command(&self) -> &'static str {
        "status"
    }

    /// The subcommand and arguments that abort the operation, if its phase allows that.
    fn abort_command(&self, scope: &str) -> Option<String>;
}

/// The return to the data from before an operation.
pub struct Revert<'a> {
    /// The standby that has kept the data.
    pub kept: Option<&'a MemberName>,
    /// The hint if its agent does not respond.
    pub unreachable_hint: &'static str,
}

impl ClusterOperation {
    pub fn planned(&self) -> &dyn Planned {
        match &self.plan {
            Plan::Restart(restart) => restart,
            Plan::Upgrade(upgrade) => upgrade,
            Plan::Restore(restore) => restore,
            Plan::Member(change) => change,
            Plan::Rotation(rotation) => rotation,
        }
    }

    pub fn kind(&self) -> OperationKind {
        self.planned().state().kind
    }

    pub fn is_active(&self) -> bool {
        self.planned().state().is_active
    }

    /// The next value of the key. It can be written only while the key is still at this revision.
    #[must_use]
    pub fn continued(&self, plan: Plan) -> Self {
        Self {
            id: self.id,
            plan,
            lineage: self.lineage.clone(),
            restored: self.restored.clone(),
            revision: self.revision,
        }
    }
}

/// A member's acknowledgement, in its member key.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberProgress {
    /// The ID of the operation.
    pub id: u64,
    /// Rolling restart: the index of the step.
    pub step: usize,
    pub stage: Stage,
    /// Why the member cannot continue. For the check of an upgrade, the obstacles.
    pub errors: Vec<Error>,
    /// What an operator should know, although the operation can continue.
    pub notes: Vec<Error>,
    /// Check of an upgrade: this standby is streaming and has replayed [`Upgrade::position`]. `None`
    /// in other phases, and from a release that does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_ready: Option<bool>,
    /// Restore without a primary: how far this member can recover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_end: Option<(crate::Timeline, Lsn)>,
    /// How many seconds after the beginning of the step this member's work last advanced. Other
    /// members only check whether the value changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advanced_s: Option<u64>,
}

/// What a member has completed, in order.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    #[default]
    Waiting,
    /// Rolling restart: PostgreSQL was restarted, or needed no restart, and has caught up.
    Restarted,
    Checked,
    /// A standby has stopped at the primary's shutdown checkpoint.
    Stopped,
    /// The new data directory is complete and durable, but not in place yet.
    Linked,
    /// The new data directory has replaced the old one.
    Switched,
    Finished,
}

/// What an operator can request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperationRequest {
    RollingRestart {
        pending_only: bool,
    },

    Upgrade {
        to: u32,
        keep: Keep,
        check_only: bool,
        accepted: crate::AcceptedLosses,
    },

    Restore {
        target: RestoreTarget,
        keep: Keep,
        check_only: bool,
    },
    Member {
        member: MemberName,
        action: MemberAction,
        /// Accept that the cluster cannot fail over afterwards.
        allow_degraded: bool,
        machines: Machines,
    },
    Rotate {
        confirm: bool,
        machines: Machines,
    },
    End(OperationKind, Ending),
}

impl OperationRequest {
    /// `None` if the request does not depend on the state of the machines.
    pub const fn machines_mut(&mut self) -> Option<&mut Machines> {
        match self {
            Self::Member { machines, .. } | Self::Rotate { machines, .. } => Some(machines),
            _ => None,
        }
    }
}

/// What the DCS does not show about the machines. The agent that receives a request adds it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Machines {
    /// The voters of the managed store, each with whether it is healthy.
    pub voters: BTreeMap<MemberName, bool>,
    /// The running machines that are to become voters.
    pub joining: Vec<MemberName>,
    /// The machines that are to become voters, but are unknown to etcd and do not respond.
    pub absent: Vec<MemberName>,
    /// The members whose keys have expired recently.
    pub departed: Vec<MemberName>,
    /// The agents of the managed store that do not support member records.
    pub older_agents: Vec<MemberName>,
    /// The members that have a key, but do not respond.
    pub unreachable: Vec<MemberName>,
    /// The subset whose agent, and not only PostgreSQL, does not respond.
    pub unreachable_agents: Vec<MemberName>,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    Abort,
    Confirm,
    /// Aborts a restore if it has not changed any data yet.
    Revert,
    /// A revert without the kept standby.
    RevertFromRepository,
}

/// The standby that keeps the previous data until an upgrade or a restore is confirmed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Keep {
    /// One standby, if the others suffice.
    Default,
    None,
    Member(MemberName),
}

/// Work for an operation that runs beside PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OperationTask {
    /// No other task or step of the upgrade is running.
    Upgrade(UpgradeTask),
    /// Look up the target of the restore with this ID.
    CheckRestore(u64, RestoreQuery),
    /// No other attempt is running.
    Rotation(Box<RotationAttempt>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TaskEnd {
    /// Follows the record of the upgrade.
    Upgrade(Result<()>),
    CheckRestore(u64, Result<Box<RestoreFindings>>),
    /// With the revision of the `operation` key from which the attempt started.
    Rotation(Option<Revision>, PhaseResult),
}

impl OperationTask {
    pub fn failed(&self, cause: Error) -> TaskEnd {
        match self {
            Self::Upgrade(_) => TaskEnd::Upgrade(Err(cause)),
            Self::CheckRestore(id, _) => TaskEnd::CheckRestore(*id, Err(cause)),
            Self::Rotation(attempt) => {
                TaskEnd::Rotation(attempt.revision, PhaseResult::Waiting(cause))
            }
        }
    }
}

/// A measure of the progress of all members in a planned shutdown, or in the current step of an
/// operation.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MembersWork {
    advanced_s: Vec<u64>,
    /// A member abandons a checkpoint or a shutdown that stalls, so any change is progress.
    checkpoints: Vec<CheckpointProgress>,
}

impl Cluster {
    pub fn members_work(&self) -> MembersWork {
        let reports = self
            .members
            .keys()
            .filter_map(|name| self.progress_of(name));
        MembersWork {
            advanced_s: reports.filter_map(|report| report.advanced_s).collect(),
            checkpoints: self
                .members
                .values()
                .filter_map(|member| member.doc.checkpoint)
                .collect(),
        }
    }

    pub fn active_operation(&self) -> Option<&ClusterOperation> {
        self.operation.as_ref().filter(|it| it.is_active())
    }

    /// A member's acknowledgement for the current operation.
    pub fn progress_of(&self, member: &MemberName) -> Option<&MemberProgress> {
        let id = self.operation.as_ref()?.id;
        let progress = self.members.get(member)?.doc.operation.as_ref();
        progress.filter(|it| it.id == id)
    }
}
