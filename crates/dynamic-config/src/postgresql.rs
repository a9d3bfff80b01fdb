//! The `postgresql` section: server parameters, scripts and replica creation methods.

use crate::findings::{KEPT, Section};
use crate::networks::Networks;
use crate::roles::{Overlay, RoleClass};
use crate::scripts::Scripts;
use crate::sockets::socket_warning;
use crate::values;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// PostgreSQL's parameters by their lower-case names.
pub type Parameters = BTreeMap<String, String>;

/// PostgreSQL reads this many in 0.2 s, but needs minutes for ten times as many.
const PARAMETERS_MAX: usize = 1000;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct PostgresqlSection {
    pub parameters: Parameters,
    /// Recovery parameters (`restore_command`, …).
    pub recovery_conf: Parameters,
    /// Lines of `pg_hba.conf`. If it is empty, the file is not changed.
    pub pg_hba: Vec<String>,
    pub networks: Networks,
    /// Lines of `pg_ident.conf`. If it is empty, the file is not changed.
    pub pg_ident: Vec<String>,
    /// Lines of `pg_hosts.conf`. If it is empty, the file is not changed.
    pub pg_hosts: Vec<String>,
    /// Role-specific overrides.
    pub roles: BTreeMap<RoleClass, Overlay>,
    /// The user's scripts.
    pub scripts: Scripts,
    /// The methods for creating a replica, in their order.
    pub replica_methods: Vec<String>,
    /// Definitions of custom replica creation methods.
    pub sections: Map<String, Value>,
}

pub fn too_many_parameters(count: usize) -> Option<String> {
    let refused = count > PARAMETERS_MAX;
    refused.then(|| {
        format!(
            "{count} parameters are too many: at most {PARAMETERS_MAX} are allowed, because PostgreSQL takes too \
             long to read more"
        )
    })
}

pub(crate) fn read(section: &Section<'_>, before: &PostgresqlSection) -> PostgresqlSection {
    let replica_methods = section
        .texts(
            &["create_replica_methods", "create_replica_method"],
            Some(&before.replica_methods),
        )
        .unwrap_or_default();
    PostgresqlSection {
        parameters: parameters(section, "parameters", Some(&before.parameters)).unwrap_or_default(),
        recovery_conf: parameters(section, "recovery_conf", Some(&before.recovery_conf))
            .unwrap_or_default(),
        pg_hba: section
            .texts(&["pg_hba"], Some(&before.pg_hba))
            .unwrap_or_default(),
        pg_ident: section
            .texts(&["pg_ident"], Some(&before.pg_ident))
            .unwrap_or_default(),
        pg_hosts: section
            .texts(&["pg_hosts"], Some(&before.pg_hosts))
            .unwrap_or_default(),
        networks: Networks::read(section, &before.networks),
        roles: roles(section, &before.roles),
        scripts: Scripts::read(section, &before.scripts),
        replica_methods,
        sections: section.other_maps(),
    }
}

/// A parameter with an invalid value keeps its previous value.
fn parameters(section: &Section<'_>, key: &str, before: Option<&Parameters>) -> Option<Parameters> {
    let map = match section.get(key)? {
        Value::Object(map) => map,
        _ => {
            section.config_error(key, "must be a map", "keeping the previous values");
            return before.cloned();
        }
    };
    if let Some(cause) = too_many_parameters(map.len()) {
        section.config_error(key, &cause, "keeping the previous values");
        return before.cloned();
    }
    let mut parameters = Parameters::new();
    // An empty string is a value; null is not.
    for (name, value) in map.iter().filter(|(_, value)| !value.is_null()) {
        let lower = name.to_lowercase();
        let kept = || before.and_then(|before| before.get(&lower)).cloned();
        let value = values::text(value).or_else(|| {
            section.config_error(&format!("{key}.{name}"), "must be a single value", KEPT);
            kept()
        });
        if let Some(value) = &value
            && let Some(warning) = socket_warning(name, value, None)
        {
            section.warn(&format!("{key}.{name}"), &warning);
        }
        if parameters.contains_key(&lower) {
            let cause = "this parameter is also set with other capitalization; set one to null";
            section.ineffective(&format!("{key}.{name}"), cause);
        }
        parameters.extend(value.map(|value| (lower, value)));
    }
    Some(parameters)
}

fn roles(
    section: &Section<'_>,
    before: &BTreeMap<RoleClass, Overlay>,
) -> BTreeMap<RoleClass, Overlay> {
    let overlay = |role: RoleClass| {
        let key = |name: &str| format!("{name}_{}", role.suffix());
        let before = before.get(&role).cloned().unwrap_or_default();
        let overlay = Overlay {
            parameters: parameters(section, &key("parameters"), before.parameters.as_ref()),
            pg_hba: section.texts(&[&key("pg_hba")], before.pg_hba.as_ref()),
            pg_ident: section.texts(&[&key("pg_ident")], before.pg_ident.as_ref()),
            pg_hosts: section.texts(&[&key("pg_hosts")], before.pg_hosts.as_ref()),
        };
        (role, overlay)
    };
    RoleClass::ALL
        .into_iter()
        .map(overlay)
        .filter(|(_, overlay)| !overlay.is_empty())
        .collect()
}
