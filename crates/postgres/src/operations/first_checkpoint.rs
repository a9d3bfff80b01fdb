//! The first checkpoint after a promotion. `pg_control` shows the old timeline until then, which would
//! mislead pg_rewind. PostgreSQL spreads that checkpoint, and pgherd hurries it only for a rewind.
//!
//! During a fast checkpoint the checkpointer does not reload `synchronous_standby_names`, so commits
//! cannot stop waiting for the last standby. A long one therefore begins only once the first standby
//! has been admitted or dropped.

use crate::config_files::sync_flag;
use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use crate::server::session::STATEMENT_TIMEOUT;
use crate::sql::queries;
use pgherd_postmaster::find_postmaster;
use pgherd_types::{Result, log_warning};
use std::sync::Arc;
use std::time::Duration;

/// With less WAL since the last restartpoint, the checkpoint is too short to delay commits, and a
/// standby that needs a rewind returns sooner without the wait.
const LONG_CHECKPOINT_WAL_BYTES: u64 = 16 << 20;
/// Commits wait no longer for a standby that is catching up.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub async fn checkpoint_for_rewind(server: Arc<Postgres>) {
    log::info!("running a checkpoint, because a member may need it for its rewind");
    // A shutdown interrupts the statement, and writes a checkpoint itself.
    let is_running =
        || find_postmaster(&server.options.data_dir).is_some_and(|it| it.accepts_clients());
    if let Err(e) = run(&server).await
        && is_running()
    {
        log_warning!(
            "could not complete the checkpoint after the promotion: {e}",
            hint = "run CHECKPOINT, because rewinds of other members wait for it"
        );
    }
}

async fn run(server: &Postgres) -> Result<()> {
    let is_long = format!(
        "SELECT FROM pg_control_checkpoint() WHERE pg_current_wal_lsn() - redo_lsn > {LONG_CHECKPOINT_WAL_BYTES}"
    );
    let session = queries::reuse_or_open(server).await?;
    // In strict mode the last standby is never dropped.
    if !server.config().is_strict && !session.rows(&is_long, STATEMENT_TIMEOUT).await?.is_empty() {
        let _ = tokio::time::timeout(ADMISSION_TIMEOUT, await_first_standby(server)).await;
    }
    checkpoint(server, drop).await
}

async fn await_first_standby(server: &Postgres) {
    let names = &server.standby_names;
    if !names.awaits_first_admission() {
        return;
    }
    while names.awaits_first_admission() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    if let Ok(session) = queries::open(server).await
        && let Err(cause) = sync_flag::await_checkpointer(&session).await
    {
        log::debug!("beginning the checkpoint after the promotion, although {cause}");
    }
}
