//! Keeps the cluster's ID in the DCS and in the data directory. The DCS takes precedence, because a
//! restore or a major upgrade replaces the data directory.
//!
//! Only a cluster with backups needs an ID, and a standby cluster must replace that of its source.
//! Every member records that the cluster exists.

use super::Access;
use pgherd_postgres::data_dir::cluster_id;
use pgherd_postgres::{Outcome, Postgres};
use pgherd_process::task::spawn_blocking;
use pgherd_types::{ClusterId, DcsError, DcsWrite, Error, Initialize, Result, err};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

pub(super) async fn watch(access: Rc<Access>, server: Arc<Postgres>) {
    // What the data directory is known to have. Only that of a stopped server is replaced.
    let mut stored = None;
    let mut is_recorded = false;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = access.status.load_full();
        let Some(cluster) = status.cluster().filter(|_| status.running().is_some()) else {
            stored = None;
            continue;
        };
        if cluster.initialize.is_none()
            || cluster.initialize != status.system_id.map(Initialize::Done)
        {
            continue;
        }
        if !is_recorded {
            let server = server.clone();
            // A full or failed disk is reported elsewhere, and the next round tries again.
            is_recorded = (on_disk(move || cluster_id::record_initialized(&server)).await).is_ok();
        }
        let is_standby_cluster = status.settings.standby_cluster.is_some();
        let needs_id = server.options().backup.is_some() || is_standby_cluster;
        let result = match cluster.id.clone() {
            Some(id) if stored.as_ref() == Some(&id) => continue,
            Some(id) => {
                let result = store(&server, move |_| Ok(id)).await;
                result.map(|id| stored = Some(id))
            }
            None if needs_id && status.leader_until.is_some() => {
                publish(&access, &server, is_standby_cluster).await
            }
            None => continue,
        };
        if let Err(cause) = result {
            log::warn!("could not record the ID of the cluster: {cause}; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

async fn publish(access: &Access, server: &Arc<Postgres>, is_standby_cluster: bool) -> Result<()> {
    let known_stanza = server.options().known_stanza_file();
    let id = store(server, move |found| match found {
        Some(id) if !is_standby_cluster => Ok(id),
        // A demoted cluster may have backups from before it had an ID.
        _ => cluster_id::draw(is_standby_cluster && !known_stanza.exists()),
    });
    match access.write(DcsWrite::ClusterId(id.await?)).await {
        Ok(()) | Err(DcsError::Conflict) => Ok(()),
        Err(cause) => Err(err!("{cause}")),
    }
}

/// `select` gets the ID in the data directory, and returns the one to store there.
async fn store(
    server: &Arc<Postgres>,
    select: impl FnOnce(Option<ClusterId>) -> Outcome<ClusterId> + Send + 'static,
) -> Result<ClusterId> {
    let server = server.clone();
    on_disk(move || {
        let dir = &server.options().data_dir;
        let id = select(cluster_id::read(dir)?)?;
        cluster_id::store(&server, dir, &id).map(|()| id)
    })
    .await
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Outcome<T> + Send + 'static,
) -> Result<T> {
    let result = spawn_blocking(work).await;
    result
        .map_err(|cause| err!("{cause}"))?
        .map_err(Error::from)
}
