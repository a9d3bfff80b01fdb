//! Creates and upgrades the stanza.
//!
//! An unmounted repository looks like a new one. Each member therefore records that the stanza has
//! existed, and then creates it again only on request.

use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::Repository;
use pgherd_postgres::server::control_data::major_version;
use pgherd_postgres::server::{Postgres, files};
use pgherd_types::bail;
use std::process::Command;

/// The file and its contents. Another location in the configuration is a new repository.
fn record(server: &Postgres) -> (std::path::PathBuf, String) {
    let options = server.options.backup.iter();
    let text = options.map(|it| format!("{} {}\n", it.stanza, it.location));
    (server.options.known_stanza_file(), text.collect())
}

pub(super) fn is_expected(server: &Postgres) -> Outcome<bool> {
    let (file, text) = record(server);
    Ok(files::read(&file)?.as_deref() == Some(text.as_bytes()))
}

/// The leader has backups. They are in another repository if this member's location has changed.
pub fn expect_unless_moved(server: &Postgres) -> Outcome<()> {
    match files::exists(&server.options.known_stanza_file())? {
        true => Ok(()),
        false => expect(server),
    }
}

/// Records that the stanza exists.
pub(super) fn expect(server: &Postgres) -> Outcome<()> {
    let (file, text) = record(server);
    match is_expected(server)? {
        true => Ok(()),
        false => server.state.write(&file, &text),
    }
}

/// On an operator's request. An existing stanza of this cluster is left unchanged.
pub fn create(server: &Postgres, control: &OperationControl) -> Outcome<()> {
    create_in(server, &Repository::of(server, control)?)
}

/// Called on the primary if the stanza is missing.
pub(super) fn create_if_new(server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
    require_new(server, repository)?;
    create_in(server, repository)
}

/// Fails if the missing stanza has existed before.
pub(super) fn require_new(server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
    match is_expected(server)? {
        true => bail!(
            "the backups have disappeared from the repository {}",
            repository.options.location,
            hint =
                "check that it is mounted; if they are lost, run pgherd backup --create-repository"
        ),
        false => Ok(()),
    }
}

/// Uses its own lock directory, because PostgreSQL is already trying to archive. If the asynchronous
/// process of `archive-push` cannot acquire its lock, archiving hangs for a minute. Nothing writes
/// into a stanza before it exists.
fn create_in(server: &Postgres, repository: &Repository<'_>) -> Outcome<()> {
    let locks = repository.work.join("stanza_lock");
    let mut command = repository.command("stanza-create");
    command.arg(format!("--lock-path={}", locks.display()));
    change_stanza(server, repository, command)
}

fn change_stanza(
    server: &Postgres,
    repository: &Repository<'_>,
    mut command: Command,
) -> Outcome<()> {
    repository.connect(&mut command, server)?;
    repository.run(command, "prepare the stanza")?;
    log::info!(
        "prepared the stanza {} in the repository {}",
        repository.options.stanza,
        repository.options.location
    );
    Ok(())
}

/// After a major upgrade or its revert from the version `from`. A standby only verifies the result.
pub fn follow_upgrade(
    server: &Postgres,
    is_primary: bool,
    from: u32,
    control: &OperationControl,
) -> Outcome<()> {
    let repository = Repository::of(server, control)?;
    match repository.catalog()? {
        None if is_primary => create_if_new(server, &repository)?,
        Some(it)
            if is_primary
                && it.major_version == from
                && major_version(&server.options.data_dir) != Some(from) =>
        {
            repository.require_ownership()?;
            // Afterwards the stanza refuses the old version's WAL. The keeper reports a failure.
            let _ = super::backlog::archive(server, control);
            change_stanza(server, &repository, repository.command("stanza-upgrade"))?;
        }
        _ => {}
    }
    let system_id = pgherd_postgres::operations::rewind::system_id(server)?;
    repository.catalog_of(Some(system_id)).map(drop)
}
