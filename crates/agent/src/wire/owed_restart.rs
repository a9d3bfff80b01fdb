//! The one restart that `pgherd init --adopt` has announced. It applies `listen_addresses` and the
//! parameters for replication, and moves the server out of its former systemd unit.

use actix::Recipient;
use pgherd_messages::coordinator::RequestNodeOperation;
use pgherd_types::{NodeRequest, NodeStatus, RestartFilter, RestartRequest, Server, log_warning};
use pgherd_web::PublishedStatus;
use std::path::PathBuf;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A failed restart is not repeated, because each attempt interrupts the clients.
pub async fn restart_once(
    marker: PathBuf,
    status: PublishedStatus,
    node: Recipient<RequestNodeOperation>,
) {
    let is_adopted = |it: &NodeStatus| {
        it.leader_until.is_some()
            && it.operation.is_none()
            && it
                .postgres
                .as_ref()
                .is_some_and(|it| matches!(it.server, Server::Running(_)))
    };
    while !is_adopted(&status.load()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    log::info!("restarting PostgreSQL to complete its adoption");
    let request = NodeRequest::Restart(RestartRequest {
        filter: RestartFilter::default(),
        timeout: None,
    });
    if node.send(RequestNodeOperation(request)).await.is_ok()
        && let Err(e) = std::fs::remove_file(&marker)
    {
        log_warning!(
            "could not remove {}: {e}",
            marker.display(),
            hint = "remove it, or the next agent restarts PostgreSQL again"
        );
    }
}
