//! Invalidates the slots that have exceeded the WAL budget. PostgreSQL does that at the end of a
//! checkpoint, so `max_slot_wal_keep_size` is set until one has completed. The parameter does not
//! stay set, because it would then apply to slots that must not be invalidated.
//!
//! The limit cannot be withdrawn during a checkpoint, and those slots keep growing. An earlier
//! checkpoint therefore makes that one short, and they are checked in between.

use crate::config_files::reload::{Reload, rewrite_in_background};
use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use crate::server::directives::SlotLimit;
use crate::sql::{queries, slot_queries};
use pgherd_types::{Result, log_warning};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A restartpoint needs a new checkpoint record, for which a standby waits this long. The
/// coordinator then decides again.
const RESTARTPOINT_TIMEOUT: Duration = Duration::from_secs(60);
const RESTARTPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// Works in the background, because a checkpoint can take minutes. Does nothing while an earlier
/// invalidation is running.
pub fn begin(server: &Arc<Postgres>, bytes: u64, spared: BTreeMap<String, u64>) {
    let Ok(only_one) = server.directives.invalidation.clone().try_lock_owned() else {
        return;
    };
    let on_primary = !has_signal_file(&server.options.data_dir);
    let limit = SlotLimit { bytes, on_primary };
    let server = server.clone();
    tokio::spawn(async move {
        let invalidated = invalidate(&server, limit, &spared).await;
        *server.directives.slot_limit.lock() = None;
        let restored = rewrite_in_background(&server, Reload::IfChanged).await;
        drop(only_one);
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

async fn invalidate(
    server: &Arc<Postgres>,
    limit: SlotLimit,
    spared: &BTreeMap<String, u64>,
) -> Result<()> {
    let session = queries::open(server).await?;
    // The decision may be based on an observation from before the last invalidation.
    let is_due = async || {
        let retained = slot_queries::retained_bytes(&session).await?;
        let is_near = |(name, max)| retained.get(name) > Some(max);
        Ok::<_, pgherd_types::Error>(
            retained.values().any(|it| *it > limit.bytes) && !spared.iter().any(is_near),
        )
    };
    if !spared.is_empty() && is_due().await? {
        checkpoint(server, |_| ()).await?;
    }
    if !is_due().await? {
        return Ok(());
    }
    log::info!(
        "invalidating the replication slots that retain more than {} MB of WAL",
        limit.bytes >> 20
    );
    *server.directives.slot_limit.lock() = Some(limit);
    rewrite_in_background(server, Reload::IfChanged).await?;
    let deadline = Instant::now() + RESTARTPOINT_TIMEOUT;
    loop {
        checkpoint(server, |_| ()).await?;
        if Instant::now() >= deadline || !queries::in_recovery(&session).await? || !is_due().await?
        {
            return Ok(());
        }
        tokio::time::sleep(RESTARTPOINT_INTERVAL).await;
    }
}
