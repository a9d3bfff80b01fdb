//! What a check has found, before an actor publishes it as a condition.

use crate::Kind;
use pgherd_types::{Error, Result};
use tokio::sync::watch;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub kind: &'static Kind,
    /// Distinguishes the findings of one kind, such as those of several slots.
    pub subject: String,
    pub error: Error,
}

impl Finding {
    pub fn new(kind: &'static Kind, subject: &str, error: Error) -> Self {
        let subject = subject.to_owned();
        Self {
            kind,
            subject,
            error,
        }
    }

    fn concerns(&self, kind: &Kind, subject: &str) -> bool {
        self.kind.id == kind.id && self.subject == subject
    }
}

/// The current findings of a library that works in the background, or continues after a failure.
/// Clones share their contents.
#[derive(Clone, Debug, Default)]
pub struct FindingSet(watch::Sender<Vec<Finding>>);

impl FindingSet {
    /// Records the result of a check of one subject.
    pub fn set(&self, kind: &'static Kind, subject: &str, error: Option<Error>) {
        let found = error.map(|error| Finding::new(kind, subject, error));
        self.replace(&|it| it.concerns(kind, subject), found.as_slice());
    }

    pub fn record<T>(&self, kind: &'static Kind, subject: &str, result: Result<T>) {
        self.set(kind, subject, result.err());
    }

    pub fn clear(&self, kind: &'static Kind, subject: &str) {
        self.set(kind, subject, None);
    }

    /// Records the errors of one subject as one finding. Only a single error keeps its hint.
    pub fn set_joined(&self, kind: &'static Kind, subject: &str, errors: &[Error]) {
        let error = match errors {
            [] | [_] => errors.first().cloned(),
            _ => Some(Error::join(errors).without_hint()),
        };
        self.set(kind, subject, error);
    }

    /// Records the result of a check of several subjects.
    pub fn replace(&self, was_checked: &dyn Fn(&Finding) -> bool, found: &[Finding]) {
        self.0.send_if_modified(|all| {
            let previous: Vec<_> = all.extract_if(.., |it| was_checked(it)).collect();
            all.extend_from_slice(found);
            previous != found
        });
    }

    /// Keeps the registry up to date. The actor that owns the library runs this task.
    pub async fn publish(self) {
        let (mut changes, mut published) = (self.0.subscribe(), Vec::new());
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let current = changes.borrow_and_update().clone();
            for found in &current {
                found.kind.set_for(&found.subject, Some(&found.error));
            }
            for Finding { kind, subject, .. } in published {
                if !current.iter().any(|it| it.concerns(kind, &subject)) {
                    kind.clear_for(subject);
                }
            }
            published = current;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    static FULL: Kind = Kind {
        id: "full",
        ..Kind::DEFAULT
    };

    #[test]
    fn findings_become_conditions_only_through_their_publisher() {
        let findings = FindingSet::default();
        findings.set(&FULL, "data", Some("the data volume is full".into()));
        findings.set(&FULL, "wal", Some("the WAL volume is full".into()));
        assert_eq!(crate::active(), []);
        let mut publisher = pin!(findings.clone().publish());
        let mut published = || {
            let _ = publisher
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            Vec::from_iter(crate::active().into_iter().map(|it| it.cause))
        };
        assert_eq!(published().len(), 2);
        findings.clear(&FULL, "data");
        assert_eq!(published(), ["the WAL volume is full"]);
    }
}
