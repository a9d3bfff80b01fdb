//! Removes secrets from bug reports and from responses to unauthenticated clients. A secret can hide
//! in any command, URL or parameter, so a string in a configuration is kept only if its key is known
//! to be harmless.

use serde_json::{Value, json};
use std::collections::BTreeSet;

pub const MASK: &str = "(redacted)";
const HARMLESS: &str = "address allowed_networks bin_dir config_dir connect_address data_dir \
    denied_networks host hosts interface level listen members mode name namespace password_encryption \
    pgpass phase plugin role scope shared_preload_libraries site state_dir synchronous_commit \
    synchronous_cross_site synchronous_mode type unix_socket_directories username wal_level";
/// Parts of the keys whose values are secret even if they are numbers.
const SENSITIVE: [&str; 5] = ["auth", "key", "pass", "secret", "token"];
/// Replacing every shorter string would make the logs unreadable.
const SEARCHED_BYTES_MIN: usize = 12;

#[derive(Default)]
pub struct Redaction {
    removed: BTreeSet<String>,
}

impl Redaction {
    /// Masks the values in a configuration, and remembers them for [`Self::text`].
    pub fn configuration(&mut self, key: &str, value: &mut Value) {
        let is_sensitive = SENSITIVE.iter().any(|it| key.to_lowercase().contains(it));
        let text = match value {
            Value::Object(map) => {
                return map
                    .iter_mut()
                    .for_each(|(key, it)| self.configuration(key, it));
            }
            Value::Array(items) => {
                return items.iter_mut().for_each(|it| self.configuration(key, it));
            }
            Value::String(text) => text.clone(),
            Value::Number(number) if is_sensitive => number.to_string(),
            Value::Number(_) | Value::Bool(_) | Value::Null => return,
        };
        // Options of pg_hba.conf and addresses can include a password.
        let is_harmless = (HARMLESS.split(' ').any(|it| it == key) && !text.contains('@'))
            || (key == "pg_hba" && !text.contains('='));
        let is_quantity = text
            .trim_end_matches(char::is_alphabetic)
            .parse::<f64>()
            .is_ok()
            && text.len() < SEARCHED_BYTES_MIN;
        if is_harmless
            || text.is_empty()
            || (!is_sensitive && (is_quantity || text == "on" || text == "off"))
        {
            return;
        }
        *value = MASK.into();
        if is_sensitive || text.len() >= SEARCHED_BYTES_MIN {
            let escaped = json!(text).to_string();
            self.removed
                .extend([escaped[1..escaped.len() - 1].to_owned(), text]);
        }
    }

    pub fn text(&self, text: &str) -> String {
        let mut secrets = Vec::from_iter(&self.removed);
        secrets.sort_by_key(|it| std::cmp::Reverse(it.len()));
        secrets
            .into_iter()
            .fold(text.to_owned(), |text, secret| text.replace(secret, MASK))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_harmless_values_remain() {
        let mut tree = json!({
            "name": "pg1",
            "password": 4711,
            "hosts": ["http://user:hidden@etcd"],
            "pg_hba": ["host all all all ldap ldapbindpasswd=hidden", "local all all peer"],
            "parameters": {"work_mem": "4MB", "archive_command": "KEY=\"hidden\" push %p"},
        });
        let (mut redaction, log) = (Redaction::default(), tree.to_string());
        redaction.configuration("", &mut tree);
        for text in [tree.to_string(), redaction.text(&log)] {
            assert!(!text.contains("hidden") && !text.contains("4711"), "{text}");
            assert!(
                ["pg1", "4MB", "all peer"]
                    .iter()
                    .all(|it| text.contains(it)),
                "{text}"
            );
        }
    }
}
