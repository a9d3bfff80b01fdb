//! `show-config`: prints the dynamic configuration as YAML.

use super::console::{Outcome, Verdict};
use super::session::Session;
use clap::Args;
use pgherd_node_config::yaml_text;
use pgherd_types::{ResultExt, err};

#[derive(Args)]
pub struct ShowConfigArguments {
    /// Name of the cluster [default: the cluster of the configuration file].
    #[arg(value_name = "CLUSTER")]
    cluster: Option<String>,
}

/// `patronictl` prints nothing if the config key does not exist.
pub async fn show_config(session: &Session<'_>, arguments: &ShowConfigArguments) -> Outcome {
    let scope = session.scope(arguments.cluster.as_ref())?;
    let cluster = session.cluster(&scope).await?;
    let Some(config) = &cluster.config else {
        return match session.is_pgherd() {
            true => Err(err!(
                "cluster {scope} has no dynamic configuration",
                hint = "the first leader writes it"
            )
            .into()),
            false => Ok(Verdict::Done),
        };
    };
    let value = serde_json::from_str(&config.text);
    let value = value.context("the config key does not contain valid JSON")?;
    session.console.write(&yaml_text::block(&value))?;
    Ok(Verdict::Done)
}
