//! Chooses the directories into which pg_basebackup writes WAL and tablespaces outside the data
//! directory. It requires empty directories, but these usually hold the current WAL and
//! tablespaces, or `lost+found` on a separate volume. pg_basebackup is therefore given a new
//! subdirectory of each. The parts are moved to their final locations once the whole base backup is
//! complete.

use crate::data_dir::outside::{External, inside, known_externals, links};
use crate::data_dir::removal::remove_plainly;
use crate::data_dir::replaced_data::{free_name, free_name_inside};
use crate::data_dir::source_query::query_source;
use crate::data_dir::swap::{Part, Swap};
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::entries::is_wal;
use crate::server::state_dir::make_parents;
use crate::server::{Postgres, files};
use crate::settings::options::unquoted;
use pgherd_types::{Upstream, err};
use serde::Deserialize;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};

pub(crate) const WAL_DIRECTORY: &str = "waldir";
const MAPPING: &str = "tablespace-mapping";
/// The paths of the source's tablespaces. `pg_default` and `pg_global` have none.
const TABLESPACES: &str =
    "SELECT json_build_object('version', current_setting('server_version_num')::int / 10000,
    'locations', (SELECT json_agg(pg_tablespace_location(oid)) FROM pg_tablespace))";

type Options = Vec<(String, Option<String>)>;

/// The source's result for that query.
#[derive(Debug, Deserialize)]
struct Tablespaces {
    version: u32,
    locations: Vec<PathBuf>,
}

/// A part of the base backup outside the data directory.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ExternalPart {
    target: PathBuf,
    is_wal: bool,
}

impl ExternalPart {
    /// The directory into which pg_basebackup writes this part.
    fn temporary(&self) -> PathBuf {
        inside(&self.target, self.is_wal, "clone")
    }
}

/// The options for pg_basebackup, and the parts that it will write outside the data directory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct CopyLayout {
    /// The user's options, with the directories that pgherd chose.
    pub options: Options,
    parts: Vec<ExternalPart>,
    /// External parts of the current data directory, or of contents that were removed from it.
    old: Vec<External>,
}

/// Chooses the directories for a base backup of the member `from`.
pub(crate) async fn plan(server: &Postgres, from: &Upstream) -> Outcome<CopyLayout> {
    let old = known_externals(server, &server.real_data_dir())?;
    let mut layout = CopyLayout {
        options: server.current().basebackup.clone(),
        parts: Vec::new(),
        old,
    };
    let response = query_source(server, from, &[TABLESPACES]).await;
    let tablespaces = response.and_then(|text| serde_json::from_str::<Tablespaces>(&text).ok());
    let version = tablespaces.as_ref().map(|source| source.version);
    layout.place_wal(server)?;
    for location in layout.locations(tablespaces.as_ref()) {
        layout.place_tablespace(server, &location, version)?;
    }
    Ok(layout)
}

impl CopyLayout {
    /// Chooses the WAL directory: a volume on `pg_wal`, the user's option, or the current one.
    fn place_wal(&mut self, server: &Postgres) -> Outcome<()> {
        let users_option = self
            .options
            .iter()
            .position(|(name, _)| name == WAL_DIRECTORY);
        let configured = users_option
            .and_then(|at| self.options[at].1.as_deref())
            .map(|value| PathBuf::from(unquoted(value)));
        let present = self
            .old
            .iter()
            .find(|external| external.is_wal())
            .map(|external| external.target.clone());
        let volume = super::mounts::wal_volume(server)?;
        let Some(target) = volume.clone().or(configured).or(present) else {
            return Ok(());
        };
        if !target.is_absolute() {
            return Ok(());
        }
        make_directory(server, &target)?;
        let is_present_directory =
            volume.is_some() || self.old.iter().any(|old| old.place == target);
        if !is_present_directory {
            refuse_foreign_files(&target, is_wal)?;
        }
        let part = ExternalPart {
            target,
            is_wal: true,
        };
        let option = (
            WAL_DIRECTORY.to_owned(),
            Some(part.temporary().display().to_string()),
        );
        match users_option {
            Some(at) => self.options[at] = option,
            None => self.options.push(option),
        }
        self.parts.push(part);
        Ok(())
    }

    /// The paths of the source's tablespaces. If the source does not report them, they are derived
    /// from the local tablespaces and the user's mappings.
    fn locations(&self, source: Option<&Tablespaces>) -> Vec<PathBuf> {
        if let Some(source) = source {
            return source
                .locations
                .iter()
                .filter(|location| location.is_absolute())
                .cloned()
                .collect();
        }
        let mappings: Vec<_> = self.options.iter().filter_map(mapping).collect();
        let mut locations = Vec::new();
        for old in self.old.iter().filter(|old| !old.is_wal()) {
            let mapping = mappings.iter().find(|(_, to)| *to == old.target);
            locations.push(match mapping {
                Some((from, _)) => from.clone(),
                None => old.target.clone(),
            });
        }
        locations
    }

    /// Chooses the directory for the tablespace that the source has at `location`.
    fn place_tablespace(
        &mut self,
        server: &Postgres,
        location: &Path,
        version: Option<u32>,
    ) -> Outcome<()> {
        let maps_location = |option| mapping(option).is_some_and(|(from, _)| from == location);
        let users_option = self.options.iter().position(maps_location);
        let mapped = users_option
            .and_then(|at| mapping(&self.options[at]))
            .map(|(_, to)| to);
        let target = mapped.unwrap_or_else(|| location.to_owned());
        make_directory(server, &target)?;
        let ours: Vec<&OsStr> = self
            .old
            .iter()
            .filter_map(|old| in_directory(&old.place, &target))
            .collect();
        let prefix = version.map(|version| format!("PG_{version}_"));
        refuse_foreign_files(&target, |name| {
            let has_same_version = prefix
                .as_ref()
                .is_some_and(|prefix| name.to_string_lossy().starts_with(prefix));
            has_same_version && !ours.contains(&name)
        })?;
        let part = ExternalPart {
            target,
            is_wal: false,
        };
        let option = (
            MAPPING.to_owned(),
            Some(format!(
                "{}={}",
                escaped(location),
                escaped(&part.temporary())
            )),
        );
        match users_option {
            Some(at) => self.options[at] = option,
            None => self.options.push(option),
        }
        self.parts.push(part);
        Ok(())
    }

    /// Removes the files that an earlier attempt has left outside the data directory.
    pub fn clear(&self) -> Outcome<()> {
        for part in &self.parts {
            remove_plainly(&part.temporary())?;
        }
        Ok(())
    }

    /// The swap of the data directory and its external parts.
    pub fn swap(&self, place: &Path, staging: &Path) -> Outcome<Swap> {
        let mut swap = Swap::default();
        let has_wal_volume = self
            .parts
            .iter()
            .any(|it| it.target == place.join("pg_wal"));
        if has_wal_volume {
            // The mount point takes the place of this link.
            files::remove(&staging.join("pg_wal"))?;
        }
        for part in &self.parts {
            let fresh = part.temporary();
            let replaced = free_name_inside(&part.target, part.is_wal, "old");
            if part.is_wal {
                swap.parts.push(Part {
                    place: part.target.clone(),
                    fresh: Some(fresh.clone()),
                    replaced,
                    has_wal_volume: false,
                });
            } else {
                for name in names(&fresh)? {
                    let place = self.require_free_or_old(part.target.join(&name))?;
                    swap.parts.push(Part {
                        place,
                        fresh: Some(fresh.join(&name)),
                        replaced: replaced.clone(),
                        has_wal_volume: false,
                    });
                }
            }
            for (link, target) in links(staging)? {
                if target == fresh {
                    swap.links.push((link, part.target.clone()));
                }
            }
        }
        for old in &self.old {
            let has_no_successor = swap.parts.iter().all(|part| part.place != old.place);
            if has_no_successor {
                swap.parts.push(removal_of(old));
            }
        }
        let fresh = files::exists(staging)?.then(|| staging.to_owned());
        swap.parts.push(Part {
            place: place.to_owned(),
            fresh,
            replaced: free_name(place, "old"),
            has_wal_volume,
        });
        Ok(swap)
    }

    /// Fails if the path exists and does not belong to the data directory being replaced.
    fn require_free_or_old(&self, place: PathBuf) -> Outcome<PathBuf> {
        let is_foreign =
            files::entry_exists(&place)? && self.old.iter().all(|old| old.place != place);
        if is_foreign {
            Err(foreign_file(&place))
        } else {
            Ok(place)
        }
    }
}

/// The removal of this data directory and its external parts.
pub(crate) fn removal(server: &Postgres, dir: &Path) -> Outcome<Swap> {
    let mut parts: Vec<Part> = known_externals(server, dir)?
        .iter()
        .map(removal_of)
        .collect();
    let volume = super::mounts::wal_volume(server)?;
    parts.extend(volume.iter().map(|it| Part {
        place: it.clone(),
        fresh: None,
        replaced: free_name_inside(it, true, "old"),
        has_wal_volume: false,
    }));
    parts.push(Part {
        place: dir.to_owned(),
        fresh: None,
        replaced: free_name(dir, "old"),
        has_wal_volume: volume.is_some(),
    });
    Ok(Swap {
        parts,
        links: Vec::new(),
    })
}

/// The removal of an external part.
pub fn removal_of(old: &External) -> Part {
    Part {
        place: old.place.clone(),
        fresh: None,
        replaced: free_name_inside(&old.target, old.is_wal(), "old"),
        has_wal_volume: false,
    }
}

/// Creates the directory. pg_basebackup would create it, too, but it would leave its files there
/// when it is killed.
fn make_directory(server: &Postgres, path: &Path) -> Outcome<()> {
    make_parents(&path.join("x"), server.options.run_as)
}

fn names(dir: &Path) -> Outcome<Vec<OsString>> {
    let read = || {
        fs::read_dir(dir)?
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect::<std::io::Result<_>>()
    };
    read().tried(|| format!("read {}", dir.display()))
}

fn in_directory<'p>(path: &'p Path, dir: &Path) -> Option<&'p OsStr> {
    if path.parent() != Some(dir) {
        return None;
    }
    path.file_name()
}

fn refuse_foreign_files(dir: &Path, is_foreign: impl Fn(&OsStr) -> bool) -> Outcome<()> {
    match names(dir)?.into_iter().find(|name| is_foreign(name)) {
        Some(name) => Err(foreign_file(&dir.join(name))),
        None => Ok(()),
    }
}

fn foreign_file(path: &Path) -> OperationError {
    OperationError::Failed(err!(
        "{} occupies the WAL or tablespace location of the clone and is not known to belong to \
         this node's data directory; nothing was removed",
        path.display(),
        hint = "another cluster of this host may be using it; choose another location with \
                tablespace-mapping or waldir in postgresql.basebackup, or remove it if none does"
    ))
}

/// Reads the option `--tablespace-mapping=/there=/here`. A path may contain `\=`.
pub(crate) fn mapping((name, value): &(String, Option<String>)) -> Option<(PathBuf, PathBuf)> {
    if name != MAPPING {
        return None;
    }
    let value = unquoted(value.as_deref()?).replace("\\=", "\0");
    let (from, to) = value.split_once('=')?;
    let path = |text: &str| PathBuf::from(text.replace('\0', "="));
    Some((path(from), path(to)))
}

fn escaped(path: &Path) -> String {
    path.display().to_string().replace('=', "\\=")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tablespace_mappings_use_pg_basebackup_syntax() {
        let option = |value: &str| (MAPPING.to_owned(), Some(value.to_owned()));
        let paths = |from: &str, to: &str| Some((PathBuf::from(from), PathBuf::from(to)));
        assert_eq!(mapping(&option("/a=/b")), paths("/a", "/b"));
        assert_eq!(mapping(&option("'/a\\=1/=/b\\=2'")), paths("/a=1", "/b=2"));
        assert_eq!(
            mapping(&("waldir".to_owned(), Some("/a=/b".to_owned()))),
            None
        );
        assert_eq!(escaped(Path::new("/a=1")), "/a\\=1");
    }
}
