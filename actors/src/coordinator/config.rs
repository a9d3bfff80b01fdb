//! Tracks the dynamic configuration in the DCS. If the `config` key becomes invalid or disappears,
//! the last valid configuration stays in effect: wiping the DCS must not change the cluster's
//! behavior.

use crate::conditions::node::DYNAMIC_CONFIG_INVALID;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::{Cluster, LocalPolicy, Revision, Settings, StoreDescription, log_error};
use std::sync::Arc;

/// The configuration in use.
pub struct ConfigTree {
    policy: LocalPolicy,
    config: Arc<DynamicConfig>,
    seen: Option<(Option<Revision>, bool)>,
    from_dcs: bool,
}

impl ConfigTree {
    /// Starts with the local section `bootstrap.dcs` as JSON text.
    pub fn new(bootstrap_dcs: &str, policy: LocalPolicy) -> Self {
        let config = DynamicConfig::first(bootstrap_dcs).unwrap_or_else(|e| {
            log_error!(
                "{e}; using the default configuration",
                hint = "correct it with pgherd edit-config"
            );
            DynamicConfig::default()
        });
        Self {
            policy,
            config: Arc::new(config),
            seen: None,
            from_dcs: false,
        }
    }

    pub fn in_force(&self) -> &Arc<DynamicConfig> {
        &self.config
    }

    /// The settings in use, with the local overrides.
    pub fn settings(&self) -> Settings {
        self.policy.over(self.config.settings.clone())
    }

    /// Checks the key `config`. Returns the settings if they may have changed.
    pub fn observe(&mut self, cluster: &Cluster, store: &StoreDescription) -> Option<Settings> {
        let all_ours = cluster.all_members_run_pgherd();
        let key = cluster.config.as_ref();
        let seen = (key.map(|k| k.mod_revision), all_ours);
        if self.seen == Some(seen) {
            return None;
        }
        self.seen = Some(seen);
        let problem = match key {
            Some(key) if key.valid => {
                self.from_dcs = true;
                self.read(&key.text, all_ours)
            }
            _ => {
                // The minimum values depend on whether all members run pgherd.
                self.read(&self.config.text.clone(), all_ours);
                match key {
                    Some(_) => Some(format!("the config key in {store} is not a JSON object")),
                    None => self
                        .from_dcs
                        .then(|| format!("the config key was removed from {store}")),
                }
            }
        };
        DYNAMIC_CONFIG_INVALID
            .set(problem.map(|it| format!("{it}; keeping the last valid configuration")));
        Some(self.settings())
    }

    /// Returns the error if the text is rejected.
    fn read(&mut self, text: &str, all_ours: bool) -> Option<String> {
        let checked = match pgherd_dynamic_config::read(text, &self.config, all_ours) {
            Ok(checked) => checked,
            Err(error) => return Some(error.to_string()),
        };
        for warning in &checked.warnings {
            log::warn!("dynamic configuration: {warning}");
        }
        self.config = Arc::new(checked.config);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::RewindPolicy;

    #[test]
    fn the_local_rewind_policy_overrides_the_dynamic_configuration() {
        let text = r#"{"postgresql":{"use_pg_rewind":true,"remove_data_directory_on_rewind_failure":true}}"#;
        let policy = LocalPolicy {
            replace_on_failure: Some(false),
            replace_on_divergence: Some(true),
            ..LocalPolicy::default()
        };
        let settings = ConfigTree::new(text, policy)
            .observe(&Cluster::default(), &StoreDescription::default())
            .unwrap();
        let wanted = RewindPolicy {
            use_pg_rewind: Some(true),
            replace_on_failure: false,
            replace_on_divergence: true,
        };
        assert_eq!(settings.rewind, wanted);
    }
}
