//! `doctor`: diagnoses problems on this node and in its cluster, and suggests remedies.

mod bundle;

use super::run::is_for_witness;
use super::{check, fail, with_cluster_name};
use crate::doctor::{
    CONFIGURATION_REMEDY, Diagnosis, Report, diagnose, diagnose_witness, is_running_as_witness,
};
use clap::{Args, ValueEnum};
use pgherd_types::Result;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub struct DoctorArguments {
    /// Configuration file of the agent, or a directory of *.yml files.
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "pretty")]
    format: Format,
    /// Also write a tar archive for a bug report, without passwords and keys.
    #[arg(long, value_name = "ARCHIVE", num_args = 0..=1, default_missing_value = "pgherd-report.tar")]
    bundle: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Format {
    /// Each problem followed by its remedy.
    Pretty,
    /// One JSON object.
    Json,
}

/// Prints each problem with its remedy. The exit code is 1 if any problem was found.
pub fn doctor(file: &Path, arguments: &DoctorArguments) -> ExitCode {
    let mut report = Report::default();
    let loaded = actix_rt::System::new().block_on(examine(file, &mut report));
    if let Some(target) = &arguments.bundle {
        match actix_rt::System::new().block_on(bundle::write(target, file, &json!(report))) {
            Ok(()) => eprintln!(
                "Wrote {}. It contains names and addresses, so review it before you share it.",
                target.display()
            ),
            Err(error) => return fail(error),
        }
    }
    if let (Err(error), Format::Pretty) = (loaded, arguments.format) {
        return fail(error);
    }
    match arguments.format {
        Format::Pretty => print_text(&report),
        Format::Json => println!("{}", with_cluster_name(json!(report))),
    }
    ExitCode::from(u8::from(!report.problems.is_empty()))
}

/// An error means that the configuration could not be loaded. It is also in the report.
async fn examine(file: &Path, report: &mut Report) -> Result<()> {
    report.file = pgherd_api_client::printable(file.display());
    let source = check::source(Some(file));
    let witness = source.load_witness().ok().map(|loaded| loaded.settings);
    // The file of a running witness may have database sections, which it ignores.
    let is_witness = match &witness {
        _ if is_for_witness(&source) => true,
        Some(settings) => is_running_as_witness(settings).await,
        None => false,
    };
    // Patroni may use a member's port, which only the diagnosis can tell.
    let options = check::CheckOptions {
        ignore_listen_port: !is_witness,
        print: false,
    };
    let validation = match is_witness {
        true => check::validate_witness(Some(file), options),
        false => check::validate(Some(file), options),
    };
    let error = validation.verdict.err();
    let errors = validation.warnings.into_iter().chain(error.clone());
    let problems = errors.map(|it| Diagnosis::new(it, CONFIGURATION_REMEDY));
    report.add("configuration", problems);
    match (validation.settings, witness.filter(|_| is_witness)) {
        (Some(settings), _) => diagnose(file, &settings, report).await,
        (None, Some(settings)) => diagnose_witness(file, &settings, report).await,
        (None, None) => return Err(error.unwrap_or_default()),
    }
    Ok(())
}

fn print_text(
    Report {
        file,
        problems,
        skipped,
        notes,
        advice,
        ..
    }: &Report,
) {
    println!("Examining {file}");
    problems
        .iter()
        .for_each(|problem| println!("{}", with_cluster_name(problem)));
    advice
        .iter()
        .for_each(|item| println!("Advice: {}", with_cluster_name(item)));
    notes
        .iter()
        .for_each(|note| println!("Note: {}", with_cluster_name(&note.message)));
    for same_cause in skipped.chunk_by(|a, b| a.cause == b.cause) {
        let checks: Vec<_> = same_cause.iter().map(|it| it.check).collect();
        println!(
            "Not checked ({}): {}",
            checks.join(", "),
            same_cause[0].cause
        );
    }
    let found = match problems.len() {
        0 => "no problems found".to_owned(),
        1 => "1 problem found".to_owned(),
        number => format!("{number} problems found"),
    };
    match advice.len() {
        0 => println!("{found}"),
        1 => println!("{found}; 1 recommendation for production remains"),
        number => println!("{found}; {number} recommendations for production remain"),
    }
}
