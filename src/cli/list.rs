//! `list` and `topology`: print the members of one or more clusters, as recorded in the DCS.

use super::console::{Outcome, Stop, Verdict};
use super::members::{
    Note, failover_hint_line, members_json, members_table, members_tsv, members_yaml,
    topology_table, waiting_line,
};
use super::schedule;
use super::session::Session;
use awc::http::Method;
use clap::{Args, ValueEnum};
use futures_util::future::join_all;
use pgherd_api_client::Request;
use pgherd_types::Cluster;
use std::time::Duration;

#[derive(Args)]
pub struct ListArguments {
    /// Names of the clusters [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    clusters: Vec<String>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
    /// Always show the columns for restarts and tags, and which members run pgherd.
    #[arg(short, long)]
    extended: bool,
    /// Show only the members in this site.
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
    /// Print the local time above the table.
    #[arg(short, long)]
    timestamp: bool,
    #[command(flatten)]
    repeat: Repeat,
}

#[derive(Args)]
pub struct TopologyArguments {
    /// Names of the clusters [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    clusters: Vec<String>,
    #[command(flatten)]
    repeat: Repeat,
}

/// Watch options.
#[derive(Args)]
pub struct Repeat {
    /// Repeat the command at this interval in seconds, until interrupted.
    #[arg(short = 'w', long, value_name = "SECONDS")]
    watch: Option<f64>,
    /// Repeat the command every 2 seconds, until interrupted.
    #[arg(short = 'W')]
    watch_2s: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    /// A table.
    Pretty,
    /// One line of JSON per cluster.
    Json,
    /// Tab-separated lines.
    Tsv,
    /// YAML.
    #[value(alias = "yml")]
    Yaml,
}

/// As long as an election waits for a member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Clears the screen and moves the cursor to its upper left corner.
const CLEAR: &str = "\x1b[2J\x1b[H";

impl Repeat {
    /// The interval between runs, or `None` to run once.
    pub fn pause(&self) -> Result<Option<Duration>, Stop> {
        let seconds = self.watch.or_else(|| self.watch_2s.then_some(2.0));
        let bad = |_| Stop::error("--watch must be a non-negative number of seconds");
        seconds
            .map(Duration::try_from_secs_f64)
            .transpose()
            .map_err(bad)
    }
}

pub async fn list(session: &Session<'_>, arguments: &ListArguments) -> Outcome {
    let scopes = session.scopes(&arguments.clusters);
    print_repeatedly(
        session,
        &scopes,
        &arguments.repeat,
        arguments.timestamp,
        |session, scope, cluster, footer| {
            members_text(
                session,
                scope,
                (cluster, arguments.site.as_deref()),
                footer,
                arguments.format,
                arguments.extended,
            )
        },
    )
    .await
}

pub async fn topology(session: &Session<'_>, arguments: &TopologyArguments) -> Outcome {
    let scopes = session.scopes(&arguments.clusters);
    print_repeatedly(
        session,
        &scopes,
        &arguments.repeat,
        false,
        |session, scope, cluster, footer| {
            session.with_footer(&topology_table(scope, cluster), footer)
        },
    )
    .await
}

/// With a site, only its members have a row. The footer still describes the whole cluster.
pub fn members_text(
    session: &Session,
    scope: &str,
    (cluster, site): (&Cluster, Option<&str>),
    footer: &[Note],
    format: Format,
    extended: bool,
) -> String {
    let shown = (cluster, site);
    match format {
        Format::Json => members_json(scope, shown, extended, footer),
        Format::Tsv => members_tsv(scope, shown, extended),
        Format::Yaml => members_yaml(scope, shown, extended, footer),
        Format::Pretty => session.with_footer(&members_table(scope, shown, extended), footer),
    }
}

/// The members are probed only while the cluster waits for a synchronous member.
async fn failover_hint(session: &Session<'_>, cluster: &Cluster) -> Option<Note> {
    waiting_line(cluster).filter(|_| session.is_pgherd())?;
    let probe = async |member| {
        let request = Request::new(Method::GET, "/patroni", PROBE_TIMEOUT);
        let response = session.rest.call(member, request).await;
        response.is_ok().then_some(member)
    };
    let responded = join_all(cluster.members.values().map(probe)).await;
    let responded = Vec::from_iter(responded.into_iter().flatten());
    Some(Note(None, failover_hint_line(cluster, &responded)?))
}

async fn print_repeatedly(
    session: &Session<'_>,
    scopes: &[String],
    repeat: &Repeat,
    timestamp: bool,
    text: impl Fn(&Session, &str, &Cluster, &[Note]) -> String,
) -> Outcome {
    let pause = repeat.pause()?;
    if scopes.is_empty() {
        if session.is_pgherd() {
            return Err(Stop::Error(session.missing_scope()));
        }
        session.console.warn(session.missing_scope());
        return Ok(Verdict::Done);
    }
    let further = scopes.iter().map(|it| session.for_further_cluster(it));
    let further: Vec<_> = further.collect::<Result<_, _>>()?;
    loop {
        if pause.is_some() && session.console.terminal {
            session.console.write(CLEAR)?;
        }
        if timestamp {
            session.console.print(schedule::stamp_seconds())?;
        }
        let mut verdict = Verdict::Done;
        for (scope, own) in scopes.iter().zip(&further) {
            let session = own.as_ref().unwrap_or(session);
            session
                .console
                .name_in_hints(session.name_for_hints.clone(), true);
            let cluster = session.read_cluster(scope).await?;
            let mut footer = session.footer_lines(&cluster);
            footer.extend(failover_hint(session, &cluster).await);
            session
                .console
                .print(text(session, scope, &cluster, &footer))?;
            if let Some(error) = session.unknown_cluster(scope, &cluster).await {
                session.console.error(&error);
                verdict = Verdict::Refused;
            }
        }
        match pause {
            Some(pause) => tokio::time::sleep(pause).await,
            None => return Ok(verdict),
        }
    }
}
