//! Proves that the checkpointer has set the shared flag that makes commits wait for standbys.
//!
//! Sessions and walsenders can show a non-empty `synchronous_standby_names` long before that, because
//! the checkpointer does not reload during a fast checkpoint or a flush. The proof has two steps, and
//! neither rests on elapsed time:
//!
//! 1. A session shows a non-empty value, and the postmaster then responds to new connections. It has
//!    therefore sent SIGHUP to every process.
//! 2. Afterwards the checkpointer sleeps on its latch, in its main loop or in a pause of a spread
//!    checkpoint. The signal sets that latch, and both places reload before they sleep again.
//!
//! The proof holds until the value is empty. It is not recorded: a new agent starts without one, and
//! every observation tries to obtain it. A server that this agent starts with a non-empty value needs
//! none, because its checkpointer inherits the value.
//!
//! Two consecutive checkpoints would prove the same, but are expensive on a large server. A probe
//! transaction is impossible on a standby, which needs the proof for its promotion.

use crate::server::session::Session;
use crate::server::standby_names::Moment;
use crate::server::{Postgres, accept};
use crate::sql::queries;
use pgherd_process::{has_pending_sighup, sleep_number};
use pgherd_types::{Result, ResultExt, SyncFlag, bail};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The wait events of the two sleeps that follow a reload.
pub(crate) const SLEEPS_AFTER_RELOAD: [&str; 2] = ["CheckpointerMain", "CheckpointWriteDelay"];
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(16);
const RELOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a promotion waits for the proof. That suffices for a checkpointer that pauses at all.
pub(crate) const PROMOTION_TIMEOUT: Duration = Duration::from_millis(500);
/// How long an observation may be delayed by a postmaster that does not respond.
const POSTMASTER_TIMEOUT: Duration = Duration::from_millis(250);

/// The state of the flag for an observation that began at `at_start`, and whose session has `shown`
/// this value. A proof that is obtained now applies from the next observation, whose WAL position
/// then follows every commit that did not wait.
pub(crate) async fn observe(
    server: &Postgres,
    session: &Session,
    at_start: Moment,
    shown: &str,
) -> SyncFlag {
    let owner = &server.standby_names;
    if shown.is_empty() {
        owner.shown_empty(at_start);
        return SyncFlag::Proven;
    }
    let flag = owner.flag(at_start);
    if flag == SyncFlag::Unproven
        && at_start.is_settled()
        && has_signaled(server, at_start).await
        && has_reloaded(session).await == Ok(true)
    {
        owner.flag_proven(at_start);
    }
    flag
}

async fn has_signaled(server: &Postgres, at_start: Moment) -> bool {
    let owner = &server.standby_names;
    if !owner.is_signaled() {
        let responded = timeout(POSTMASTER_TIMEOUT, accept::await_postmaster(server)).await;
        if !matches!(responded, Ok(Ok(()))) {
            return false;
        }
        owner.signaled(at_start);
    }
    true
}

/// Waits until the checkpointer has handled every SIGHUP that the postmaster has sent.
pub(crate) async fn await_checkpointer(session: &Session) -> Result<()> {
    let (started_at, mut interval) = (Instant::now(), POLL_INTERVAL_MIN);
    while !has_reloaded(session).await? {
        if started_at.elapsed() >= RELOAD_TIMEOUT {
            bail!(
                "the checkpointer did not reload synchronous_standby_names within {} s, usually \
                 because a checkpoint is in progress",
                RELOAD_TIMEOUT.as_secs()
            );
        }
        sleep(interval).await;
        interval = POLL_INTERVAL_MAX.min(interval * 2);
    }
    Ok(())
}

/// The wait event alone is insufficient, because a process that a signal has woken shows it until
/// the process gets a CPU. Linux does not report such a process as sleeping, unless a cgroup has
/// frozen it, in which case the signal is still pending.
async fn has_reloaded(session: &Session) -> Result<bool> {
    let pid = queries::checkpointer_pid(session).await;
    let Some(pid) = pid.context("could not find the checkpointer")? else {
        return Ok(false);
    };
    let Some(before) = sleep_number(pid).filter(|_| !has_pending_sighup(pid)) else {
        return Ok(false);
    };
    let event = queries::checkpointer_waits_for(session).await;
    let event = event.context("could not read the wait event of the checkpointer")?;
    Ok(
        event.is_some_and(|it| SLEEPS_AFTER_RELOAD.contains(&it.as_str()))
            && sleep_number(pid) == Some(before),
    )
}
