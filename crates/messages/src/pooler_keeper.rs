//! Commands for the pooler keeper.

use actix::Message;
use pgherd_types::PoolerOrder;
use std::time::Duration;

/// Sets the desired state of this node's PgBouncer instances.
#[derive(Message, Clone, PartialEq, Eq, Debug)]
#[rtype(result = "()")]
pub struct TendPoolers(pub PoolerOrder);

/// The agent is exiting: resumes every PgBouncer. The response is sent when all have resumed and
/// point at the last known leader, or after the timeout.
#[derive(Message, Clone, Copy, Debug)]
#[rtype(result = "()")]
pub struct FinishPoolers {
    pub timeout: Duration,
}
