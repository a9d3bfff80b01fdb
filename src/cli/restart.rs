//! `restart`: restarts PostgreSQL on members, immediately or at a scheduled time, with the leader
//! last. With `--rolling`, the cluster does that itself (`rolling_restart`).

use super::console::{Outcome, Stop, Verdict};
use super::dynamic_config::{paused, settings_of};
use super::flush::flush_restart;
use super::long_request;
use super::rolling_restart;
use super::schedule::{self, Moment};
use super::selection::{RoleFilter, confirm, names, select};
use super::session::Session;
use awc::http::Method;
use clap::Args;
use jiff::tz::TimeZone;
use pgherd_api::requests::RestartRequest;
use pgherd_api_client::{Request, RequestError};
use pgherd_types::{Cluster, Member, bail, err};
use serde_json::{Value, json};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

#[derive(Args)]
pub struct RestartArguments {
    /// Name of the cluster, which may be omitted [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Names of the members [default: all].
    #[arg(value_name = "MEMBER")]
    members: Vec<String>,
    /// Select only members with this role.
    #[arg(short, long, value_enum, default_value = "any")]
    role: RoleFilter,
    /// Restart only one of the selected members, chosen at random.
    #[arg(long)]
    any: bool,
    /// Time of the restart: `now`, or a timestamp such as 2026-11-22T04:00 (local time unless it
    /// has a time zone).
    #[arg(long, value_name = "TIME")]
    scheduled: Option<String>,
    /// Restart only members whose PostgreSQL version is lower than this.
    #[arg(long, value_name = "VERSION")]
    pg_version: Option<String>,
    /// Restart only members with a pending restart.
    #[arg(long)]
    pending: bool,
    /// Time allowed for PostgreSQL to start, in seconds or with a unit.
    #[arg(long, value_name = "TIME")]
    timeout: Option<String>,
    /// Let the cluster restart all members: standbys one at a time, then the primary through a
    /// switchover. It continues if this command exits.
    #[arg(long, conflicts_with_all = ["members", "role", "any", "scheduled", "pg_version", "timeout"])]
    rolling: bool,
    /// End the rolling restart after the current member.
    #[arg(long, requires = "rolling", conflicts_with = "pending")]
    abort: bool,
    /// Do not prompt for confirmation.
    #[arg(long)]
    force: bool,
}

/// Time allowed without progress for all steps except the start.
const RESTART_ALLOWANCE: Duration = Duration::from_secs(600);

/// Response prefixes that mean PostgreSQL has not started again.
const NOT_RUNNING: [&str; 2] = ["restart failed", "postgres is still starting"];
/// The response of a member that does not meet the conditions of the request.
const CONDITIONS_NOT_MET: &str = "restart conditions are not satisfied";

pub async fn restart(session: &Session<'_>, arguments: &RestartArguments) -> Outcome {
    let (scope, named) = &session
        .scope_and_members(arguments.cluster.as_ref(), &arguments.members)
        .await?;
    let force = arguments.force;
    let cluster = session.cluster(scope).await?;
    if arguments.rolling && !named.is_empty() {
        return Err(Stop::Usage(err!(
            "--rolling restarts all members, so none can be named"
        )));
    }
    if arguments.abort {
        return rolling_restart::abort(session, &cluster).await;
    }
    session.print_members(scope, &cluster)?;
    if arguments.rolling {
        return rolling_restart::run(session, scope, &cluster, arguments.pending, force).await;
    }
    let role_name = format!("'{}'", arguments.role);
    let mut members = select(scope, &cluster, named, arguments.role, &role_name)?;
    if arguments.any {
        members = vec![members[random_below(members.len())]];
    }
    let at = scheduled(session, arguments).await?;
    if let Some(primary) = members
        .iter()
        .find(|member| cluster.is_led_by(&member.name))
    {
        super::leader_change::warn_of_restart(session, primary);
    }
    confirm(session, "restart", &members, at.as_ref(), force).await?;
    let version = below_version(session, arguments).await?;
    if at.is_none() && arguments.pending {
        // pgherd members check this themselves, because their member keys may predate the last
        // configuration change.
        members.retain(|member| member.doc.pending_restart || member.doc.pgherd.is_some());
        if members.is_empty() {
            session
                .console
                .print("No restart is pending on any of these members")?;
        }
    }
    if at.is_some() && paused(&cluster) {
        bail!("Can't schedule restart in the paused state");
    }
    let (mut verdict, mut remaining) = (Verdict::Done, members.into_iter());
    while let Some(member) = remaining.next() {
        if force && at.is_some() && member.doc.scheduled_restart.is_some() {
            verdict = verdict.max(flush_restart(session, member).await?);
        }
        let body = body(arguments, member, at.as_ref(), &version);
        let (limit, others) = (timeout(&cluster, arguments), remaining.as_slice());
        let result = restart_member(session, scope, member, body, limit, others).await?;
        verdict = verdict.max(result.verdict);
        if !result.is_running && remaining.len() > 0 {
            let others = names(&remaining.collect::<Vec<_>>());
            session.console.print(format!(
                "Stopped after member {}; not restarted: {others}",
                member.name
            ))?;
            break;
        }
    }
    Ok(verdict)
}

/// The result of restarting one member.
struct RestartResult {
    verdict: Verdict,
    /// False if PostgreSQL did not start again or the outcome is unknown. The rolling restart then
    /// stops, because the other members could fail the same way.
    is_running: bool,
}

fn random_below(n: usize) -> usize {
    usize::try_from(RandomState::new().hash_one(0) % n.max(1) as u64).unwrap_or(0)
}

async fn scheduled(
    session: &Session<'_>,
    arguments: &RestartArguments,
) -> Result<Option<Moment>, Stop> {
    let text = match &arguments.scheduled {
        Some(text) => text.clone(),
        None if arguments.force => return Ok(None),
        None => {
            let text = format!(
                "When should the restart take place (e.g. {})",
                schedule::example()
            );
            session.console.prompt(&text, Some("now")).await?
        }
    };
    schedule::parse(&text, &TimeZone::system())
}

/// Restart only servers below this version. Empty means any version.
async fn below_version(
    session: &Session<'_>,
    arguments: &RestartArguments,
) -> Result<String, Stop> {
    let text = match &arguments.pg_version {
        Some(text) => text.trim().to_owned(),
        None if arguments.force => return Ok(String::new()),
        None => {
            let text = "Restart if the PostgreSQL version is less than provided (e.g. 9.5.2)";
            session.console.prompt(text, Some("")).await?
        }
    };
    let parts: Vec<_> = text.split('.').collect();
    let numbers = parts.iter().all(|part| part.parse::<u32>().is_ok());
    let usable = text.is_empty() || ((2..=3).contains(&parts.len()) && numbers);
    if !usable {
        let format = "Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted";
        bail!("{format}: {text}");
    }
    Ok(text)
}

fn body(
    arguments: &RestartArguments,
    member: &Member,
    at: Option<&Moment>,
    version: &str,
) -> RestartRequest {
    RestartRequest {
        postgres_version: (!version.is_empty()).then(|| version.to_owned()),
        schedule: at.map(|at| at.text.clone()),
        role: None,
        restart_pending: arguments.pending && (at.is_some() || member.doc.pgherd.is_some()),
        timeout: arguments.timeout.as_ref().map(|timeout| {
            let number = timeout.parse::<u64>().map(Value::from);
            number.unwrap_or_else(|_| json!(timeout))
        }),
    }
}

/// Must exceed the member's own timeout.
fn timeout(cluster: &Cluster, arguments: &RestartArguments) -> Duration {
    let configured = settings_of(cluster).start_timeout().as_secs();
    let start_s = match arguments.timeout.as_deref().map(seconds) {
        Some(Some(given)) => given.max(configured),
        // Only the member parses values with a unit, so wait for the longest possible restart.
        Some(None) => configured.max(24 * 3600),
        None => configured,
    };
    RESTART_ALLOWANCE + Duration::from_secs(start_s.min(24 * 3600))
}

fn seconds(text: &str) -> Option<u64> {
    text.parse().ok()
}

/// `others` are the members that the command would restart afterwards.
async fn restart_member(
    session: &Session<'_>,
    scope: &str,
    member: &Member,
    body: RestartRequest,
    timeout: Duration,
    others: &[&Member],
) -> Result<RestartResult, Stop> {
    let name = &member.name;
    let pending = body.restart_pending && body.postgres_version.is_none();
    let request = Request {
        method: Method::POST,
        path: "/restart",
        body: Some(json!(body)),
        timeout: long_request::HTTP_TIMEOUT,
    };
    let call = session.rest.call_verified(member, request);
    let skipped = (!others.is_empty()).then(|| format!("; not restarted: {}", names(others)));
    let unfinished = err!(
        "the restart of {name} continues if it has accepted the request{}",
        skipped.unwrap_or_default(),
        hint = "follow it with pgherd list {0}; until PostgreSQL shuts down, pgherd flush {0} {1} restart can cancel it",
        pgherd_types::shell_word(scope),
        pgherd_types::shell_word(name)
    );
    let response = long_request::await_response(session, scope, name, timeout, unfinished, call);
    let response = match response.await {
        Ok(response) => response,
        Err(cause) => {
            let is_running = matches!(cause, RequestError::NotSent(_));
            let verdict =
                session.print_request_error(&format!("restart for member {name}"), &cause)?;
            return Ok(RestartResult {
                verdict,
                is_running,
            });
        }
    };
    let is_running = !NOT_RUNNING
        .iter()
        .any(|beginning| response.body.starts_with(beginning));
    let (line, verdict) = match response.status {
        200 => (format!("Success: restart on member {name}"), Verdict::Done),
        202 => (
            format!("Success: restart scheduled on member {name}"),
            Verdict::Done,
        ),
        503 if pending && response.body.trim() == CONDITIONS_NOT_MET => (
            format!("No restart is pending on member {name}"),
            Verdict::Done,
        ),
        409 => (
            format!("Failed: another restart is already scheduled on member {name}"),
            Verdict::Refused,
        ),
        _ => (
            format!("Failed: restart for member {name}, {}", response.summary()),
            Verdict::Refused,
        ),
    };
    session.console.print(line)?;
    Ok(RestartResult {
        verdict,
        is_running,
    })
}
