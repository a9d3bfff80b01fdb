//! Reads and writes history files in `pg_wal`.
//!
//! A promotion gets the first timeline number without a history file. To skip a number, pgherd
//! writes a placeholder: a history file with only a comment. It names no ancestor, so a server that
//! reads it does not follow that timeline.

use crate::data_dir::removal::remove_entry;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::file_modes::write_server_file;
use crate::server::files::readable_entries;
use pgherd_types::{ControlData, HistoryRow, Lsn, Timeline, bail};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The text of a placeholder.
pub(crate) const UNUSED: &str = "# unused timeline number, skipped by pgherd\n";
/// Maximum number of timeline IDs skipped at once; a larger gap means that the requested ID is
/// wrong.
const SKIPPED_MAX: u32 = 10_000;

fn path(data_dir: &Path, timeline: u32) -> PathBuf {
    data_dir
        .join("pg_wal")
        .join(Timeline(timeline).history_file())
}

fn is_placeholder(path: &Path) -> bool {
    fs::read_to_string(path).is_ok_and(|text| text == UNUSED)
}

/// The timelines that have a history file.
fn numbers(data_dir: &Path) -> BTreeSet<u32> {
    let entries = readable_entries(data_dir.join("pg_wal"));
    let number = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let digits = name
            .to_str()?
            .strip_suffix(".history")
            .filter(|d| d.len() == 8)?;
        u32::from_str_radix(digits, 16).ok()
    };
    entries.filter_map(number).collect()
}

/// The highest timeline with a history file that is not a placeholder.
pub fn newest_real(data_dir: &Path) -> Option<Timeline> {
    numbers(data_dir)
        .into_iter()
        .rev()
        .find(|n| !is_placeholder(&path(data_dir, *n)))
        .map(Timeline)
}

/// The timelines after `than` with their ancestors, the newest first.
pub(crate) fn newer(
    data_dir: &Path,
    than: Timeline,
) -> impl Iterator<Item = (Timeline, Vec<HistoryRow>)> {
    let numbers = numbers(data_dir).into_iter().rev().map(Timeline);
    numbers
        .take_while(move |number| *number > than)
        .map(|number| (number, history(data_dir, number)))
}

/// The position at which a newer timeline left the timeline `ours` of a standby. The standby got
/// the history file from its upstream.
pub(crate) fn fork(data_dir: &Path, ours: Timeline) -> Option<(Timeline, Lsn)> {
    let newest = newest_real(data_dir).filter(|newest| *newest > ours)?;
    let row = history(data_dir, newest)
        .into_iter()
        .find(|row| row.timeline == ours)?;
    Some((newest, row.switch_lsn))
}

/// The ancestors of a timeline, the oldest first. Returns nothing if there is no history file.
pub fn history(data_dir: &Path, timeline: Timeline) -> Vec<HistoryRow> {
    fs::read_to_string(path(data_dir, timeline.0))
        .map(|text| parse(&text))
        .unwrap_or_default()
}

/// The rows of a history file.
pub(crate) fn parse(text: &str) -> Vec<HistoryRow> {
    let row = |line: &str| {
        let mut words = line.splitn(3, '\t').map(str::trim);
        let timeline = Timeline(words.next()?.parse().ok()?);
        let switch_lsn = words.next()?.parse().ok()?;
        Some(HistoryRow {
            timeline,
            switch_lsn,
            reason: words.next().unwrap_or_default().to_owned(),
            at: None,
            new_leader: None,
        })
    };
    text.lines().filter_map(row).collect()
}

/// Makes `wanted` the timeline of the next promotion. PostgreSQL searches from the standby's
/// current timeline upwards, so placeholders for older numbers are not needed.
pub(crate) fn reserve(server: &Postgres, wanted: Timeline) -> Outcome<()> {
    let options = &server.options;
    let present = server
        .known_control
        .read(options)
        .and_then(|control| control.checkpoint_timeline());
    let present = present?;
    server.note_used_timeline(newest_real(&options.data_dir));
    skip_between(&options.data_dir, present, wanted, options.run_as)
}

pub(crate) fn skip_between(
    data_dir: &Path,
    present: Timeline,
    wanted: Timeline,
    owner: Option<(u32, u32)>,
) -> Outcome<()> {
    if let Some(used) = newest_real(data_dir).filter(|newest| *newest >= wanted) {
        bail!("could not promote to timeline {wanted}: timeline {used} is already in use");
    }
    if wanted.0.saturating_sub(present.0) > SKIPPED_MAX {
        bail!("promotion to timeline {wanted} would skip more than {SKIPPED_MAX} timeline IDs");
    }
    let existing = numbers(data_dir);
    if existing.contains(&wanted.0) {
        remove(data_dir, wanted.0)?;
    }
    for number in present.next().0..wanted.0 {
        if !existing.contains(&number) {
            write_server_file(data_dir, &path(data_dir, number), UNUSED, owner)?;
        }
    }
    Ok(())
}

/// Removes placeholders after the last real timeline. A standby that starts would try to reach the
/// highest one.
pub(crate) fn forget_unused(data_dir: &Path) -> Outcome<()> {
    let newest = newest_real(data_dir).map_or(1, |t| t.0);
    for number in numbers(data_dir) {
        if number > newest {
            remove(data_dir, number)?;
        }
    }
    Ok(())
}

/// The newer timelines that do not contain this server's WAL, the newest first. PostgreSQL cannot
/// start with one of them as its target.
pub(crate) fn diverged(data_dir: &Path, control: &ControlData) -> Vec<Timeline> {
    let ours = control.wal_timeline().max(control.min_recovery_timeline);
    let contains_ours = |row: &HistoryRow| {
        row.timeline == ours
            && row.switch_lsn > control.checkpoint_lsn
            && row.switch_lsn >= control.min_recovery_lsn
    };
    let diverged = newer(data_dir, ours)
        .filter(|(_, rows)| !rows.is_empty() && !rows.iter().any(contains_ours));
    diverged.map(|(timeline, _)| timeline).collect()
}

/// The newer timelines of which this standby has the history file, but no WAL.
pub(crate) fn without_wal(data_dir: &Path, control: &ControlData) -> Vec<Timeline> {
    let entries = readable_entries(data_dir.join("pg_wal"));
    let names: Vec<_> = entries
        .map(|it| it.file_name().to_string_lossy().into_owned())
        .collect();
    let has_wal = |timeline: Timeline| {
        let prefix = format!("{:08X}", timeline.0);
        names
            .iter()
            .any(|name| name.len() == 24 && name.starts_with(&prefix))
    };
    let ours = control.wal_timeline().max(control.min_recovery_timeline);
    let real = newer(data_dir, ours).filter(|(_, rows)| !rows.is_empty());
    real.map(|(timeline, _)| timeline)
        .take_while(|it| !has_wal(*it))
        .collect()
}

/// Removes these history files, and the placeholders below them.
pub(crate) fn forget(data_dir: &Path, timelines: &[Timeline]) -> Outcome<()> {
    timelines.iter().try_for_each(|it| remove(data_dir, it.0))?;
    forget_unused(data_dir)
}

/// Leaves the archiving of placeholders to the primary. Standbys with `archive_mode = always`
/// archive every history file that they get from their upstream. If the archive already has a file
/// of that number, the archiver would fail on the placeholder forever.
pub(crate) fn leave_out_of_archive(data_dir: &Path) -> std::io::Result<()> {
    let wal = data_dir.join("pg_wal");
    for entry in fs::read_dir(wal.join("archive_status"))? {
        let ready = entry?.path();
        let Some(file) = ready.file_stem() else {
            continue;
        };
        let is_ready = ready.extension().is_some_and(|end| end == "ready");
        let is_history = Path::new(file)
            .extension()
            .is_some_and(|end| end == "history");
        if is_ready && is_history && is_placeholder(&wal.join(file)) {
            fs::rename(&ready, ready.with_extension("done"))?;
        }
    }
    Ok(())
}

fn remove(data_dir: &Path, timeline: u32) -> Outcome<()> {
    remove_entry(&path(data_dir, timeline))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_files(files: &[(u32, &str)], test: impl FnOnce(&Path)) {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        fs::create_dir_all(dir.join("pg_wal")).unwrap();
        for (n, text) in files {
            fs::write(path(dir, *n), text).unwrap();
        }
        test(dir);
    }

    fn skip(dir: &Path, present: u32, wanted: u32) -> Outcome<()> {
        skip_between(dir, Timeline(present), Timeline(wanted), None)
    }

    #[test]
    fn gaps_are_filled_and_unused_placeholders_are_removed() {
        with_files(
            &[(3, "1\t0/3000000\tno recovery target specified\n")],
            |dir| {
                skip(dir, 1, 7).unwrap();
                assert_eq!(numbers(dir), [2, 3, 4, 5, 6].into());
                assert_eq!(newest_real(dir), Some(Timeline(3)));
                forget_unused(dir).unwrap();
                assert_eq!(numbers(dir), [2, 3].into());
            },
        );
    }

    #[test]
    fn a_fresh_clone_of_an_old_cluster_needs_placeholders_for_skipped_timelines_only() {
        with_files(
            &[(2000, "1999\t0/3000000\tno recovery target specified\n")],
            |dir| {
                skip(dir, 2000, 2001).unwrap();
                assert_eq!(numbers(dir), [2000].into());
                skip(dir, 2000, 2003).unwrap();
                assert_eq!(numbers(dir), [2000, 2001, 2002].into());
                assert!(skip(dir, 2000, 2000 + SKIPPED_MAX + 1).is_err());
            },
        );
    }

    #[test]
    fn placeholders_are_not_archived() {
        with_files(
            &[
                (3, "1\t0/3000000\tno recovery target specified\n"),
                (4, UNUSED),
            ],
            |dir| {
                let status = dir.join("pg_wal/archive_status");
                fs::create_dir(&status).unwrap();
                for name in [
                    "00000003.history.ready",
                    "00000004.history.ready",
                    "000000010000000000000001.ready",
                ] {
                    fs::write(status.join(name), "").unwrap();
                }
                leave_out_of_archive(dir).unwrap();
                let exists = |name: &str| status.join(name).exists();
                assert!(
                    exists("00000003.history.ready") && exists("000000010000000000000001.ready")
                );
                assert!(exists("00000004.history.done") && !exists("00000004.history.ready"));
            },
        );
    }

    #[test]
    fn history_files_are_read() {
        let rows = parse(
            "1\t0/3000148\tno recovery target specified\n\n# comment\n4\t0/5000000\tbefore x\n",
        );
        let seen: Vec<_> = rows
            .iter()
            .map(|r| (r.timeline.0, r.switch_lsn.to_string(), r.reason.as_str()))
            .collect();
        let wanted = [
            (1, "0/3000148".to_owned(), "no recovery target specified"),
            (4, "0/5000000".to_owned(), "before x"),
        ];
        assert_eq!(seen, wanted);
        assert!(parse(UNUSED).is_empty());
    }

    #[test]
    fn a_used_timeline_id_is_never_reassigned() {
        with_files(&[(5, "4\t0/3000000\tx\n")], |dir| {
            assert!(skip(dir, 1, 5).is_err());
            assert!(
                skip(dir, 1, 3).is_err(),
                "PostgreSQL would choose timeline 6"
            );
            assert!(skip(dir, 1, 6).is_ok());
        });
    }
}
