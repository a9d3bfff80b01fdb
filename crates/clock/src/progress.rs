//! A timeout for asynchronous work that reports its progress elsewhere.

use pgherd_types::{Instant, ProgressTimer, millis};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The result of `work`, or `None` once `measure` has not changed for `limit`.
pub async fn timeout_without_progress<T, M: PartialEq>(
    limit: Duration,
    work: impl Future<Output = T>,
    mut measure: impl AsyncFnMut() -> M,
) -> Option<T> {
    let stall = async {
        let started_at = tokio::time::Instant::now();
        let now = || Instant::from_millis(millis(started_at.elapsed()));
        let mut timer = ProgressTimer::start(None, now());
        while !timer.is_stalled(limit, now()) {
            let remaining = now().until(timer.advanced_at() + limit);
            tokio::time::sleep(remaining.min(POLL_INTERVAL)).await;
            let current = Some(measure().await);
            // The first value is no change. Most work ends before one is needed.
            match timer.measure() {
                None => timer = ProgressTimer::start(current, timer.advanced_at()),
                Some(_) => timer.observe(current, now()),
            }
        }
    };
    tokio::select! {
        biased;
        result = work => Some(result),
        () = stall => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn the_limit_runs_from_the_last_progress() {
        let limit = Duration::from_secs(20);
        for (advances_s, ends_s, result) in [(0, 20, None), (95, 115, None), (999, 600, Some(()))] {
            let started_at = Instant::now();
            let measure = async || started_at.elapsed().as_secs().min(advances_s);
            let work = sleep(Duration::from_secs(600));
            assert_eq!(timeout_without_progress(limit, work, measure).await, result);
            assert_eq!(started_at.elapsed().as_secs(), ends_s);
        }
    }
}
