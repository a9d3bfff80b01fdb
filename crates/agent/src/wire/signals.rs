//! The signals that stop and reload an agent.

use pgherd_types::{Result, ResultExt};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub struct Signals {
    pub stop: Stop,
    pub hangup: Signal,
}

pub struct Stop {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Needs a running runtime.
    pub fn install() -> Result<Self> {
        let handle = |kind| signal(kind).context("could not install signal handlers");
        Ok(Self {
            stop: Stop {
                terminate: handle(SignalKind::terminate())?,
                interrupt: handle(SignalKind::interrupt())?,
            },
            hangup: handle(SignalKind::hangup())?,
        })
    }
}

impl Stop {
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
