//! Invalidates the slots that have exceeded the WAL budget. PostgreSQL does that at the end of a
//! checkpoint, so `max_slot_wal_keep_size` is set until one has completed. The parameter does not
//! stay set, because it would then apply to slots that must not be invalidated.

use crate::config_files::reload::{Reload, rewrite_in_background};
use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use crate::server::directives::SlotLimit;
use crate::sql::{queries, slot_queries};
use pgherd_types::{Result, log_warning};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A restartpoint needs a new checkpoint record, for which a standby waits this long. The
/// coordinator then decides again.
const RESTARTPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const RESTARTPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Works in the background, because a checkpoint can take minutes. Does nothing while an earlier
/// invalidation is running.
pub fn begin(server: &Arc<Postgres>, bytes: u64) {
    let on_primary = !has_signal_file(&server.options.data_dir);
    let limit = SlotLimit { bytes, on_primary };
    let mut current = server.directives.slot_limit.lock();
    if current.is_some() {
        return;
    }
    *current = Some(limit);
    drop(current);
    let server = server.clone();
    tokio::spawn(async move {
        let invalidated = invalidate(&server, limit).await;
        *server.directives.slot_limit.lock() = None;
        let restored = rewrite_in_background(&server, Reload::IfChanged).await;
        if let Err(cause) = invalidated.and(restored.map_err(Into::into)) {
            log_warning!(
                "could not enforce the WAL budget of replication slots: {cause}",
                hint = "drop the slots that retain WAL, or enlarge the volume"
            );
        }
    });
}

/// Runs a checkpoint in the background, after the agent has advanced or dropped a slot instead.
pub fn remove_released_wal(server: &Arc<Postgres>) {
    let server = server.clone();
    tokio::spawn(async move {
        if let Err(cause) = checkpoint(&server, |_| ()).await {
            log::warn!("could not remove the WAL that a replication slot has released: {cause}");
        }
    });
}

async fn invalidate(server: &Arc<Postgres>, limit: SlotLimit) -> Result<()> {
    let session = queries::open(server).await?;
    // The decision may be based on an observation from before the last invalidation.
    if !slot_queries::any_retains(&session, limit.bytes).await? {
        return Ok(());
    }
    log::info!(
        "invalidating the replication slots that retain more than {} MB of WAL",
        limit.bytes >> 20
    );
    rewrite_in_background(server, Reload::IfChanged).await?;
    let deadline = Instant::now() + RESTARTPOINT_TIMEOUT;
    loop {
        checkpoint(server, |_| ()).await?;
        if Instant::now() >= deadline
            || !queries::in_recovery(&session).await?
            || !slot_queries::any_retains(&session, limit.bytes).await?
        {
            return Ok(());
        }
        tokio::time::sleep(RESTARTPOINT_INTERVAL).await;
    }
}
