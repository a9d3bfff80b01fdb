//! Messages for the actor that runs callback scripts.

use actix::Message;
use pgherd_types::{NodeStatus, Role, Server, ServerPhase, Timeline};
use std::time::Duration;

/// The published status has changed in a way that is relevant to callbacks.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct StatusPublished(pub ServerReport);

/// The part of the published status that is relevant to callbacks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerReport {
    pub role: Role,
    pub phase: ServerPhase,
    pub server: ServerSeen,
    /// The timeline, if the server responds.
    pub timeline: Option<Timeline>,
    /// The agent is performing a fast shutdown of PostgreSQL.
    pub is_fast_shutdown: bool,
    /// The shutdown is part of a switchover.
    pub hands_over: bool,
}

/// The state of PostgreSQL as far as scripts are concerned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ServerSeen {
    /// Not observed yet.
    Unknown,
    Up {
        /// The postmaster start time, which identifies the running instance.
        started: String,
    },
    /// Starting or unresponsive.
    Between,
    /// Shutting down.
    Stopping,
    /// The postmaster is gone, but backends still run.
    Orphaned,
    /// No server process is running.
    Down,
}

impl From<&NodeStatus> for ServerReport {
    fn from(status: &NodeStatus) -> Self {
        let server = match status.postgres.as_ref().map(|postgres| &postgres.server) {
            None => ServerSeen::Unknown,
            Some(Server::Running(running) | Server::Refusing(running)) => ServerSeen::Up {
                started: running.postmaster_start_time.clone(),
            },
            Some(Server::Starting | Server::WarmStandby(_) | Server::Unresponsive(_)) => {
                ServerSeen::Between
            }
            Some(Server::Stopping | Server::Archiving) => ServerSeen::Stopping,
            Some(Server::Orphaned) => ServerSeen::Orphaned,
            Some(Server::Stopped) => ServerSeen::Down,
        };
        Self {
            role: status.role,
            phase: status.phase,
            server,
            timeline: status.timeline,
            is_fast_shutdown: status.is_fast_shutdown,
            hands_over: status.hands_over,
        }
    }
}

/// PostgreSQL was signaled to reload its configuration files.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct Reloaded;

/// The agent is about to exit. The response is sent when no script is running or queued. Scripts
/// that are still running after the timeout are killed.
#[derive(Message, Clone, Copy, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct FinishCallbacks {
    /// How long scripts may still run.
    pub timeout: Duration,
}
