//! The checkpoint after a promotion. `pg_control` shows the old timeline until then, which would
//! mislead pg_rewind and a restart.
//!
//! During a fast checkpoint the checkpointer does not reload `synchronous_standby_names`, so commits
//! cannot stop waiting for the last standby. A long one therefore begins only once the first standby
//! has been admitted or dropped. The spread checkpoint that PostgreSQL has begun runs meanwhile.

use crate::config_files::sync_flag;
use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use crate::sql::queries;
use pgherd_postmaster::find_postmaster;
use pgherd_types::{Promotion, Result, log_warning};
use std::sync::Arc;
use std::time::Duration;

/// With less WAL since the last restartpoint, the checkpoint is too short to delay commits, and a
/// standby that needs a rewind returns sooner without the wait.
const LONG_CHECKPOINT_WAL_BYTES: u64 = 16 << 20;
/// Commits wait no longer for a standby that is catching up.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn run_in_background(server: &Arc<Postgres>, promotion: &Promotion) {
    let server = server.clone();
    let wal_bytes = promotion
        .switch_point()
        .ahead_of(promotion.control.redo_lsn);
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let result = runtime.map(|runtime| runtime.block_on(run(&server, wal_bytes)));
        // A shutdown interrupts the statement, and writes a checkpoint itself.
        let postmaster = find_postmaster(&server.options.data_dir);
        if let Ok(Err(e)) = result
            && postmaster.is_some_and(|it| it.accepts_clients())
        {
            log_warning!(
                "could not complete the checkpoint after the promotion: {e}",
                hint = "run CHECKPOINT, because rewinds of other members wait for it"
            );
        }
    };
    let spawned = std::thread::Builder::new()
        .name("checkpoint".to_owned())
        .spawn(work);
    if let Err(e) = spawned {
        log_warning!(
            "could not start the checkpoint after the promotion: {e}",
            hint = "run CHECKPOINT, because rewinds of other members wait for it"
        );
    }
}

async fn run(server: &Postgres, wal_bytes: u64) -> Result<()> {
    // In strict mode the last standby is never dropped.
    if wal_bytes > LONG_CHECKPOINT_WAL_BYTES && !server.config().is_strict {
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
