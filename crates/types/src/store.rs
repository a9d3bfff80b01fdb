//! How messages refer to the DCS. The adapter provides the wording, so that no other code names a
//! particular product.

use std::collections::BTreeMap;

/// The product and the location of this cluster's keys. It displays as the product's name.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{name}")]
pub struct StoreDescription {
    name: &'static str,
    delete_command: String,
    /// By key, where the DCS needs another command than `delete_command`.
    special_commands: BTreeMap<&'static str, String>,
}

impl StoreDescription {
    /// `delete_command` followed by the name of a key must be a command that deletes this key.
    pub const fn new(name: &'static str, delete_command: String) -> Self {
        Self {
            name,
            delete_command,
            special_commands: BTreeMap::new(),
        }
    }
    /// Sets the complete command that deletes one key.
    #[must_use]
    pub fn with_delete_command(mut self, key: &'static str, command: String) -> Self {
        self.special_commands.insert(key, command);
        self
    }
    /// For example "etcd".
    pub const fn name(&self) -> &'static str {
        self.name
    }
    /// The shell command that deletes a key of this cluster, such as `leader`.
    pub fn delete_command(&self, key: &str) -> String {
        match self.special_commands.get(key) {
            Some(command) => command.clone(),
            None => format!("{}{key}", self.delete_command),
        }
    }
}

/// For text that is written without knowing the product.
impl Default for StoreDescription {
    fn default() -> Self {
        Self::new("DCS", "delete the key ".to_owned())
    }
}
