//! Reports an incorrect `data_directory` in the user's own configuration file. Debian sets it
//! there, and a copied file may point to another cluster's data directory, whose server neither the
//! fence nor the guard process would stop. pgherd passes the correct directory on the command line,
//! which overrides the file.

use crate::config_files::config_paths::ConfigPaths;
use crate::server::Postgres;
use pgherd_log_once::Change;
use pgherd_types::err;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// `postgres -C` reads a few files.
const PARAMETER_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Logs a warning once if the user's file names another directory than the one of this node.
pub(crate) fn report(server: &Postgres, dir: &Path) {
    let is_copy = dir != server.options.data_dir;
    if is_copy {
        return;
    }
    let paths = ConfigPaths::of(server);
    let file = match &server.current().custom_conf {
        Some(custom) => paths.main().with_file_name(custom),
        None => paths.base(),
    };
    let named = named_in(server, &file).filter(|named| !is_same(named, dir));
    let problem = named.map(|named| {
        err!(
            "data_directory is set to {} in {}, but postgresql.data_dir is {}; starting PostgreSQL \
             with postgresql.data_dir",
            named.display(),
            file.display(),
            dir.display(),
            hint = "remove or correct that line"
        )
    });
    if let Change::New(problem) = server
        .config_writers
        .data_directory_problem
        .update(problem.as_ref())
    {
        log::warn!("{problem}");
    }
}

fn named_in(server: &Postgres, file: &Path) -> Option<PathBuf> {
    let text = fs::read(file).ok()?;
    if !may_set_it(&text) {
        return None;
    }
    let arguments = |c: &mut Command| {
        c.arg("-D")
            .arg(&server.options.data_dir)
            .args(["-C", "data_directory"]);
        c.arg(format!("--config-file={}", file.display()));
    };
    let output = server
        .options
        .run_short("postgres", arguments, PARAMETER_QUERY_TIMEOUT)
        .ok()
        .filter(|output| output.success)?;
    Some(PathBuf::from(output.stdout.trim_end_matches('\n')))
}

/// May this text set `data_directory`, itself or in an included file?
fn may_set_it(text: &[u8]) -> bool {
    let text = String::from_utf8_lossy(text).to_lowercase();
    let mut lines = text.lines().map(str::trim_start);
    lines.any(|line| line.starts_with("data_directory") || line.starts_with("include"))
}

pub(crate) fn is_same(one: &Path, other: &Path) -> bool {
    one == other
        || fs::canonicalize(one)
            .is_ok_and(|one| fs::canonicalize(other).is_ok_and(|other| one == other))
}

#[cfg(test)]
mod tests {
    use super::may_set_it;

    #[test]
    fn commented_lines_are_ignored() {
        assert!(
            may_set_it(b"  Data_Directory = '/x'")
                && may_set_it(b"a = '\xe4'\ninclude_dir 'conf.d'")
        );
        assert!(!may_set_it(
            b"#data_directory = 'ConfigDir'\n# include 'x'\nwork_mem = '4MB'"
        ));
    }
}
