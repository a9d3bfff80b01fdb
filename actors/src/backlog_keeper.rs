//! Preserves the WAL that a former primary has not archived, and runs the user's `archive_command`
//! for it. With the section `backup`, the backup keeper does this instead.

use crate::backup_keeper::on_thread;
use crate::conditions::server::WAL_NOT_ARCHIVED;
use arc_swap::ArcSwap;
use pgherd_backup::{archive_backlog_with_command, protect_backlog};
use pgherd_postgres::Postgres;
use pgherd_postgres::operations::unarchived_wal;
use pgherd_process::task;
use pgherd_types::NodeStatus;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Starts two tasks, because the command may hang. Requires a running actix system.
pub fn start(server: &Arc<Postgres>, status: &Arc<ArcSwap<NodeStatus>>) {
    task::spawn(protect(server.clone(), status.clone()));
    task::spawn(archive(server.clone(), status.clone()));
}

async fn protect(server: Arc<Postgres>, status: Arc<ArcSwap<NodeStatus>>) {
    loop {
        let (server, follows_leader) = (server.clone(), follows_leader(&status.load()));
        let work = on_thread(move |control| protect_backlog(&server, follows_leader, control));
        let hint = "repair the archive, and take a new base backup in case it has a gap";
        WAL_NOT_ARCHIVED.set_for("protect", work.await.err().map(|e| e.with_hint(hint)));
        sleep(INTERVAL).await;
    }
}

async fn archive(server: Arc<Postgres>, status: Arc<ArcSwap<NodeStatus>>) {
    let hint = format!(
        "repair archive_command, or copy the files into the archive; once the archive has such a \
         file, rename its .ready file in pg_wal/archive_status to .done, and delete it from {}",
        unarchived_wal::dir(&server).display()
    );
    loop {
        let (server, status) = (server.clone(), status.load_full());
        let result = on_thread(move |_| {
            let rows = status
                .cluster()
                .and_then(|cluster| cluster.history.as_ref());
            let history = Vec::from_iter(rows.into_iter().flatten().map(|row| row.timeline));
            archive_backlog_with_command(&server, follows_leader(&status), &history)
        })
        .await;
        let interval = result.as_ref().map_or(RETRY_INTERVAL, |()| INTERVAL);
        WAL_NOT_ARCHIVED.set_for("archive", result.err().map(|e| e.with_hint(&hint)));
        sleep(interval).await;
    }
}

/// During an operation, `pg_wal` may contain the waiting segments of another member.
fn follows_leader(status: &NodeStatus) -> bool {
    let cluster = status.cluster().filter(|_| status.operation.is_none());
    cluster.is_some_and(|cluster| cluster.other_leader(&status.name).is_some())
}
