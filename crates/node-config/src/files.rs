//! Reads the configuration file. If the path is a directory, its `*.yml` and `*.yaml` files are
//! read in the order of their names.

use super::encoding::text_of;
use super::error::SettingsError;
use super::{invisible, yaml};
use config::{ConfigError, Map, Source, Value, ValueKind};
use pgherd_types::{Error, err};
use std::path::{Path, PathBuf};

/// Larger files are rejected.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// A pasted block can have invisible characters on every line.
const INVISIBLE_WARNINGS_MAX: usize = 10;

/// The configuration layer from one YAML file.
#[derive(Clone, Debug)]
pub struct YamlFile {
    pub entries: Map<String, Value>,
    /// The first warning about an invisible character.
    pub invisible: Option<SettingsError>,
}

impl Source for YamlFile {
    fn clone_into_box(&self) -> Box<dyn Source + Send + Sync> {
        Box::new(self.clone())
    }
    fn collect(&self) -> Result<Map<String, Value>, ConfigError> {
        Ok(self.entries.clone())
    }
}

/// Reads the file at `path`, or the files of that directory.
pub fn read(path: &Path, warnings: &mut Vec<Error>) -> Result<Vec<YamlFile>, SettingsError> {
    let kind = std::fs::metadata(path)
        .map_err(|e| SettingsError::at(path.display().to_string(), plain(&e)))?;
    if !kind.is_dir() {
        return Ok(vec![read_file(path, warnings)?]);
    }
    let files = yaml_files_of(path)?;
    if files.is_empty() {
        return Err(SettingsError::at(
            path.display().to_string(),
            "the directory has no *.yml or *.yaml file",
        ));
    }
    files.iter().map(|file| read_file(file, warnings)).collect()
}

fn yaml_files_of(directory: &Path) -> Result<Vec<PathBuf>, SettingsError> {
    let unreadable =
        |e: std::io::Error| SettingsError::at(directory.display().to_string(), plain(&e));
    let mut files = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.extension().is_some_and(|e| e == "yml" || e == "yaml") && path.is_file() {
            files.push(path);
        }
    }
    files.sort();
    Ok(files)
}

fn read_file(path: &Path, warnings: &mut Vec<Error>) -> Result<YamlFile, SettingsError> {
    parse_file(&path.display().to_string(), &read_text(path)?, warnings)
}

/// Reads a regular file of limited size.
pub fn read_text(path: &Path) -> Result<String, SettingsError> {
    let name = path.display().to_string();
    let unreadable = |e: std::io::Error| SettingsError::at(&name, plain(&e));
    let meta = std::fs::metadata(path).map_err(unreadable)?;
    if !meta.is_file() {
        return Err(SettingsError::at(&name, "not a regular file"));
    }
    if meta.len() > FILE_BYTES_MAX {
        return Err(SettingsError::at(
            &name,
            format!("larger than {FILE_BYTES_MAX} bytes"),
        ));
    }
    let bytes = std::fs::read(path).map_err(unreadable)?;
    text_of(&bytes).map_err(|e| SettingsError::at(format!("{name}:{}", e.line), e.cause))
}

/// Parses the text of a file, or that of the variable `PATRONI_CONFIGURATION`.
pub fn parse_file(
    name: &str,
    text: &str,
    warnings: &mut Vec<Error>,
) -> Result<YamlFile, SettingsError> {
    let found = invisible::find(text).take(INVISIBLE_WARNINGS_MAX);
    let found: Vec<_> = found.map(|it| it.message(name)).collect();
    warnings.extend(found.iter().map(Error::from));
    let entries = parse_map(name, text, warnings).map_err(|it| it.explained_by(found.first()))?;
    let invisible = found.into_iter().next();
    Ok(YamlFile { entries, invisible })
}

fn parse_map(
    name: &str,
    text: &str,
    warnings: &mut Vec<Error>,
) -> Result<Map<String, Value>, SettingsError> {
    let document = yaml::parse(name, text)
        .map_err(|it| SettingsError::at(it.place, it.message.context("not valid YAML")))?;
    let used = |it: Error| it.reword(|text| format!("{text}; using the last value"));
    warnings.extend(document.duplicates.into_iter().map(used));
    match document.root.kind {
        ValueKind::Table(entries) => Ok(without_paths(name, entries, warnings)),
        ValueKind::Nil => Err(SettingsError::at(
            name,
            err!(
                "the file is empty",
                hint = "at least scope and name are required"
            ),
        )),
        _ => Err(SettingsError::at(
            name,
            "the top level must be a map (lines of the form `key: value`)",
        )),
    }
}

/// Removes top-level keys such as `a.b` or `a[0]`, with a warning. The crate `config` would read
/// them as paths.
fn without_paths(
    name: &str,
    entries: Map<String, Value>,
    warnings: &mut Vec<Error>,
) -> Map<String, Value> {
    let is_path = |key: &str| key.contains(['.', '[']);
    for key in entries.keys().filter(|key| is_path(key)) {
        warnings.push(err!(
            "{name}: {key}: unknown key, ignored",
            hint = "write nested keys as nested maps"
        ));
    }
    entries
        .into_iter()
        .filter(|(key, _)| !is_path(key))
        .collect()
}

/// Describes an I/O error, with its remedy.
fn plain(error: &std::io::Error) -> Error {
    match error.kind() {
        std::io::ErrorKind::NotFound => {
            err!("no such file or directory", hint = "check the path")
        }
        std::io::ErrorKind::PermissionDenied => err!(
            "permission denied",
            hint = "make the file readable by the user that runs pgherd"
        ),
        _ => err!("could not read the file: {error}"),
    }
}
