//! The record of what a cluster that was created from a backup must not run beside its source. It is
//! in the data directory, so that every member has it for `pgherd release-copy`.

use crate::process::error::{Outcome, Tried};
use crate::server::entries::DISABLED;
use crate::server::file_modes::write_server_file;
use crate::server::{Postgres, files};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

#[derive(Default, Debug, Serialize, Deserialize)]
pub struct Disabled {
    pub subscriptions: Vec<Subscription>,
    /// The entries that were removed from each list of preloaded libraries.
    pub libraries: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Subscription {
    pub database: String,
    pub name: String,
    pub slot: String,
    pub was_enabled: bool,
}

impl Disabled {
    /// The file's name in the data directory.
    pub const FILE: &str = DISABLED;

    /// Changes the record in the data directory `dir`. That of a source which was a copy itself still
    /// applies.
    pub(crate) fn update(
        server: &Postgres,
        dir: &Path,
        change: impl FnOnce(&mut Self),
    ) -> Outcome<()> {
        let file = dir.join(DISABLED);
        let known = files::read(&file)?.map(|text| serde_json::from_slice(&text));
        let known = known
            .transpose()
            .tried(|| format!("read {}", file.display()))?;
        let mut record: Self = known.unwrap_or_default();
        change(&mut record);
        let text = format!("{}\n", serde_json::json!(record));
        write_server_file(dir, &file, &text, server.options.run_as)
    }
}
