//! `check`: validates configuration files the way the agent or the witness does at startup.

use super::colour::{Colour, Palette};
use super::run::is_for_witness;
use super::{fail, node_file, variables};
use crate::{host_agents, requirements};
use clap::{Args, ValueEnum};
use pgherd_agent::logging::collected;
use pgherd_agent::wire;
use pgherd_dcs::is_loopback;
use pgherd_node_config::{NodeSettings, Source, yaml_text};
use pgherd_postgres::{ParameterReport, validate_changed_parameters, validate_local_parameters};
use pgherd_types::{Error, HostPort, Result, err};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub struct CheckArguments {
    /// Configuration files to validate, or directories of *.yml files. PATRONI_* environment
    /// variables override each of them.
    #[arg(value_name = "FILE")]
    pub files: Vec<PathBuf>,
    /// Output format.
    #[arg(
        short,
        long,
        value_enum,
        default_value = "pretty",
        conflicts_with = "print"
    )]
    format: Format,
    #[command(flatten)]
    options: CheckOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// One line per file, with diagnostics on standard error.
    Pretty,
    /// A JSON array with one object per file.
    Json,
}

/// Validation options.
#[derive(Args, Clone, Copy, Default)]
pub struct CheckOptions {
    /// Print the merged configuration, including passwords but not the Consul token, if it is valid.
    #[arg(short, long)]
    pub print: bool,
    /// Do not check that the listen address of the REST API is available on this host.
    #[arg(short, long)]
    pub ignore_listen_port: bool,
}

pub fn check(arguments: &CheckArguments) -> ExitCode {
    let files = match arguments.files.is_empty() {
        true => match node_file(None) {
            Ok(file) => vec![file],
            Err(cause) => return fail(cause),
        },
        false => arguments.files.clone(),
    };
    let all_valid = match arguments.format {
        Format::Pretty => print_lines(&files, arguments.options),
        Format::Json => print_json(&files, arguments.options),
    };
    ExitCode::from(u8::from(!all_valid))
}

/// Prints one result line per file to standard output, and diagnostics to standard error. Returns
/// true if all files are valid.
fn print_lines(files: &[PathBuf], options: CheckOptions) -> bool {
    let mut all_valid = true;
    for file in files {
        let valid = is_valid(Some(file), options);
        all_valid &= valid;
        if !options.print {
            let verdict = match valid {
                true if is_for_witness(&source(Some(file))) => {
                    Palette::stdout().paint(Colour::Green, "configuration is valid for a witness")
                }
                true => Palette::stdout().paint(Colour::Green, "configuration is valid"),
                false => Palette::stdout().paint(Colour::Red, "configuration is invalid"),
            };
            println!("{}: {verdict}", file.display());
        }
    }
    all_valid
}

/// Returns true if all files are valid.
fn print_json(files: &[PathBuf], options: CheckOptions) -> bool {
    let result = |file: &PathBuf| {
        let (warnings, error) = diagnostics(Some(file), options);
        json!({
            "file": file.display().to_string(),
            "valid": error.is_none(),
            "errors": error.as_slice(),
            "warnings": warnings,
        })
    };
    let results: Vec<_> = files.iter().map(result).collect();
    let all_valid = results.iter().all(|result| result["valid"] == true);
    println!("{}", Value::Array(results));
    all_valid
}

/// Validates `file`, or only the environment variables if there is no file, and prints the
/// diagnostics. Returns true if the agent would start.
pub fn is_valid(file: Option<&Path>, options: CheckOptions) -> bool {
    let (warnings, error) = diagnostics(file, options);
    let palette = Palette::stderr();
    for warning in &warnings {
        eprintln!("{} {warning}", palette.paint(Colour::Yellow, "warning:"));
    }
    if let Some(error) = &error {
        eprintln!("{} {error}", palette.paint(Colour::Red, "error:"));
    }
    error.is_none()
}

/// The warnings and the error, each beginning with its location.
fn diagnostics(file: Option<&Path>, options: CheckOptions) -> (Vec<Error>, Option<Error>) {
    let Validation {
        mut warnings,
        verdict,
        settings,
    } = match is_for_witness(&source(file)) {
        true => validate_witness(file, options),
        false => validate(file, options),
    };
    if let Some(settings) = &settings {
        warnings.extend(loopback_addresses(settings));
        warnings.extend(requirement_warnings(file, settings));
    }
    let file_name = file.map(|file| file.display().to_string());
    let with_file_name = |text: Error| match &file_name {
        Some(name)
            if text
                .split_context()
                .is_none_or(|(place, _)| !place.starts_with(name)) =>
        {
            err!("{name}", source = text)
        }
        _ => text,
    };
    let warnings = warnings.into_iter().map(with_file_name).collect();
    (warnings, verdict.err().map(with_file_name))
}

pub struct Validation {
    /// Problems that do not prevent the agent from starting.
    pub warnings: Vec<Error>,
    /// The error that prevents the agent from starting, if any.
    pub verdict: Result<()>,
    /// `None` if the configuration could not be loaded, or is that of a witness.
    pub settings: Option<NodeSettings>,
}

impl Validation {
    fn failed(error: &pgherd_node_config::SettingsError) -> Self {
        Self {
            warnings: Vec::new(),
            verdict: Err(Error::from(error)),
            settings: None,
        }
    }
}

pub fn source(file: Option<&Path>) -> Source {
    Source {
        path: file.map(Path::to_owned),
        variables: variables().collect(),
    }
}

pub fn validate_witness(file: Option<&Path>, options: CheckOptions) -> Validation {
    collected::start();
    let loaded = match source(file).load_witness() {
        Ok(loaded) => loaded,
        Err(error) => return Validation::failed(&error),
    };
    let verdict = wire::dry_run_witness(&loaded.settings, !options.ignore_listen_port);
    Validation {
        warnings: [loaded.warnings, collected::take()].concat(),
        verdict: verdict.and_then(|()| if options.print { print(file) } else { Ok(()) }),
        settings: None,
    }
}

/// Loads and validates the configuration as the agent does at startup.
pub fn validate(file: Option<&Path>, options: CheckOptions) -> Validation {
    collected::start();
    let loaded = match source(file).load() {
        Ok(loaded) => loaded,
        Err(error) => return Validation::failed(&error),
    };
    let verdict = wire::dry_run(&loaded.settings, !options.ignore_listen_port);
    let warnings = loaded
        .warnings
        .into_iter()
        .chain(collected::take())
        .chain(parameter_warnings(&loaded.settings))
        .collect();
    Validation {
        warnings,
        verdict: verdict.and_then(|()| if options.print { print(file) } else { Ok(()) }),
        settings: Some(loaded.settings),
    }
}

/// Invalid parameters do not prevent the agent from starting: it omits or corrects them.
fn parameter_warnings(settings: &NodeSettings) -> Vec<Error> {
    let options = wire::postgres_options(settings);
    let messages = |report: ParameterReport| report.errors.into_iter().chain(report.warnings);
    let initial = validate_changed_parameters(Some(&options), "{}", &settings.bootstrap.dcs);
    let initial = messages(initial)
        .map(|message| message.reword(|message| format!("bootstrap.dcs.{message}")));
    let local = messages(validate_local_parameters(&options));
    initial.chain(local).collect()
}

/// Not part of [`validate`], because `doctor` runs this check with the configuration in the DCS.
fn requirement_warnings(file: Option<&Path>, settings: &NodeSettings) -> Vec<Error> {
    let file = file.unwrap_or(Path::new(""));
    let missing = requirements::missing(&host_agents::list(), file, settings, None);
    missing.into_iter().map(|it| it.error).collect()
}

fn print(file: Option<&Path>) -> Result<()> {
    let mut merged = pgherd_node_config::merged(file, variables())?;
    if let Some(token) = merged
        .pointer_mut("/consul/token")
        .filter(|it| !it.is_null())
    {
        *token = "***".into();
    }
    print!("{}", yaml_text::block(&merged));
    Ok(())
}

/// Warns about addresses that work only if all members run on this host.
fn loopback_addresses(settings: &NodeSettings) -> Vec<Error> {
    let addresses = [
        ("restapi.connect_address", &settings.restapi.connect_address),
        (
            "postgresql.connect_address",
            &settings.postgresql.connect_address,
        ),
    ];
    let loopback = addresses
        .into_iter()
        .filter(|(_, address)| is_loopback(&address.host));
    let warning = |(key, address): (&str, &HostPort)| {
        err!(
            "{key}: {address} is a loopback address",
            hint = "use an address that the other members can reach"
        )
    };
    loopback.map(warning).collect()
}
