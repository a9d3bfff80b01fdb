//! Terminates a `restore_command` that hangs while the standby could stream instead.
//!
//! The upstream may turn out to lack the WAL, and the archive may only be slow. Each further command
//! therefore gets twice as long, until the standby streams.

use crate::config_files::restore_command::{self, RESTORE_COMMAND_TIMEOUT, hung_command};
use crate::observe::without_login;
use crate::process::error::Outcome;
use crate::server::{Postgres, files};
use crate::sql::replication;
use pgherd_process::task::spawn_blocking;
use pgherd_process::{WorkTimer, descendants};
use pgherd_state_file::names;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Covers `wal_retrieve_retry_interval`, and the history files that PostgreSQL requests first.
const STREAM_TIMEOUT: Duration = Duration::from_secs(7);

/// `lacks_stream` tells whether the server may be a standby that is not streaming.
pub async fn end_hung_restores(server: Arc<Postgres>, mut lacks_stream: watch::Receiver<bool>) {
    while lacks_stream.wait_for(|it| *it).await.is_ok() {
        let (mut limit, mut timer) = (RESTORE_COMMAND_TIMEOUT, None);
        while *lacks_stream.borrow() && lacks_stream.has_changed().is_ok() {
            sleep(CHECK_INTERVAL).await;
            let Some(shell) = blocking(&server, hung_command).await.flatten() else {
                timer = None;
                continue;
            };
            let work = timer.get_or_insert_with(WorkTimer::start);
            let is_hung = work.is_stalled(limit, || descendants(shell));
            if !is_hung || server.dynamic().settings.pause || !can_stream(&server).await {
                continue;
            }
            log::warn!(
                "restore_command has made no progress for {} s; terminating it, so that this standby \
                 can stream",
                limit.as_secs()
            );
            if let Some(Err(cause)) = blocking(&server, terminate).await {
                log::warn!("could not terminate restore_command: {cause}");
            }
            sleep(STREAM_TIMEOUT).await;
            if let Some(Err(cause)) = blocking(&server, allow_archive).await {
                log::error!("{cause}; PostgreSQL cannot restore WAL while that file exists");
            }
            (limit, timer) = (limit.saturating_mul(2), None);
        }
    }
}

async fn can_stream(server: &Arc<Postgres>) -> bool {
    match blocking(server, without_login::upstream).await.flatten() {
        Some((host, port)) => replication::reach(server, &host, port).await.is_ok(),
        None => false,
    }
}

fn terminate(server: &Postgres) -> Outcome<()> {
    restore_command::ignore_archive(server)?;
    if let Some(shell) = hung_command(server) {
        restore_command::terminate(shell);
    }
    Ok(())
}

/// A promotion may need the archive to stay ignored, and allows it again itself.
fn allow_archive(server: &Postgres) -> Outcome<()> {
    match files::exists(&server.state.path().join(names::PROMOTING))? {
        true => Ok(()),
        false => restore_command::allow_archive(server),
    }
}

async fn blocking<T: Send + 'static>(
    server: &Arc<Postgres>,
    work: fn(&Postgres) -> T,
) -> Option<T> {
    let server = server.clone();
    spawn_blocking(move || work(&server)).await.ok()
}
