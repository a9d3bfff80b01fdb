//! `flush`: cancels a restart or switchover that is scheduled, or whose checkpoint is running.

use super::console::{Outcome, Stop, Verdict};
use super::selection::{RoleFilter, confirm, select};
use super::session::{Session, deadline, leader_first};
use awc::http::Method;
use clap::{Args, ValueEnum};
use pgherd_api_client::{RESPONSE_TIMEOUT, Request};
use pgherd_messages::cluster_requests::DirectWrite;
use pgherd_types::{Cluster, DcsError, DcsWrite, FailoverKey, Member, bail, err};

#[derive(Args)]
#[command(override_usage = "pgherd flush [OPTIONS] <CLUSTER> [MEMBER]... <restart|switchover>")]
pub struct FlushArguments {
    /// Name of the cluster.
    #[arg(value_name = "CLUSTER")]
    cluster: String,
    /// Names of the members [default: all], followed by the action to cancel: `restart` or
    /// `switchover`.
    #[arg(value_name = "MEMBER|restart|switchover", required = true)]
    members_and_what: Vec<String>,
    /// Select only members with this role.
    #[arg(short, long, value_enum, default_value = "any")]
    role: RoleFilter,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Scheduled {
    /// A restart of members.
    Restart,
    /// A switchover of the cluster.
    Switchover,
}

pub async fn flush(session: &Session<'_>, arguments: &FlushArguments) -> Outcome {
    let (target, members) = arguments
        .members_and_what
        .split_last()
        .ok_or_else(missing_target)?;
    let target = Scheduled::from_str(target, false).map_err(|_| missing_target())?;
    let cluster = session.cluster(&arguments.cluster).await?;
    match target {
        Scheduled::Restart => restarts(session, arguments, members, &cluster).await,
        Scheduled::Switchover => switchover(session, &arguments.cluster, &cluster).await,
    }
}

fn missing_target() -> Stop {
    Stop::Usage(err!(
        "the last argument must be the action to cancel: restart or switchover"
    ))
}

async fn restarts(
    session: &Session<'_>,
    arguments: &FlushArguments,
    names: &[String],
    cluster: &Cluster,
) -> Outcome {
    let role = arguments.role;
    let members = select(
        &arguments.cluster,
        cluster,
        names,
        role,
        &format!("'{role}'"),
    )?;
    confirm(session, "flush", &members, None, arguments.force).await?;
    let mut verdict = Verdict::Done;
    for member in members {
        verdict = verdict.max(flush_restart(session, member).await?);
    }
    Ok(verdict)
}

/// Cancels the scheduled restart of a member. The request is sent even if the member key shows no
/// scheduled restart, because the key may be stale.
pub async fn flush_restart(session: &Session<'_>, member: &Member) -> Outcome {
    let action = format!("flush scheduled restart for member {}", member.name);
    let request = Request::new(Method::DELETE, "/restart", RESPONSE_TIMEOUT);
    match session.rest.call(member, request).await {
        Ok(response) if response.status == 200 => {
            session.console.print(format!("Success: {action}"))?;
            Ok(Verdict::Done)
        }
        Ok(response) if response.status == 404 && member.doc.scheduled_restart.is_none() => {
            session
                .console
                .print(format!("No scheduled restart for member {}", member.name))?;
            Ok(Verdict::Done)
        }
        Ok(response) => {
            session
                .console
                .print(format!("Failed: {action}, {}", response.summary()))?;
            Ok(Verdict::Refused)
        }
        Err(cause) => session.print_request_error(&action, &cause),
    }
}

async fn switchover(session: &Session<'_>, scope: &str, cluster: &Cluster) -> Outcome {
    let Some(scheduled) = cluster.cancelable_request() else {
        session.console.print("No pending scheduled switchover")?;
        return Ok(Verdict::Done);
    };
    for member in leader_first(cluster) {
        let request = Request::new(Method::DELETE, "/switchover", RESPONSE_TIMEOUT);
        match session.rest.call(member, request).await {
            Ok(response) if response.status == 200 => return deleted(session, scheduled),
            // The switchover was deleted or changed, so other members would respond the same way.
            Ok(response) if matches!(response.status, 404 | 409) => {
                session.console.print(format!(
                    "Failed: delete scheduled switchover, {}",
                    response.summary()
                ))?;
                return Ok(Verdict::Refused);
            }
            Ok(response) => {
                let name = &member.name;
                session.console.print_error(format!(
                    "Warning: delete scheduled switchover on {name}, {}",
                    response.summary()
                ));
            }
            Err(cause) => {
                session
                    .console
                    .print_error(format!("Warning: {}: {}", member.name, cause.text()))
            }
        }
    }
    session.console.print(
        "Could not delete the scheduled switchover using Patroni api, falling back to DCS",
    )?;
    let write = DcsWrite::ClearFailover {
        seen: scheduled.mod_revision,
    };
    match session
        .dcs(scope)
        .await?
        .write(None, write, deadline())
        .await
    {
        Ok(()) => {
            super::requester::report(session, cluster, DirectWrite::CancelSwitchover).await;
            deleted(session, scheduled)
        }
        Err(DcsError::Conflict) => {
            bail!("the scheduled switchover was modified concurrently")
        }
        Err(cause) => Err(session.dcs_error("delete the scheduled switchover", cause)),
    }
}

fn deleted(session: &Session, request: &FailoverKey) -> Outcome {
    session.console.print(match request.schedule {
        Some(_) => "Success: scheduled switchover deleted",
        None => "Success: switchover canceled",
    })?;
    Ok(Verdict::Done)
}
