//! Finds files on the leader that pg_rewind could not read. pg_rewind copies every file in the
//! leader's data directory. It fails partway on a socket or on a file owned by another user, and
//! blocks forever on a pipe. The local data directory would then be unusable, so pgherd searches
//! for such files first.

use crate::observe::rewind_source::Source;
use crate::process::control::OperationControl;
use crate::process::error::{OperationError, Outcome};
use pgherd_types::bail;
use std::time::{Duration, Instant};

/// The query reads a byte of each file, and there may be many WAL files. The time is fixed, because
/// the check is optional: after it, the rewind proceeds without the result.
const FILE_CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// If reading the empty files takes this much longer than reading all others, one is a pipe.
const PIPE_TIMEOUT: Duration = Duration::from_secs(10);
/// The key of an advisory lock: "pgherd" in ASCII.
const PIPE_LOCK: i64 = 0x7067_6865_7264;
/// An error names at most this many files.
const NAMED_MAX: usize = 5;
const UNREADABLE: &str = "unreadable|";
const EMPTY: &str = "empty|";

/// Tries to read each file. Skips the files that pg_rewind does not copy, and those of tables,
/// which PostgreSQL itself has written.
///
/// A pipe looks like an empty file, so a second pass with `{reads_empty}` reads only those. The
/// status files of the archiver are always empty, and belong to the first pass.
const LIST: &str = "SET client_min_messages = notice; DO $$
DECLARE
  directories text[] := ARRAY['.'];
  directory text;
  name text;
  path text;
  found record;
BEGIN
  WHILE cardinality(directories) > 0 LOOP
    directory := directories[1];
    directories := directories[2:];
    BEGIN
      FOR name IN SELECT pg_ls_dir(directory, true, false) LOOP
        path := CASE directory WHEN '.' THEN name ELSE directory || '/' || name END;
        CONTINUE WHEN path IN ('base', 'global', 'pg_tblspc', 'pg_dynshmem', 'pg_notify', 'pg_replslot', 'pg_serial',
          'pg_snapshots', 'pg_stat_tmp', 'pg_subtrans', 'postmaster.pid');
        BEGIN
          SELECT * INTO found FROM pg_stat_file(path, true);
          IF found.isdir THEN
            directories := directories || path;
          ELSIF (found.size = 0 AND directory <> 'pg_wal/archive_status') = {reads_empty} THEN
            PERFORM pg_read_binary_file(path, 0, 1, true);
          ELSIF found.size = 0 THEN
            RAISE NOTICE 'empty|%', path;
          END IF;
        EXCEPTION WHEN OTHERS THEN
          RAISE NOTICE 'unreadable|%', SQLERRM;
        END;
      END LOOP;
    EXCEPTION WHEN OTHERS THEN
      RAISE NOTICE 'unreadable|%', SQLERRM;
    END;
  END LOOP;
END $$";

/// Fails if there is a file that pg_rewind could not read.
pub(crate) fn require_readable(source: &Source<'_>, control: &OperationControl) -> Outcome<()> {
    let unreadable = match unreadable(source, control) {
        Err(OperationError::Failed(cause)) => {
            log::info!("could not determine whether pg_rewind can read all files: {cause}");
            return Ok(());
        }
        other => other?,
    };
    if unreadable.is_empty() {
        return Ok(());
    }
    bail!(
        "not running pg_rewind, because it would fail partway: PostgreSQL on {} cannot read all \
         files in its data directory ({}); the local data directory is unchanged",
        source.name,
        unreadable
            .into_iter()
            .take(NAMED_MAX)
            .collect::<Vec<_>>()
            .join("; "),
        hint = "move these files elsewhere (for sockets, see unix_socket_directories), or change \
                their owner to the PostgreSQL user"
    )
}

/// The problem with each such file.
fn unreadable(source: &Source<'_>, control: &OperationControl) -> Outcome<Vec<String>> {
    let list = |reads_empty: &str| LIST.replace("{reads_empty}", reads_empty);
    let started_at = Instant::now();
    let output = source.psql(&list("false"), FILE_CHECK_TIMEOUT, control)?;
    let (unreadable, mut empty) = (marked(&output, UNREADABLE), marked(&output, EMPTY));
    if !unreadable.is_empty() || empty.is_empty() {
        return Ok(unreadable);
    }
    // A session that opens a pipe cannot be terminated. Its lock keeps retries from adding more.
    let (timeout, started_at) = (started_at.elapsed() + PIPE_TIMEOUT, Instant::now());
    let statements = format!(
        "SET lock_timeout = {}; SELECT pg_advisory_xact_lock({PIPE_LOCK}); {}",
        2 * timeout.as_millis(),
        list("true")
    );
    match source.psql(&statements, timeout, control) {
        Err(OperationError::Failed(_)) if started_at.elapsed() >= timeout => {
            empty.truncate(NAMED_MAX);
            Ok(vec![format!(
                "reading the empty files, such as {empty:?}, hangs; find the named pipe with \
                 find -type p, and write to it to release the blocked session"
            )])
        }
        output => Ok(marked(&output?, UNREADABLE)),
    }
}

/// The texts after this mark in the notices. They are paths, or errors such as `could not open file
/// "x" for reading: Permission denied`.
fn marked(output: &str, mark: &str) -> Vec<String> {
    output
        .lines()
        .filter_map(|line| line.split_once(mark))
        .map(|(_, text)| text.to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notices_name_the_files() {
        let output = "NOTICE:  unreadable|could not open file \"x\" for reading: Permission denied\nNOTICE:  empty|log/y\nWARNING:  x\n";
        assert_eq!(
            marked(output, UNREADABLE),
            ["could not open file \"x\" for reading: Permission denied"]
        );
        assert_eq!(marked(output, EMPTY), ["log/y"]);
    }
}
