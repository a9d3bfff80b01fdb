//! Waits for the response to a request whose duration grows with the database: a switchover or a
//! restart.

use super::session::Session;
use pgherd_api_client::{RequestError, Response};
use pgherd_clock::timeout_without_progress;
use pgherd_types::{CheckpointProgress, Cluster, MemberName, err};
use std::time::Duration;

/// The timeout of the HTTP request itself, which [`await_response`] normally precedes.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// Waits until the cluster has shown no progress for `limit`, and prints the progress of the
/// member's checkpoint meanwhile.
pub async fn await_response(
    session: &Session<'_>,
    scope: &str,
    member: &MemberName,
    limit: Duration,
    call: impl Future<Output = Result<Response, RequestError>>,
) -> Result<Response, RequestError> {
    let mut cluster: Option<Cluster> = None;
    let mut printed: Option<CheckpointProgress> = None;
    let measure = async || {
        // A failed read is no progress.
        cluster = session.read_cluster(scope).await.ok().or(cluster.take());
        let cluster = cluster.as_ref()?;
        let checkpoint = cluster.doc_of(member).and_then(|doc| doc.checkpoint);
        if let Some(progress) = checkpoint.filter(|_| checkpoint != printed && session.is_pgherd())
        {
            session.console.print_error(format!("{member}: {progress}"));
        }
        printed = checkpoint;
        Some((checkpoint, cluster.leader_change_progress()))
    };
    let response = timeout_without_progress(limit, call, measure).await;
    response.unwrap_or_else(|| {
        Err(RequestError::OutcomeUnknown(err!(
            "{member} has neither responded nor reported progress for {} s",
            limit.as_secs(),
            hint = "check pgherd list before retrying"
        )))
    })
}
