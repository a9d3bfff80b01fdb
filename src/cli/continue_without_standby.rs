//! `continue-without-standby`: waives strict mode until a standby is synchronous again.

use super::console::{Outcome, Verdict};
use super::session::Session;
use awc::http::Method;
use clap::Args;
use pgherd_api_client::Request;
use pgherd_types::bail;
use std::time::Duration;

/// The leader responds once the commits are released, or after its own shorter timeout.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct ContinueArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
}

pub async fn run(session: &Session<'_>, arguments: &ContinueArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = session.cluster(&scope).await?;
    let Some(leader) = cluster.leader_member() else {
        bail!(
            "the cluster has no leader, so no commits are waiting",
            hint = "see pgherd status"
        );
    };
    let name = &leader.name;
    let action = format!("continue without a standby on {name}");
    let request = Request::new(Method::POST, "/continue-without-standby", RELEASE_TIMEOUT);
    let response = match session.rest.call(leader, request).await {
        Ok(response) => response,
        Err(cause) => return session.print_request_error(&action, &cause),
    };
    let (line, verdict) = match response.status {
        200 => (
            format!(
                "Success: commits continue on {name} alone, and are lost with it, until a standby \
                 is synchronous again"
            ),
            Verdict::Done,
        ),
        501 => bail!(
            "could not {action}: its agent lacks this command",
            hint = "disable synchronous_mode_strict with pgherd edit-config"
        ),
        _ => (
            format!("Failed: {action}, {}", response.summary()),
            Verdict::Refused,
        ),
    };
    session.console.print(line)?;
    Ok(verdict)
}
