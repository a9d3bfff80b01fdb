//! The plan for every recovery that may run beside its source: `verify`, `--into`, and a new cluster.

use super::Repository;
use super::records::Kind;
use super::resolve::{Contents, Resolved};
use crate::data_dir::wal::wal_files::timeline_in;
use crate::process::error::Outcome;
use pgherd_types::{Error, RestoreTarget, WallTime};
use std::ops::ControlFlow::{Break, Continue};
use std::path::{Path, PathBuf};

pub struct CopyPlan<'a> {
    pub contents: Contents<'a>,
    pub resolved: Resolved,
    pub warnings: Vec<Error>,
}

impl<'a> CopyPlan<'a> {
    /// The arguments are those of [`Contents::read`] and [`Contents::resolve`].
    pub fn find(
        repository: &'a Repository<'a>,
        data_dir: &'a Path,
        target: &RestoreTarget,
        complete_until: Option<WallTime>,
    ) -> Outcome<Self> {
        let mut contents = Contents::read(repository, data_dir)?;
        let omitted = contents.archive.omit_premature(&contents.catalog);
        let resolved = contents.resolve(target, complete_until)?;
        let own = resolved.damage().into_iter().chain(omitted);
        let warnings = own.chain(repository.take_warnings()).collect();
        Ok(Self {
            contents,
            resolved,
            warnings,
        })
    }

    /// The replay of `CREATE TABLESPACE` uses the original location, whatever files are there.
    pub fn replayed_tablespaces(&self) -> Outcome<Vec<PathBuf>> {
        let (resolved, mut locations) = (&self.resolved, Vec::new());
        // A substitute may be the first segment of a later timeline.
        let substitute = resolved
            .point
            .substitute
            .as_ref()
            .and_then(|(name, _)| timeline_in(name));
        let history = self
            .contents
            .archive
            .history(substitute.unwrap_or(resolved.point.timeline));
        self.contents
            .scan(&history, resolved.backup.start_lsn, |record| {
                if let Kind::CreateTablespace(location) = record.kind
                    && record.start < resolved.end
                {
                    locations.push(location);
                }
                if record.end < resolved.end {
                    Continue(())
                } else {
                    Break(())
                }
            })?;
        Ok(locations)
    }
}
