//! The internal command that a standby's `restore_command` runs after the user's command.
//! PostgreSQL prefers the archive to `pg_wal`, and renames a restored segment over the local one
//! (`KeepFileRestoredFromArchive`). A partial copy would destroy WAL that the standby has
//! acknowledged. If the check fails the command, PostgreSQL reads the local segment instead.
//!
//! No WAL receiver writes meanwhile, because recovery stops it before it turns to the archive.
//!
//! A server may outlive the agent that configured it, so the arguments and exit codes must stay
//! compatible between releases.

use crate::config_files::restore_command::CHECK_ARGUMENT;
use crate::data_dir::wal::segment_copies::holds_other_wal;
use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

/// Runs the check if the command line is `PROGRAM --check-restored-segment LOCAL RESTORED`. The
/// exit code is zero if the restored file may replace the local one.
pub fn run_if_requested(arguments: impl Iterator<Item = OsString>) -> Option<ExitCode> {
    let arguments: Vec<OsString> = arguments.skip(1).collect();
    let [command, local, restored] = arguments.as_slice() else {
        return None;
    };
    (command == CHECK_ARGUMENT).then(|| check(Path::new(local), Path::new(restored)))
}

fn check(local: &Path, restored: &Path) -> ExitCode {
    let cause = match holds_other_wal(local, restored) {
        Ok(false) => return ExitCode::SUCCESS,
        Ok(true) => "the local segment holds valid WAL that the copy lacks".to_owned(),
        Err(e) => format!("could not compare it with the local segment: {e}"),
    };
    let name = local.file_name().unwrap_or_default().display();
    // Standard error is PostgreSQL's log. A single write keeps the line in one piece.
    let line = format!("pgherd: rejected the archive's copy of WAL segment {name}: {cause}\n");
    let _ = std::io::stderr().write_all(line.as_bytes());
    ExitCode::FAILURE
}
