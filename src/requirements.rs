//! Checks the requirements of a configuration on behalf of its agent, which has another `PATH`.

use crate::host_agents::{self, HostAgent};
use pgherd_conditions::Finding;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_node_config::NodeSettings;
use pgherd_postgres::missing_requirements;
use pgherd_types::Cluster;
use std::path::Path;

/// What the configuration in `file` and in the DCS needs, and this host lacks.
pub fn missing(
    agents: &[HostAgent],
    file: &Path,
    settings: &NodeSettings,
    cluster: Option<&Cluster>,
) -> Vec<Finding> {
    let options = pgherd_agent::wire::postgres_options(settings);
    let stored = cluster.and_then(|it| DynamicConfig::first(&it.config.as_ref()?.text).ok());
    let search_path = host_agents::search_path_for(agents, file);
    missing_requirements(&options, stored.as_ref(), Some(&search_path))
}
