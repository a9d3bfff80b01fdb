//! `run`: loads and validates the configuration, then runs the agent.

use super::{config_file, fail, set_agent_file, variables, with_cluster_name};
use clap::Args;
use pgherd_agent::{logging, panics, wire};
use pgherd_node_config::{NodeSettings, Source};
use pgherd_types::{Error, Result, err};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Args)]
pub struct RunArguments {
    /// Configuration file, or a directory of *.yml files. PATRONI_* environment variables
    /// override the file, and can be used instead of one.
    pub config: Option<PathBuf>,
}

/// Searches for the configuration file only if no PATRONI_* variable is set, because the variables
/// can be the whole configuration.
pub fn find_source(config: Option<PathBuf>) -> Result<Source> {
    let mut source = Source {
        path: config,
        variables: variables().collect(),
    };
    if source.is_empty() {
        source.path = Some(config_file::for_new_agent(&variables().collect())?);
    }
    Ok(source)
}

/// True for a configuration with the section `store` and without the section `postgresql`.
pub fn is_for_witness(source: &Source) -> bool {
    let tree = pgherd_node_config::merged(source.path.as_deref(), source.variables.iter().cloned());
    tree.is_ok_and(|tree| tree.get("store").is_some() && tree.get("postgresql").is_none())
}

pub fn find_and_run(config: Option<PathBuf>) -> ExitCode {
    find_source(config).map_or_else(fail, |source| run(source.path))
}

/// Nothing on this host is modified before the configuration has been validated.
pub fn run(config: Option<PathBuf>) -> ExitCode {
    let source = Source {
        path: config,
        variables: variables().collect(),
    };
    set_agent_file(source.path.as_deref());
    let loaded = match source.load() {
        Ok(loaded) => loaded,
        Err(error) if is_for_witness(&source) => {
            return fail(Error::from(error).with_hint(
                "a configuration without a postgresql section is for a witness: run pgherd \
                 witness, or start the service pgherd-witness",
            ));
        }
        Err(error) => return fail(error),
    };
    if rustix::process::geteuid().is_root() {
        return fail(err!(
            "must not run as root, because PostgreSQL does not allow it",
            hint = "run pgherd as the user that owns the data directory, such as postgres"
        ));
    }
    // Capabilities belong to a thread, so this precedes every other thread and child process.
    pgherd_virtual_ip::keep_from_children();
    if let Some(cause) = pgherd_process::unwatchable_reason() {
        return fail(cause);
    }
    if let Err(error) = logging::start(&loaded.settings.log, with_cluster_name) {
        return fail(error);
    }
    panics::install();
    let NodeSettings { name, scope, .. } = &loaded.settings;
    log::info!(
        "pgherd {} is starting as member {name} of cluster {scope}",
        pgherd_types::PRODUCT_VERSION
    );
    for warning in &loaded.warnings {
        log::warn!("{warning}");
    }
    let code = wire::run(source, loaded.settings);
    log::logger().flush();
    code
}
