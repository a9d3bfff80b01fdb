//! `list` and `topology`: print the members of one or more clusters, as recorded in the DCS.

use super::console::{Outcome, Stop, Verdict};
use super::members::{members_json, members_table, members_tsv, members_yaml, topology_table};
use super::schedule;
use super::session::Session;
use clap::{Args, ValueEnum};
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
        |session, scope, cluster| {
            members_text(
                session,
                scope,
                (cluster, arguments.site.as_deref()),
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
        |session, scope, cluster| session.with_footer(&topology_table(scope, cluster), cluster),
    )
    .await
}

/// With a site, only its members have a row. The footer still describes the whole cluster.
pub fn members_text(
    session: &Session,
    scope: &str,
    (cluster, site): (&Cluster, Option<&str>),
    format: Format,
    extended: bool,
) -> String {
    let shown = (cluster, site);
    match format {
        Format::Json => members_json(scope, shown, extended, &session.footer_lines(cluster)),
        Format::Tsv => members_tsv(scope, shown, extended),
        Format::Yaml => members_yaml(scope, shown, extended, &session.footer_lines(cluster)),
        Format::Pretty => session.with_footer(&members_table(scope, shown, extended), cluster),
    }
}

async fn print_repeatedly(
    session: &Session<'_>,
    scopes: &[String],
    repeat: &Repeat,
    timestamp: bool,
    text: impl Fn(&Session, &str, &Cluster) -> String,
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
            session.console.print(text(session, scope, &cluster))?;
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
