//! The checkpoint after a promotion. `pg_control` shows the old timeline until then, which would
//! mislead pg_rewind and a restart.

use crate::operations::checkpoint::checkpoint;
use crate::server::Postgres;
use pgherd_postmaster::find_postmaster;
use pgherd_types::log_warning;
use std::sync::Arc;

pub(super) fn run_in_background(server: &Arc<Postgres>) {
    let server = server.clone();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let result = runtime.map(|r| r.block_on(checkpoint(&server, drop)));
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
