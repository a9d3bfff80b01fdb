//! The signals that stop and reload an agent.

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
    pub fn install() -> Result<Self, String> {
        let handle =
            |kind| signal(kind).map_err(|e| format!("could not install signal handlers: {e}"));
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
