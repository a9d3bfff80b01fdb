//! Reads the leader's history and WAL with the replication role, which every standby has. Reading
//! the files with SQL would need privileges that many clusters do not configure.

use crate::config_files::tool_login::ToolLogin;
use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_files::WalFiles;
use crate::observe::source_watch::unless_source_hangs;
use crate::process::control::OperationControl;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::control_data::major_version;
use crate::server::state_dir::{make_parents, set_owner};
use crate::server::time_limit::WAL_SEGMENT_TIMEOUT;
use crate::sql::replication;
use pgherd_state_file::names;
use pgherd_types::{HistoryRow, Lsn, ServerWal, Timeline, Upstream, bail, err};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

const PURPOSE: &str = "comparison";

pub(crate) struct LeaderWal<'a> {
    server: &'a Postgres,
    from: &'a Upstream,
    pub end: ServerWal,
    pub history: Vec<HistoryRow>,
}

impl<'a> LeaderWal<'a> {
    pub async fn query(server: &'a Postgres, from: &'a Upstream) -> Outcome<Self> {
        let (end, history) = replication::wal_and_history(server, &from.host, from.port)
            .await
            .map_err(|e| err!("could not query {}: {e}", from.member))?;
        Ok(Self {
            server,
            from,
            end,
            history: timeline_files::parse(&history),
        })
    }

    /// The bytes of a range within one segment; `None` if the leader has removed that segment.
    /// Blocks the thread.
    pub fn read(
        &self,
        files: &WalFiles,
        timeline: Timeline,
        wal: &Range<Lsn>,
        control: &OperationControl,
    ) -> Outcome<Option<Vec<u8>>> {
        let run_as = self.server.options.run_as;
        let dir = self.server.state.path().join(names::COMPARED_WAL_DIR);
        let name = files.name(timeline, files.number_at(wal.start));
        // pg_receivewal begins at a partial segment, and does not request a history file that it has.
        let partial = dir.join(format!("{name}.partial"));
        remove_entry(&dir)?;
        make_parents(&partial, run_as)?;
        let segment = create(&partial, files.segment, run_as)?;
        create(&dir.join(timeline.history_file()), 0, run_as)?;
        let received = self.receive(&dir, &name, Lsn(wal.end.0 - 1), control);
        remove_entry(&dir)?;
        if !received? {
            return Ok(None);
        }
        let mut bytes = vec![0; (wal.end.0 - wal.start.0) as usize];
        segment
            .read_exact_at(&mut bytes, wal.start.0 % files.segment)
            .tried(|| format!("read {}", partial.display()))?;
        Ok(Some(bytes))
    }

    /// Receives the segment `name` through the position `last`. False if it has been removed.
    fn receive(
        &self,
        dir: &Path,
        name: &str,
        last: Lsn,
        control: &OperationControl,
    ) -> Outcome<bool> {
        let (server, from) = (self.server, self.from);
        let source = server.options_for_source();
        let login = ToolLogin::write(server, from, PURPOSE, &source.replication, &[])?;
        let mut command = server.options.command("pg_receivewal");
        command.args(["--no-loop", "--no-sync", "--no-password", "--directory"]);
        command.arg(dir).args(["--dbname", &login.connection()]);
        command.args(["--endpos", &last.to_string()]);
        login.configure(&mut command, major_version(&server.options.data_dir));
        let log = server.state.path().join(names::SOURCE_LOG.with(PURPOSE));
        let output = unless_source_hangs(server, from, control, |control| {
            let limit = WAL_SEGMENT_TIMEOUT.into();
            (server.options).run_within(limit, "pg_receivewal", command, &log, control, |_| Ok(()))
        })?;
        // The server's message may be translated, and may name the segment on the next timeline.
        let names_segment = |line: &str| line.contains(&name[8..]) && !line.contains(".partial");
        if !output.success && !output.stderr.lines().any(names_segment) {
            bail!(
                "could not read the WAL of {}: {}",
                from.member,
                output.quote()
            );
        }
        Ok(output.success)
    }
}

fn create(path: &Path, bytes: u64, owner: Option<(u32, u32)>) -> Outcome<File> {
    let file = File::create_new(path)
        .and_then(|file| file.set_len(bytes).map(|()| file))
        .tried(|| format!("create {}", path.display()))?;
    set_owner(path, owner)?;
    Ok(file)
}
