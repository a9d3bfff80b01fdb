//! Operator requests: switchover, failover, restart and reinitialization.

use crate::{Error, MemberName, Revision, Role, WallTime};
use std::time::Duration;

/// The scheduled time of a switchover.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Schedule {
    At {
        at: WallTime,
        /// The original text: ISO 8601 with a time zone.
        text: String,
    },
    /// Not a timestamp, or one without a time zone. The request is invalid.
    Garbage(String),
}

/// The `failover` key. It requests a switchover if it names a leader or a site, and a failover otherwise.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailoverKey {
    /// The revision of the last modification.
    pub mod_revision: Revision,
    /// The member that should step down.
    pub leader: Option<MemberName>,
    /// The member that should take over.
    pub candidate: Option<MemberName>,
    /// Without a candidate: the site in which the leader chooses one.
    pub site: Option<String>,
    /// `None` means immediately.
    pub schedule: Option<Schedule>,
    /// The operator states that the former primary is not running.
    pub primary_is_down: bool,
    /// The operator accepts the defects of the candidate's host.
    pub allow_unfit: bool,
}

impl FailoverKey {
    /// The command that requests a manual failover, for hints.
    pub fn command(candidate: &MemberName, primary_is_down: bool) -> String {
        let statement = match primary_is_down {
            true => " --primary-is-down",
            false => "",
        };
        let candidate = crate::shell_word(candidate);
        format!("pgherd failover --candidate {candidate}{statement}")
    }

    /// Whether the key contains a request. A cleared key is `{}`.
    pub fn asks(&self) -> bool {
        self.leader.is_some() || self.candidate.is_some() || self.site.is_some()
    }
    /// The member or site that should take over, as the REST API and the commands show it.
    pub fn target(&self) -> Option<String> {
        let site = || self.site.as_ref().map(|site| format!("site {site}"));
        self.candidate
            .as_ref()
            .map(ToString::to_string)
            .or_else(site)
    }
    pub fn kind(&self) -> HandoverKind {
        if self.leader.is_some() || self.site.is_some() {
            HandoverKind::Switchover
        } else {
            HandoverKind::ManualFailover
        }
    }
}

/// Why a leader transfers its role after a clean shutdown.
#[derive(Copy, Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub enum HandoverKind {
    #[display("switchover")]
    Switchover,
    /// The operator accepts the loss of commits that the candidate has not received.
    #[display("manual failover")]
    ManualFailover,
    #[display("failover from a failed disk")]
    FailedDisk,
    #[display("failover from an unresponsive primary")]
    Unresponsive,
}

/// Identifies an operator's request to this node. The coordinator assigns increasing numbers.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// The conditions of a restart. All specified conditions must hold.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestartFilter {
    /// The node has this role.
    pub role: Option<Role>,
    /// The server's version is lower than this, as in `server_version_num`.
    pub below_version: Option<u32>,
    /// A parameter change is pending a restart.
    pub pending_only: bool,
}

/// A restart of PostgreSQL.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RestartRequest {
    pub filter: RestartFilter,
    /// Overrides `primary_start_timeout`.
    pub timeout: Option<Duration>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduledRestart {
    pub at: WallTime,
    /// `at` as it was specified: ISO 8601 with a time zone.
    pub text: String,
    pub request: RestartRequest,
    /// The conditions as ordered `(name, JSON text)` pairs, for the member key and the REST API.
    pub shown: Vec<(String, String)>,
    /// Identifies the postmaster to restart. If it has been replaced, no restart is needed.
    pub postmaster_start_time: String,
}

/// An operator's request to one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeRequest {
    /// Restart PostgreSQL now.
    Restart(RestartRequest),
    /// Restart PostgreSQL later.
    ScheduleRestart(ScheduledRestart),
    /// Cancel the scheduled restart.
    CancelRestart,
    /// Replace the data directory with a new clone.
    Reinitialize {
        /// Cancel the running operation.
        force: bool,
        /// Clone from the leader rather than from a replica.
        from_leader: bool,
    },
    /// Withdraw the reinitialization, and stop its clone.
    CancelReinitialization,
    /// In strict mode, let commits continue until a standby is synchronous again.
    ContinueWithoutStandby,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NodeRequestResult {
    /// The request has completed or, for a reinitialization, has started.
    Done,
    Scheduled,
    /// A restart's conditions are not met.
    ConditionsNotMet,
    /// Another operation is in progress. Holds its name as shown in status lines.
    Busy(String),
    AlreadyScheduled,
    /// There is no scheduled restart or reinitialization to cancel.
    NothingScheduled,
    /// The request is not allowed in maintenance mode.
    Paused,
    /// Reinitialization requires a leader.
    NoLeader,
    /// The leader cannot be reinitialized.
    IsLeader,
    /// PostgreSQL was still starting when the timeout expired.
    StillStarting,
    /// PostgreSQL cannot start with its current configuration. Holds the cause and what was done
    /// instead.
    SettingsRefused(Error),
    Failed(Error),
}
