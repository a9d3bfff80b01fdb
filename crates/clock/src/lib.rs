//! The clocks on which the kernel's decisions and the fence deadline rely.
//!
//! Deadlines use the boot-time clock, because the monotonic clock stops while the machine is
//! suspended but a lease keeps expiring. The wall clock is used only for display and schedules.

mod alarm;
mod cadence;
mod progress;
mod sleep;
mod timer;

pub use alarm::{Alarm, Waker};
pub use cadence::Cadence;
use pgherd_types::{Instant, Now, WallTime, millis};
pub use progress::timeout_without_progress;
use rustix::time::{ClockId, clock_gettime};
pub use sleep::{sleep_until, timeout};
use std::sync::LazyLock;
use std::time::Duration;

/// Boot-time clock, now.
pub fn boottime() -> Instant {
    Instant::from_millis(millis(since_boot()))
}

/// Wall clock, now.
pub fn wall() -> WallTime {
    let t = clock_gettime(ClockId::Realtime);
    WallTime(t.tv_sec * 1000 + t.tv_nsec / 1_000_000)
}

pub fn now() -> Now {
    Now {
        mono: boottime(),
        wall: wall(),
    }
}

/// How long until `deadline`; zero once it has passed.
pub fn left_until(deadline: Instant) -> Duration {
    boottime().until(deadline)
}

/// Measures durations more precisely than `Instant`. It also continues while the machine is
/// suspended.
#[derive(Copy, Clone, Debug)]
pub struct Stopwatch(Duration);

impl Stopwatch {
    pub fn start() -> Self {
        Self(since_boot())
    }
    pub fn elapsed(&self) -> Duration {
        since_boot().saturating_sub(self.0)
    }
}

fn since_boot() -> Duration {
    let t = clock_gettime(ClockId::Boottime);
    Duration::new(
        u64::try_from(t.tv_sec).unwrap_or(0),
        u32::try_from(t.tv_nsec).unwrap_or(0),
    )
}

/// Identifies the boot of the machine. A recorded time with another boot id has no meaning.
pub fn boot_id() -> &'static str {
    static BOOT_ID: LazyLock<String> = LazyLock::new(|| {
        std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
            .map(|s| s.trim().to_owned())
            .unwrap_or_default()
    });
    &BOOT_ID
}
