//! An armed device that cannot be stopped. The agent keeps pinging it, so that it does not reset a
//! healthy machine.

use crate::device::Device;
use pgherd_types::{Instant, Result};
use std::time::Duration;

/// Assumed for a device that does not report its timeout. Short enough for every device.
const UNKNOWN_S: u64 = 1;

#[derive(Debug)]
pub(crate) struct Held {
    device: Device,
    timeout_s: u64,
    ping_at: Instant,
}

impl Held {
    pub fn new(device: Device, wanted_s: u64, now: Instant) -> Result<Self> {
        let timeout_s = device.set_timeout(wanted_s.max(1)).unwrap_or(UNKNOWN_S);
        let mut held = Self {
            device,
            timeout_s,
            ping_at: now,
        };
        held.tend(now).map(|_| held)
    }

    /// Pings the device if a ping is due. Returns the time of the next call.
    pub fn tend(&mut self, now: Instant) -> Result<Instant> {
        if now >= self.ping_at {
            self.device.ping()?;
            self.ping_at = now + Duration::from_secs(self.timeout_s) / 3;
        }
        Ok(self.ping_at)
    }

    /// Closes the device after a last ping. Returns after how many seconds it resets the machine.
    pub fn release(self) -> u64 {
        // If the ping fails, the device resets the machine earlier. The reset has already been
        // logged.
        let _ = self.device.ping();
        self.timeout_s
    }

    pub fn into_device(self) -> Device {
        self.device
    }
}
