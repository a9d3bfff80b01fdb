//! Advances a logical slot by any amount of WAL.
//!
//! PostgreSQL saves the new position only at the end, so a slot whose advance is always canceled
//! never catches up. A long advance therefore continues in the background, where it does not delay
//! the other slots. Later changes skip the slot meanwhile, because it is active.

use crate::server::Postgres;
use crate::server::control_data::has_signal_file;
use crate::server::session::Session;
use crate::sql::slot_queries;
use pgherd_process::task::spawn_blocking;
use pgherd_sql_client::error::SqlError;
use pgherd_types::Lsn;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Shorter than the time after which the kernel repeats its command, and longer than the limit
/// without progress, so that an advance that never begins is reported as a fault of the slot.
const FOREGROUND_TIME: Duration =
    slot_queries::ADVANCE_TIMEOUT.saturating_add(Duration::from_secs(2));
const PROMOTION_CHECK_INTERVAL: Duration = Duration::from_millis(250);

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Advance {
    Done,
    /// The session is still in use.
    Continues,
}

pub(super) async fn advance_logical(
    server: &Arc<Postgres>,
    session: Session,
    name: &str,
    to: Lsn,
) -> Result<Advance, SqlError> {
    let (server, name, slot) = (server.clone(), name.to_owned(), name.to_owned());
    let mut advance =
        Box::pin(async move { slot_queries::advance_logical(&session, &slot, to).await });
    if let Ok(result) = timeout(FOREGROUND_TIME, &mut advance).await {
        return result.map(|()| Advance::Done);
    }
    log::info!("advancing replication slot {name} to {to} continues in the background");
    tokio::spawn(async move {
        tokio::select! {
            result = advance => if let Err(cause) = result {
                log::warn!("could not advance replication slot {name}: {cause}");
            },
            // The consumer cannot connect to an active slot.
            () = promotion(&server) => {}
        }
    });
    Ok(Advance::Continues)
}

/// Returns once the server is not a standby.
async fn promotion(server: &Postgres) {
    loop {
        let data_dir = server.options.data_dir.clone();
        if !spawn_blocking(move || has_signal_file(&data_dir))
            .await
            .unwrap_or(false)
        {
            return;
        }
        sleep(PROMOTION_CHECK_INTERVAL).await;
    }
}
