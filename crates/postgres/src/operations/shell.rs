//! Runs `archive_command` and `restore_command` outside PostgreSQL, and reads their
//! values. As under PostgreSQL, they run in a shell, with the data directory as working directory
//! and with relative paths.

use crate::config_files::config_paths::ConfigPaths;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::server::programs::ProgramOutput;
use crate::server::time_limit::TimeLimit;
use pgherd_state_file::names;
use pgherd_types::bail;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// `postgres -C` reads a few files.
const SETTING_TIMEOUT: Duration = Duration::from_secs(10);
/// The value of `%r`, the oldest file that must be kept. With this value no file may be removed.
const OLDEST_FILE: &str = "000000010000000000000001";

/// The value of a parameter in the configuration files of the data directory.
pub fn setting(server: &Postgres, name: &str) -> Outcome<String> {
    setting_in(server, &server.options.data_dir, name)
}

/// The value of a parameter in the configuration files of another data directory, such as the
/// staging directory.
pub(crate) fn setting_in(server: &Postgres, dir: &Path, name: &str) -> Outcome<String> {
    let arguments = |c: &mut Command| {
        let paths = ConfigPaths::within(server, dir);
        c.arg("-D").arg(dir).args(["-C", name]);
        c.arg(paths.main_argument()).arg(paths.data_argument());
    };
    let output = server
        .options
        .run_short("postgres", arguments, SETTING_TIMEOUT)?;
    if !output.success {
        bail!("could not read parameter {name}: {}", output.quote());
    }
    Ok(output.stdout.trim_end_matches('\n').to_owned())
}

/// Runs an archive command or restore command for one WAL file.
pub(crate) fn run(
    server: &Postgres,
    command: &str,
    path: &str,
    file: &str,
    limit: TimeLimit<'_>,
    control: &OperationControl,
) -> Outcome<ProgramOutput> {
    let shell = self::command(server, command, path, file);
    let log = server.state.path().join(names::REWIND_COMMAND_LOG);
    server
        .options
        .run_within(limit, "sh", shell, &log, control, |pid| {
            crate::data_dir::rewind_marker::note(server, pid)
        })
}

/// The process for an archive command or restore command.
pub(crate) fn command(server: &Postgres, command: &str, path: &str, file: &str) -> Command {
    let mut shell = server.options.in_clean_environment(Command::new("sh"));
    shell
        .arg("-c")
        .arg(filled(command, path, file))
        .current_dir(&server.options.data_dir);
    shell
}

/// Replaces `%p`, `%f`, `%r` and `%%` in a command.
fn filled(command: &str, path: &str, file: &str) -> String {
    let mut text = String::with_capacity(command.len() + path.len() + file.len());
    let mut rest = command.chars();
    while let Some(c) = rest.next() {
        match (c, rest.clone().next()) {
            ('%', Some('p')) => text.push_str(path),
            ('%', Some('f')) => text.push_str(file),
            ('%', Some('r')) => text.push_str(OLDEST_FILE),
            ('%', Some('%')) => text.push('%'),
            (other, _) => {
                text.push(other);
                continue;
            }
        }
        rest.next();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::filled;

    #[test]
    fn placeholders_are_filled_as_postgresql_does() {
        for (command, wanted) in [
            ("cp %p /a/%f", "cp pg_wal/X /a/X"),
            ("date +%%s; x %r", "date +%s; x 000000010000000000000001"),
            ("%%p %q %", "%p %q %"),
            ("", ""),
        ] {
            assert_eq!(filled(command, "pg_wal/X", "X"), wanted);
        }
    }
}
