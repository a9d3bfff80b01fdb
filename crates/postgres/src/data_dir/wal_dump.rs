//! Runs `pg_waldump` for the WAL of one timeline.

use crate::data_dir::wal_files::WalFiles;
use crate::server::programs::ProgramOutput;
use crate::settings::options::PostgresOptions;
use pgherd_types::{Error, Lsn, Result, Timeline};
use std::process::Command;
use std::time::Duration;

/// `pg_waldump` reads a few segments of up to 1 GB each.
const WALDUMP_TIMEOUT: Duration = Duration::from_secs(600);

/// `pg_waldump` with the arguments for one timeline.
pub(crate) struct WalDump<'o> {
    pub options: &'o PostgresOptions,
    pub timeline: Timeline,
    pub files: WalFiles,
}

impl<'o> WalDump<'o> {
    pub fn new(options: &'o PostgresOptions, timeline: Timeline) -> Result<Self> {
        Ok(Self {
            options,
            timeline,
            files: WalFiles::of(options)?,
        })
    }

    /// Reads the WAL between two positions. The files must exist, because `pg_waldump` waits for
    /// several seconds for a missing one.
    pub fn run(&self, from: Lsn, to: Lsn, extra_arguments: &[&str]) -> Result<ProgramOutput> {
        let Self {
            options,
            timeline,
            files,
        } = self;
        let arguments = |c: &mut Command| {
            c.arg("-p")
                .arg(options.data_dir.join("pg_wal"))
                .arg("-t")
                .arg(timeline.to_string());
            c.args(["-s", &from.to_string(), "-e", &to.to_string()])
                .args(extra_arguments);
            // Without the names of the files `pg_waldump` reads the segment size from any file,
            // even from an empty one that PostgreSQL has preallocated.
            let last = Lsn(to.0.saturating_sub(1)).max(from);
            c.args([from, last].map(|position| files.name(*timeline, files.number_at(position))));
        };
        options
            .run_short("pg_waldump", arguments, WALDUMP_TIMEOUT)
            .map_err(Error::from)
    }
}
