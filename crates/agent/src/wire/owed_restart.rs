//! Restarts of PostgreSQL that a marker in the state directory requests from the next agent.

use actix::Recipient;
use pgherd_messages::coordinator::RequestNodeOperation;
use pgherd_process::task;
use pgherd_state_file::{StateFile, names};
use pgherd_types::{
    NodeRequest, NodeStatus, RestartFilter, RestartRequest, Server, ServerPhase, log_warning,
};
use pgherd_web::PublishedStatus;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Performs the restarts that are owed.
pub fn spawn(state_dir: &Path, status: &PublishedStatus, node: &Recipient<RequestNodeOperation>) {
    for (name, purpose, rule) in [
        (
            names::ADOPTION_RESTART,
            "to complete its adoption",
            after_adoption as Rule,
        ),
        (
            names::CONTAINER_RESTART,
            "because it has stopped with the previous container",
            after_container,
        ),
    ] {
        let marker = state_dir.join(name);
        if marker.exists() {
            task::spawn(restart_once(
                marker,
                purpose,
                rule,
                status.clone(),
                node.clone(),
            ));
        }
    }
}

/// In maintenance mode, the next container starts the server unless an operator had stopped it.
pub fn container_stops(state_dir: &Path, status: &NodeStatus) {
    let request = status.cluster().and_then(|it| it.manual());
    let is_switching = request.is_some_and(|it| it.schedule.is_none());
    if status.settings.pause
        && (status.phase != ServerPhase::Stopped || is_switching)
        && let Err(e) = StateFile::durable(state_dir.join(names::CONTAINER_RESTART)).write("")
    {
        log_warning!(
            "could not record that PostgreSQL must start again: {e}",
            hint = "run pgherd restart in the next container"
        );
    }
}

/// Whether to restart; `None` while it is too early.
type Rule = fn(&NodeStatus) -> Option<bool>;

/// The restart applies `listen_addresses` and the parameters for replication, and moves the server
/// out of its former systemd unit.
fn after_adoption(status: &NodeStatus) -> Option<bool> {
    let is_idle_leader = status.leader_until.is_some() && status.operation.is_none();
    (is_idle_leader && status.running().is_some()).then_some(true)
}

fn after_container(status: &NodeStatus) -> Option<bool> {
    status.cluster().zip(status.lease)?;
    Some(status.postgres.as_ref()?.server == Server::Stopped && status.settings.pause)
}

/// A failed restart is not repeated, because each attempt interrupts the clients.
async fn restart_once(
    marker: PathBuf,
    purpose: &str,
    rule: Rule,
    status: PublishedStatus,
    node: Recipient<RequestNodeOperation>,
) {
    let is_due = loop {
        if let Some(is_due) = rule(&status.load()) {
            break is_due;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    if is_due {
        log::info!("restarting PostgreSQL {purpose}");
        let request = NodeRequest::Restart(RestartRequest {
            filter: RestartFilter::default(),
            timeout: None,
        });
        if node.send(RequestNodeOperation(request)).await.is_err() {
            return;
        }
    }
    if let Err(e) = std::fs::remove_file(&marker) {
        log_warning!(
            "could not remove {}: {e}",
            marker.display(),
            hint = "remove it, or the next agent restarts PostgreSQL again"
        );
    }
}
