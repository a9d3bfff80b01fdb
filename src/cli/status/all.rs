//! `status --all`: one line for each cluster of this host.

use super::{Format, StatusArguments, exit_code, headline, label, plain, summary, with_colour};
use crate::cli::console::{Console, Outcome, Stop, Verdict};
use crate::cli::host_clusters::{self, HostCluster};
use crate::cli::session::{CalledAs, Connection, Session};
use crate::cli::{hints, host_files};
use crate::host_agents::DIRECTORY;
use futures_util::future::join_all;
use pgherd_api::summary::Level;
use pgherd_api_client::printable;
use pgherd_types::{Error, err};
use serde_json::{Value, json};
use std::io::ErrorKind;

struct Row {
    level: Level,
    line: String,
    document: Value,
}

pub async fn status(
    console: &Console,
    connection: &Connection,
    arguments: &StatusArguments,
) -> Outcome {
    if connection.selects_cluster() {
        return Err(Stop::Usage(err!(
            "--all cannot be combined with -c, --dcs-url or --url"
        )));
    }
    let clusters = host_clusters::list();
    let mut rows = join_all(clusters.iter().map(|it| row(console, connection, it))).await;
    if let Err(error) = std::fs::read_dir(DIRECTORY)
        && error.kind() != ErrorKind::NotFound
    {
        let cause = err!(
            "{DIRECTORY} {}",
            host_files::describe(&error),
            hint = "run the command as the agent's user, as in `sudo -u postgres pgherd`"
        );
        rows.push(unknown(DIRECTORY, &cause));
    }
    let Some(worst) = rows.iter().map(|it| it.level).max() else {
        return Err(Stop::Error(err!(
            "this host has no agent, and no cluster's file in {DIRECTORY}",
            hint = "to query another host, use --url"
        )));
    };
    let output = match arguments.format {
        Format::Pretty => {
            let coloured = |it: &Row| with_colour(&it.line, it.level, console.palette);
            Vec::from_iter(rows.iter().map(coloured)).join("\n")
        }
        Format::Json => Value::from_iter(rows.into_iter().map(|it| it.document)).to_string(),
    };
    match console.print(output) {
        Ok(()) | Err(Stop::OutputClosed) => Ok(Verdict::Exit(exit_code(worst))),
        Err(stop) => Err(stop),
    }
}

/// The caller's `PATRONI_*` variables are ignored, because they would override every file.
async fn row(console: &Console, connection: &Connection, cluster: &HostCluster) -> Row {
    let HostCluster { name, found, .. } = cluster;
    let connection = Connection::with_file(Some(found.file.clone())).or(connection);
    let variables = found.variables.clone();
    let read = async {
        let session = Session::begin(CalledAs::Pgherd, &connection, variables, console)?;
        summary(&session, &session.scope(None)?).await
    };
    match read.await {
        Ok(summary) => Row {
            level: summary.level,
            line: hints::for_cluster(&headline(&summary), Some(name)),
            document: json!(summary),
        },
        Err(stop) => unknown(name, &stop.into_error()),
    }
}

fn unknown(name: &str, cause: &Error) -> Row {
    let level = Level::Critical;
    let line = format!("{}: {name}: the status is unknown: {cause}", label(level));
    Row {
        level,
        line: hints::for_cluster(&plain(line), Some(name)),
        document: json!({"scope": name, "level": level, "error": printable(cause)}),
    }
}
