//! Reads parameters from the user's configuration file and the files that it includes. `postgres
//! -C` would start a process for each parameter, which delays a failover, and the disarming of the
//! watchdog after fencing.

use crate::config_files::auto_conf;
use crate::config_files::config_paths::ConfigPaths;
use crate::server::Postgres;
use crate::settings::server_config::is_recovery_parameter;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// PostgreSQL's own limit for nested includes.
const DEPTH_MAX: u32 = 10;

/// The recovery parameters that apply unless pgherd overrides them.
pub(crate) fn recovery_parameters(
    server: &Postgres,
    paths: &ConfigPaths,
) -> BTreeMap<String, String> {
    let file = match &server.current().custom_conf {
        Some(custom) => paths.main().with_file_name("").join(custom),
        None => paths.base(),
    };
    let mut parameters = BTreeMap::new();
    read(&file, 0, &mut parameters);
    parameters.retain(|name, _| is_recovery_parameter(name));
    parameters
}

/// The parameters in all files that PostgreSQL reads. Empty if the main file cannot be read.
pub(crate) fn all_parameters(server: &Postgres) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    read(&ConfigPaths::of(server).main(), 0, &mut parameters);
    if !parameters.is_empty() {
        let altered = server.options.data_dir.join(auto_conf::FILE);
        read(&altered, 0, &mut parameters);
    }
    parameters
}

/// The parameters in `postgresql.auto.conf`.
pub(crate) fn altered_parameters(data_dir: &Path) -> BTreeMap<String, String> {
    parameters_in(&data_dir.join(auto_conf::FILE))
}

/// The parameters in a file and in those that it includes.
pub(crate) fn parameters_in(file: &Path) -> BTreeMap<String, String> {
    let mut parameters = BTreeMap::new();
    read(file, 0, &mut parameters);
    parameters
}

/// Skips what it cannot read; PostgreSQL reports that.
fn read(file: &Path, depth: u32, parameters: &mut BTreeMap<String, String>) {
    if depth > DEPTH_MAX {
        return;
    }
    let text = fs::read(file).unwrap_or_default();
    for (name, value) in String::from_utf8_lossy(&text)
        .lines()
        .filter_map(assignment)
    {
        let included = || file.with_file_name("").join(&value);
        match name.as_str() {
            "include" | "include_if_exists" => read(&included(), depth + 1, parameters),
            "include_dir" => {
                for file in files_in(&included()) {
                    read(&file, depth + 1, parameters);
                }
            }
            _ => drop(parameters.insert(name, value)),
        }
    }
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    let is_included = |entry: &fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        name.ends_with(".conf") && !name.starts_with('.')
    };
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.filter(is_included).map(|e| e.path()).collect();
    files.sort();
    files
}

/// The lowercase name and the value in a line `name [=] value [# comment]`.
fn assignment(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let name_end = line.find(|c: char| !c.is_alphanumeric() && !matches!(c, '_' | '.'))?;
    let (name, rest) = line.split_at(name_end);
    let rest = rest.trim_start();
    let rest = rest.strip_prefix('=').unwrap_or(rest).trim_start();
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => unquoted(quoted)?,
        None => rest.split(['#', ' ', '\t']).next()?.to_owned(),
    };
    (!name.is_empty()).then(|| (name.to_lowercase(), value))
}

/// The value up to the closing quote, with PostgreSQL's escape sequences.
fn unquoted(text: &str) -> Option<String> {
    let mut value = Vec::new();
    let mut bytes = text.bytes().peekable();
    let is_octal = |byte: &u8| (b'0'..=b'7').contains(byte);
    loop {
        value.push(match bytes.next()? {
            b'\'' if bytes.next_if_eq(&b'\'').is_none() => {
                return Some(String::from_utf8_lossy(&value).into_owned());
            }
            b'\\' => match bytes.next()? {
                b'b' => 0x08,
                b'f' => 0x0C,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                first if is_octal(&first) => std::iter::from_fn(|| bytes.next_if(is_octal))
                    .take(2)
                    .fold(first - b'0', |code, digit| (code << 3) | (digit - b'0')),
                other => other,
            },
            other => other,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::assignment;

    #[test]
    fn lines_are_parsed_as_postgresql_parses_them() {
        for (line, wanted) in [
            (" A_b = 'cp ''x'' # y' # z", Some(("a_b", "cp 'x' # y"))),
            (r"a 'x\'\\\t\101'", Some(("a", "x'\\\tA"))),
            ("a=5min# comment", Some(("a", "5min"))),
            ("a = ''", Some(("a", ""))),
            ("#a = 1", None),
            ("a = 'open", None),
        ] {
            let wanted = wanted.map(|(name, value)| (name.to_owned(), value.to_owned()));
            assert_eq!(assignment(line), wanted, "{line}");
        }
    }
}
