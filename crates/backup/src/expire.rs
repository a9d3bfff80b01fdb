//! Removes the backups beyond the retention.
//!
//! pgBackRest counts every full backup. A damaged one, or one on a timeline that a restore has
//! abandoned, cannot recover the current data, so the retention is raised by their number.

use super::survey::{Survey, counted};
use pgherd_postgres::data_dir::removal::remove_entry;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::resolve::Contents;
use pgherd_postgres::server::time_limit::LONG_LIMIT;
use pgherd_postgres::server::{Postgres, files};
use pgherd_postgres::settings::backup::{DEFAULT_RETENTION, Location};
use pgherd_types::Timeline;

const DAY_MS: i64 = 86_400_000;

/// What happens to old backups after a successful one.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Expiry {
    None,
    /// As pgBackRest's configuration says.
    Configured,
    /// This many full backups are retained.
    Retain(u32),
}

impl Expiry {
    /// The default must not remove backups that were taken under another policy.
    pub fn of(server: &Postgres, survey: &Survey) -> Self {
        let is_default = server.current().backup.as_ref().is_some_and(|it| {
            !matches!(it.location, Location::ConfigFile(_))
                && !it.options.contains_key("repo1-retention-full")
        });
        match server.dynamic().backup.retention {
            Some(count) => Self::Retain(count),
            None if is_default && survey.counted_backups > DEFAULT_RETENTION as usize => Self::None,
            None => Self::Configured,
        }
    }
}

/// Returns the labels of the removed full backups. `timeline` is that of the local primary.
pub fn expire(
    server: &Postgres,
    expiry: Expiry,
    timeline: Option<Timeline>,
    control: &OperationControl,
) -> Outcome<Vec<String>> {
    run(
        &Repository::of(server, control)?.in_background(),
        expiry,
        timeline,
    )
}

pub(super) fn run(
    repository: &Repository<'_>,
    expiry: Expiry,
    timeline: Option<Timeline>,
) -> Outcome<Vec<String>> {
    repository.require_ownership()?;
    let value = |name| repository.options.value("expire", name);
    let (retention, is_in_days) = match expiry {
        Expiry::None => return Ok(Vec::new()),
        Expiry::Retain(count) => (Some(count), false),
        Expiry::Configured => (
            value("repo1-retention-full")
                .or(value("retention-full"))
                .and_then(|it| it.parse().ok()),
            value("repo1-retention-full-type").as_deref() == Some("time"),
        ),
    };
    let dir = &repository.postgres.data_dir;
    let Contents {
        catalog, archive, ..
    } = &Contents::read(repository, dir)?;
    let history = match timeline {
        Some(timeline) => archive.history_in(dir, timeline),
        None => archive.history(archive.latest_timeline()),
    };
    let mut command = repository.command("expire");
    command.arg("--repo=1");
    if let Some(retention) = retention {
        let mut counted = counted(catalog, &history).into_iter().rev();
        let has_unusable = counted.len() < catalog.full_backups().count()
            || catalog.backups.iter().any(|it| it.is_damaged);
        let since = pgherd_clock::wall().0 - i64::from(retention) * DAY_MS;
        let oldest = match is_in_days {
            true => counted.find(|it| it.finished_at.0 < since),
            false => counted.nth(retention.saturating_sub(1) as usize),
        };
        let kept = catalog
            .full_backups()
            .skip_while(|it| oldest.is_some_and(|oldest| oldest != *it));
        // pgBackRest would also count the unusable backups toward the retention of WAL.
        if has_unusable {
            command.args([
                "--reset-repo1-retention-archive",
                "--reset-repo1-retention-archive-type",
            ]);
        }
        command.arg("--repo1-retention-full-type=count");
        command.arg(format!("--repo1-retention-full={}", kept.count().max(1)));
    }
    repository.run_within(LONG_LIMIT, command, "expire old backups")?;
    let remaining = repository.catalog_of(None)?;
    let removed = catalog
        .full_backups()
        .filter(|old| remaining.full_backups().all(|it| it != *old));
    Ok(removed.map(|it| it.label.clone()).collect())
}

/// Removes the files of a backup that has filled the repository. pgBackRest would keep them to
/// resume it, which leaves no space for WAL, or even for `expire`.
pub(super) fn remove_unfinished(repository: &Repository<'_>) -> Outcome<()> {
    let Some(root) = repository.options.directory() else {
        return Ok(());
    };
    let catalog = repository.catalog_of(None)?;
    for entry in files::entries(&root.join("backup").join(&repository.options.stanza))? {
        let dir = entry.path();
        let has = |name| files::exists(&dir.join(name));
        let is_listed = catalog
            .backups
            .iter()
            .chain(&catalog.earlier_backups)
            .any(|it| dir.ends_with(&it.label));
        if !dir.is_symlink()
            && has("backup.manifest.copy")?
            && !has("backup.manifest")?
            && !is_listed
        {
            remove_entry(&dir)?;
        }
    }
    Ok(())
}
