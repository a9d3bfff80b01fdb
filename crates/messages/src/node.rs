//! Node-wide requests, handled by the owner of the local configuration.

use actix::Message;

/// Reloads the configuration file (SIGHUP, `POST /reload`).
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "bool")]
pub struct ReloadRequested;

/// The header of every response from the stand-in, which serves the primary's health checks while
/// the agent is down. pgherd's clients treat such a response like a refused connection.
pub const STAND_IN_HEADER: &str = "x-pgherd-stand-in";
