//! The configuration that may change at run time. The operator replaces the dynamic part and the
//! settings owner replaces the local part; every actor reads both.

use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::known_keywords::leave_out_unknown;
use crate::server::standby_names::PARAMETER;
use crate::settings::controlled::add_versions_default;
use crate::settings::local_options;
use crate::settings::methods::{self, CloneMethod};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::ServerConfig;
use arc_swap::ArcSwap;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use pgherd_conditions::FindingSet;
use pgherd_dynamic_config::{DynamicConfig, RoleClass, Scripts};
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct Configuration {
    /// The options of the current configuration file.
    local: ArcSwap<PostgresOptions>,
    in_force: RwLock<InForce>,
}

impl Configuration {
    pub fn new(local: &PostgresOptions, dynamic: DynamicConfig, findings: &FindingSet) -> Self {
        Self {
            local: ArcSwap::from_pointee(local.clone()),
            in_force: RwLock::new(InForce::of(local, Arc::new(dynamic), findings)),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, InForce> {
        self.in_force.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, InForce> {
        self.in_force.write()
    }
}

/// The dynamic configuration, and the result of merging it with the local one.
#[derive(Debug, Default)]
struct InForce {
    dynamic: Arc<DynamicConfig>,
    merged: ServerConfig,
    /// The methods to create a replica, in the order in which pgherd tries them.
    clone_methods: Vec<CloneMethod>,
}

impl InForce {
    fn of(local: &PostgresOptions, dynamic: Arc<DynamicConfig>, findings: &FindingSet) -> Self {
        let (merged, clone_methods) = (
            ServerConfig::merge(local, &dynamic, findings),
            methods::clone_methods(local, &dynamic, findings),
        );
        Self {
            dynamic,
            merged,
            clone_methods,
        }
    }
}

impl Postgres {
    /// The options of the current configuration file.
    pub fn current(&self) -> Arc<PostgresOptions> {
        self.configuration.local.load_full()
    }

    /// The current options for a connection to another server. Their credentials verify its issued
    /// certificate. The source of a standby cluster must have the same CA.
    pub(crate) fn options_for_source(&self) -> Arc<PostgresOptions> {
        let (current, in_force) = (self.current(), self.configuration.read());
        if current.tls.is_none() {
            return current;
        }
        let mut options = PostgresOptions::clone(&current);
        let roles = [&mut options.superuser, &mut options.replication];
        for role in roles.into_iter().chain(&mut options.rewind) {
            current.add_verification(&in_force.merged, &mut role.extra);
        }
        Arc::new(options)
    }

    /// The effective configuration, merged from the dynamic and the local one.
    pub fn config(&self) -> ServerConfig {
        let mut config = self.configuration.read().merged.clone();
        add_versions_default(
            &mut config.controlled,
            major_version(&self.options.data_dir),
        );
        config
    }

    /// The user-defined scripts of the effective configuration.
    pub fn scripts(&self) -> Scripts {
        self.configuration.read().merged.scripts.clone()
    }

    /// The current dynamic configuration.
    pub fn dynamic(&self) -> Arc<DynamicConfig> {
        self.configuration.read().dynamic.clone()
    }

    /// Stores a dynamic configuration without writing a file. The current configuration is passed
    /// again on every role change. It is not merged again, because that would repeat every warning
    /// about a parameter.
    pub(crate) fn take_dynamic(&self, dynamic: Arc<DynamicConfig>) {
        if self.dynamic() == dynamic {
            return;
        }
        let new = InForce::of(&self.current(), dynamic, &self.conditions);
        *self.configuration.write() = new;
    }

    /// Stores a new local configuration without writing a file. Options whose change needs a
    /// restart of pgherd keep their old values.
    pub fn take_local(&self, new: PostgresOptions) {
        let mut new = local_options::changeable(&self.options, new);
        leave_out_unknown(&mut new, &self.conditions);
        let mut config = self.configuration.write();
        *config = InForce::of(&new, config.dynamic.clone(), &self.conditions);
        self.configuration.local.store(Arc::new(new));
    }

    /// The user's value of `synchronous_standby_names` for a primary, or for a server in recovery.
    pub(crate) fn users_standby_names(&self, in_recovery: bool) -> String {
        let role = match (in_recovery, self.leads_standby_cluster()) {
            (false, _) => RoleClass::Primary,
            (true, true) => RoleClass::StandbyLeader,
            (true, false) => RoleClass::Replica,
        };
        let config = self.configuration.read();
        config
            .merged
            .parameter(role, PARAMETER)
            .unwrap_or_default()
            .to_owned()
    }

    /// The methods to create a replica, in the order in which pgherd tries them.
    pub(crate) fn clone_methods(&self) -> Vec<CloneMethod> {
        self.configuration.read().clone_methods.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_configuration_is_not_merged_again() {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let server =
            Postgres::open(PostgresOptions::new("a".into(), "s", &dir.join("data"))).unwrap();
        let in_force = server.dynamic();
        server.take_dynamic(Arc::new((*in_force).clone()));
        assert!(
            Arc::ptr_eq(&in_force, &server.dynamic()),
            "its warnings were logged again"
        );
        let other = DynamicConfig::first(r#"{"ttl": 40}"#).unwrap();
        server.take_dynamic(Arc::new(other.clone()));
        assert_eq!(*server.dynamic(), other);
    }
}
