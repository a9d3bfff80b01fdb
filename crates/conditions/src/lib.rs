//! The one way in which a component reports a failure that can last.
//!
//! A crate declares its kinds of conditions with [`conditions!`] in its module `conditions`. A
//! component raises a condition whenever a check or an attempt fails, and clears it after a success
//! or when the subject no longer exists. Both are idempotent and never wait for I/O.
//!
//! Only actors write to the registry. A library returns [`Finding`]s, or keeps them in a
//! [`FindingSet`]. The coordinator publishes [`active`]. Nothing is persisted, and no decision
//! depends on a condition.

mod finding;
mod kind;
pub mod member_key;
mod registry;
pub mod server;

pub use finding::{Finding, FindingSet};
pub use kind::{Kind, TEXT_CHARS_MAX};
pub use pgherd_types::Severity;

use parking_lot::Mutex;
use pgherd_types::{Condition, Error, Now};
use registry::Registry;
use std::fmt::Display;
use tokio::sync::Notify;

static REGISTRY: Mutex<Registry> = Mutex::new(Registry::new());
static IN_USE: Notify = Notify::const_new();

/// The conditions of this process that have outlasted their delay, the most severe first.
pub fn active() -> Vec<Condition> {
    with_registry(Registry::active)
}

/// Waits until the registry has been used while a condition was raised, also by [`active`]. The one
/// publisher therefore polls only until it has seen the last condition cleared.
pub async fn may_change() {
    IN_USE.notified().await;
}

/// Logs after releasing the lock, so that a slow log cannot block other threads here.
fn with_registry<T>(change: impl FnOnce(&mut Registry, Now) -> T) -> T {
    let mut registry = REGISTRY.lock();
    let result = change(&mut registry, pgherd_clock::now());
    let messages = registry.take_messages();
    if !registry.is_empty() {
        IN_USE.notify_one();
    }
    drop(registry);
    for (kind, level, text) in messages {
        log::log!(target: kind.module, level, "{text}");
    }
    result
}

/// Each new text is logged and written to the DCS, so a text must not contain secrets or values
/// that keep changing. A hint overrides the remedy of its kind.
impl Kind {
    pub fn raise(&'static self, text: impl Into<Error>) {
        self.set(Some(text));
    }

    pub fn clear(&'static self) {
        self.set_all(None::<(&str, &str)>);
    }

    /// Records the result of a check.
    pub fn set(&'static self, text: Option<impl Into<Error>>) {
        self.set_for("", text);
    }

    /// Records the result of a check of one subject, such as a slot or a file.
    pub fn set_for(&'static self, subject: impl Display, text: Option<impl Into<Error>>) {
        let (subject, text) = (subject.to_string(), text.map(Into::into));
        with_registry(|registry, now| match text {
            Some(text) => registry.raise(self, subject, text, now),
            None => registry.clear(self, |it| it == subject),
        });
    }

    pub fn clear_for(&'static self, subject: impl Display) {
        self.set_for(subject, None::<&str>);
    }

    /// Records a text for each failing subject, and clears all other subjects.
    pub fn set_all(
        &'static self,
        found: impl IntoIterator<Item = (impl Display, impl Into<Error>)>,
    ) {
        let found: Vec<_> = found
            .into_iter()
            .map(|(subject, text)| (subject.to_string(), text.into()))
            .collect();
        with_registry(|registry, now| {
            registry.clear(self, |it| found.iter().all(|(subject, _)| subject != it));
            for (subject, text) in found {
                registry.raise(self, subject, text, now);
            }
        });
    }
}
