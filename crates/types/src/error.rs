//! The error type of all crates: what failed, why, and what to do.
//!
//! An [`Error`] is for people. A caller that decides by the cause needs an enum instead.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::cmp::Ordering;
use std::fmt::{self, Display};

const HINT_LABEL: &str = "; hint: ";

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Displayed and serialized as `message: source; hint: remedy`. See [`err!`](crate::err).
#[derive(Clone, Default)]
pub struct Error(Box<Parts>);

#[derive(Clone, Default)]
struct Parts {
    message: String,
    source: Option<Error>,
    /// Includes the hints of the sources, the innermost first.
    hints: Vec<String>,
}

impl Error {
    /// For the error of a library. Use `from` for pgherd's own types, which keeps their hints.
    pub fn new(message: impl Display) -> Self {
        message.to_string().into()
    }

    /// Decodes an error from the DCS or the REST API, whose formats have one string for all parts.
    pub fn from_wire(text: impl AsRef<str>) -> Self {
        let mut parts = text.as_ref().split(HINT_LABEL);
        Self::new(parts.next().unwrap_or_default()).with_hints(parts)
    }

    /// An older agent may write `cause (detail; hint: remedy)`.
    #[must_use]
    pub fn with_closed_parenthesis(self) -> Self {
        let is_open = self.cause().matches('(').count() > self.cause().matches(')').count();
        match self.to_string().strip_suffix(')').filter(|_| is_open) {
            Some(text) => Self::from_wire(text).reword(|cause| cause + ")"),
            None => self,
        }
    }

    /// Makes this error the source of a new one.
    #[must_use]
    pub fn context(mut self, message: impl Into<String>) -> Self {
        Self(Box::new(Parts {
            message: message.into(),
            hints: std::mem::take(&mut self.0.hints),
            source: Some(self),
        }))
    }

    /// The inverse of [`Self::context`], for a context that is a location, such as a key.
    pub fn split_context(&self) -> Option<(&str, Self)> {
        let source = self.0.source.clone()?;
        Some((&self.0.message, source.with_hints(&self.0.hints)))
    }

    /// Embeds the cause in another sentence, and keeps the hint at the end.
    #[must_use]
    pub fn reword(&self, sentence: impl FnOnce(String) -> String) -> Self {
        Self::from(sentence(self.cause())).with_hints(&self.0.hints)
    }

    /// Lists several causes, followed by their distinct hints.
    pub fn join<'a>(errors: impl IntoIterator<Item = &'a Self>) -> Self {
        let (mut causes, mut hints) = (Vec::new(), Vec::new());
        for error in errors {
            causes.push(error.cause());
            hints.extend(error.hint().filter(|hint| !hints.contains(hint)));
        }
        Self::from(causes.join("; ")).with_hints(hints)
    }

    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.0.hints.push(hint.into());
        self
    }

    /// Also accepts an `Option`.
    #[must_use]
    pub fn with_hints(self, hints: impl IntoIterator<Item: Into<String>>) -> Self {
        hints.into_iter().fold(self, Self::with_hint)
    }

    /// Adds the hint unless the error has one.
    #[must_use]
    pub fn or_hint(self, hint: &str) -> Self {
        let is_missing = self.0.hints.is_empty();
        self.with_hints(is_missing.then_some(hint))
    }

    #[must_use]
    pub fn without_hint(mut self) -> Self {
        self.0.hints.clear();
        self
    }

    /// Limits the characters of the cause, and those of the hint.
    #[must_use]
    pub fn truncated(&self, chars_max: usize) -> Self {
        let truncate = |text: String| match text.char_indices().nth(chars_max) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text,
        };
        Self::from(truncate(self.cause())).with_hints(self.hint().map(truncate))
    }

    /// The message and its sources.
    pub fn cause(&self) -> String {
        match &self.0.source {
            Some(source) => format!("{}: {source}", self.0.message),
            None => self.0.message.clone(),
        }
    }

    pub fn hint(&self) -> Option<String> {
        (!self.0.hints.is_empty()).then(|| self.0.hints.join(HINT_LABEL))
    }
}

impl Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.hint() {
            Some(hint) => write!(f, "{}{HINT_LABEL}{hint}", self.cause()),
            None => f.write_str(&self.cause()),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.to_string())
    }
}

/// Compares the texts, so that an error equals its copy that was read back from the DCS.
impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        self.to_string() == other.to_string()
    }
}

impl Eq for Error {}

impl Ord for Error {
    fn cmp(&self, other: &Self) -> Ordering {
        self.to_string().cmp(&other.to_string())
    }
}

impl PartialOrd for Error {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(self.0.source.as_ref()?)
    }
}

impl Serialize for Error {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.to_string())
    }
}

impl<'de> Deserialize<'de> for Error {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::from_wire)
    }
}

impl From<Error> for serde_json::Value {
    fn from(error: Error) -> Self {
        error.to_string().into()
    }
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self(Box::new(Parts {
            message,
            ..Parts::default()
        }))
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::new(error)
    }
}

/// An `io::Error` can carry an `Error` through an interface of the standard library.
impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        match error.downcast() {
            Ok(carried) => carried,
            Err(other) => Self::new(other),
        }
    }
}

impl<E: Clone + Into<Self>> From<&E> for Error {
    fn from(error: &E) -> Self {
        error.clone().into()
    }
}

/// [`Error::context`] for results.
pub trait ResultExt<T>: Sized {
    fn with_context(self, message: impl FnOnce() -> String) -> Result<T>;

    fn context(self, message: &str) -> Result<T> {
        self.with_context(|| message.to_owned())
    }
}

impl<T, E: Into<Error>> ResultExt<T> for Result<T, E> {
    fn with_context(self, message: impl FnOnce() -> String) -> Result<T> {
        self.map_err(|error| error.into().context(message()))
    }
}

/// `format!` for the macros below, which the kernel uses without the standard library.
#[doc(hidden)]
pub use std::format;

/// Creates an [`Error`]. The message and the optional hint take the arguments of `format!`. Pass
/// another error as `source`, because a placeholder would turn its hint into a part of the message.
///
/// ```text
/// err!("could not read {}", path.display(), source = error, hint = "check {key}")
/// ```
#[macro_export]
macro_rules! err {
    (@[$($message:tt)+] $(,)?) => {
        $crate::Error::from($crate::error::format!($($message)+))
    };
    (@[$($message:tt)+], source = $source:expr $(, $(hint = $($hint:tt)+)?)?) => {
        $crate::Error::from($source).context($crate::error::format!($($message)+))
            $($(.with_hint($crate::error::format!($($hint)+)))?)?
    };
    (@[$($message:tt)+], hint = $($hint:tt)+) => {
        $crate::err!(@[$($message)+]).with_hint($crate::error::format!($($hint)+))
    };
    (@[$($message:tt)+], $argument:expr $(, $($rest:tt)*)?) => {
        $crate::err!(@[$($message)+, $argument] $(, $($rest)*)?)
    };
    ($message:literal $($rest:tt)*) => {
        $crate::err!(@[$message] $($rest)*)
    };
}

/// Returns an [`err!`].
#[macro_export]
macro_rules! bail {
    ($($error:tt)+) => {
        return Err($crate::err!($($error)+).into())
    };
}

/// Logs an [`err!`] as a warning.
#[macro_export]
macro_rules! log_warning {
    ($($error:tt)+) => {
        ::log::warn!("{}", $crate::err!($($error)+))
    };
}

/// Logs an [`err!`] as an error.
#[macro_export]
macro_rules! log_error {
    (target: $target:literal, $($error:tt)+) => {
        ::log::error!(target: $target, "{}", $crate::err!($($error)+))
    };
    ($($error:tt)+) => {
        ::log::error!("{}", $crate::err!($($error)+))
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_io_error_keeps_its_text_and_a_wrapped_error_its_hint() {
        let denied = std::io::Error::from(std::io::ErrorKind::PermissionDenied);
        assert_eq!(Error::from(denied).to_string(), "permission denied");
        let wrapped = std::io::Error::other(full_disk());
        assert_eq!(Error::from(wrapped).hint(), full_disk().hint());
    }

    fn full_disk() -> Error {
        err!("disk {} is full", 1, hint = "free {} MB", 16)
    }

    #[test]
    fn the_hint_of_a_source_stays_separate_from_the_cause() {
        let error = err!("could not write {}", "a", source = full_disk());
        let error = error.reword(|cause| format!("retrying ({cause})"));
        assert_eq!(
            error.cause(),
            "retrying (could not write a: disk 1 is full)"
        );
        assert_eq!(error.or_hint("wait").hint().unwrap(), "free 16 MB");
    }

    #[test]
    fn a_quoted_label_is_not_a_hint() {
        assert_eq!(err!("invalid name {:?}", "a; hint: b").hint(), None);
    }

    #[test]
    fn an_error_survives_the_wire_and_an_io_error() {
        let error = err!("no start", source = full_disk(), hint = "restart");
        let json = serde_json::to_value(&error).unwrap();
        assert_eq!(
            json,
            "no start: disk 1 is full; hint: free 16 MB; hint: restart"
        );
        let carried = Error::from(std::io::Error::other(error.clone()));
        for copy in [serde_json::from_value(json).unwrap(), carried] {
            assert_eq!((&copy, copy.hint()), (&error, error.hint()));
        }
    }

    #[test]
    fn a_long_list_of_causes_does_not_displace_their_hint() {
        let joined = Error::join(&[full_disk(), full_disk()]).truncated(20);
        assert_eq!(
            joined.to_string(),
            "disk 1 is full; disk…; hint: free 16 MB"
        );
    }
}
