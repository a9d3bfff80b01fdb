//! The leader gives a cluster that grows the replication mode of its new size.

use super::{Access, history};
use pgherd_dynamic_config::DynamicConfig;
use pgherd_dynamic_config::growth::{Growth, Standbys};
use pgherd_types::{Cluster, ConfigKey, DcsError, DcsWrite};
use std::rc::Rc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// For `pgherd config-history`.
const AUTHOR: &str = "pgherd, for a new standby";

pub(super) async fn watch(access: Rc<Access>) {
    let mut parsed: Option<(ConfigKey, DynamicConfig)> = None;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let status = access.status.load_full();
        let Some(cluster) = status.cluster().filter(|_| status.leader_until.is_some()) else {
            continue;
        };
        let Some(key) = &cluster.config else {
            continue;
        };
        if parsed.as_ref().is_none_or(|(seen, _)| seen != key) {
            parsed = Some((
                key.clone(),
                DynamicConfig::first(&key.text).unwrap_or_default(),
            ));
        }
        if let Some(text) = parsed.as_ref().and_then(|(_, it)| next(cluster, it)) {
            replace(&access, cluster, key, text).await;
        }
    }
}

fn next(cluster: &Cluster, config: &DynamicConfig) -> Option<String> {
    let settings = &config.settings;
    // An operation has checked its preconditions against the present mode.
    if config.growth == Growth::default() || settings.pause || cluster.has_active_operation() {
        return None;
    }
    let standbys = Standbys::of(cluster, settings);
    config
        .growth
        .next(&config.text, settings.sync.mode, standbys)
}

/// The write compares the revision, so an operator's concurrent change takes precedence.
async fn replace(access: &Access, cluster: &Cluster, key: &ConfigKey, text: String) {
    history::record(access, cluster, None).await;
    let write = DcsWrite::ReplaceConfig {
        text: text.clone(),
        seen: Some(key.mod_revision),
    };
    match access.write(write).await {
        Ok(()) => {
            log::info!(
                "adapted the replication mode to the new standbys; see pgherd config-history"
            );
            history::record_own(access, &text, AUTHOR).await;
        }
        Err(DcsError::Conflict) => {}
        Err(cause) => {
            log::warn!(
                "could not adapt the replication mode to the new standbys: {cause}; retrying"
            );
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
