//! Typed access to one map of the configuration. Every key that is read is marked as known, and
//! `finish` warns about the remaining keys, which are probably misspelt.

use super::error::SettingsError;
use pgherd_dynamic_config::{nearest, too_many_parameters, unknown_key};
use pgherd_types::{Error, err};
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// Shared by all sections: the origins of values, and the warnings.
pub struct Diagnostics {
    /// The name of the file or directory.
    pub file: String,
    /// From the dotted path of a key to `file:line` or the name of a variable.
    pub origins: HashMap<String, String>,
    pub warnings: RefCell<Vec<Error>>,
    /// The first warning about an invisible character.
    pub invisible: Option<SettingsError>,
    /// The environment, for the defaults that other tools define, such as `KUBECONFIG`.
    pub variables: Vec<(String, String)>,
}

impl Diagnostics {
    /// The location of the key or, if the key is missing, of its section.
    fn place(&self, path: &str) -> &str {
        let above = path.rsplit_once('.').map(|(above, _)| above);
        match (self.origins.get(path), above) {
            (Some(place), _) => place,
            (None, Some(above)) => self.place(above),
            (None, None) => &self.file,
        }
    }
    /// An error about the key at `path`.
    pub fn error(&self, path: &str, message: impl Into<Error>) -> SettingsError {
        SettingsError {
            place: self.place(path).to_owned(),
            key: Some(path.to_owned()),
            message: message.into(),
        }
    }
    /// A warning about the key at `path`.
    pub fn warn(&self, path: &str, message: impl Into<Error>) {
        self.warnings
            .borrow_mut()
            .push(self.error(path, message).into());
    }
}

/// One map of the configuration. A missing map is read as an empty one.
pub struct Section<'a> {
    diagnostics: &'a Diagnostics,
    path: String,
    map: Option<&'a Map<String, Value>>,
    known: RefCell<BTreeSet<String>>,
}

type Read<T> = Result<T, SettingsError>;

impl<'a> Section<'a> {
    /// The whole tree.
    pub fn root(diagnostics: &'a Diagnostics, map: &'a Map<String, Value>) -> Self {
        Self {
            diagnostics,
            path: String::new(),
            map: Some(map),
            known: RefCell::default(),
        }
    }
    /// The dotted path of a key of this section.
    pub fn path_of(&self, key: &str) -> String {
        if self.path.is_empty() {
            key.to_owned()
        } else {
            format!("{}.{key}", self.path)
        }
    }
    /// An error about a key.
    pub fn error(&self, key: &str, message: impl Into<Error>) -> SettingsError {
        self.diagnostics.error(&self.path_of(key), message)
    }
    /// A warning about a key.
    pub fn warn(&self, key: &str, message: impl Into<Error>) {
        self.diagnostics.warn(&self.path_of(key), message);
    }
    /// A warning without a location, for messages that Patroni's tools match.
    pub fn warn_verbatim(&self, message: Error) {
        self.diagnostics.warnings.borrow_mut().push(message);
    }
    /// Adds a warning about a key nested under `key`. The context of `warning` is its relative path.
    pub fn warn_below(&self, key: &str, warning: &Error) {
        match warning.split_context() {
            Some((path, message)) => self.warn(&format!("{key}.{path}"), message),
            None => self.warn(key, warning),
        }
    }
    /// An environment variable that is not empty.
    pub fn variable(&self, name: &str) -> Option<&'a str> {
        let mut variables = self.diagnostics.variables.iter();
        let (_, text) = variables.find(|(set, text)| set == name && !text.is_empty())?;
        Some(text)
    }
    pub fn exists(&self) -> bool {
        self.map.is_some()
    }
    /// Returns the value. Null and the empty string are treated as missing, because templates write
    /// `key: ''` for unset keys.
    pub fn raw(&self, key: &str) -> Option<&'a Value> {
        self.known.borrow_mut().insert(key.to_owned());
        self.map?
            .get(key)
            .filter(|value| !value.is_null() && !is_blank(value))
    }
    /// True if the key is set to the empty string.
    pub fn is_empty_string(&self, key: &str) -> bool {
        self.map.and_then(|map| map.get(key)).is_some_and(is_blank)
    }
    /// The keys and values that are not null, in order.
    pub fn entries(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.map.into_iter().flatten().filter(|(_, v)| !v.is_null())
    }
    /// The map below `key`.
    pub fn section(&self, key: &str) -> Read<Section<'a>> {
        let map = match self.raw(key) {
            None => None,
            Some(Value::Object(map)) => Some(map),
            Some(other) => {
                return Err(self.error(key, format!("must be a map, not {}", kind(other))));
            }
        };
        Ok(Section {
            diagnostics: self.diagnostics,
            path: self.path_of(key),
            map,
            known: RefCell::default(),
        })
    }
    /// Reads a string. A number is accepted with a warning, because YAML may have changed its
    /// digits: `0123` is read as 83.
    pub fn text(&self, key: &str) -> Read<Option<String>> {
        match self.raw(key) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(Value::Number(number)) if !number.is_f64() => {
                self.warn(
                    key,
                    err!(
                        "is a YAML number and was converted to a string",
                        hint = "quote the value"
                    ),
                );
                Ok(Some(number.to_string()))
            }
            Some(other) => Err(self.error(key, format!("must be a string, not {}", kind(other)))),
        }
    }
    pub fn required_text(&self, key: &str) -> Read<String> {
        self.text(key)?.ok_or_else(|| self.missing(key))
    }
    /// The error for a missing key. It suggests a similar key that may be a misspelling.
    pub fn missing(&self, key: &str) -> SettingsError {
        let known = self.known.borrow();
        let others = self
            .map
            .into_iter()
            .flatten()
            .map(|(name, _)| name.as_str())
            .filter(|name| !known.contains(*name));
        match nearest(key, others) {
            Some(misspelt) => SettingsError {
                place: self.diagnostics.place(&self.path_of(misspelt)).to_owned(),
                ..self.error(
                    key,
                    err!(
                        "missing required key",
                        hint = "write {key} instead of {misspelt}"
                    ),
                )
            },
            None => self.error(key, "missing required key"),
        }
    }
    /// Reads an integer, which may be quoted.
    pub fn integer(&self, key: &str) -> Read<Option<i64>> {
        let Some(value) = self.raw(key) else {
            return Ok(None);
        };
        let number = match value {
            Value::Number(number) => number.as_i64(),
            Value::String(text) => text.trim().parse().ok(),
            _ => None,
        };
        number
            .map(Some)
            .ok_or_else(|| self.error(key, format!("must be an integer, not {}", kind(value))))
    }

    pub fn seconds(&self, key: &str) -> Result<Option<Duration>, SettingsError> {
        match self.integer(key)? {
            None => Ok(None),
            Some(seconds @ 1..=86_400) => Ok(Some(Duration::from_secs(seconds.unsigned_abs()))),
            Some(_) => Err(self.error(key, "must be between 1 and 86400 seconds")),
        }
    }
    /// Reads a TCP port number.
    pub fn port(&self, key: &str) -> Read<Option<u16>> {
        let port = |number| u16::try_from(number).ok().filter(|port| *port > 0);
        let invalid = || self.error(key, "must be a port between 1 and 65535");
        let number = self.integer(key)?;
        number.map(|it| port(it).ok_or_else(invalid)).transpose()
    }
    /// Reads a Boolean, which may be quoted.
    pub fn flag(&self, key: &str) -> Read<Option<bool>> {
        let Some(value) = self.raw(key) else {
            return Ok(None);
        };
        let flag = match value {
            Value::Bool(flag) => Some(*flag),
            Value::String(text) => boolean(text),
            _ => None,
        };
        flag.map(Some)
            .ok_or_else(|| self.error(key, format!("must be true or false, not {}", kind(value))))
    }
    /// Reads a list of strings.
    pub fn texts(&self, key: &str) -> Read<Option<Vec<String>>> {
        let Some(value) = self.raw(key) else {
            return Ok(None);
        };
        let Value::Array(items) = value else {
            return Err(self.error(key, format!("must be a list, not {}", kind(value))));
        };
        let text = |item: &Value| match item {
            Value::String(text) => Ok(text.clone()),
            other => Err(self.error(
                key,
                format!("every item must be a string, not {}", kind(other)),
            )),
        };
        items.iter().map(text).collect::<Read<_>>().map(Some)
    }
    /// A map of PostgreSQL parameters. The values are converted for PostgreSQL: `true` becomes
    /// `on`.
    pub fn parameters(&self, key: &str) -> Read<Vec<(String, String)>> {
        let section = self.section(key)?;
        if let Some(cause) = too_many_parameters(section.entries().count()) {
            return Err(self.error(key, cause));
        }
        section
            .entries()
            .map(|(name, value)| Ok((name.clone(), section.scalar(name, value)?)))
            .collect()
    }
    /// Converts a single value for PostgreSQL.
    pub fn scalar(&self, name: &str, value: &Value) -> Read<String> {
        match value {
            Value::Bool(flag) => Ok(if *flag { "on" } else { "off" }.to_owned()),
            Value::Number(number) => Ok(number.to_string()),
            Value::String(text) => Ok(text.clone()),
            other => Err(self.error(name, format!("must be a single value, not {}", kind(other)))),
        }
    }
    /// Exempts keys that are read elsewhere from the warning about unknown keys.
    pub fn mark_known(&self, keys: &[&str]) {
        let keys = keys.iter().map(|key| (*key).to_owned());
        self.known.borrow_mut().extend(keys);
    }
    /// Warns about Patroni keys that pgherd recognizes but does not support.
    pub fn warn_unsupported(&self, keys: &[&str]) {
        for key in keys {
            if self.raw(key).is_some() {
                self.warn(key, "is not supported yet and has no effect");
            }
        }
    }
    fn unread(&self) -> impl Iterator<Item = &'a String> {
        let keys = self.map.into_iter().flatten().map(|(key, _)| key);
        keys.filter(|key| !self.known.borrow().contains(*key))
    }
    /// Like [`Self::finish`], for a section in which an ignored key would change the data.
    pub fn finish_strictly(self) -> Read<()> {
        let Some(key) = self.unread().next() else {
            return Ok(());
        };
        let known = self.known.borrow();
        let meant = pgherd_dynamic_config::nearest(key, known.iter().map(String::as_str));
        let hint = meant.map(|it| format!("did you mean {it}?"));
        Err(self.error(key, Error::from("unknown key").with_hints(hint)))
    }
    /// Warns about all keys that were not read.
    pub fn finish(self) {
        let known = self.known.borrow();
        for key in self.unread() {
            self.warn(key, unknown_key(key, known.iter().map(String::as_str)));
        }
    }
}

/// A list of maps. In messages the path of an item is `key[0]`.
pub fn items<'a>(section: &Section<'a>, key: &str) -> Read<Vec<Section<'a>>> {
    let items = match section.raw(key) {
        None => return Ok(Vec::new()),
        Some(Value::Array(items)) => items,
        Some(other) => {
            return Err(section.error(key, format!("must be a list, not {}", kind(other))));
        }
    };
    let item = |(at, item): (usize, &'a Value)| match item {
        Value::Object(map) => Ok(Section {
            diagnostics: section.diagnostics,
            path: format!("{}[{at}]", section.path_of(key)),
            map: Some(map),
            known: RefCell::default(),
        }),
        other => Err(section.error(
            key,
            format!("every item must be a map, not {}", kind(other)),
        )),
    };
    items.iter().enumerate().map(item).collect()
}

fn is_blank(value: &Value) -> bool {
    value.as_str().is_some_and(str::is_empty)
}

/// Accepts `on`, `true`, `yes`, `1` and their opposites.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Describes the type of a value. Messages never show the value itself, because it may be a secret.
fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "a Boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "a map",
    }
}
