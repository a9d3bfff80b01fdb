//! The delay between the attempts of a request.

use super::failure::Failure;
use pgherd_clock::left_until;
use pgherd_types::Instant;
use std::time::Duration;

/// Waits between attempts: 50 ms at first, then twice as long each time, up to 1 s.
#[derive(Default)]
pub(crate) struct Backoff(u32);

impl Backoff {
    /// Returns false without waiting if the deadline is too near.
    pub async fn wait_within(&mut self, deadline: Instant) -> bool {
        let pause = Duration::from_millis((50 << self.0).min(1000));
        self.0 = (self.0 + 1).min(5);
        if left_until(deadline) <= pause {
            return false;
        }
        tokio::time::sleep(pause).await;
        true
    }
}

/// Repeats an idempotent action until a server responds.
pub(crate) async fn with_retries<T, E>(
    deadline: Instant,
    action: impl AsyncFn() -> Result<T, Failure<E>>,
) -> Result<T, Failure<E>> {
    let mut backoff = Backoff::default();
    loop {
        match action().await {
            Err(Failure::NoResponse { .. }) if backoff.wait_within(deadline).await => {}
            result => return result,
        }
    }
}
