//! Finds the data directory in the registry of Debian's `postgresql-common`, which identifies a
//! cluster by the version in the path of its configuration. `pg_dropcluster`, and a purge of that
//! version's package, remove the data directory without checking its actual version.

use crate::config_files::users_data::is_same;
use crate::process::error::{OperationError, Outcome};
use crate::server::Postgres;
use crate::settings::options::PostgresOptions;
use pgherd_types::{Error, err};
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/etc/postgresql";
/// Debian's tools read this variable, too.
const ROOT_VARIABLE: &str = "PG_CLUSTER_CONF_ROOT";
/// PostgreSQL's limit for nested includes.
const INCLUDE_DEPTH_MAX: u32 = 10;
const DEFAULT_PORT: u16 = 5432;

/// Fails if the data directory must not get this version.
pub fn require_compatible(server: &Postgres, version: u32) -> Outcome<()> {
    misregistration(&server.current(), version).map_or(Ok(()), |it| Err(OperationError::Failed(it)))
}

/// The problem and its remedy, if the data directory is registered under another version.
pub fn misregistration(options: &PostgresOptions, version: u32) -> Option<Error> {
    let root = std::env::var_os(ROOT_VARIABLE).map_or_else(|| ROOT.into(), PathBuf::from);
    let mut found = registrations(&root, &options.data_dir).into_iter();
    let (registered, dir) = found.find(|(registered, _)| *registered != version)?;
    let (name, target) = (
        dir.file_name()?.to_string_lossy(),
        root.join(&options.scope),
    );
    let is_in_use = options
        .config_dir
        .as_ref()
        .is_some_and(|it| is_same(it, &dir));
    let edit = match is_in_use {
        true => format!(" set postgresql.config_dir to {},", target.display()),
        false => String::new(),
    };
    Some(err!(
        "the data directory is registered as Debian's cluster {registered}/{name}, so \
         \"pg_dropcluster {registered} {name}\" or purging postgresql-{registered} would delete \
         the data of PostgreSQL {version}",
        hint = "stop pgherd on this member, run \"mv -T {} {}\",{edit} and start pgherd",
        dir.display(),
        target.display()
    ))
}

/// A cluster below `root`, as `VERSION/NAME`, that `postgresql.service` would start with this port
/// or data directory.
pub fn competing_debian_cluster(root: &Path, port: u16, data_dir: &Path) -> Option<String> {
    let own = registrations(root, data_dir);
    let competes = |dir: &PathBuf| {
        let main = dir.join("postgresql.conf");
        let start = fs::read_to_string(dir.join("start.conf")).unwrap_or_default();
        let mode = start
            .lines()
            .find_map(|line| line.split('#').next()?.split_whitespace().next());
        let its_port = parameter(&main, "port", 0).map_or(Ok(DEFAULT_PORT), |it| it.parse());
        main.exists()
            && mode.is_none_or(|it| it == "auto")
            && (its_port == Ok(port) || own.iter().any(|(_, it)| it == dir))
    };
    let versions = sorted_entries(root);
    let dir = versions
        .iter()
        .flat_map(|it| sorted_entries(it))
        .find(competes)?;
    Some(dir.strip_prefix(root).ok()?.display().to_string())
}

/// The version and the configuration directory of each cluster that uses this data directory.
fn registrations(root: &Path, data_dir: &Path) -> Vec<(u32, PathBuf)> {
    let mut found = Vec::new();
    for parent in sorted_entries(root) {
        let version = parent.file_name().and_then(|it| it.to_str()?.parse().ok());
        for dir in version.map_or_else(Vec::new, |_| sorted_entries(&parent)) {
            let main = dir.join("postgresql.conf");
            let candidates = [
                parameter(&main, "data_directory", 0).map(|it| dir.join(it)),
                Some(dir.join("pgdata")),
                Some(dir.clone()),
            ];
            if main.exists() && candidates.iter().flatten().any(|it| is_same(it, data_dir)) {
                found.extend(version.map(|version| (version, dir)));
            }
        }
    }
    found
}

fn sorted_entries(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut paths: Vec<_> = entries.map(|it| it.path()).collect();
    paths.sort();
    paths
}

/// The last value in a file and its includes. `postgres -C` cannot be used, because it rejects the
/// parameters of other versions.
fn parameter(file: &Path, wanted: &str, depth: u32) -> Option<String> {
    let text = fs::read(file).ok().filter(|_| depth <= INCLUDE_DEPTH_MAX)?;
    String::from_utf8_lossy(&text)
        .lines()
        .rev()
        .find_map(|line| {
            let (name, _) = line.trim().split_once([' ', '\t', '=', '\''])?;
            let rest = line.trim()[name.len()..].trim_start_matches([' ', '\t', '=']);
            let value = match rest.strip_prefix('\'') {
                Some(quoted) => quoted.split('\'').next(),
                None => rest.split([' ', '\t', '#']).next(),
            };
            let path = file.with_file_name(value?);
            match name.to_lowercase().as_str() {
                name if name == wanted => value.map(str::to_owned),
                "include" | "include_if_exists" => parameter(&path, wanted, depth + 1),
                "include_dir" => sorted_entries(&path)
                    .iter()
                    .rev()
                    .filter(|it| it.extension().is_some_and(|it| it == "conf"))
                    .find_map(|it| parameter(it, wanted, depth + 1)),
                _ => None,
            }
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_testkit::postgres::TestDir;

    #[test]
    fn a_registration_is_found_through_includes_and_links() {
        let home = TestDir::new();
        let (root, data) = (home.path().join("etc"), home.path().join("my data"));
        fs::create_dir(&data).unwrap();
        let ours = format!("Data_Directory='{}'  # comment\n", data.display());
        for (file, text) in [
            ("13/linked/postgresql.conf", ""),
            (
                "14/other/postgresql.conf",
                &format!("{ours}data_directory = '/other'"),
            ),
            (
                "15/main/postgresql.conf",
                "include 'postgresql.base.conf'\n#data_directory = '/x'",
            ),
            ("15/main/postgresql.base.conf", "include_dir = conf.d"),
            ("15/main/conf.d/paths.conf", &ours),
            ("demo/postgresql.conf", &ours),
        ] {
            fs::create_dir_all(root.join(file).parent().unwrap()).unwrap();
            fs::write(root.join(file), text).unwrap();
        }
        std::os::unix::fs::symlink(&data, root.join("13/linked/pgdata")).unwrap();
        assert_eq!(
            registrations(&root, &data),
            [(13, root.join("13/linked")), (15, root.join("15/main"))]
        );
    }
}
