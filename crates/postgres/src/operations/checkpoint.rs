//! Runs a checkpoint for as long as the checkpointer makes progress.

use crate::observe::busy_checkpointer::STALL_TIMEOUT;
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::session::{Session, own_address};
use pgherd_postmaster::{checkpointer, find_postmaster};
use pgherd_process::task::spawn_blocking;
use pgherd_process::{WorkTimer, written_bytes};
use pgherd_types::{Result, ResultExt, bail};
use std::time::Duration;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The largest `statement_timeout` is 24 days.
const STATEMENT_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// Runs `CHECKPOINT`, which is a restartpoint on a standby. `report` receives the number of bytes
/// written so far, once a second.
pub async fn checkpoint(server: &Postgres, report: impl FnMut(u64)) -> Result<()> {
    let statement = async {
        let (options, address) = (server.current(), own_address(server));
        let session = Session::open(&options, &address, STATEMENT_TIMEOUT).await?;
        session.rows(statement_for(server), STATEMENT_TIMEOUT).await
    };
    tokio::select! {
        rows = statement => rows.map(drop).context("the checkpoint failed"),
        stalled = watch_checkpointer(server, report) => stalled,
    }
}

/// Before version 19, only the shutdown checkpoint writes the buffers of unlogged tables.
fn statement_for(server: &Postgres) -> &'static str {
    match major_version(&server.options.data_dir) {
        Some(19..) => "CHECKPOINT (FLUSH_UNLOGGED)",
        _ => "CHECKPOINT",
    }
}

/// Returns only with an error.
async fn watch_checkpointer(server: &Postgres, mut report: impl FnMut(u64)) -> Result<()> {
    let data_dir = server.options.data_dir.clone();
    let pid = spawn_blocking(move || checkpointer(&find_postmaster(&data_dir)?)).await?;
    let written = || pid.map_or(0, written_bytes);
    let (before, mut timer) = (written(), WorkTimer::start());
    while !timer.is_stalled(STALL_TIMEOUT, || Vec::from_iter(pid)) {
        tokio::time::sleep(REPORT_INTERVAL).await;
        report(written().saturating_sub(before));
    }
    bail!(
        "the checkpoint has made no progress for {} s",
        STALL_TIMEOUT.as_secs(),
        hint = "check the storage, including that of tablespaces"
    )
}
