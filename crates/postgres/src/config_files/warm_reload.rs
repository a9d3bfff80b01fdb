//! Applies `synchronous_standby_names` on a standby that accepts no sessions.
//!
//! Only the checkpointer must be known to have reloaded, because it decides whether commits wait at
//! all. The walsenders of the new standbys inherit the postmaster's value.

use crate::config_files::config_paths::configured_value;
use crate::config_files::sync_flag::PROMOTION_TIMEOUT;
use crate::config_files::{self, Recovery};
use crate::server::Postgres;
use crate::server::accept::await_postmaster;
use crate::server::standby_names::PARAMETER;
use pgherd_postmaster::{checkpointer, find_postmaster};
use pgherd_process::task::spawn_blocking;
use pgherd_process::{has_pending_sighup, sleep_number, waits_for_process};
use pgherd_types::{Result, bail};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Shorter than the pauses of a spread restartpoint, which last 100 ms.
const PAUSE: Duration = Duration::from_millis(40);
/// The checkpointer reloads before each pause, but the signal may have arrived just after that. A
/// single pause of a restartpoint cannot be observed this often.
const PAUSES_REQUIRED: u32 = 3;

/// Returns once the recorded value applies. A busy checkpointer leaves its flag unproven.
pub(crate) async fn apply_standby_names(server: &Arc<Postgres>) -> Result<()> {
    let owner = server.clone();
    spawn_blocking(move || write_and_check(&owner)).await??;
    server.reload();
    await_postmaster(server).await?;
    let moment = server.standby_names.moment();
    let is_empty = server
        .standby_names
        .set_by_agent()
        .is_none_or(|it| it.is_empty());
    if !is_empty && !moment.is_flag_proven() && has_reloaded(server).await? {
        server.standby_names.flag_proven(moment);
    }
    server.standby_names.settled();
    Ok(())
}

fn write_and_check(server: &Postgres) -> Result<()> {
    config_files::clean_auto_conf(server, &server.options.data_dir)?;
    config_files::write(server, Recovery::Keep)?;
    match server.standby_names.set_by_agent() {
        Some(names) if configured_value(server, PARAMETER).as_ref() != Some(&names) => bail!(
            "could not set {PARAMETER} to '{names}': a configuration file overrides it or has an \
             error",
            hint = "see the server log"
        ),
        _ => Ok(()),
    }
}

async fn has_reloaded(server: &Postgres) -> Result<bool> {
    let checkpointer = find_postmaster(&server.options.data_dir)
        .and_then(|it| checkpointer(&it))
        .ok_or("could not reload the configuration: the checkpointer is not running")?;
    let (started_at, mut pauses) = (Instant::now(), 0);
    while pauses < PAUSES_REQUIRED && started_at.elapsed() < PROMOTION_TIMEOUT {
        let before = sleep_number(checkpointer)
            .filter(|_| !has_pending_sighup(checkpointer) && !waits_for_process(checkpointer));
        tokio::time::sleep(PAUSE).await;
        pauses += u32::from(before.is_some() && before == sleep_number(checkpointer));
    }
    Ok(pauses >= PAUSES_REQUIRED)
}
