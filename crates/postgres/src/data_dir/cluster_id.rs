//! The copy of the cluster's ID in the data directory, which outlasts a loss of the DCS.

use super::tool::one_time_password;
use crate::process::error::Outcome;
use crate::server::entries::CLUSTER_ID;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use pgherd_types::ClusterId;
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
