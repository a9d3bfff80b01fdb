//! Tracks the dynamic configuration in the DCS. If the `config` key becomes invalid or disappears,
//! the last valid configuration stays in effect: wiping the DCS must not change the cluster's
//! behavior. The section `standby_cluster` also stays in effect until the `site_role` key shows that
//! the promotion has been approved.

use crate::conditions::node::DYNAMIC_CONFIG_INVALID;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_types::site_record::SiteRecord;
use pgherd_types::{
    Cluster, LocalPolicy, MemberName, Revision, Settings, StoreDescription, log_error,
};
use std::sync::Arc;

/// The configuration in use.
pub struct ConfigTree {
    policy: LocalPolicy,
    /// As in the `config` key.
    configured: DynamicConfig,
    site: SiteRecord,
    /// With the effects of `site`.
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
            configured: config.clone(),
            site: SiteRecord::default(),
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

    /// Checks the keys `config` and `site_role`. Returns the settings if they may have changed.
    pub fn observe(
        &mut self,
        cluster: &Cluster,
        me: &MemberName,
        store: &StoreDescription,
    ) -> Option<Settings> {
        let is_reconfigured = self.read_key(cluster, store);
        let source = self.site.source.clone();
        self.site.update(&cluster.site);
        let has_section = self.configured.standby_cluster.is_some();
        let site_role = self.site.role(has_section, cluster.is_led_by(me));
        if !is_reconfigured && source == self.site.source && site_role == self.config.site_role {
            return None;
        }
        let all_ours = cluster.all_members_run_pgherd();
        let retained = (self.site.source.as_ref().filter(|_| !has_section))
            .and_then(|section| self.configured.with_retained_source(section, all_ours));
        self.config = Arc::new(DynamicConfig {
            site_role,
            ..retained.unwrap_or_else(|| self.configured.clone())
        });
        Some(self.settings())
    }

    /// Returns whether the configuration may have changed.
    fn read_key(&mut self, cluster: &Cluster, store: &StoreDescription) -> bool {
        let all_ours = cluster.all_members_run_pgherd();
        let key = cluster.config.as_ref();
        let seen = (key.map(|k| k.mod_revision), all_ours);
        if self.seen == Some(seen) {
            return false;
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
        true
    }

    /// Returns the error if the text is rejected.
    fn read(&mut self, text: &str, all_ours: bool) -> Option<String> {
        let checked = match pgherd_dynamic_config::read(text, &self.configured, all_ours) {
            Ok(checked) => checked,
            Err(error) => return Some(error.to_string()),
        };
        for warning in &checked.warnings {
            log::warn!("dynamic configuration: {warning}");
        }
        self.configured = checked.config;
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::RewindPolicy;

    #[test]
    fn a_removed_standby_cluster_section_applies_until_the_promotion_is_approved() {
        let mut tree = ConfigTree::new("{}", LocalPolicy::default());
        let mut source_after = |source: Option<&str>, revision| {
            let mut cluster = Cluster::default();
            (cluster.site.source, cluster.site.revision) = (source.map(str::to_owned), revision);
            tree.observe(&cluster, &"a".into(), &StoreDescription::default());
            assert_eq!(tree.settings().standby_section, None);
            tree.settings().standby_cluster?.host
        };
        let (far, revision) = (Some("far".to_owned()), Some(Revision::default()));
        assert_eq!(source_after(Some(r#"{"host":"far"}"#), revision), far);
        assert_eq!(source_after(None, None), far, "the key was lost");
        assert_eq!(source_after(None, revision), None);
    }

    #[test]
    fn the_local_rewind_policy_overrides_the_dynamic_configuration() {
        let text = r#"{"postgresql":{"use_pg_rewind":true,"remove_data_directory_on_rewind_failure":true}}"#;
        let policy = LocalPolicy {
            replace_on_failure: Some(false),
            replace_on_divergence: Some(true),
            ..LocalPolicy::default()
        };
        let settings = ConfigTree::new(text, policy)
            .observe(
                &Cluster::default(),
                &"a".into(),
                &StoreDescription::default(),
            )
            .unwrap();
        let wanted = RewindPolicy {
            use_pg_rewind: Some(true),
            replace_on_failure: false,
            replace_on_divergence: true,
        };
        assert_eq!(settings.rewind, wanted);
    }
}
