//! PostgreSQL does not start with an unknown parameter or an invalid value, so pgherd first has the
//! `postgres` binary validate a file that contains only these parameters. This works whether or not
//! a server is running.
//!
//! An out-of-range value is clamped, and a rejected parameter is omitted. Both are reported as
//! conditions. Names that contain a dot belong to extensions and are not validated.
//!
//! A parameter that changes results is never omitted. A running server then keeps its previous value,
//! and a stopped one does not start.

use crate::conditions::{SETTING_IGNORED, SETTING_REJECTED};
use crate::config_files::format::render;
use crate::process::error::Outcome;
use crate::server::config_writers::ParameterProblems;
use crate::server::redaction::without_values;
use crate::server::{Postgres, files, server_binary};
use crate::settings::{results, units};
use pgherd_state_file::names;
use pgherd_types::{err, log_warning};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const PARAMETER_CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of passes, which are needed because `postgres` may stop at the first error.
const ROUNDS: usize = 10;

/// Number of cached results: for the main file, for recovery, and for the primary of another
/// cluster.
const CHECKED_KEPT: usize = 4;

/// Overrides the logging parameters of the file, because pgherd must parse the messages. The values
/// in the file are still validated.
pub const READABLE_MESSAGES: [&str; 6] = [
    "--log_destination=stderr",
    "--logging_collector=off",
    "--log_min_messages=warning",
    "--log_error_verbosity=default",
    "--log_line_prefix=",
    "--lc_messages=C",
];

/// An error that `postgres` reports for a parameter.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ParameterError {
    /// The parameter is unknown, or its value is invalid.
    Refused(String),
    /// The value exceeds this limit.
    Beyond { limit: String, cause: String },
}

struct CheckResult {
    accepted: bool,
    errors: BTreeMap<String, ParameterError>,
}

impl Postgres {
    /// The parameters, minus those that would prevent startup, which become the conditions of
    /// `section`.
    pub(crate) fn checked_parameters(
        &self,
        section: &str,
        wanted: &BTreeMap<String, String>,
    ) -> Outcome<BTreeMap<String, String>> {
        let (usable, problems) = self.check_parameters(wanted)?;
        self.conditions
            .set_joined(&SETTING_REJECTED, section, &problems.invalid);
        self.conditions
            .set_joined(&SETTING_IGNORED, section, &problems.unknown);
        Ok(usable)
    }

    /// The usable parameters, and the problems of the others. `postgres` runs once per change.
    pub(crate) fn check_parameters(
        &self,
        wanted: &BTreeMap<String, String>,
    ) -> Outcome<(BTreeMap<String, String>, ParameterProblems)> {
        if wanted.is_empty() {
            return Ok(Default::default());
        }
        let mut checked = self.config_writers.checked.lock();
        // Another release accepts other parameters.
        let key = (server_binary::id(&self.options), wanted.clone());
        if let Some((_, result)) = checked.iter().find(|(known, _)| *known == key) {
            return Ok(result.clone());
        }
        let mut problems = ParameterProblems::default();
        let mut accepted = usable(self, wanted, &mut problems)?;
        let rejected = Vec::from_iter(
            (wanted.clone().into_iter())
                .filter(|(name, value)| is_required(name, value) && !accepted.contains_key(name)),
        );
        // A package can supply the value at any time.
        let is_final = rejected.is_empty();
        accepted.extend(rejected);
        let result = (accepted, problems);
        if !is_final {
            return Ok(result);
        }
        checked.push_front((key, result.clone()));
        checked.truncate(CHECKED_KEPT);
        Ok(result)
    }
}

/// An empty value stands for the default.
fn is_required(name: &str, value: &str) -> bool {
    results::PARAMETERS.contains(&name) && !value.is_empty()
}

/// The parameters, minus those that the server would reject. They are passed in a file because they
/// may contain secrets.
fn usable(
    server: &Postgres,
    wanted: &BTreeMap<String, String>,
    problems: &mut ParameterProblems,
) -> Outcome<BTreeMap<String, String>> {
    let mut usable = wanted.clone();
    for _ in 0..ROUNDS {
        let result = check(server, &usable)?;
        if result.accepted {
            return Ok(usable);
        }
        if result.errors.is_empty() {
            break;
        }
        for (name, parameter_error) in result.errors {
            match parameter_error {
                // If the limit is rejected too, the parameter is omitted.
                ParameterError::Beyond { limit, cause } if usable.get(&name) != Some(&limit) => {
                    problems
                        .invalid
                        .push(err!("setting parameter {name} to {limit}: {cause}"));
                    usable.insert(name, limit);
                }
                ParameterError::Refused(cause)
                    if usable.get(&name).is_some_and(|it| is_required(&name, it)) =>
                {
                    let error = err!("PostgreSQL cannot start on this host: {cause}");
                    problems.invalid.push(error.with_hint(results::hint(&name)));
                    usable.remove(&name);
                }
                ParameterError::Beyond { cause, .. } | ParameterError::Refused(cause) => {
                    let list = match cause.starts_with("unrecognized configuration parameter") {
                        true => &mut problems.unknown,
                        false => &mut problems.invalid,
                    };
                    list.push(err!("ignoring parameter {name}: {cause}"));
                    usable.remove(&name);
                }
            }
        }
    }
    check_halves(server, usable, problems)
}

/// `postgres` may reject the file without naming a parameter, for example after a syntax error. The
/// offending parameter is then found by bisection.
fn check_halves(
    server: &Postgres,
    mut parameters: BTreeMap<String, String>,
    problems: &mut ParameterProblems,
) -> Outcome<BTreeMap<String, String>> {
    let Some(middle) = parameters.keys().nth(parameters.len() / 2).cloned() else {
        return Ok(parameters);
    };
    if parameters.len() > 1 {
        let others = parameters.split_off(&middle);
        let mut accepted = usable(server, &parameters, problems)?;
        accepted.extend(usable(server, &others, problems)?);
        return Ok(accepted);
    }
    let accepts_empty_file = check(server, &BTreeMap::new())?.accepted;
    if !accepts_empty_file {
        log_warning!(
            "could not validate parameter {middle:?}: postgres also rejects an empty configuration \
             file",
            hint = "correct the other configuration errors first"
        );
        return Ok(parameters);
    }
    problems.invalid.push(err!(
        "ignoring parameter {middle:?}: PostgreSQL cannot parse a configuration file that contains it"
    ));
    Ok(BTreeMap::new())
}

fn check(server: &Postgres, parameters: &BTreeMap<String, String>) -> Outcome<CheckResult> {
    let file = server.state.path().join(names::PARAMETER_CHECK);
    server.state.write(&file, &render(parameters))?;
    let arguments = |c: &mut std::process::Command| {
        c.args(["-C", "port", "-D"])
            .arg(server.state.path())
            .arg(format!("--config-file={}", file.display()));
        c.args(READABLE_MESSAGES);
    };
    let output = server_binary::run(&server.options, arguments, PARAMETER_CHECK_TIMEOUT);
    let _ = files::remove(&file);
    let output = output?;
    if output.success {
        return Ok(CheckResult {
            accepted: true,
            errors: BTreeMap::new(),
        });
    }
    let known: BTreeSet<&str> = parameters.keys().map(String::as_str).collect();
    let errors = errors(&without_values(&output.stderr))
        .filter(|(name, _)| known.contains(name.as_str()))
        .collect();
    Ok(CheckResult {
        accepted: false,
        errors,
    })
}

/// Reads the lines `… LOG:  unrecognized configuration parameter "x" in file …`,
/// `… LOG:  invalid value for parameter "x": …` and
/// `… LOG:  1 kB is outside the valid range for parameter "x" (64 .. 2147483647)`.
fn errors(stderr: &str) -> impl Iterator<Item = (String, ParameterError)> {
    stderr.lines().filter_map(|line| {
        let (_, message) = line.split_once(":  ")?;
        let (_, rest) = message.split_once("parameter \"")?;
        let (name, rest) = rest.split_once('"')?;
        let cause = message
            .split(" in file ")
            .next()
            .unwrap_or(message)
            .to_owned();
        let parameter_error = match nearest(message, rest) {
            Some(limit) => ParameterError::Beyond { limit, cause },
            None => ParameterError::Refused(cause),
        };
        Some((name.to_lowercase(), parameter_error))
    })
}

/// The limit that the value in the message exceeds. Both are in the parameter's own unit, which may
/// be "8kB". In PostgreSQL 17 and later the unit also follows the limits.
fn nearest(message: &str, rest: &str) -> Option<String> {
    let (value, _) = message.split_once(" is outside the valid range")?;
    let (min, max) = rest
        .trim()
        .strip_prefix('(')?
        .strip_suffix(')')?
        .split_once(" .. ")?;
    let number = |text: &str| text.split(' ').next().map(str::to_owned);
    let (value, min, max) = (number(value)?, number(min)?, number(max)?);
    let is_too_small = units::parse(&value, "")? < units::parse(&min, "")?;
    Some(if is_too_small { min } else { max })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_yield_the_parameter_and_its_limits() {
        let text = "2026-01-01 GMT [1] LOG:  unrecognized configuration parameter \"nonsense\" in file \"/x\" line 1\n\
            2026-01-01 GMT [1] LOG:  invalid value for parameter \"TimeZone\": \"Mars\"\n\
            2026-01-01 GMT [1] HINT:  Valid units for this parameter are \"B\", \"kB\".\n\
            2026-01-01 GMT [1] LOG:  1 8kB is outside the valid range for parameter \"shared_buffers\" (16 .. 1073741823)\n\
            2026-01-01 GMT [1] LOG:  7.5 is outside the valid range for parameter \"seq_page_cost\" (0 .. 1)\n\
            LOG:  1 kB is outside the valid range for parameter \"work_mem\" (64 kB .. 2147483647 kB)\n\
            2026-01-01 GMT [1] FATAL:  configuration file \"/x\" contains errors\n";
        let found: Vec<(String, Option<String>)> = errors(text)
            .map(|(name, parameter_error)| match parameter_error {
                ParameterError::Refused(_) => (name, None),
                ParameterError::Beyond { limit, .. } => (name, Some(limit)),
            })
            .collect();
        let wanted = [
            ("nonsense", None),
            ("timezone", None),
            ("shared_buffers", Some("16")),
            ("seq_page_cost", Some("1")),
            ("work_mem", Some("64")),
        ];
        assert_eq!(
            found,
            wanted.map(|(name, limit)| (name.to_owned(), limit.map(str::to_owned)))
        );
    }
}
