//! The scope and the results of the check, and their size limits.

use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_types::{AcceptedLosses, Error, err};

/// What a check is for.
#[derive(Clone, Copy)]
pub(super) struct Scope {
    pub to: u32,
    pub is_leader: bool,
    pub accepted: AcceptedLosses,
}

/// The findings are published in the member key, which has a limited size.
pub(super) const ERROR_BYTES_MAX: usize = 3500;
pub(super) const NOTE_BYTES_MAX: usize = 3000;
pub(super) const WARNING_BYTES_MAX: usize = 3000;
const NAMES_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Findings {
    pub errors: Vec<Error>,
    pub notes: Vec<Error>,
    pub estimate_ms: Option<u64>,
}

impl Findings {
    /// A check that fails is an obstacle, and the others still run.
    pub fn check<T>(&mut self, result: Outcome<T>) -> Outcome<Option<T>> {
        match result {
            Err(OperationError::Failed(cause)) => {
                self.errors.push(cause);
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub fn refuse_if(&mut self, condition: bool, obstacle: impl Into<Error>) {
        self.errors.extend(condition.then(|| obstacle.into()));
    }
}

/// The first names, and a count of the others.
pub(super) fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMES_MAX) {
        Some((first, others @ [_, ..])) => {
            format!("{} and {} more", first.join(", "), others.len())
        }
        _ => names.join(", "),
    }
}

/// The first findings that fit in `limit` bytes, and a count of the others.
pub(super) fn shortened(findings: Vec<Error>, limit: usize) -> Vec<Error> {
    let (total, mut remaining) = (findings.len(), limit);
    let mut kept = Vec::new();
    for mut finding in findings.iter().map(Error::to_string) {
        let end = (0..=limit / 2).rfind(|end| finding.is_char_boundary(*end));
        finding.truncate(end.unwrap_or(0));
        let Some(rest) = remaining.checked_sub(finding.len()) else {
            kept.push(err!(
                "{} more findings are not shown",
                total - kept.len(),
                hint = "see the agent's log"
            ));
            break;
        };
        remaining = rest;
        kept.push(Error::from_wire(finding));
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::shortened;
    use pgherd_types::Error;

    #[test]
    fn findings_beyond_the_limit_are_counted() {
        let findings = ["é".repeat(40), "b".repeat(40), "c".repeat(40), "d".into()];
        assert_eq!(
            shortened(findings.map(Error::from).into(), 102)
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            [
                "é".repeat(25),
                "b".repeat(40),
                "2 more findings are not shown; hint: see the agent's log".into()
            ]
        );
    }
}
