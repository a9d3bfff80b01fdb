//! Delays the shutdown of a leader on Kubernetes until it has switched over.

use pgherd_clock::timeout;
use pgherd_types::NodeStatus;
use pgherd_web::PublishedStatus;
use std::time::Duration;
use tokio::time::sleep;

/// The kubelet's signal can arrive before the agent has read that its Pod is being deleted.
const DELETION_DELAY: Duration = Duration::from_secs(1);
/// Leaves time for a shutdown within the default grace period of 30 s.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn await_switchover(status: &PublishedStatus) {
    if status.load().leader_until.is_some() {
        sleep(DELETION_DELAY).await;
    }
    let switched = async {
        while expects_switchover(&status.load()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(SWITCHOVER_TIMEOUT, switched).await;
}

fn expects_switchover(status: &NodeStatus) -> bool {
    let cluster = status.cluster().filter(|_| status.dcs_lost_since.is_none());
    cluster.is_some_and(|it| it.successors_of_terminating(&status.name).next().is_some())
}
