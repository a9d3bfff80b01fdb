//! `status`: prints a member's `GET /summary` in the manner of a monitoring plugin. The first line
//! is the conclusion, and the exit code is 0, 1 or 2. An unknown status is critical. Patroni has no
//! such document, so `patroni` observes its clusters.

pub mod all;
mod patroni;

use super::colour::{Colour, Palette};
use super::console::{Console, Outcome, Stop, Verdict};
use super::diagnosed_members::configured;
use super::remote::Remote;
use super::session::{Session, leader_first};
use super::store::query_status;
use awc::http::Method;
use clap::{Args, ValueEnum};
use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use pgherd_api::cluster::ClusterMember;
use pgherd_api::status::Status;
use pgherd_api::summary::{Answer, Level, Summary};
use pgherd_api_client::{Request, printable};
use pgherd_assessment::{with_dcs_problem, without_cluster};
use pgherd_types::{Cluster, Error, Member, Result, ResultExt, bail, err};
use serde_json::{Value, json};
use std::time::Duration;

// Together these stay below 10 s, the usual timeout of a monitoring plugin.
const DCS_TIMEOUT: Duration = Duration::from_secs(3);
const SUMMARY_TIMEOUT: Duration = Duration::from_secs(5);
/// The first member's response is preferred, but an unresponsive one must not delay the others.
const HEAD_START: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct StatusArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Show every cluster of this host, one line each, and exit with the worst status.
    #[arg(long, conflicts_with = "cluster")]
    pub all: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// Text.
    Pretty,
    /// The summary as JSON.
    Json,
}

pub async fn status(session: &Session<'_>, arguments: &StatusArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let summary = summary(session, &scope).await?;
    let output = match arguments.format {
        Format::Pretty => with_colour(&text(&summary), summary.level, session.console.palette),
        Format::Json => json!(summary).to_string(),
    };
    match session.console.print(output) {
        // `pgherd status | head -1` keeps its exit code.
        Ok(()) | Err(Stop::OutputClosed) => Ok(Verdict::Exit(exit_code(summary.level))),
        Err(stop) => Err(stop),
    }
}

/// Reports on standard output, which is all that a monitoring system reads. Returns the exit code.
pub fn report_failure(console: &Console, arguments: &StatusArguments, stop: &Stop) -> u8 {
    let cause = match stop {
        Stop::Error(cause) | Stop::Usage(cause) => printable(cause),
        Stop::Aborted | Stop::OutputClosed => "interrupted".to_owned(),
    };
    let level = Level::Critical;
    let _ = console.print(match arguments.format {
        Format::Pretty => format!("{}: the status is unknown: {cause}", label(level)),
        Format::Json => json!({"level": level, "error": cause}).to_string(),
    });
    exit_code(level)
}

async fn summary(session: &Session<'_>, scope: &str) -> Result<Summary, Stop> {
    if let Some(remote) = &session.remote {
        return Ok(Box::pin(remote_summary(session, remote)).await?);
    }
    match read_cluster(session, scope).await {
        Ok(cluster) => Ok(summary_of(session, scope, &cluster).await?),
        Err(cause) => summary_without_dcs(session, scope, cause).await,
    }
}

/// An agent of pgherd probes the other members itself, so their addresses need not be reachable
/// from here. Patroni does not show which of the others run pgherd.
async fn remote_summary(session: &Session<'_>, remote: &Remote) -> Result<Summary> {
    if !remote.runs_patroni {
        return first_summary(session, &[remote.member()]).await;
    }
    let cluster = read_cluster(session, &remote.scope).await?;
    let members = Vec::from_iter(leader_first(&cluster).into_iter().cloned());
    let observed = patroni::summary(session, &remote.scope, &cluster);
    let (reported, observed) = join(first_summary(session, &members), observed).await;
    reported.or(observed)
}

/// Fails unless the cluster has members.
async fn read_cluster(session: &Session<'_>, scope: &str) -> Result<Cluster> {
    let store = session.dcs_name();
    match tokio::time::timeout(DCS_TIMEOUT, session.cluster(scope)).await {
        Ok(Ok(cluster)) if cluster.members.is_empty() => {
            bail!("the cluster {scope} has no members in {store}")
        }
        Ok(Ok(cluster)) => Ok(cluster),
        Ok(Err(Stop::Error(cause) | Stop::Usage(cause))) => Err(cause),
        Ok(Err(Stop::Aborted | Stop::OutputClosed)) | Err(_) => bail!(
            "could not read the cluster {scope} from {store} within {} s",
            DCS_TIMEOUT.as_secs()
        ),
    }
}

/// An agent of pgherd knows more than this command can observe.
async fn summary_of(session: &Session<'_>, scope: &str, cluster: &Cluster) -> Result<Summary> {
    let mut agents: Vec<_> = leader_first(cluster).into_iter().cloned().collect();
    agents.retain(|it| it.doc.pgherd.is_some());
    match first_summary(session, &agents).await {
        Err(_) if agents.len() < cluster.members.len() => {
            patroni::summary(session, scope, cluster).await
        }
        result => result,
    }
}

/// Queries the agents that the configuration file names. If no database node responds, the agents
/// of a managed store can still report the cause.
async fn summary_without_dcs(
    session: &Session<'_>,
    scope: &str,
    cause: Error,
) -> Result<Summary, Stop> {
    let members = configured(session, scope);
    if members.is_empty() {
        return Err(Stop::Error(cause));
    }
    let store = async {
        session.own_store(scope)?;
        query_status(session).await.ok()
    };
    match join(first_summary(session, &members), store).await {
        (Ok(summary), _) => Ok(with_dcs_problem(summary, cause)),
        (Err(error), Some((name, store))) => {
            let cause = if store.quorum {
                Error::join(&[cause, error])
            } else {
                err!("no database node responds")
            };
            Ok(without_cluster((scope, &name), &cause, Some(&store)))
        }
        (Err(error), None) => Err(Error::join(&[cause, error]).into()),
    }
}

async fn first_summary(session: &Session<'_>, members: &[Member]) -> Result<Summary> {
    let attempts = members
        .iter()
        .enumerate()
        .map(|(index, member)| async move {
            if index > 0 {
                tokio::time::sleep(HEAD_START).await;
            }
            let summary = fetch(session, member).await;
            summary.with_context(|| format!("{}", member.name))
        });
    let mut attempts = FuturesUnordered::from_iter(attempts);
    let mut failures = Vec::new();
    while let Some(result) = attempts.next().await {
        match result {
            Ok(summary) => return Ok(summary),
            Err(cause) => failures.push(cause),
        }
    }
    bail!("no member returned a summary ({})", Error::join(&failures))
}

async fn fetch(session: &Session<'_>, member: &Member) -> Result<Summary> {
    let request = Request::new(Method::GET, "/summary", SUMMARY_TIMEOUT);
    let response = session.rest.call(member, request).await;
    let response = response.map_err(|error| error.text().to_owned())?;
    let document: Value = serde_json::from_str(&response.body).unwrap_or_default();
    // An agent treats an unknown path as a health check.
    if Status::from(&document).patroni.is_present() {
        bail!("runs Patroni or an older pgherd, without GET /summary");
    }
    serde_json::from_value(document).map_err(|_| response.summary().into())
}

fn exit_code(level: Level) -> u8 {
    match level {
        Level::Ok => 0,
        Level::Warning => 1,
        Level::Critical => 2,
    }
}

fn label(level: Level) -> &'static str {
    match level {
        Level::Ok => "OK",
        Level::Warning => "WARNING",
        Level::Critical => "CRITICAL",
    }
}

/// Colours the label with which the text begins.
fn with_colour(text: &str, level: Level, palette: Palette) -> String {
    let colour = match level {
        Level::Ok => Colour::Green,
        Level::Warning => Colour::Yellow,
        Level::Critical => Colour::Red,
    };
    text.replacen(label(level), &palette.paint(colour, label(level)), 1)
}

/// The level, the cluster and the verdict that decides the level.
fn headline(summary: &Summary) -> String {
    let store = summary.store.as_ref().map(|store| &store.verdict);
    let verdicts = [&summary.health, &summary.failover, &summary.data_loss];
    let mut all = verdicts.into_iter().chain(store);
    let decisive = all.find(|verdict| verdict.level == summary.level);
    let conclusion = &decisive.unwrap_or(&summary.health).text;
    let text = plain(format!("{}: {conclusion}", summary.scope));
    format!("{}: {text}", label(summary.level))
}

fn text(summary: &Summary) -> String {
    let verdicts = [
        ("Healthy", &summary.health),
        ("Failover possible", &summary.failover),
        ("Data loss possible", &summary.data_loss),
    ];
    let store = summary.store.as_ref().map(|store| &store.verdict);
    let row = |name: &str, text: &dyn std::fmt::Display| {
        format!("{:<20}{}", format!("{name}:"), plain(text))
    };
    let mut lines = vec![headline(summary)];
    let [health, failover, data_loss] = verdicts.map(|(name, verdict)| {
        let answer = match verdict.answer {
            Answer::Yes => "yes",
            Answer::No => "no",
            Answer::Unknown => "unknown",
        };
        row(name, &format!("{answer}, {}", verdict.text))
    });
    lines.extend([health, failover]);
    let time = summary.failover_time.iter();
    lines.extend(time.map(|it| row("Failover time", &it.text)));
    let caches = summary.standby_caches.iter();
    lines.extend(caches.map(|cache| row("Standby cache", &cache.text)));
    lines.push(data_loss);
    lines.extend(store.map(|store| row("Store", &store.text)));
    if let Some(sites) = &summary.sites {
        lines.push(row("Sites", &sites.verdict.text));
        lines.extend(sites.sites.iter().map(|site| {
            let (members, text) = (site.members.join(", "), &site.verdict.text);
            row(
                "If a site is lost",
                &format!("{} ({members}): {text}", site.name),
            )
        }));
    }
    let standby_clusters = summary.standby_clusters.iter();
    lines.extend(standby_clusters.map(|it| row("Standby cluster", &it.text)));
    lines.extend(summary.backups.iter().map(|it| row("Backups", &it.text)));
    let operation = summary.operation.iter();
    lines.extend(operation.map(|it| row("Operation", &it.text)));
    let problems = summary.problems.iter();
    let others = problems.filter(|problem| problem.text != summary.health.text);
    lines.extend(others.map(|problem| match &problem.since {
        Some(since) => row("Problem", &format!("{} (since {since})", problem.text)),
        None => row("Problem", &problem.text),
    }));
    lines.extend(summary.advice.iter().map(|it| row("Advice", &it.text)));
    let members: Vec<_> = summary
        .members
        .iter()
        .map(|it| member_text(&it.entry()))
        .collect();
    lines.push(row("Members", &members.join(", ")));
    lines.push(row("Reported by", &summary.name));
    lines.join("\n")
}

fn member_text(member: &ClusterMember) -> String {
    let details = [member.role.as_deref(), member.state.as_deref()];
    let details: Vec<_> = details.into_iter().flatten().collect();
    let name = member.name.as_deref().unwrap_or("?");
    format!("{name} ({})", details.join(", ").replace('_', " "))
}

/// Monitoring systems read everything after a `|` as performance data.
fn plain(text: impl ToString) -> String {
    printable(text).replace('|', "/")
}
