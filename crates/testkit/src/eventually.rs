//! Waiting for a condition instead of sleeping.

use std::cell::Cell;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

/// The timeout for anything that must happen. It only stops a test that would hang: on a loaded
/// machine an etcd election or a server start can take more than ten seconds. Tests verify order
/// and cause, not duration.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Shortens every wait, so that a failure is reported sooner while debugging.
static PATIENCE_LIMIT: LazyLock<Option<Duration>> = LazyLock::new(|| {
    let seconds = std::env::var("PGHERD_TEST_PATIENCE_S").ok()?;
    let seconds = seconds.parse().expect("PGHERD_TEST_PATIENCE_S is a number");
    Some(Duration::from_secs(seconds))
});

pub(crate) fn limited(patience: Duration) -> Duration {
    PATIENCE_LIMIT.map_or(patience, |limit| limit.min(patience))
}

/// The polling interval is a tenth of the elapsed time, within these bounds, because polling
/// competes for CPU with the awaited process.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The delay before the next poll.
pub(crate) fn pause_after(waited: Duration) -> Duration {
    (waited / 10).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Polls until the closure returns a value. Panics with `what` on timeout.
pub async fn eventually<T>(
    patience: Duration,
    what: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> T {
    let (begun, patience) = (Instant::now(), limited(patience));
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(
            begun.elapsed() < patience,
            "timed out after {patience:?}: {what}"
        );
        tokio::time::sleep(pause_after(begun.elapsed())).await;
    }
}

/// The blocking version of `eventually`.
pub fn eventually_blocking<T>(
    patience: Duration,
    what: &str,
    mut poll: impl FnMut() -> Option<T>,
) -> T {
    let (begun, patience) = (Instant::now(), limited(patience));
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(
            begun.elapsed() < patience,
            "timed out after {patience:?}: {what}"
        );
        std::thread::sleep(pause_after(begun.elapsed()));
    }
}

/// The longest pause before a test's next step, in milliseconds.
const HESITATION_VARIABLE: &str = "PGHERD_TEST_HESITATION";

static HESITATION_MS: LazyLock<Option<u64>> =
    LazyLock::new(|| std::env::var(HESITATION_VARIABLE).ok()?.parse().ok());

thread_local! {
    static STEPS: Cell<u64> = const { Cell::new(0) };
}

/// Exposes timing-dependent tests: with `PGHERD_TEST_HESITATION=1500`, about one step in four is
/// delayed by up to 1,500 ms.
pub fn hesitate() {
    let Some(longest) = *HESITATION_MS else {
        return;
    };
    let step = STEPS.get() + 1;
    STEPS.set(step);
    let drawn = step.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32;
    if drawn.is_multiple_of(4) {
        std::thread::sleep(Duration::from_millis(drawn / 4 % longest.max(1)));
    }
}
