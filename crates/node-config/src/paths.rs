//! Normalizes configured paths, so that no other code has to handle different spellings of a path.
//! A trailing slash, for example, makes system calls follow a symbolic link that they would
//! otherwise operate on.

use super::error::SettingsError;
use super::section::Section;
use pgherd_postgres::state_dir_for;
use std::path::{Component, Path, PathBuf};

/// Reads a path, and returns it as an absolute path without `.`, `..` or redundant slashes.
pub fn read(section: &Section, key: &str) -> Result<Option<PathBuf>, SettingsError> {
    Ok(absolute(section, key)?.map(|path| without_parent_components(&path)))
}

/// Reads `data_dir`. The default state directory is derived from this path, so `..` remains if
/// resolving it would abandon an existing state directory with its record of the lease.
pub fn data_dir(section: &Section) -> Result<PathBuf, SettingsError> {
    let written = absolute(section, "data_dir")?.ok_or_else(|| section.missing("data_dir"))?;
    let normalized = without_parent_components(&written);
    if normalized == written {
        return Ok(normalized);
    }
    let existing_state_dir = |data_dir: &Path| state_dir_for(data_dir, None).canonicalize().ok();
    let in_use = existing_state_dir(&written);
    let would_move = in_use.is_some() && in_use != existing_state_dir(&normalized);
    Ok(if would_move { written } else { normalized })
}

fn absolute(section: &Section, key: &str) -> Result<Option<PathBuf>, SettingsError> {
    let Some(text) = section.text(key)? else {
        return Ok(None);
    };
    let path = std::path::absolute(text)
        .map_err(|e| section.error(key, format!("could not convert to an absolute path: {e}")))?;
    Ok(Some(path.components().collect()))
}

/// Symbolic links are preserved, because an operator may redirect them. The exception is a link
/// before `..`, which refers to the parent of the link's target.
fn without_parent_components(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();
    for component in path.components() {
        if component != Component::ParentDir {
            result.push(component);
            continue;
        }
        if result.is_symlink() {
            match result.canonicalize() {
                Ok(target) => result = target,
                // The target may be on a volume that is not mounted yet.
                Err(_) => return path.to_owned(),
            }
        }
        result.pop();
    }
    result
}
