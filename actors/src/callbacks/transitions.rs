//! Maps changes of the published status to callbacks. The mapping is pure, so every case has a unit
//! test.
//!
//! | transition | callback | role argument |
//! | --- | --- | --- |
//! | first server to accept connections, started or found running | `on_start` | its role |
//! | accepts connections again in the same role, after a crash or stop | `on_start` | its role |
//! | the same after a restart | `on_restart` | its role |
//! | accepts connections in a role other than the last reported | `on_role_change` | new role |
//! | role changes while running (promotion: once writable) | `on_role_change` | new role |
//! | clean stop by the agent, or by anyone on a standby; not a restart | `on_stop` | its role |
//! | clean stop by the agent to hand over leadership | `on_stop` | `demoted` |
//! | a reported primary is no longer one, for any other cause | `on_role_change` | `demoted` |
//!
//! The last row includes a crash of the server or the agent. No callback runs while the data
//! directory is being created (initdb, a bootstrap script, a clone).

use pgherd_messages::callbacks::{ServerReport, ServerSeen};
use pgherd_types::{CallbackAction, Role, ServerPhase, Timeline};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub action: CallbackAction,
    pub role: Role,
    /// The role that scripts were called with before.
    pub previous: Option<Role>,
    pub timeline: Option<Timeline>,
}

/// State carried over from earlier statuses.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    /// The role that scripts were last called with.
    known_role: Option<Role>,
    state: ReportedState,
    /// Why PostgreSQL is being stopped, if it is.
    stop_purpose: Option<StopPurpose>,
    timeline: Option<Timeline>,
}

/// The state of PostgreSQL as reported to scripts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum ReportedState {
    /// No script was called yet.
    #[default]
    Never,
    /// Running, or expected to run again. Holds the start time of the last server that accepted
    /// connections.
    Up(String),
    /// Shut down cleanly.
    Stopped,
    /// Not running, and no longer the primary.
    Demoted,
}

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
enum StopPurpose {
    Stop,
    HandOver,
    Restart,
}

impl Seen {
    /// The state if a previous agent last called scripts with the role `primary`.
    pub fn after_primary() -> Self {
        Self {
            known_role: Some(Role::Primary),
            ..Self::default()
        }
    }

    /// The state after one more status.
    pub fn then(&self, report: &ServerReport) -> Self {
        let mut seen = self.clone();
        if creates_data(report.phase) || report.server == ServerSeen::Unknown {
            return seen;
        }
        seen.timeline = report.timeline.or(self.timeline);
        match &report.server {
            ServerSeen::Up { started } => {
                seen.state = match &self.state {
                    ReportedState::Up(_) if started.is_empty() => self.state.clone(),
                    _ => ReportedState::Up(started.clone()),
                };
                seen.known_role = Some(known_role(report.role, self.known_role));
                let is_stopping = matches!(
                    report.phase,
                    ServerPhase::Stopping | ServerPhase::Restarting
                );
                seen.stop_purpose = self.stop_purpose(report).filter(|_| is_stopping);
            }
            ServerSeen::Down => seen.went_down(report),
            ServerSeen::Between
            | ServerSeen::Stopping
            | ServerSeen::Orphaned
            | ServerSeen::Unknown => {
                seen.stop_purpose = self.stop_purpose(report);
            }
        }
        seen
    }

    /// The purpose of a requested stop. If another process stops the primary, pgherd may restart it
    /// as the leader, and no stop callback runs.
    fn stop_purpose(&self, report: &ServerReport) -> Option<StopPurpose> {
        let stops = report.server == ServerSeen::Stopping
            || (report.phase == ServerPhase::Stopping && report.server != ServerSeen::Orphaned);
        let now = match report.phase {
            ServerPhase::Restarting => Some(StopPurpose::Restart),
            _ if report.is_fast_shutdown && report.hands_over => Some(StopPurpose::HandOver),
            _ if report.is_fast_shutdown => Some(StopPurpose::Stop),
            _ if stops && self.known_role != Some(Role::Primary) => Some(StopPurpose::Stop),
            _ => None,
        };
        match (self.stop_purpose, now) {
            (None | Some(StopPurpose::Stop), Some(now)) => Some(now),
            (before, _) => before,
        }
    }

    fn went_down(&mut self, report: &ServerReport) {
        let was_primary = self.known_role == Some(Role::Primary);
        let was_up = matches!(self.state, ReportedState::Up(_));
        let coming_back = matches!(
            report.phase,
            ServerPhase::Restarting | ServerPhase::Starting
        );
        let lost_role = matches!(
            report.role,
            Role::Demoted | Role::Replica | Role::Uninitialized
        );
        match self.stop_purpose {
            Some(StopPurpose::Restart) if coming_back => {}
            None if was_up && report.phase == ServerPhase::Restarting => {
                self.stop_purpose = Some(StopPurpose::Restart)
            }
            Some(StopPurpose::HandOver) if was_up => {
                (self.state, self.stop_purpose, self.known_role) =
                    (ReportedState::Stopped, None, Some(Role::Demoted));
            }
            Some(StopPurpose::Stop) if was_up => {
                (self.state, self.stop_purpose) = (ReportedState::Stopped, None)
            }
            Some(StopPurpose::Restart) if was_up && !was_primary => {
                (self.state, self.stop_purpose) = (ReportedState::Stopped, None);
            }
            _ if was_primary && lost_role && self.state != ReportedState::Stopped => {
                (self.stop_purpose, self.known_role) = (None, Some(Role::Demoted));
                if was_up {
                    self.state = ReportedState::Demoted;
                }
            }
            _ => {}
        }
    }
}

const fn creates_data(phase: ServerPhase) -> bool {
    matches!(
        phase,
        ServerPhase::InitializingNewCluster
            | ServerPhase::InitdbFailed
            | ServerPhase::RunningCustomBootstrap
            | ServerPhase::CustomBootstrapFailed
            | ServerPhase::CreatingReplica
    )
}

/// A promotion is reported when the server accepts writes, not when the promotion begins.
fn known_role(role: Role, before: Option<Role>) -> Role {
    if role == Role::Promoted {
        before.unwrap_or(Role::Replica)
    } else {
        role
    }
}

/// Compares start times. The start time is unknown if the server rejects pgherd's connection.
fn is_same_server(was: &str, is: &str) -> bool {
    was == is || was.is_empty() || is.is_empty()
}

/// The callbacks that are due between two successive states.
pub fn transitions(before: &Seen, after: &Seen) -> Vec<Event> {
    let timeline = after.timeline;
    let stops = matches!(
        (&before.state, &after.state),
        (ReportedState::Up(_), ReportedState::Stopped)
    );
    let stop_reported = stops || before.state == ReportedState::Stopped;
    let lost = before.known_role == Some(Role::Primary)
        && after.known_role != before.known_role
        && !stop_reported;
    let demoted = Event {
        action: CallbackAction::OnRoleChange,
        role: Role::Demoted,
        previous: before.known_role,
        timeline,
    };
    let previous = if lost {
        Some(Role::Demoted)
    } else {
        before.known_role
    };
    let changed = previous != after.known_role;
    let action = match (&before.state, &after.state) {
        (ReportedState::Up(was), ReportedState::Up(is)) if is_same_server(was, is) && !changed => {
            None
        }
        (ReportedState::Never, ReportedState::Up(_)) => Some(CallbackAction::OnStart),
        (_, ReportedState::Up(_)) if changed => Some(CallbackAction::OnRoleChange),
        (ReportedState::Up(_), ReportedState::Up(_))
            if before.stop_purpose == Some(StopPurpose::Restart) =>
        {
            Some(CallbackAction::OnRestart)
        }
        (_, ReportedState::Up(_)) => Some(CallbackAction::OnStart),
        _ if stops => Some(CallbackAction::OnStop),
        _ => None,
    };
    let next = action.zip(after.known_role).map(|(action, role)| Event {
        action,
        role,
        previous,
        timeline,
    });
    lost.then_some(demoted).into_iter().chain(next).collect()
}

#[cfg(test)]
mod tests;
