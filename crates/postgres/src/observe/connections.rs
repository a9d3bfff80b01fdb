//! Reports that applications cannot connect because `max_connections` is reached. The agent still
//! can, as a superuser.

use crate::conditions::CONNECTIONS_EXHAUSTED;
use pgherd_conditions::FindingSet;
use pgherd_types::{Server, err};
use std::sync::atomic::{AtomicBool, Ordering};

/// The count fluctuates while clients compete for connections, so the report ends only below this.
const RELIEF_PERCENT: u64 = 90;

#[derive(Debug, Default)]
pub(crate) struct Exhaustion(AtomicBool);

impl Exhaustion {
    pub fn observed(&self, server: &Server, findings: &FindingSet) {
        let connections = match server {
            Server::Unresponsive(_) | Server::Refusing(_) => return,
            Server::Running(running) => running.connections,
            _ => None,
        };
        let percent = match self.0.load(Ordering::Relaxed) {
            true => RELIEF_PERCENT,
            false => 100,
        };
        let exhausted = connections.filter(|it| it.used * 100 >= it.unreserved() * percent);
        self.0.store(exhausted.is_some(), Ordering::Relaxed);
        let error = exhausted.map(|it| {
            err!(
                "PostgreSQL has run out of connections: max_connections is {}, of which applications can use {}",
                it.max,
                it.unreserved()
            )
        });
        findings.set(&CONNECTIONS_EXHAUSTED, "", error);
    }
}
