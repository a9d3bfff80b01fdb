//! The check of a restore: archives the current WAL, finds the target, and counts what is discarded.

use super::survey::fill_gaps;
use super::take::archive_now;
use crate::data_dir::free_space::used_bytes;
use crate::data_dir::outside::externals;
use crate::operations::from_repository::require_separate_state;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::repository::Repository;
use crate::repository::records::Kind;
use crate::repository::resolve::{Contents, Resolved};
use crate::server::Postgres;
use crate::server::control_data::ControlFile;
use crate::settings::options::PostgresOptions;
use pgherd_types::{RestoreFindings, RestoreTarget, WallTime};
use std::ops::ControlFlow::{Break, Continue};
use std::path::Path;
use std::time::{Duration, Instant};

/// Counting the discarded commits delays the restore by at most this time.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
/// Space for the WAL of the recovery.
const SPARE_BYTES: u64 = 256 << 20;

pub fn check(
    server: &Postgres,
    target: &RestoreTarget,
    control: &OperationControl,
) -> Outcome<RestoreFindings> {
    require_separate_state(server)?;
    let (dir, began_at) = (&server.options.data_dir, pgherd_clock::wall());
    archive_now(server, control)?;
    let repository = Repository::of(server, control)?;
    let mut contents = Contents::read(&repository, dir)?;
    let file = ControlFile::read(&server.options).map_err(OperationError::Failed)?;
    let timeline = file
        .control_data(dir, 0)
        .map_err(OperationError::Failed)?
        .wal_timeline();
    let history = contents.archive.history(timeline);
    if fill_gaps(&contents, &history, history.last_segment().unwrap_or(0))? {
        contents = Contents::read(&repository, dir)?;
    }
    if let (Some(cause), None) = (contents.archive.foreign_timeline(timeline), target.timeline) {
        return Err(OperationError::failed(cause));
    }
    let resolved = contents.resolve(target, Some(began_at))?;
    let parts = externals(&server.real_data_dir())?
        .into_iter()
        .filter(|it| !it.is_wal());
    let reusable =
        used_bytes(&server.real_data_dir()) + parts.map(|it| used_bytes(&it.place)).sum::<u64>();
    require_space(
        &server.options,
        dir,
        resolved.backup.bytes.saturating_sub(reusable),
    )?;
    let current = contents.archive.history(timeline);
    let mut findings = RestoreFindings {
        point: resolved.point.clone(),
        last_kept_at: resolved.last_kept_at,
        current_backup: current
            .usable_backup(&contents.catalog)
            .map(|it| it.label.clone()),
        highest_timeline: contents.archive.highest_timeline,
        warnings: resolved
            .warning()
            .into_iter()
            .chain(repository.take_warnings())
            .collect(),
        ..RestoreFindings::default()
    };
    count_discarded(&contents, &current, &resolved, &mut findings)?;
    Ok(findings)
}

fn count_discarded(
    contents: &Contents<'_>,
    current: &crate::repository::archive::History<'_>,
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
        false => Err(OperationError::failed(format!(
            "the restore needs {} MB in {}, but only {} MB are free; hint: free disk space, or use another volume",
            (bytes + SPARE_BYTES) >> 20,
            dir.display(),
            free >> 20
        ))),
    }
}
