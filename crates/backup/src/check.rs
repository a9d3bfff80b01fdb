//! The check of a restore: finds the target in the archived and the local WAL, and counts what is
//! discarded.

use super::in_place::control_data;
use pgherd_postgres::data_dir::free_space::used_bytes;
use pgherd_postgres::data_dir::outside::externals;
use pgherd_postgres::operations::from_repository::require_separate_state;
use pgherd_postgres::operations::unarchived_wal::is_own_archiving;
use pgherd_postgres::process::control::OperationControl;
use pgherd_postgres::process::error::{OperationError, Outcome, Tried};
use pgherd_postgres::repository::Repository;
use pgherd_postgres::repository::archive::local::Tail;
use pgherd_postgres::repository::records::Kind;
use pgherd_postgres::repository::resolve::{Contents, Resolved};
use pgherd_postgres::server::control_data::is_empty;
use pgherd_postgres::server::session::STATEMENT_TIMEOUT;
use pgherd_postgres::server::{Postgres, files};
use pgherd_postgres::settings::options::PostgresOptions;
use pgherd_postgres::settings::paths::{is_writable, mounts_within};
use pgherd_postgres::slots::state_file;
use pgherd_postgres::sql::queries;
use pgherd_types::{
    Error, RestoreFindings, RestoreQuery, ShutdownCheckpoint, Timeline, WallTime, bail, err,
};
use std::ops::ControlFlow::{Break, Continue};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Counting the discarded commits delays the restore by at most this time.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Space for the WAL of the recovery.
const SPARE_BYTES: u64 = 256 << 20;
/// Without archiving, the shutdown would not complete the segment with the last commits.
const SWITCH: &str = "SELECT pg_catalog.pg_switch_wal() WHERE pg_catalog.current_setting('archive_command') NOT IN ('', '(disabled)')";

/// Completes the primary's current segment. Every commit up to the returned time is then in a
/// complete segment.
pub async fn switch_wal(server: &Postgres) -> Option<WallTime> {
    let (now, session) = (pgherd_clock::wall(), queries::open(server).await.ok()?);
    let switched = session.rows(SWITCH, STATEMENT_TIMEOUT).await;
    switched.ok()?.first().map(|_| now)
}

/// `complete_until` is the result of [`switch_wal`]. A damaged primary may reject that connection.
pub fn check(
    server: &Postgres,
    query: &RestoreQuery,
    complete_until: Option<WallTime>,
    control: &OperationControl,
) -> Outcome<RestoreFindings> {
    require_separate_state(server)?;
    let repository = Repository::of(server, control)?;
    if query.without_primary {
        return without_primary(server, &repository, query);
    }
    if complete_until.is_none() && !is_own_archiving(server) {
        bail!("WAL archiving is off", hint = "see pgherd status");
    }
    let contents = Contents::with_local_wal(&repository, Tail::Continued)?;
    let timeline = control_data(server)?.wal_timeline();
    if let Some(cause) = contents.archive.foreign_timeline(timeline)
        && contents.archive.latest_timeline() > timeline
        && query.target.timeline.is_none()
    {
        return Err(OperationError::failed(cause));
    }
    let current = contents
        .archive
        .history(timeline)
        .usable_backup(&contents.catalog);
    Ok(RestoreFindings {
        current_backup: current.map(|it| it.label.clone()),
        ..find(server, &contents, query, (timeline, complete_until))?
    })
}

/// Fails only if it is unknown how much WAL this member has.
fn without_primary(
    server: &Postgres,
    repository: &Repository<'_>,
    query: &RestoreQuery,
) -> Outcome<RestoreFindings> {
    let contents = Contents::with_local_wal(repository, Tail::Partial)?;
    let timeline = contents.archive.latest_timeline();
    let history = contents.archive.recorded_history(timeline);
    let mut lsn = contents
        .archive
        .files
        .begin_of(history.last_segment().unwrap_or(0));
    contents.scan(&history, lsn, |record| {
        lsn = record.end;
        Continue(())
    })?;
    let found = find(server, &contents, query, (timeline, None));
    Ok(RestoreFindings {
        wal_end: Some(ShutdownCheckpoint {
            system_id: contents.catalog.system_id,
            timeline,
            lsn,
        }),
        obstacle: found.as_ref().err().map(Error::from),
        ..found.unwrap_or_default()
    })
}

fn find(
    server: &Postgres,
    contents: &Contents<'_>,
    query: &RestoreQuery,
    (timeline, complete_until): (Timeline, Option<WallTime>),
) -> Outcome<RestoreFindings> {
    let resolved = contents.resolve(&query.target, complete_until)?;
    require_place(
        server,
        resolved.backup.bytes,
        query.without_primary && query.keeps_all,
    )?;
    let mut findings = RestoreFindings {
        point: resolved.point.clone(),
        last_kept_at: resolved.last_kept_at,
        highest_timeline: contents.archive.highest_timeline,
        warnings: (resolved.damage().into_iter())
            .chain(losses(&server.options.data_dir))
            .chain(contents.repository.take_warnings())
            .collect(),
        ..RestoreFindings::default()
    };
    count_discarded(
        contents,
        &contents.archive.recorded_history(timeline),
        &resolved,
        &mut findings,
    )?;
    Ok(findings)
}

/// What a data directory has, but no backup.
fn losses(dir: &Path) -> impl Iterator<Item = Error> {
    let list = |dir: PathBuf| {
        files::entries(&dir)
            .unwrap_or_default()
            .into_iter()
            .map(|it| it.path())
    };
    let is_logical = |slot: &PathBuf| {
        std::fs::read(slot.join("state")).is_ok_and(|it| state_file::is_logical(&it))
    };
    let slots = list(dir.join("pg_replslot")).filter(is_logical).count();
    let tablespaces = list(dir.join("pg_tblspc"))
        .flat_map(list)
        .chain([dir.join("base")]);
    let has_unlogged = tablespaces
        .flat_map(list)
        .flat_map(list)
        .any(|it| it.to_string_lossy().ends_with("_init"));
    let found = [
        (slots > 0)
            .then(|| err!("logical replication slots ({slots}) will be lost with their pending changes", hint = "let their consumers catch up first, or synchronize them again")),
        has_unlogged.then(|| err!("unlogged tables will be empty")),
        (dir.join("pg_wal").is_symlink() && !dir.join("pg_wal").exists()).then(|| {
            err!("the WAL directory is missing, so its commits are not recovered, and pg_wal will be inside the data directory", hint = "check that it is mounted")
        }),
    ];
    found.into_iter().flatten()
}

/// Checks that the backup can be restored over the data directory, or beside it.
fn require_place(server: &Postgres, bytes: u64, is_beside: bool) -> Outcome<()> {
    let dir = server.real_data_dir();
    let existing = dir.ancestors().find(|it| it.exists()).unwrap_or(&dir);
    if !is_beside || is_empty(&dir).unwrap_or(false) {
        let parts = externals(&dir)?.into_iter().filter(|it| !it.is_wal());
        let reusable = used_bytes(&dir) + parts.map(|it| used_bytes(&it.place)).sum::<u64>();
        return require_space(&server.options, existing, bytes.saturating_sub(reusable));
    }
    require_place_beside(&server.options, &dir, bytes)
}

/// Checks that the data directory can be kept while a backup of this size is restored. `dir` is its
/// canonical path.
pub fn require_place_beside(options: &PostgresOptions, dir: &Path, bytes: u64) -> Outcome<()> {
    let (path, parent) = (dir.display(), dir.parent().unwrap_or(dir));
    let obstacle = if !mounts_within(dir).is_empty() {
        err!(
            "{path} is or contains a mount point",
            hint = "use a subdirectory of the volume as data_dir; in an emergency, copy the data \
                    elsewhere, and then restore with --keep none"
        )
    } else if !is_writable(parent) {
        err!(
            "{path} cannot be renamed, because {} is not writable",
            parent.display(),
            hint = "make PostgreSQL's user the owner of {}",
            parent.display()
        )
    } else if let Err(cause) = require_space(options, dir, bytes) {
        err!(
            "{}",
            Error::from(cause).cause(),
            hint = "enlarge the volume; in an emergency, copy the data elsewhere, and then restore \
                    with --keep none"
        )
    } else {
        return Ok(());
    };
    let context = format!("{} cannot keep its data during a restore", options.name);
    Err(obstacle.context(context).into())
}

fn count_discarded(
    contents: &Contents<'_>,
    current: &pgherd_postgres::repository::archive::History<'_>,
    resolved: &Resolved,
    findings: &mut RestoreFindings,
) -> Outcome<()> {
    let restored = contents.archive.history(resolved.point.timeline);
    let (from, deadline) = (
        resolved.end.min(current.shared_with(&restored)),
        Instant::now() + COUNT_TIMEOUT,
    );
    findings.is_count_partial = current.gap(from).is_some();
    contents.scan(current, from, |record| {
        if let Kind::Commit(at) = record.kind {
            findings
                .first_discarded_at
                .get_or_insert(WallTime(at / 1000));
            findings.discarded += 1;
        }
        if Instant::now() < deadline {
            return Continue(());
        }
        findings.is_count_partial = true;
        Break(())
    })
}

/// `dir` must exist.
pub(super) fn require_space(options: &PostgresOptions, dir: &Path, bytes: u64) -> Outcome<()> {
    let free =
        (options.free_bytes)(dir).tried(|| format!("read the free space of {}", dir.display()))?;
    match bytes + SPARE_BYTES <= free {
        true => Ok(()),
        false => bail!(
            "the restore needs {} MB in {}, but only {} MB are free",
            (bytes + SPARE_BYTES) >> 20,
            dir.display(),
            free >> 20,
            hint = "free disk space, or use another volume"
        ),
    }
}
