//! Cleans up after a clone or a bootstrap that was interrupted, when the next agent starts.

use crate::data_dir::attempt::Attempt;
use crate::data_dir::operation_marker::{end, finish, kill_tagged, marker, note};
use crate::data_dir::replaced_data::{keep_failed, remove_tree};
use crate::data_dir::{in_place, rewind_marker, swap};
use crate::process::error::{Outcome, Tried};
use crate::server::{KILL_TIMEOUT, Postgres, files};
use crate::settings::options::PostgresOptions;
use pgherd_postmaster::Killer;
use pgherd_process::start_ticks;
use pgherd_types::bail;

/// Writes the marker. Called before any file is created.
pub fn begin(server: &Postgres, operation: &str) -> Outcome<()> {
    Attempt::begin(server)?;
    note(server, operation, None)
}

impl Postgres {
    /// Takes the lock of the state directory and cleans up after an interrupted operation. Does not
    /// touch a running PostgreSQL. It may wait for processes, so call it before the actors start.
    pub fn open(options: PostgresOptions) -> Outcome<Self> {
        let server = Self::lock(options)?;
        clean_up(&server)?;
        Ok(server)
    }
}

/// Kills the processes of an interrupted operation, completes an interrupted directory swap, and
/// removes an incomplete staging directory. A complete data directory is left intact.
pub(crate) fn clean_up(server: &Postgres) -> Outcome<()> {
    clean_up_staging(server)?;
    rewind_marker::clean_up(server)
}

fn clean_up_staging(server: &Postgres) -> Outcome<()> {
    let Some(text) = files::read(&marker(server))? else {
        swap::resume(server)?;
        return in_place::clean_up(server);
    };
    let marker: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
    log::warn!(
        "pgherd was interrupted during an operation ({}); checking its files before \
         retrying",
        marker["operation"].as_str().unwrap_or("?")
    );
    let pid = marker["pid"]
        .as_i64()
        .and_then(|pid| i32::try_from(pid).ok());
    if let Some(pid) = pid {
        let ticks = start_ticks(pid);
        let is_still_running = ticks.is_some() && ticks == marker["start_ticks"].as_u64();
        if is_still_running {
            end(pid);
        }
    }
    if let Some(tag) = marker["tag"].as_str() {
        kill_tagged(tag);
    }
    swap::resume(server)?;
    in_place::clean_up(server)?;
    discard_staging(server)?;
    finish(server)
}

/// Called before an operation creates the staging directory. Without the marker, an existing one is
/// known to be pgherd's only if it has pgherd's hidden name or is empty.
pub(crate) fn clear_staging(server: &Postgres) -> Outcome<()> {
    let staging = server.staging();
    let is_ours = staging.starts_with(server.real_data_dir()) || files::exists(&marker(server))?;
    if !is_ours && !files::entries(&staging)?.is_empty() {
        bail!(
            "{} already exists and is not known to belong to pgherd; nothing was removed",
            staging.display(),
            hint = "rename or remove it"
        );
    }
    discard_staging(server)
}

/// Kills every process in the incomplete staging directory and removes it. Its links may point to
/// files of the current data directory, which are kept.
pub(crate) fn discard_staging(server: &Postgres) -> Outcome<()> {
    let staging = server.staging();
    Killer::new(&staging)
        .kill_all(KILL_TIMEOUT)
        .tried(|| "terminate the server of an interrupted operation".to_owned())?;
    let attempt = Attempt::latest(server)?;
    if attempt.has_moved_cluster_to(&staging) {
        return keep_failed(server, &staging, &|_| true).map(drop);
    }
    remove_tree(&staging, Some(&server.real_data_dir()), attempt)
}
