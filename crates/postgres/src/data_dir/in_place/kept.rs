//! The data that a restore without a primary has moved aside. It stays until the restore is finished.

use super::InPlace;
use crate::data_dir::{outside, own_files};
use crate::process::error::{Outcome, Tried};
use crate::server::{Postgres, files};
use pgherd_postmaster::find_postmaster;
use std::path::PathBuf;

/// Lists the directories like [`InPlace::replaced`].
fn record(server: &Postgres) -> PathBuf {
    server.options.backup_dir().join("kept_data")
}

impl InPlace {
    /// Like `succeeded`, but the previous contents remain until [`discard`].
    pub fn succeeded_keeping(&self, server: &Postgres) -> Outcome<()> {
        self.complete(server)?;
        // The links of the kept directory would lead into the restored data.
        if let Some((_, dir)) = self.replaced.last() {
            for (link, _) in outside::links(dir)? {
                files::remove(&dir.join(&link))?;
            }
        }
        log::info!(
            "the previous data is kept in {} until pgherd restore --finish",
            self.replaced_paths()
        );
        let text = serde_json::to_string(&self.replaced)
            .tried(|| "list the kept directories".to_owned())?;
        server.state.write(&record(server), &text)
    }
}

/// Removes the kept data, unless an operator has started a server in it.
pub fn discard(server: &Postgres) -> Outcome<()> {
    let record = record(server);
    let Some(text) = files::read(&record)? else {
        return Ok(());
    };
    let kept: Vec<(PathBuf, PathBuf)> =
        serde_json::from_slice(&text).tried(|| format!("read {}", record.display()))?;
    if kept.iter().all(|(_, dir)| find_postmaster(dir).is_none()) {
        for (place, dir) in &kept {
            own_files::retire_outdated(server, dir, place)?;
        }
    }
    files::remove(&record)
}
