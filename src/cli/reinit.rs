//! `reinit`: reinitializes replicas.

mod wait;

use super::console::{Outcome, Stop, Verdict};
use super::selection::{RoleFilter, confirm, names, select};
use super::session::Session;
use awc::http::Method;
use clap::Args;
use pgherd_api::requests::ReinitializeRequest;
use pgherd_api_client::{RESPONSE_TIMEOUT, Request, Response};
use pgherd_types::{Cluster, Member, err};
use serde_json::json;
use wait::Wait;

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
    /// Abort the requested reinitialization. The member keeps its data directory, unless that was
    /// already removed to free disk space.
    #[arg(long, conflicts_with_all = ["from_leader", "wait"])]
    abort: bool,
}

pub async fn reinit(session: &Session<'_>, arguments: &ReinitArguments) -> Outcome {
    let (scope, named) = &session
        .scope_and_members(arguments.cluster.as_ref(), &arguments.members)
        .await?;
    let force = arguments.force;
    let cluster = session.cluster(scope).await?;
    session.print_members(scope, &cluster)?;
    let members = choose_members(session, arguments, (scope, named), &cluster).await?;
    if members.is_empty() {
        let action = if arguments.abort {
            "aborted"
        } else {
            "reinitialized"
        };
        session.console.error(err!(
            "no member was named, so nothing was {action}",
            hint = "the arguments are CLUSTER MEMBER"
        ));
        return Ok(Verdict::Refused);
    }
    if !arguments.abort {
        confirm(session, "reinitialize", &members, None, force).await?;
    }
    let (mut verdict, mut accepted) = (Verdict::Done, Vec::new());
    for member in members {
        let requested = Vec::from_iter(accepted.iter().copied().chain([member]));
        session.console.set_unfinished(err!(
            "a request may have been accepted by {}, and then continues",
            names(&requested),
            hint = "see pgherd list {}",
            pgherd_types::shell_word(scope)
        ));
        let result = match arguments.abort {
            true => abort_member(session, member).await?,
            false => reinit_member(session, member, arguments).await?,
        };
        if result == Verdict::Done {
            accepted.push(member);
        }
        verdict = verdict.max(result);
    }
    if (arguments.wait || arguments.abort) && !accepted.is_empty() {
        let wait = Wait {
            session,
            scope,
            is_abort: arguments.abort,
        };
        verdict = verdict.max(wait.run(accepted, arguments.timeout).await?);
    }
    Ok(verdict)
}

/// Reinitialization is destructive, so members must be named explicitly, as arguments or at the
/// prompt. With `--force` or `--abort` there is no prompt.
async fn choose_members<'c>(
    session: &Session<'_>,
    arguments: &ReinitArguments,
    (scope, named): (&str, &[String]),
    cluster: &'c Cluster,
) -> Result<Vec<&'c Member>, Stop> {
    let select = |names: &[String]| select(scope, cluster, names, RoleFilter::Replica, "replica");
    match (named.is_empty(), arguments.force || arguments.abort) {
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

async fn abort_member(session: &Session<'_>, member: &Member) -> Result<Verdict, Stop> {
    let action = format!("abort reinitialize for member {}", member.name);
    let request = Request::new(Method::DELETE, "/reinitialize", RESPONSE_TIMEOUT);
    match session.rest.call_verified(member, request).await {
        Ok(response) if response.status == 200 => Ok(Verdict::Done),
        Ok(response) => {
            let line = format!("Failed: {action}, {}", response.summary());
            session.console.print(line).map(|()| Verdict::Refused)
        }
        Err(cause) => session.print_request_error(&action, &cause),
    }
}
