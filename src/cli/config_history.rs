//! `config-history`: lists the versions of the dynamic configuration.

use super::colour::Colour;
use super::console::{Outcome, Verdict};
use super::session::{Session, deadline};
use clap::Args;
use pgherd_api_client::printable;
use pgherd_dynamic_config::history::{Change, History};
use pgherd_node_config::yaml_text::flow;
use pgherd_types::DcsError;

#[derive(Args)]
pub struct ConfigHistoryArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
}

pub async fn list(session: &Session<'_>, arguments: &ConfigHistoryArguments) -> Outcome {
    let (scope, console) = (session.scope(arguments.cluster.as_ref())?, session.console);
    let versions = History::of(&session.cluster(&scope).await?).versions;
    if versions.is_empty() {
        console.print("No version has been recorded")?;
    }
    for it in versions {
        let author = it.author.as_deref().unwrap_or("unknown author");
        console.print(printable(format!(
            "version {}  {}  {author}",
            it.version, it.time
        )))?;
        for Change { path, old, new } in it.changes {
            for (sign, colour, value) in [('-', Colour::Red, old), ('+', Colour::Green, new)] {
                if !value.is_null() {
                    let line = format!("  {sign} {}: {}", printable(path.join(".")), flow(&value));
                    console.print(console.palette.paint(colour, &line))?;
                }
            }
        }
    }
    Ok(Verdict::Done)
}

/// Records the configuration in the DCS, with this user as its author if it is `written`. The first
/// attempt can conflict with the leader's, and after a failure the leader records it later.
pub async fn record(session: &Session<'_>, scope: &str, written: Option<&str>) {
    let author = super::session::requester(&session.variables);
    for _ in 0..2 {
        let (Ok(cluster), Ok(dcs)) = (session.read_cluster(scope).await, session.dcs(scope).await)
        else {
            return;
        };
        let Some(write) = History::update(
            &cluster,
            pgherd_clock::wall(),
            written.zip(Some(author.as_str())),
        ) else {
            return;
        };
        if dcs.write(None, write, deadline()).await != Err(DcsError::Conflict) {
            return;
        }
    }
}
