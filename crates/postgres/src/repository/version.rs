//! Checks that the installed pgBackRest supports a PostgreSQL version and a configuration.

use crate::process::error::Outcome;
use crate::server::programs::run_piped;
use crate::settings::backup::{PROGRAM, RepositoryOptions};
use pgherd_types::bail;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Major versions of PostgreSQL, and the first pgBackRest for their final release.
const SUPPORTED_SINCE: [(u32, &str); 5] = [
    (0, "2.41"),
    (16, "2.46"),
    (17, "2.53.1"),
    (18, "2.55"),
    (19, "2.59.2"),
];
/// Earlier versions take a backup only on the repository host.
const REMOTE_BACKUP_SINCE: &str = "2.55";
/// Earlier versions restore a damaged page without an error, and lack the option for that.
const PAGE_ERROR_SINCE: &str = "2.60";

/// Fails if pgBackRest is missing, or too old for this repository and major version.
pub fn require_support(repository: &RepositoryOptions, major: u32) -> Outcome<()> {
    let installed = &installed()?;
    let of_server = SUPPORTED_SINCE.iter().rfind(|(since, _)| *since <= major);
    let of_server = of_server.map(|(_, needed)| (format!("PostgreSQL {major}"), *needed));
    let of_host = repository
        .value("backup", "repo1-host")
        .map(|_| ("repo1-host".to_owned(), REMOTE_BACKUP_SINCE));
    let mut requirements = of_host.into_iter().chain(of_server);
    match requirements.find(|(_, needed)| numbers(installed) < numbers(needed)) {
        Some((subject, needed)) => bail!(
            "{subject} needs pgBackRest {needed} or later, but {installed} is installed",
            hint = "install the package of the PostgreSQL project on every member"
        ),
        None => Ok(()),
    }
}

/// Whether `restore` fails on a damaged page by default.
pub(super) fn rejects_damaged_pages() -> Outcome<bool> {
    Ok(numbers(&installed()?) >= numbers(PAGE_ERROR_SINCE))
}

fn installed() -> Outcome<String> {
    super::require_pgbackrest()?;
    let output = run_piped(
        PROGRAM,
        Command::new(PROGRAM).arg("version"),
        TIMEOUT.into(),
    )?;
    let version = output.stdout.split_whitespace().last();
    Ok(version.unwrap_or_default().to_owned())
}

fn numbers(version: &str) -> Vec<u32> {
    version
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|it| it.parse().ok())
        .collect()
}
