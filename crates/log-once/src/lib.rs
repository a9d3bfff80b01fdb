//! Suppresses repeated log messages about a problem that is checked or retried periodically. The
//! caller writes the message, so that it keeps its own level and module.

use parking_lot::{Mutex, MutexGuard};

/// The problem that was logged last. `P` distinguishes problems, typically by their message. With
/// the default, all failures count as one problem until it is resolved.
#[derive(Debug)]
pub struct LogOnce<P = ()>(Mutex<Option<P>>);

/// What there is to log after a check.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<'a, P> {
    /// This problem has not been logged yet.
    New(&'a P),
    /// The logged problem is gone.
    Resolved,
    Unchanged,
}

impl<P> Default for LogOnce<P> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl LogOnce {
    /// Records a failure. Returns true if it is the first since the last `resolve`.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.is_new(&())
    }
}

impl<P: Clone + PartialEq> LogOnce<P> {
    /// Records a problem. Returns true if it differs from the one that was logged last.
    #[must_use]
    pub fn is_new(&self, problem: &P) -> bool {
        let mut logged = self.logged();
        let is_new = logged.as_ref() != Some(problem);
        if is_new {
            *logged = Some(problem.clone());
        }
        is_new
    }

    /// Forgets the problem, so that a recurrence is logged. Returns true if there was one.
    pub fn resolve(&self) -> bool {
        self.logged().take().is_some()
    }

    /// Records the result of a check.
    #[must_use]
    pub fn update<'a>(&self, problem: Option<&'a P>) -> Change<'a, P> {
        match problem {
            Some(problem) if self.is_new(problem) => Change::New(problem),
            None if self.resolve() => Change::Resolved,
            _ => Change::Unchanged,
        }
    }

    /// Is there a problem that was logged and is not resolved?
    pub fn is_active(&self) -> bool {
        self.logged().is_some()
    }

    fn logged(&self) -> MutexGuard<'_, Option<P>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_logged_again_only_after_it_was_resolved() {
        let failure = LogOnce::default();
        assert_eq!([failure.is_first(), failure.is_first()], [true, false]);
        assert!(failure.is_active());
        assert_eq!([failure.resolve(), failure.resolve()], [true, false]);
        assert!(!failure.is_active());
        assert!(failure.is_first());
    }

    #[test]
    fn each_change_of_the_problem_is_reported_once() {
        let problem = LogOnce::default();
        for (found, expected) in [
            (None, Change::Unchanged),
            (Some(&"a"), Change::New(&"a")),
            (Some(&"a"), Change::Unchanged),
            (Some(&"b"), Change::New(&"b")),
            (Some(&"a"), Change::New(&"a")),
            (None, Change::Resolved),
            (None, Change::Unchanged),
            (Some(&"a"), Change::New(&"a")),
        ] {
            assert_eq!(problem.update(found), expected);
        }
    }
}
