//! Resumes the restore of a replica from the repository. The data directory stays marked as
//! incomplete meanwhile (`data_dir/in_place.rs`). pgBackRest compares the checksum of every file
//! that it finds there, so it also replaces those that a crash of the host has damaged.

use crate::process::error::{Outcome, Tried};
use crate::repository::Repository;
use crate::server::control_data::is_empty;
use crate::server::file_modes::write_server_file;
use crate::server::tree::Tree;
use crate::server::{Postgres, files};
use pgherd_types::{Backoff, Error, log_warning};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// After an outage of this length, the next method begins again from another source.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(600);
const PROBE_BACKOFF: Backoff = Backoff::from_secs(1, 15);
/// How quickly a cancellation is noticed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Bounds the consecutive attempts that fail without progress.
const RESUMPTIONS_MAX: u32 = 10;

/// Repairs the effects of an interruption at an unfortunate moment. The member's own files were saved
/// before the interrupted attempt.
pub(super) fn clean_up(server: &Postgres, major_version: u32) -> Outcome<()> {
    let dir = server.real_data_dir();
    if is_empty(&dir).tried(|| format!("read {}", dir.display()))? {
        return Ok(());
    }
    // A configuration file that was created but not written would be kept as the member's own.
    for entry in files::entries(&dir)? {
        if entry
            .metadata()
            .is_ok_and(|found| found.is_file() && found.len() == 0)
        {
            files::remove(&entry.path())?;
        }
    }
    // pgBackRest creates the directories before its manifest, and refuses them without either file.
    let (file, text) = (dir.join("PG_VERSION"), format!("{major_version}\n"));
    write_server_file(&dir, &file, &text, server.options.run_as)
}

/// Has an attempt that began at this time restored a relation file? pgBackRest gives a complete file
/// the modification time that it has in the backup, and leaves the files of earlier attempts
/// untouched. The size of the directory would not show the files that a delta restore replaces.
pub(super) fn has_progressed(data_dir: &Path, began: SystemTime) -> bool {
    let began = began.duration_since(UNIX_EPOCH).unwrap_or_default();
    let began = (began.as_secs().cast_signed(), began.subsec_nanos().into());
    let is_restored = |file: std::fs::Metadata| {
        file.len() > 0
            && (file.mtime(), file.mtime_nsec()) < began
            && (file.ctime(), file.ctime_nsec()) >= began
    };
    let tablespaces = files::entries(&data_dir.join("pg_tblspc")).unwrap_or_default();
    let tablespaces = tablespaces.iter().map(|link| link.path());
    tablespaces.chain([data_dir.join("base")]).any(|dir| {
        let found = Tree::read(&dir, |_| true).unwrap_or_default().files;
        (found.iter()).any(|(path, _)| dir.join(path).metadata().is_ok_and(is_restored))
    })
}

/// Decides whether a failed restore gets another attempt.
#[derive(Default)]
pub(super) struct Resumption {
    /// The failures since the last progress.
    count: u32,
    /// The last failure could not be attributed to an outage.
    was_unexplained: bool,
}

impl Resumption {
    /// Records a failure. If the repository is readable, a short outage may have ended already, but
    /// a second such failure without progress is permanent.
    fn allows_attempt(&mut self, has_progressed: bool, is_unexplained: bool) -> bool {
        let is_permanent = !has_progressed && is_unexplained && self.was_unexplained;
        self.count = if has_progressed { 0 } else { self.count + 1 };
        self.was_unexplained = is_unexplained;
        self.count <= RESUMPTIONS_MAX && !is_permanent
    }

    /// Returns once the restore can continue, or else fails with `cause`.
    pub fn wait(
        &mut self,
        repository: &Repository<'_>,
        has_progressed: bool,
        cause: Error,
    ) -> Outcome<()> {
        let is_unexplained = is_readable(repository)?;
        if !self.allows_attempt(has_progressed, is_unexplained) {
            return Err(cause.into());
        }
        if !is_unexplained {
            log_warning!(
                "the restore was interrupted: {cause}; waiting up to {} minutes for the repository",
                OUTAGE_TIMEOUT.as_secs() / 60,
                hint = "repair the repository, or run pgherd reinit --force --from-leader"
            );
            if !await_readable(repository)? {
                return Err(cause.into());
            }
        }
        log::warn!("resuming the restore after a failure: {cause}");
        Ok(())
    }
}

fn is_readable(repository: &Repository<'_>) -> Outcome<bool> {
    let catalog = repository.catalog_of(None);
    repository
        .control
        .check_cancelled()
        .map(|()| catalog.is_ok())
}

fn await_readable(repository: &Repository<'_>) -> Outcome<bool> {
    let (deadline, mut failures) = (Instant::now() + OUTAGE_TIMEOUT, 0);
    while Instant::now() < deadline {
        failures += 1;
        let probe_at = Instant::now() + PROBE_BACKOFF.delay(failures);
        while Instant::now() < probe_at {
            repository.control.check_cancelled()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        if is_readable(repository)? {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::{self, File};

    #[test]
    fn only_failures_without_progress_are_limited() {
        let mut resumption = Resumption::default();
        for is_unexplained in [false, true] {
            assert!((0..100).all(|_| resumption.allows_attempt(true, is_unexplained)));
        }
        assert!(!resumption.allows_attempt(false, true));
        assert!(resumption.allows_attempt(true, false));
        assert!((0..RESUMPTIONS_MAX).all(|_| resumption.allows_attempt(false, false)));
        assert!(!resumption.allows_attempt(false, false));
    }

    #[test]
    fn progress_is_a_relation_file_that_the_attempt_has_completed() {
        let minute = Duration::from_secs(60);
        let (earlier, later) = (SystemTime::now() - minute, SystemTime::now() + minute);
        for (path, is_complete, began, expected) in [
            ("data/base/1/1259", true, earlier, true),
            ("space/PG_15_202209061/1/16384", true, earlier, true),
            ("data/base/1/1259", false, earlier, false),
            ("data/base/1/1259", true, later, false),
            // Every attempt restores this file.
            ("data/global/pg_control", true, earlier, false),
        ] {
            let temporary = tempfile::tempdir().unwrap();
            let (dir, file) = (temporary.path(), temporary.path().join(path));
            fs::create_dir_all(dir.join("data/pg_tblspc")).unwrap();
            std::os::unix::fs::symlink(dir.join("space"), dir.join("data/pg_tblspc/1")).unwrap();
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, "page").unwrap();
            if is_complete {
                File::open(&file).unwrap().set_modified(UNIX_EPOCH).unwrap();
            }
            let found = has_progressed(&dir.join("data"), began);
            assert_eq!(found, expected, "{path}, complete: {is_complete}");
        }
    }
}
