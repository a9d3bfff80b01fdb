//! Pauses PgBouncer before a planned shutdown of PostgreSQL, so that clients wait instead of
//! receiving errors.

use crate::poolers::{self, Progress};
use crate::state::update::ViewUpdate;
use crate::verdict::Verdict;
use crate::{Reason, View};
use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::string::String;
use core::time::Duration;
use pgherd_types::{Error, Instant, OnPauseTimeout, err};

/// How often a decision confirms that it still needs the pause.
const PAUSE_CONFIRMATION_INTERVAL: Duration = Duration::from_millis(500);

/// The state of the pause that precedes a shutdown.
pub(crate) enum Pausing {
    Step(Box<Verdict>),
    /// The poolers are paused as far as possible, or there are none.
    Done,
    /// Transactions exceeded the timeout, and `on_pause_timeout` gives them precedence.
    Cancelled(Error),
}

/// The next step towards pausing the clients of this primary.
pub(crate) fn pause_first(view: &View, now: Instant) -> Pausing {
    let serves = poolers::serving(view, now).is_some_and(|target| target.member == view.me.name);
    let is_primary = view.serving().is_some_and(|server| !server.in_recovery);
    if !serves || !is_primary || !poolers::exist(view) || view.dcs_lost_since.is_some() {
        return Pausing::Done;
    }
    let wait = |awaits: String, until: Instant| {
        let again_at = until.min(now + PAUSE_CONFIRMATION_INTERVAL);
        let step = Verdict::hold_until(Reason::PausingPoolers { awaits }, again_at);
        Pausing::Step(Box::new(step.with_update(ViewUpdate::PausesPoolers)))
    };
    let Some(change) = poolers::current(view, now) else {
        return wait("all members".to_owned(), now + PAUSE_CONFIRMATION_INTERVAL);
    };
    match poolers::progress(view, change, now) {
        Progress::Paused => Pausing::Done,
        Progress::Awaiting(awaited, until) => wait(awaited, until),
        Progress::TimedOut(awaited) => match view.poolers.settings.on_pause_timeout {
            OnPauseTimeout::Continue => Pausing::Done,
            OnPauseTimeout::Cancel => {
                let seconds = view.poolers.settings.pause_timeout.as_secs();
                Pausing::Cancelled(err!("{awaited} did not finish within {seconds} s"))
            }
        },
    }
}

#[cfg(test)]
mod tests;
