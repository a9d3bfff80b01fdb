//! Records the versions of the dynamic configuration. A failure never fails the change itself.

use super::Access;
use pgherd_dynamic_config::history::History;
use pgherd_types::Cluster;
use std::rc::Rc;
use std::time::Duration;

/// How soon the leader records a change that another tool has written.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Returns false if the write has failed.
pub(super) async fn record(
    access: &Access,
    cluster: &Cluster,
    written: Option<(&str, &str)>,
) -> bool {
    match History::update(cluster, pgherd_clock::wall(), written) {
        Some(write) => access.write(write).await.is_ok(),
        None => true,
    }
}

/// The first attempt can conflict with the leader's.
pub(super) async fn record_own(access: &Access, text: &str, author: &str) {
    for _ in 0..2 {
        let Ok(now) = access.cluster().await else {
            return;
        };
        if record(access, &now.cluster, Some((text, author))).await {
            return;
        }
    }
}

pub(super) async fn watch(access: Rc<Access>) {
    let mut recorded = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = access.status.load_full();
        let Some(cluster) = status.cluster().filter(|_| status.leader_until.is_some()) else {
            continue;
        };
        let revision = cluster.config.as_ref().map(|it| it.mod_revision);
        match revision == recorded || record(&access, cluster, None).await {
            true => recorded = revision,
            false => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}
