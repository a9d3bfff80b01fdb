//! The copy of the cluster's ID in the data directory, which outlasts a loss of the DCS. A record in
//! the state directory also outlasts a loss of both, and so tells a lost cluster from a new one.

use super::tool::one_time_password;
use crate::process::error::Outcome;
use crate::server::entries::CLUSTER_ID;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use pgherd_state_file::names;
use pgherd_types::{ClusterId, bail};
use std::path::Path;

pub fn draw(is_copy: bool) -> Outcome<ClusterId> {
    let id = one_time_password()?;
    Ok(ClusterId { id, is_copy })
}

/// `None` if the file is absent or invalid.
pub fn read(dir: &Path) -> Outcome<Option<ClusterId>> {
    let text = files::read(&dir.join(CLUSTER_ID))?;
    let parsed = text.and_then(|it| serde_json::from_slice(&it).ok());
    Ok(parsed.filter(ClusterId::is_valid))
}

/// Does not write a file that has this ID already.
pub fn store(server: &Postgres, dir: &Path, id: &ClusterId) -> Outcome<()> {
    if read(dir)?.as_ref() == Some(id) {
        return Ok(());
    }
    let text = format!("{}\n", serde_json::json!(id));
    write_server_file(dir, &dir.join(CLUSTER_ID), &text, server.options.run_as)
}

/// Records that this member runs the cluster's database.
pub fn record_initialized(server: &Postgres) -> Outcome<()> {
    match is_initialized(server)? {
        true => Ok(()),
        false => {
            let file = server.state.path().join(names::INITIALIZED);
            server.state.write(&file, &server.options.scope)
        }
    }
}

/// A record of another cluster does not count.
fn is_initialized(server: &Postgres) -> Outcome<bool> {
    let text = files::read(&server.state.path().join(names::INITIALIZED))?;
    Ok(text.as_deref() == Some(server.options.scope.as_bytes()))
}

/// Fails if an empty database would replace a lost one.
pub(crate) fn require_new_cluster(server: &Postgres) -> Outcome<()> {
    match is_initialized(server)? {
        true => bail!(
            "refusing to create an empty database: this member has had the data of the cluster {}, which is now missing both here and in the DCS",
            server.options.scope,
            hint = "mount the data directory, start a member that has the data, or create the cluster from a backup; to begin again with an empty database, delete {}",
            server.state.path().join(names::INITIALIZED).display()
        ),
        false => Ok(()),
    }
}
