//! Finds the PostgreSQL binaries of this host.

use pgherd_types::{Result, err};
use std::path::{Path, PathBuf};
use std::process::Command;

pub struct Installed {
    pub major: u32,
    pub bin_dir: PathBuf,
}

/// Returns the newest release, or the one with this major version. `bin_dir` replaces the search.
pub fn find(bin_dir: Option<&Path>, major: Option<u32>) -> Result<Installed> {
    let directories = bin_dir.map_or_else(usual_directories, |it| vec![it.to_owned()]);
    let found = directories.iter().filter_map(|it| inspect(it));
    let suitable = found.filter(|it| major.is_none_or(|major| major == it.major));
    suitable.max_by_key(|it| it.major).ok_or_else(|| {
        let version = major.map(|it| format!(" {it}")).unwrap_or_default();
        let place = bin_dir.map(|it| format!(" in {}", it.display()));
        err!(
            "PostgreSQL{version} is not installed{}",
            place.unwrap_or_default(),
            hint = "install the server package, or specify the directory of its binaries with \
                    --bin-dir"
        )
    })
}

/// `PATH`, then the layouts of Debian and of the postgresql.org RPMs. The last one wins a tie.
fn usual_directories() -> Vec<PathBuf> {
    let versions = |parent: &str, prefix: &'static str| {
        let entries = std::fs::read_dir(parent).into_iter().flatten().flatten();
        entries
            .filter(move |entry| entry.file_name().to_string_lossy().starts_with(prefix))
            .map(|entry| entry.path().join("bin"))
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .filter(|directory| directory.is_absolute())
        .chain(versions("/usr/lib/postgresql", ""))
        .chain(versions("/usr", "pgsql-"))
        .collect()
}

fn inspect(bin_dir: &Path) -> Option<Installed> {
    let bin_dir = std::path::absolute(bin_dir).ok()?;
    let output = Command::new(bin_dir.join("postgres")).arg("-V").output();
    let text = String::from_utf8(output.ok()?.stdout).ok()?;
    Some(Installed {
        major: pgherd_postgres::parse_major_version(&text)?,
        bin_dir,
    })
}
