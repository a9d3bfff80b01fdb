//! Takes a backup of the local primary.

use super::expire::{self, Expiry};
use super::owner;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome};
use pgherd_postgres::repository::catalog::MEMBER;
use pgherd_postgres::repository::claim::Claim;
use pgherd_postgres::repository::results::RecordedFailure;
use pgherd_postgres::repository::{Repository, repository_full};
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::time_limit::LONG_LIMIT;
use pgherd_types::{BackupKind, Error, Timeline, err};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The last lines of the log have the progress.
const LOG_TAIL_BYTES: u64 = 4096;
const FILE_READ_ERROR: &str = "ERROR: [042]";

fn log_path(server: &Postgres) -> PathBuf {
    server.options.backup_dir().join("backup.log")
}

/// Returns pgBackRest's warnings.
pub fn take(
    server: &Postgres,
    kind: BackupKind,
    (expiry, timeline): (Expiry, Option<Timeline>),
    control: &OperationControl,
) -> Outcome<Vec<Error>> {
    let repository = Repository::of(server, control)?.in_background();
    match copy_files(server, &repository, kind) {
        Err(OperationError::Failed(cause)) if repository.is_full() => {
            expire::remove_unfinished(&repository)?;
            return Err(Error::join(&[repository_full(), cause]).into());
        }
        taken => taken?,
    };
    let expires = repository.options.value("backup", "expire-auto").as_deref() != Some("n");
    let expiry = if expires { expiry } else { Expiry::None };
    match record_damage(server, &repository)
        .and_then(|()| expire::run(&repository, expiry, timeline))
    {
        Ok(_) => Ok(repository.take_warnings()),
        Err(OperationError::Cancelled) => Ok(vec![err!(
            "the expiry of old backups was interrupted; the next backup repeats it"
        )]),
        Err(cause) => Err(cause),
    }
}

/// Before 2.59.2, pgBackRest stores an unreadable block map for a table that is truncated during a
/// block incremental backup, and every dependent backup fails. One that copies whole files reads no
/// map, and repairs the chain.
fn copy_files(server: &Postgres, repository: &Repository<'_>, kind: BackupKind) -> Outcome<()> {
    repository.require_ownership()?;
    let catalog = repository.catalog_of(None)?;
    let claim = owner::claim_for_backup(server, &catalog)?;
    let run = |option: Option<&str>| {
        let mut command = repository.verbose_command("backup", "detail");
        repository.connect(&mut command, server)?;
        command.arg("--repo=1").arg(match kind {
            BackupKind::Full => "--type=full",
            BackupKind::Differential => "--type=diff",
            BackupKind::Incremental => "--type=incr",
        });
        command.arg("--no-expire-auto").args(option);
        command.arg(format!("--annotation={MEMBER}={}", server.options.name));
        command.args(claim.as_ref().map(Claim::argument));
        command.arg(catalog.lineage.argument());
        let log = log_path(server);
        (repository.run_logged(command, "take the backup", &log, LONG_LIMIT)).map(drop)
    };
    let reads_maps = kind != BackupKind::Full
        && repository.options.value("backup", "repo1-block").as_deref() == Some("y");
    match run(None) {
        Err(OperationError::Failed(cause))
            if reads_maps && cause.to_string().contains(FILE_READ_ERROR) =>
        {
            log::warn!("{cause}; repeating the backup without repo1-block");
            run(Some("--no-repo1-block"))
        }
        result => result,
    }
}

/// A clean incremental backup proves nothing, because it may have skipped the damaged files.
fn record_damage(server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
    let (options, member) = (&server.options, &server.options.name);
    match repository.catalog_of(None)?.backups.last() {
        Some(it) if it.is_damaged => {
            let damage = err!(
                "the backup {} has found damaged pages on {member}",
                it.label
            );
            RecordedFailure::Checksums.set(options, Some(&damage))
        }
        Some(it) if it.kind == BackupKind::Full => RecordedFailure::Checksums.set(options, None),
        _ => Ok(()),
    }
}

/// Returns once all WAL up to now is in the repository.
pub fn archive_now(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    let repository = Repository::of(server, control)?;
    let mut command = repository.command("check");
    repository.connect(&mut command, server)?;
    repository.run(command, "archive the current WAL").map(drop)
}

/// The percentage of the files that the running backup has copied.
pub fn progress(server: &Postgres) -> Option<u8> {
    let file = File::open(log_path(server)).ok()?;
    let size = file.metadata().ok()?.len();
    let from = size.saturating_sub(LOG_TAIL_BYTES);
    let mut tail = vec![0; (size - from) as usize];
    file.read_exact_at(&mut tail, from).ok()?;
    percentage(&String::from_utf8_lossy(&tail))
}

/// A line ends with `(768KB, 3.41%) checksum …`.
fn percentage(log: &str) -> Option<u8> {
    let (before, _) = log.rsplit_once("%)")?;
    before.rsplit(' ').next()?.split('.').next()?.parse().ok()
}
