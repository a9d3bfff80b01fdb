//! A configuration error, printed on one line with its location and key.

use pgherd_types::{Error, err};
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingsError {
    /// The file, `file:line`, or the name of an environment variable.
    pub place: String,
    /// The dotted path of the key. `None` if the error is about a whole file or variable.
    pub key: Option<String>,

    pub message: Error,
}

impl SettingsError {
    /// An error about a whole file or variable.
    pub fn at(place: impl Into<String>, message: impl Into<Error>) -> Self {
        Self {
            place: place.into(),
            key: None,
            message: message.into(),
        }
    }

    /// Puts the warning about an invisible character first, as the probable cause.
    pub fn explained_by(self, invisible: Option<&Self>) -> Self {
        let Some(Self { place, message, .. }) = invisible else {
            return self;
        };
        let effect = err!("it may have caused", source = self);
        Self::at(place, Error::join([message, &effect]))
    }
}

impl From<SettingsError> for Error {
    fn from(error: SettingsError) -> Self {
        // Messages from the YAML scanner may contain line breaks.
        let one_line = |text: String| Vec::from_iter(text.split_whitespace()).join(" ");
        let message = error.message.reword(one_line);
        match error.key {
            Some(key) => message.context(key).context(error.place),
            None => message.context(error.place),
        }
    }
}

impl fmt::Display for SettingsError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Error::from(self).fmt(f)
    }
}

impl std::error::Error for SettingsError {}
