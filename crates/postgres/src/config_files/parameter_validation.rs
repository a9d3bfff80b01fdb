//! Validates PostgreSQL parameters before they are stored, for `edit-config`, the REST API and
//! `check`. The installed `postgres` binary is the authority, so no running server is needed.
//!
//! An invalid value is an error, unless it is empty or below one of pgherd's minimums. An unknown name
//! is only a warning, because the parameter may be meant for the next major version. `postgres`
//! accepts any value for the parameters of extensions.

use crate::config_files::format::render;
use crate::config_files::parameter_check::READABLE_MESSAGES;
use crate::process::error::{Outcome, Tried};
use crate::server::programs::ProgramOutput;
use crate::server::redaction::without_values;
use crate::settings::controlled::{default_suffices, is_controlled, unmet_requirement};
use crate::settings::options::PostgresOptions;
use crate::settings::server_config::{is_recovery_parameter, is_user_recovery_parameter};
use pgherd_dynamic_config::{DynamicConfig, Overlay, Parameters, RoleClass, nearest};
use pgherd_types::{Error, bail, err};
use rustix::fs::{MemfdFlags, memfd_create};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::time::{Duration, Instant};

/// The time allowed for all runs of `postgres` in one validation.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(30);
/// Names that `postgres` must not be asked about: a parameter that the agent translates, and
/// directives that would make it read other files.
const SKIPPED: [&str; 4] = [
    "wal_keep_segments",
    "include",
    "include_dir",
    "include_if_exists",
];
/// These follow from each member's `postgresql.listen` and `scope`.
const OF_MEMBER: [&str; 3] = ["listen_addresses", "port", "cluster_name"];
const PARAMETERS: &str = "parameters";
const RECOVERY_CONF: &str = "recovery_conf";

/// Each error and warning begins with the path of its key.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ParameterReport {
    pub errors: Vec<Error>,
    pub warnings: Vec<Error>,
    /// The warnings about values that PostgreSQL would not use.
    pub ineffective: Vec<Error>,
    /// Why `postgres` could not validate the parameters, if it could not.
    pub not_validated: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Parameter {
    /// The key below `postgresql`, such as `parameters_replica`.
    section: String,
    /// In lower case.
    name: String,
    value: String,
}

impl Parameter {
    fn message(&self, text: &Error) -> Error {
        err!("postgresql.{}.{}", self.section, self.name, source = text)
    }

    /// True if the agent never passes this value to PostgreSQL.
    fn is_ignored(&self) -> bool {
        match self.section == RECOVERY_CONF || is_recovery_parameter(&self.name) {
            true => !is_user_recovery_parameter(&self.name),
            false => OF_MEMBER.contains(&self.name.as_str()),
        }
    }

    fn has_valid_name(&self) -> bool {
        let is_allowed = |c: char| c.is_alphanumeric() || "_.".contains(c);
        !self.name.is_empty() && self.name.chars().all(is_allowed)
    }
}

/// Validates the parameters that the dynamic configuration `after` adds or changes, so that an
/// existing invalid value blocks no other change. Without `binaries`, only pgherd's own
/// requirements are checked.
pub fn validate_changed_parameters(
    binaries: Option<&PostgresOptions>,
    before: &str,
    after: &str,
) -> ParameterReport {
    let of = |text| {
        let section = DynamicConfig::first(text).unwrap_or_default().postgresql;
        all(&section.parameters, &section.recovery_conf, &section.roles)
    };
    let (old, mut changed) = (of(before), of(after));
    changed.retain(|parameter| !old.contains(parameter));
    let mut report = ParameterReport::default();
    let cause = err!(
        "ignored, because pgherd sets this parameter",
        hint = "for the address and the port, change postgresql.listen in each member's file"
    );
    let ignored = changed.extract_if(.., |it| it.is_ignored());
    (report.ineffective).extend(ignored.map(|it| it.message(&cause)));
    changed.retain(|parameter| {
        let requirement = unmet_requirement(&parameter.name, &parameter.value)
            .filter(|_| parameter.section == PARAMETERS);
        match &requirement {
            Some(text) if default_suffices(&parameter.name, &parameter.value) => {
                let warning = err!("must be {text}; using the default");
                report.warnings.push(parameter.message(&warning));
                let is_set = !parameter.value.is_empty();
                (report.ineffective)
                    .extend(is_set.then(|| parameter.message(&err!("must be {text}"))));
            }
            Some(text) => report
                .errors
                .push(parameter.message(&err!("must be {text}"))),
            None => {}
        }
        requirement.is_none()
    });
    match binaries {
        Some(options) => validate(options, &changed, &mut report),
        None if changed.iter().all(|it| is_controlled(&it.name)) => {}
        None => {
            let cause = "the configuration file is not that of a member of this cluster";
            report.not_validated = Some(cause.to_owned());
        }
    }
    report
}

/// Validates the parameters of the local configuration.
pub fn validate_local_parameters(options: &PostgresOptions) -> ParameterReport {
    let recovery = options.recovery_conf.clone().unwrap_or_default();
    let mut parameters = all(&options.parameters, &recovery, &options.overlays);
    parameters.extend(of_section(
        "default_parameters",
        &options.default_parameters,
    ));
    parameters.retain(|it| !is_controlled(&it.name) && !it.is_ignored());
    let mut report = ParameterReport::default();
    validate(options, &parameters, &mut report);
    report
}

fn all(
    parameters: &Parameters,
    recovery: &Parameters,
    roles: &BTreeMap<RoleClass, Overlay>,
) -> Vec<Parameter> {
    let overlays = roles.iter().filter_map(|(role, overlay)| {
        let section = format!("{PARAMETERS}_{}", role.suffix());
        Some((section, overlay.parameters.as_ref()?))
    });
    let sections = [
        (PARAMETERS.to_owned(), parameters),
        (RECOVERY_CONF.to_owned(), recovery),
    ];
    let sections = sections.into_iter().chain(overlays);
    sections
        .flat_map(|(section, parameters)| of_section(&section, parameters))
        .collect()
}

fn of_section(section: &str, parameters: &Parameters) -> Vec<Parameter> {
    let all = parameters.iter().map(|(name, value)| Parameter {
        section: section.to_owned(),
        name: name.to_lowercase(),
        value: value.clone(),
    });
    all.filter(|it| !SKIPPED.contains(&it.name.as_str()))
        .collect()
}

fn validate(options: &PostgresOptions, parameters: &[Parameter], report: &mut ParameterReport) {
    if parameters.is_empty() {
        return;
    }
    let mut validator = Validator {
        options,
        started_at: Instant::now(),
        unknown: Vec::new(),
        report,
    };
    let result = validator.validate(parameters);
    let unknown = validator.unknown_name_warnings();
    report.ineffective.extend(unknown.clone());
    report.warnings.extend(unknown);
    report.not_validated = result.err().map(|error| error.to_string());
}

struct Validator<'a> {
    options: &'a PostgresOptions,
    started_at: Instant,
    unknown: Vec<&'a Parameter>,
    report: &'a mut ParameterReport,
}

impl<'a> Validator<'a> {
    fn validate(&mut self, parameters: &'a [Parameter]) -> Outcome<()> {
        let empty = self.load(&[])?;
        if !empty.success {
            bail!(
                "postgres rejects an empty configuration file: {}",
                empty.quote()
            );
        }
        // One section at a time, because `postgres` ignores all but the last value of a name.
        for section in parameters.chunk_by(|a, b| a.section == b.section) {
            let (valid, invalid): (Vec<_>, Vec<_>) =
                section.iter().partition(|it| it.has_valid_name());
            self.unknown.extend(invalid);
            self.bisect(&valid)?;
        }
        Ok(())
    }

    /// Isolates each rejected parameter, because `postgres` may stop at the first error, and does
    /// not always name the parameter.
    fn bisect(&mut self, parameters: &[&'a Parameter]) -> Outcome<()> {
        if parameters.is_empty() {
            return Ok(());
        }
        let output = self.load(parameters)?;
        if output.success {
            return Ok(());
        }
        let &[parameter] = parameters else {
            let (first, second) = parameters.split_at(parameters.len() / 2);
            self.bisect(first)?;
            return self.bisect(second);
        };
        let cause = cause(&without_values(&output.stderr));
        if cause.cause().is_empty() {
            bail!("postgres exited without a message");
        }
        // Values are quoted, so only a name can cause a syntax error.
        let unknown = ["unrecognized configuration parameter", "syntax error"];
        match unknown.iter().any(|start| cause.cause().starts_with(start)) {
            true => self.unknown.push(parameter),
            false if parameter.value.is_empty() => {
                let warning = err!("empty value, treated as unset");
                self.report.warnings.push(parameter.message(&warning));
            }
            false => self.report.errors.push(parameter.message(&cause)),
        }
        Ok(())
    }

    /// Has `postgres` load a configuration file with these parameters. The file exists only in
    /// memory, because it may contain secrets and the disk may be full. `-C` must come first: only
    /// then does `postgres` run as root.
    fn load(&self, parameters: &[&Parameter]) -> Outcome<ProgramOutput> {
        let pair = |it: &&Parameter| (it.name.clone(), it.value.clone());
        let text = render(&parameters.iter().map(pair).collect());
        let create = || -> std::io::Result<File> {
            let mut file = File::from(memfd_create("parameters", MemfdFlags::CLOEXEC)?);
            file.write_all(text.as_bytes())?;
            Ok(file)
        };
        let file = create().tried(|| "create a file in memory".to_owned())?;
        self.run(|command| {
            command
                .args(["-C", "port", "-D", "/proc/self"])
                .arg("--config-file=/proc/self/fd/0")
                .args(READABLE_MESSAGES)
                .stdin(file);
        })
    }

    fn run(&self, configure: impl FnOnce(&mut Command)) -> Outcome<ProgramOutput> {
        let left = VALIDATION_TIMEOUT
            .checked_sub(self.started_at.elapsed())
            .ok_or_else(|| err!("the validation timed out"))?;
        self.options.run_short("postgres", configure, left)
    }

    fn unknown_name_warnings(&self) -> Vec<Error> {
        if self.unknown.is_empty() {
            return Vec::new();
        }
        let described = self.run(|command| _ = command.arg("--describe-config"));
        let described = described.map(|output| output.stdout).unwrap_or_default();
        let warning = |parameter: &&Parameter| {
            let names = described.lines().filter_map(|line| line.split('\t').next());
            let suggestion = nearest(&parameter.name, names)
                .map(|name| format!("; did you mean {name}?"))
                .unwrap_or_default();
            parameter.message(&err!("unknown parameter, ignored{suggestion}"))
        };
        self.unknown.iter().map(warning).collect()
    }
}

/// The messages of `postgres`, with details and hints, on one line.
fn cause(stderr: &str) -> Error {
    const ABOUT_FILE: [&str; 2] = ["skipping missing configuration file", "configuration file "];
    let (mut causes, mut hints) = (Vec::new(), Vec::new());
    for (severity, message) in stderr.lines().filter_map(|line| line.split_once(":  ")) {
        match severity {
            _ if ABOUT_FILE.iter().any(|start| message.starts_with(start)) => {}
            "HINT" => hints.push(message.trim_end_matches('.')),
            _ => causes.push(message.trim_end_matches('.')),
        }
    }
    Error::from(causes.join("; ")).with_hints(hints)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_value_below_the_minimum_is_only_a_warning() {
        for (name, harmless, harmful) in [
            ("max_connections", "10", "5OO"),
            ("max_connections", "", "1000000"),
            ("max_wal_senders", "0", "many"),
            ("max_locks_per_transaction", "-1", "many"),
            ("wal_keep_size", "0", "1gb"),
            ("wal_level", "minimal", "logcal"),
            ("hot_standby", "off", "perhaps"),
            ("wal_log_hints", "", "perhaps"),
        ] {
            for (value, expected) in [(harmless, (1, 0)), (harmful, (0, 1))] {
                let text = json!({"postgresql": {"parameters": {name: value}}}).to_string();
                let report = validate_changed_parameters(None, "{}", &text);
                let counts = (report.warnings.len(), report.errors.len());
                assert_eq!(counts, expected, "{text}");
            }
        }
    }
}
