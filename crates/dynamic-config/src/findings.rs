//! Reads a section of the dynamic configuration key by key. An invalid value is recorded with the
//! path of its key, and the key keeps its previous value.

use crate::nearest::{nearest, unknown_key};
use crate::values;
use pgherd_types::Error;
use serde_json::{Map, Value};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

#[derive(Default, Debug)]
pub(crate) struct Diagnostics {
    warnings: RefCell<Vec<Error>>,
    config_errors: RefCell<Vec<Error>>,
    ineffective: RefCell<Vec<Error>>,
}

impl Diagnostics {
    pub fn warn(&self, message: Error) {
        self.warnings.borrow_mut().push(message);
    }
    /// Warns that a key is ignored, or has another value than the given one.
    pub fn ineffective(&self, message: Error) {
        self.ineffective.borrow_mut().push(message.clone());
        self.warn(message);
    }
    /// Records an invalid value. `fallback` describes the fallback.
    pub fn config_error(&self, path: &str, message: Error, fallback: &str) {
        self.warn(
            message
                .reword(|it| format!("{it}; {fallback}"))
                .context(path),
        );
        self.config_errors.borrow_mut().push(message.context(path));
    }
    /// The warnings, the errors, and the warnings about ineffective keys.
    pub fn end(self) -> [Vec<Error>; 3] {
        [self.warnings, self.config_errors, self.ineffective].map(RefCell::into_inner)
    }
}

/// The maps below `postgresql` that are not replica creation methods, and not dynamic either.
const LOCAL_SECTIONS: [&str; 4] = ["authentication", "bin_name", "default_parameters", "tls"];

pub(crate) const KEPT: &str = "keeping the previous value";

pub(crate) struct Section<'a> {
    map: &'a Map<String, Value>,
    /// The path of this section with a trailing dot, or empty for the whole document.
    path: String,
    diagnostics: &'a Diagnostics,
    known: RefCell<BTreeSet<String>>,
}

impl<'a> Section<'a> {
    pub fn new(map: &'a Map<String, Value>, path: &str, diagnostics: &'a Diagnostics) -> Self {
        Self {
            map,
            path: path.to_owned(),
            diagnostics,
            known: RefCell::default(),
        }
    }

    /// A null or empty value is treated as absent.
    pub fn get(&self, key: &str) -> Option<&'a Value> {
        self.known.borrow_mut().insert(key.to_owned());
        #[cfg(test)]
        crate::tests::record_lookup(format!("{}{key}", self.path));
        self.map.get(key).filter(|value| values::is_set(value))
    }

    /// The first of these keys that has a value, and the value.
    pub fn first<'n>(&self, names: &[&'n str]) -> Option<(&'n str, &'a Value)> {
        let found: Vec<_> = names
            .iter()
            .filter_map(|name| Some((*name, self.get(name)?)))
            .collect();
        found.first().copied()
    }

    pub fn warn(&self, key: &str, message: impl Into<Error>) {
        self.diagnostics
            .warn(message.into().context(self.path.clone() + key));
    }

    pub fn ineffective(&self, key: &str, message: impl Into<Error>) {
        self.diagnostics
            .ineffective(message.into().context(self.path.clone() + key));
    }

    pub fn config_error(&self, key: &str, message: impl Into<Error>, fallback: &str) {
        self.diagnostics
            .config_error(&format!("{}{key}", self.path), message.into(), fallback);
    }

    /// Reads a value. An absent key gets the default, and an invalid value keeps the previous one.
    pub fn read<T>(
        &self,
        names: &[&str],
        default: T,
        before: T,
        expected: &str,
        parse: impl FnOnce(&Value) -> Option<T>,
    ) -> T {
        let Some((name, value)) = self.first(names) else {
            return default;
        };
        parse(value).unwrap_or_else(|| {
            self.config_error(name, format!("must be {expected}"), KEPT);
            before
        })
    }

    pub fn flag(&self, name: &str, default: bool, before: bool) -> bool {
        self.read(&[name], default, before, "true or false", values::flag)
    }

    pub fn seconds(&self, names: &[&str], default: Duration, before: Duration) -> Duration {
        let expected = "a number of seconds, or one with a unit such as 10min";
        self.seconds_in(names, 0..=u64::MAX, default, before, expected)
    }

    /// Fractions are rounded, as in Patroni, and reported as an error.
    pub fn seconds_in(
        &self,
        names: &[&str],
        range: RangeInclusive<u64>,
        default: Duration,
        before: Duration,
        expected: &str,
    ) -> Duration {
        let within =
            |value: &Value| values::seconds(value).filter(|time| range.contains(&time.as_secs()));
        let read = self.read(names, default, before, expected, within);
        if let Some((name, Value::Number(number))) = self.first(names)
            && number
                .as_f64()
                .is_some_and(|number| number > 0.0 && number.fract() != 0.0)
        {
            self.config_error(
                name,
                "must be a whole number of seconds",
                &format!("using {}", read.as_secs()),
            );
        }
        read
    }

    /// A section below this one. `None` if it is absent or not a map.
    pub fn section(&self, name: &str) -> Option<Section<'a>> {
        match self.get(name)? {
            Value::Object(map) => Some(Self::new(
                map,
                &format!("{}{name}.", self.path),
                self.diagnostics,
            )),
            _ => {
                self.config_error(name, "must be a map", "keeping the previous values");
                None
            }
        }
    }

    /// True if the key exists but is not a map.
    pub fn is_invalid_section(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !value.is_object())
    }

    /// The maps under keys that were not read.
    pub fn other_maps(&self) -> Map<String, Value> {
        let known = self.known.borrow();
        let maps = self
            .map
            .iter()
            .filter(|(name, value)| value.is_object() && !known.contains(*name));
        maps.map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Reads text, a number or a flag as text, as PostgreSQL accepts it.
    pub fn text(&self, name: &str, before: Option<String>) -> Option<String> {
        self.read(&[name], None, before, "a single value", |value| {
            Some(Some(values::text(value)?))
        })
    }

    pub fn texts(&self, names: &[&str], before: Option<&Vec<String>>) -> Option<Vec<String>> {
        self.read(names, None, before.cloned(), "a list of strings", |value| {
            let text = |item: &Value| item.as_str().map(str::to_owned);
            Some(Some(
                value.as_array()?.iter().map(text).collect::<Option<_>>()?,
            ))
        })
    }

    /// Warns about keys that were not read.
    pub fn report_unknown(&self) {
        self.report_unknown_except(|_, _| false);
    }

    /// Like `report_unknown`, for a section in which a map can define a replica creation method.
    /// The method may be listed only in a local configuration, so an unlisted map is reported only
    /// if its name resembles a known key.
    pub fn report_unknown_except_methods(&self, listed: &[String]) {
        let known = self.known.borrow();
        self.report_unknown_except(|key, value| {
            value.is_object()
                && !LOCAL_SECTIONS.contains(&key)
                && (value.get("command").is_some()
                    || listed.iter().any(|name| name == key)
                    || nearest(key, known.iter().map(String::as_str)).is_none())
        });
    }

    fn report_unknown_except(&self, is_exempt: impl Fn(&str, &Value) -> bool) {
        let known = self.known.borrow();
        for (key, value) in self.map {
            if !known.contains(key) && !is_exempt(key, value) {
                let message = match self.path == "postgresql."
                    && LOCAL_SECTIONS.contains(&key.as_str())
                {
                    true => "ignored; it belongs in each member's configuration file".to_owned(),
                    false => unknown_key(key, known.iter().map(String::as_str)),
                };
                self.ineffective(key, message);
            }
        }
    }
}
