//! Finds PostgreSQL's binaries for a major version. A major upgrade changes the version of the data
//! directory, but no configuration file, so the version selects the binaries.

use crate::settings::options::PostgresOptions;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// The placeholder in `postgresql.bin_dir_template`.
pub const VERSION_PLACEHOLDER: &str = "{major_version}";

/// The version whose binaries are used instead of that in the data directory.
#[derive(Clone, Debug, Default)]
pub struct BinaryVersion {
    /// This version applies only to this copy of the options.
    fixed: Option<u32>,
    /// This version applies to all copies while a clone is running, and is otherwise 0.
    of_clone: Arc<AtomicU32>,
}

/// Selects the binaries of a clone's source until it is dropped.
pub(crate) struct CloneVersion(Arc<AtomicU32>);

impl Drop for CloneVersion {
    fn drop(&mut self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

impl PostgresOptions {
    /// The directory of the binaries that match the data directory. `None` searches `PATH`.
    pub fn current_bin_dir(&self) -> Option<PathBuf> {
        let of_clone =
            Some(self.binary_version.of_clone.load(Ordering::Relaxed)).filter(|it| *it > 0);
        let version = self
            .binary_version
            .fixed
            .or(of_clone)
            .or_else(|| version_in(&self.data_dir));
        let installed = |dir: &PathBuf| {
            dir.join(
                self.bin_name
                    .get("postgres")
                    .map_or("postgres", String::as_str),
            )
            .exists()
        };
        version
            .and_then(|it| self.bin_dir_for(it))
            .filter(installed)
            .or_else(|| self.bin_dir.clone())
    }

    /// Where the binaries of this version are expected.
    pub fn bin_dir_for(&self, version: u32) -> Option<PathBuf> {
        match &self.bin_dir_template {
            Some(template) => Some(
                template
                    .replace(VERSION_PLACEHOLDER, &version.to_string())
                    .into(),
            ),
            None => with_version(self.bin_dir.as_deref()?.to_str()?, version),
        }
    }

    /// These options with the binaries of another version.
    pub fn for_version(&self, version: u32) -> Self {
        let binary_version = BinaryVersion {
            fixed: Some(version),
            ..BinaryVersion::default()
        };
        Self {
            binary_version,
            ..self.clone()
        }
    }

    /// These options with the binaries that match any data directory.
    pub fn for_directory(&self, dir: &Path) -> Self {
        version_in(dir).map_or_else(|| self.clone(), |version| self.for_version(version))
    }

    pub(crate) fn clone_version(&self, version: u32) -> CloneVersion {
        self.binary_version
            .of_clone
            .store(version, Ordering::Relaxed);
        CloneVersion(self.binary_version.of_clone.clone())
    }
}

fn version_in(dir: &Path) -> Option<u32> {
    std::fs::read_to_string(dir.join("PG_VERSION"))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Replaces the last two-digit number that ends a component of the path, as in `/usr/lib/postgresql/15/bin`
/// and `/usr/pgsql-15/bin`. A path with a minor version has no such number.
fn with_version(bin_dir: &str, version: u32) -> Option<PathBuf> {
    let mut components: Vec<_> = bin_dir.split('/').map(str::to_owned).collect();
    let name_of = |component: &str| {
        component
            .trim_end_matches(|c: char| c.is_ascii_digit())
            .to_owned()
    };
    let has_version =
        |it: &&mut String| it.len() - name_of(it).len() == 2 && !name_of(it).ends_with('.');
    let component = components.iter_mut().rev().find(has_version)?;
    *component = format!("{}{version}", name_of(component));
    Some(components.join("/").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_in_bin_dir_is_replaced() {
        for (old, new) in [
            (
                "/usr/lib/postgresql/15/bin",
                Some("/usr/lib/postgresql/18/bin"),
            ),
            ("/usr/pgsql-15/bin/", Some("/usr/pgsql-18/bin/")),
            ("/u01/app/pg15/bin", Some("/u01/app/pg18/bin")),
            ("/opt/postgresql-15.10/bin", None),
            ("/usr/bin", None),
        ] {
            assert_eq!(with_version(old, 18), new.map(PathBuf::from), "{old}");
        }
    }
}
