//! Empties `synchronous_standby_names` for the checkpointer of a server that is shutting down. The
//! checkpointer then releases all waiting commits.
//!
//! The value is included through a path that exists only for that process. If the agent dies before
//! it has removed the line, a server that an operator starts still waits for its standbys.

use crate::config_files::config_paths::ConfigPaths;
use crate::process::error::{Outcome, Tried};
use crate::server::Postgres;
use crate::server::files;
use crate::server::standby_names::PARAMETER;
use std::fs;

/// In the data directory. Base backups and `pg_rewind` skip names with this prefix.
const FILE: &str = "pgsql_tmp.pgherd_shutdown.conf";

/// The checkpointer must be sent SIGHUP afterwards.
pub(crate) fn write(server: &Postgres, checkpointer: i32) -> Outcome<()> {
    let file = server.options.data_dir.join(FILE);
    ConfigPaths::of(server).write_if_changed(server, &file, &format!("{PARAMETER} = ''\n"))?;
    let line = format!("include_if_exists '/proc/self/task/{checkpointer}/cwd/{FILE}'\n");
    set_include(server, &line)
}

pub(crate) fn remove(server: &Postgres) -> Outcome<()> {
    let _ = files::remove(&server.options.data_dir.join(FILE));
    set_include(server, "")
}

fn set_include(server: &Postgres, line: &str) -> Outcome<()> {
    let _one_writer = server.config_writers.lock();
    let paths = ConfigPaths::of(server);
    let main = paths.main();
    let old = fs::read_to_string(&main).tried(|| format!("read {}", main.display()))?;
    let others = old.lines().filter(|it| !it.contains(FILE));
    let text: String = others.flat_map(|it| [it, "\n"]).chain([line]).collect();
    paths.write_if_changed(server, &main, &text).map(drop)
}
