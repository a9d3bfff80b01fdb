//! What each phase of a rotation changes in a configuration file. The section `rotation` records the
//! phase, and holds the new secrets until they are used.

use pgherd_managed_store::Secret;
use pgherd_tls::PostgresCa;
use pgherd_types::{Result, RotationPhase};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub const SECTION: &str = "rotation";
/// The CA certificates of a witness.
pub const CA_CERTIFICATE: &str = "restapi.ca_certificate";

/// A secret that all machines share.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SharedSecret {
    Store,
    Restapi,
    Superuser,
    Replication,
    Rewind,
    Application,
    Ca,
}

impl SharedSecret {
    pub const ALL: [Self; 7] = [
        Self::Store,
        Self::Restapi,
        Self::Superuser,
        Self::Replication,
        Self::Rewind,
        Self::Application,
        Self::Ca,
    ];

    pub const fn key(self) -> &'static str {
        match self {
            Self::Store => "store.secret",
            Self::Restapi => "restapi.authentication.password",
            Self::Superuser => "postgresql.authentication.superuser.password",
            Self::Replication => "postgresql.authentication.replication.password",
            Self::Rewind => "postgresql.authentication.rewind.password",
            Self::Application => "postgresql.authentication.application.password",
            Self::Ca => "postgresql.tls.ca_keys",
        }
    }

    /// The key that lists further valid values.
    pub const fn others_key(self) -> Option<&'static str> {
        match self {
            Self::Store => Some("store.other_secrets"),
            Self::Restapi => Some("restapi.other_passwords"),
            Self::Superuser => Some("postgresql.authentication.superuser.other_passwords"),
            Self::Replication | Self::Rewind | Self::Application | Self::Ca => None,
        }
    }

    pub const fn used_from(self) -> RotationPhase {
        match self {
            Self::Store | Self::Restapi => RotationPhase::Switching,
            Self::Superuser | Self::Replication | Self::Rewind => RotationPhase::ChangingPasswords,
            Self::Application | Self::Ca => RotationPhase::Confirming,
        }
    }

    /// A witness does not get such a secret, and a standby cluster has that of its source.
    pub const fn belongs_to_database(self) -> bool {
        !matches!(self, Self::Store | Self::Restapi)
    }

    pub fn generate(self) -> Result<String> {
        match self {
            Self::Ca => PostgresCa::generate(),
            _ => Ok(Secret::generate().expose().to_owned()),
        }
    }

    /// The value in use, followed by the other valid ones.
    pub fn values(self, tree: &Value) -> Vec<Value> {
        let keys = [self.key()].into_iter().chain(self.others_key());
        keys.flat_map(|key| match get(tree, key) {
            Value::Null => Vec::new(),
            Value::Array(items) => items.clone(),
            value => vec![value.clone()],
        })
        .collect()
    }

    fn apply(self, tree: &mut Value, new: Value, phase: RotationPhase) {
        let mut values = self.values(tree);
        if values.is_empty() {
            return;
        }
        values.retain(|it| *it != new);
        values.insert(
            if phase < self.used_from() {
                values.len()
            } else {
                0
            },
            new,
        );
        if phase >= RotationPhase::Retiring && phase > self.used_from() {
            // A delayed standby still has the superuser's previous password.
            values.truncate(if self == Self::Superuser { 2 } else { 1 });
        }
        if self == Self::Ca {
            return set(tree, self.key(), values.into());
        }
        set(tree, self.key(), values.remove(0));
        if let Some(key) = self.others_key() {
            set(tree, key, (!values.is_empty()).then_some(values).into());
        }
    }
}

/// The new secrets, and how far a machine has taken them into use.
#[derive(Clone, PartialEq, Eq, derive_more::Debug, Serialize, Deserialize)]
#[debug("***")]
pub struct NewSecrets {
    pub id: String,
    pub phase: RotationPhase,
    /// In a file, a secret that is in use is empty here.
    pub values: BTreeMap<SharedSecret, String>,
    /// In a file: an earlier rotation was confirmed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_confirmed: bool,
}

impl NewSecrets {
    /// Those of the last rotation that has changed this file.
    pub fn recorded(tree: &Value) -> Option<Self> {
        let mut recorded = Self::deserialize(&tree[SECTION]).ok()?;
        for (secret, value) in recorded.values.iter_mut().filter(|(_, it)| it.is_empty()) {
            value.extend(secret.values(tree).first().and_then(Value::as_str));
        }
        recorded.values.retain(|_, it| !it.is_empty());
        Some(recorded)
    }

    /// Includes all earlier phases, and never undoes a later one.
    pub fn apply(mut self, tree: &mut Value) {
        match Self::recorded(tree) {
            Some(recorded) if recorded.id == self.id => {
                self.phase = self.phase.max(recorded.phase);
                self.follows_confirmed = recorded.follows_confirmed;
            }
            earlier => self.follows_confirmed = earlier.is_some_and(|it| it.has_revoked_password()),
        }
        for (secret, value) in &mut self.values {
            secret.apply(tree, value.as_str().into(), self.phase);
            if self.phase >= secret.used_from() {
                value.clear();
            }
        }
        tree[SECTION] = json!(self);
    }

    /// Whether this rotation or an earlier one has replaced the application's password.
    pub fn has_revoked_password(&self) -> bool {
        self.follows_confirmed || self.phase >= RotationPhase::Confirming
    }

    /// The command that completes the rotation, if an old secret is still valid.
    pub fn next_command(&self) -> Option<&'static str> {
        let concerns_clients = self
            .values
            .keys()
            .any(|it| it.used_from() == RotationPhase::Confirming);
        match self.phase {
            phase if phase < RotationPhase::Retiring => Some("pgherd rotate"),
            RotationPhase::RetiringCa => None,
            _ => concerns_clients.then_some("pgherd rotate --confirm"),
        }
    }
}

/// The value of a dotted key, or null.
pub fn get<'a>(tree: &'a Value, key: &str) -> &'a Value {
    key.split('.').fold(tree, |section, name| &section[name])
}

/// Null removes the key. Does nothing if its section is missing.
pub fn set(tree: &mut Value, key: &str, value: Value) {
    let mut names = key.split('.');
    let name = names.next_back().unwrap_or_default();
    match names
        .try_fold(tree, Value::get_mut)
        .and_then(Value::as_object_mut)
    {
        Some(section) if value.is_null() => _ = section.shift_remove(name),
        Some(section) => _ = section.insert(name.to_owned(), value),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::RotationPhase::*;

    const PHASES: [RotationPhase; 6] = [
        Distributing,
        Switching,
        ChangingPasswords,
        Retiring,
        Confirming,
        RetiringCa,
    ];

    fn after(phases: &[RotationPhase]) -> Value {
        let login = json!({"password": "old"});
        let roles = json!({"superuser": login, "replication": login, "rewind": login, "application": login});
        let mut tree = json!({
            "store": {"secret": "old"},
            "restapi": {"authentication": login},
            "postgresql": {"authentication": roles, "tls": {"ca_keys": ["old"]}},
        });
        for &phase in phases {
            let values = SharedSecret::ALL.map(|it| (it, "new".to_owned())).into();
            NewSecrets {
                id: "id".to_owned(),
                phase,
                values,
                follows_confirmed: false,
            }
            .apply(&mut tree);
        }
        tree
    }

    #[test]
    fn machines_in_adjacent_phases_accept_each_other() {
        for count in 0..PHASES.len() {
            for secret in [
                SharedSecret::Store,
                SharedSecret::Restapi,
                SharedSecret::Superuser,
                SharedSecret::Ca,
            ] {
                let [behind, ahead] =
                    [count, count + 1].map(|it| secret.values(&after(&PHASES[..it])));
                assert!(
                    behind.contains(&ahead[0]) && ahead.contains(&behind[0]),
                    "{secret:?} {count}"
                );
            }
        }
    }

    #[test]
    fn a_confirmation_is_remembered_during_later_rotations() {
        for (last, is_revoked) in [(Retiring, false), (Confirming, true)] {
            let mut tree = after(&[last]);
            for (id, phase) in [("2", Distributing), ("2", Retiring), ("3", Distributing)] {
                NewSecrets {
                    id: id.to_owned(),
                    phase,
                    values: BTreeMap::new(),
                    follows_confirmed: false,
                }
                .apply(&mut tree);
                let recorded = NewSecrets::recorded(&tree).unwrap();
                assert_eq!(recorded.has_revoked_password(), is_revoked, "{id}");
            }
        }
    }

    #[test]
    fn a_skipped_or_late_phase_does_not_change_the_result() {
        for (index, phase) in PHASES.into_iter().enumerate() {
            let tree = after(&PHASES[..=index]);
            assert_eq!(tree, after(&[phase, Distributing, phase]));
            let recorded = NewSecrets::recorded(&tree).unwrap();
            assert_eq!(Vec::from_iter(recorded.values.values()), ["new"; 7]);
        }
    }
}
