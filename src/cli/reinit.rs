//! `reinit`: reinitializes replicas.

use super::console::{Outcome, Stop, Verdict};
use super::selection::{RoleFilter, confirm, names, select};
use super::session::Session;
use awc::http::Method;
use clap::Args;
use pgherd_api::requests::ReinitializeRequest;
use pgherd_api::status::Status;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, Response};
use pgherd_types::{Cluster, CopyProgress, Member, err};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Args)]
pub struct ReinitArguments {
    /// Name of the cluster, which may be omitted [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Names of the replicas to reinitialize.
    #[arg(value_name = "MEMBER")]
    members: Vec<String>,
    /// Do not prompt for confirmation, and cancel any operation in progress on the member.
    #[arg(long)]
    force: bool,
    /// Clone from the leader even if a replica could be the source.
    #[arg(long)]
    from_leader: bool,
    /// Wait until reinitialization has completed, and show its progress.
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait with --wait, in seconds. Reinitialization continues after the timeout.
    #[arg(long, value_name = "SECONDS", default_value_t = 24 * 3600)]
    timeout: u64,
}

const POLL_INTERVAL: Duration = Duration::from_secs(2);

pub async fn reinit(session: &Session<'_>, arguments: &ReinitArguments) -> Outcome {
    let (scope, named) = &session
        .scope_and_members(arguments.cluster.as_ref(), &arguments.members)
        .await?;
    let force = arguments.force;
    let cluster = session.cluster(scope).await?;
    session.print_members(scope, &cluster)?;
    let members = choose_members(session, arguments, (scope, named), &cluster).await?;
    if members.is_empty() {
        session.console.error(err!(
            "no member was named, so nothing was reinitialized",
            hint = "the arguments are CLUSTER MEMBER"
        ));
        return Ok(Verdict::Refused);
    }
    confirm(session, "reinitialize", &members, None, force).await?;
    let (mut verdict, mut started) = (Verdict::Done, Vec::new());
    for member in members {
        let result = reinit_member(session, member, arguments).await?;
        if result == Verdict::Done {
            started.push(member);
        }
        verdict = verdict.max(result);
    }
    if arguments.wait && !started.is_empty() {
        verdict = verdict.max(wait(session, started, arguments.timeout).await?);
    }
    Ok(verdict)
}

/// Reinitialization is destructive, so members must be named explicitly, as arguments or at the
/// prompt. With `--force` there is no prompt.
async fn choose_members<'c>(
    session: &Session<'_>,
    arguments: &ReinitArguments,
    (scope, named): (&str, &[String]),
    cluster: &'c Cluster,
) -> Result<Vec<&'c Member>, Stop> {
    let select = |names: &[String]| select(scope, cluster, names, RoleFilter::Replica, "replica");
    match (named.is_empty(), arguments.force) {
        (false, _) => select(named),
        (true, true) => Ok(Vec::new()),
        (true, false) => {
            let prompt = format!(
                "Which member do you want to reinitialize [{}]?",
                names(&select(&[])?)
            );
            select(&[session.console.prompt(&prompt, None).await?])
        }
    }
}

async fn reinit_member(
    session: &Session<'_>,
    member: &Member,
    arguments: &ReinitArguments,
) -> Result<Verdict, Stop> {
    let action = format!("reinitialize for member {}", member.name);
    let mut force = arguments.force;
    loop {
        let body = json!(ReinitializeRequest {
            force,
            from_leader: arguments.from_leader
        });
        let request = Request {
            method: Method::POST,
            path: "/reinitialize",
            body: Some(body),
            timeout: RESPONSE_TIMEOUT,
        };
        let response = match session.rest.call_verified(member, request).await {
            Ok(response) => response,
            Err(cause) => return session.print_request_error(&action, &cause),
        };
        if response.status == 200 {
            session.console.print(format!("Success: {action}"))?;
            return Ok(Verdict::Done);
        }
        session
            .console
            .print(format!("Failed: {action}, {}", response.summary()))?;
        let cancel = "Do you want to cancel it and reinitialize anyway?";
        if force || !is_busy(&response) || !session.console.confirm(cancel).await? {
            return Ok(Verdict::Refused);
        }
        force = true;
    }
}

/// True if the member rejected the request because another operation is in progress.
fn is_busy(response: &Response) -> bool {
    response.body.trim_end().ends_with(" already in progress")
}

/// Waits until all members are reinitialized. An unresponsive member is polled again, because it
/// may be restarting.
async fn wait(
    session: &Session<'_>,
    mut members: Vec<&Member>,
    timeout_s: u64,
) -> Result<Verdict, Stop> {
    session.console.print(format!(
        "Waiting for reinitialize to complete on: {}",
        names(&members)
    ))?;
    let until = pgherd_clock::boottime() + Duration::from_secs(timeout_s);
    let mut shown_percent = BTreeMap::new();
    while !members.is_empty() {
        if pgherd_clock::left_until(until).is_zero() {
            session.console.print(format!(
                "Failed: reinitialize is still in progress after {timeout_s} s on: {}",
                names(&members)
            ))?;
            return Ok(Verdict::Refused);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut remaining = Vec::new();
        for member in members {
            let status = status(session, member).await;
            // One line per percent limits the output of a clone that takes hours.
            if let Some(progress) = status.as_ref().and_then(progress)
                && shown_percent.insert(&member.name, progress.percent())
                    != Some(progress.percent())
            {
                session
                    .console
                    .print(format!("{}: {progress}", member.name))?;
            }
            if status.as_ref().is_none_or(is_reinitializing) {
                remaining.push(member);
            } else {
                session
                    .console
                    .print(format!("Reinitialize is completed on: {}", member.name))?;
            }
        }
        members = remaining;
    }
    Ok(Verdict::Done)
}

/// `None` if the member is unresponsive.
async fn status(session: &Session<'_>, member: &Member) -> Option<Status> {
    let request = Request::new(Method::GET, "/patroni", RESPONSE_TIMEOUT);
    let response = session.rest.call(member, request).await.ok()?;
    serde_json::from_str(&response.body).ok()
}

/// pgherd members report a pending reinitialization even before they stop the old server.
fn is_reinitializing(status: &Status) -> bool {
    status.state.as_str() == Some("creating replica")
        || status
            .pgherd
            .get()
            .is_some_and(|own| own.awaits_reinitialization)
}

fn progress(status: &Status) -> Option<CopyProgress> {
    status.pgherd.get()?.progress
}
