//! A configuration error, printed on one line with its location and key.

use super::invisible;
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingsError {
    /// The file, `file:line`, or the name of an environment variable.
    pub place: String,
    /// The dotted path of the key. `None` if the error is about a whole file or variable.
    pub key: Option<String>,
    /// The error and its remedy.
    pub message: String,
}

impl SettingsError {
    /// An error about a whole file or variable.
    pub fn at(place: impl Into<String>, message: impl Into<String>) -> Self {
        Self {
            place: place.into(),
            key: None,
            message: message.into(),
        }
    }

    /// If `warnings` report an invisible character, puts it first, as the probable cause.
    pub fn explained_by(self, warnings: &[String]) -> Self {
        match invisible::first_reported(warnings).and_then(|it| it.split_once(": ")) {
            Some((place, cause)) => Self::at(place, format!("{cause}; it may have caused: {self}")),
            None => self,
        }
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Messages from the YAML scanner may contain line breaks.
        let message = self
            .message
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        match &self.key {
            Some(key) => write!(f, "{}: {key}: {message}", self.place),
            None => write!(f, "{}: {message}", self.place),
        }
    }
}

impl std::error::Error for SettingsError {}
