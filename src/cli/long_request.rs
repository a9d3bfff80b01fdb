//! Waits for the response to a request whose duration grows with the database: a switchover or a
//! restart.

use super::progress::{Progress, members_work};
use super::session::Session;
use pgherd_api_client::{RequestError, Response};
use pgherd_clock::timeout_without_progress;
use pgherd_types::{Cluster, Error, MemberName, err};
use std::time::Duration;

/// The timeout of the HTTP request itself, which [`await_response`] normally precedes.
pub const HTTP_TIMEOUT: Duration = Duration::from_secs(7 * 86_400);

/// Waits until the cluster has shown no progress for `limit`, and prints the progress of the
/// member's checkpoint meanwhile. `unfinished` is what continues after Ctrl-C.
pub async fn await_response(
    session: &Session<'_>,
    scope: &str,
    member: &MemberName,
    limit: Duration,
    unfinished: Error,
    call: impl Future<Output = Result<Response, RequestError>>,
) -> Result<Response, RequestError> {
    let mut cluster: Option<Cluster> = None;
    let mut progress = Progress::begin(session.console);
    let measure = async || {
        // A failed read is no progress.
        cluster = session.read_cluster(scope).await.ok().or(cluster.take());
        let cluster = cluster.as_ref()?;
        let checkpoint = cluster.doc_of(member).and_then(|doc| doc.checkpoint);
        if session.is_pgherd() {
            let stage = checkpoint.map(|it| (it.is_shutdown, it.expected_pause_s.is_some()));
            let is_new = progress.enters(stage);
            if let Some(checkpoint) = checkpoint.filter(|_| is_new) {
                session
                    .console
                    .print_error(format!("{member}: {checkpoint}"));
            }
            progress.remind(format!("the request to {member}{}", members_work(cluster)));
        }
        Some((checkpoint, cluster.leader_change_progress()))
    };
    session.console.set_unfinished(unfinished);
    let response = timeout_without_progress(limit, call, measure).await;
    session.console.take_unfinished();
    response.unwrap_or_else(|| {
        Err(RequestError::OutcomeUnknown(err!(
            "{member} has neither responded nor reported progress for {} s",
            limit.as_secs(),
            hint = "check pgherd list before retrying"
        )))
    })
}
