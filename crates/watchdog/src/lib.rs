//! The watchdog device: a kernel or hardware timer that resets the machine unless it is pinged. It
//! provides fencing when the machine hangs and neither the fence thread nor the guard process runs.
//!
//! The device is armed before PostgreSQL can become writable and never fires later than the lease
//! expires. It is pinged only after a verified lease renewal. It is disarmed when PostgreSQL can no
//! longer be writable, and in maintenance mode.
//!
//! A DCS outage alone must not reset the machine. With `ttl: 30`, the fence stops PostgreSQL 27 s
//! after the last renewal, but the device would fire after 25 s. Shortly before that, the timeout
//! is therefore set one last time, to a point between the kill deadline and the lease expiry. A
//! healthy machine disarms the device by then. A hung machine never extends the timeout and is
//! reset at the earlier time.
//!
//! A device that cannot be disarmed (driver option `nowayout`) is pinged for as long as an agent
//! runs, even on a standby, and resets the machine some time after the agent exits for any reason.
//! A device that a previous agent left armed is taken over or disarmed, so a healthy machine is not
//! reset.
//!
//! Reading order: `options` (configuration), `span` (timeout calculation), `device` (the device
//! interface), `running` (an armed device), `held` (a device that cannot be disarmed), `watchdog`
//! (the state machine).

mod device;
mod held;
mod options;
mod running;
mod span;
mod watchdog;

pub use options::{WatchdogDriver, WatchdogMode, WatchdogOptions};
pub use watchdog::{Watchdog, Wish};
