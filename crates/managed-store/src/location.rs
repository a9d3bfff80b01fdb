//! Finds where this member has kept its files so far, which differs from the configuration after a
//! change of a path. Every function blocks.

use crate::client_files::CertificatePaths;
use crate::directory::{self, LOG, read_json, write_json};
use crate::etcd::{arguments, data_dir, log_file, process};
use crate::options::{ETCD_DATA_DIR, MemberOptions};
use pgherd_membership::Data;
use pgherd_types::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};

const RECORD: &str = "location.json";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Location {
    /// The store directory.
    pub directory: PathBuf,
    /// etcd's data directory.
    pub data: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Recorded {
    /// Exposes a copy of the store directory, which must not take the data of the original.
    written_in: PathBuf,
    #[serde(flatten)]
    location: Location,
}

impl Location {
    pub fn configured(options: &MemberOptions) -> Self {
        Self {
            directory: options.directory.clone(),
            data: options.etcd_data_dir(),
        }
    }

    /// `candidate` is a store directory that an earlier configuration may have used.
    pub fn last_used(options: &MemberOptions, candidate: Option<&Path>) -> Option<Self> {
        let known = Self::of_running_etcd(options).or_else(|| Self::known_in(&options.directory));
        // A guess must never replace data.
        if known.is_some()
            || matches!(
                data_dir::inspect(&options.etcd_data_dir()),
                Data::Claimed(_)
            )
        {
            return known;
        }
        let directory = candidate
            .filter(|it| belongs_to_member(it, options) && !directory::is_in_use(it))
            .unwrap_or(&options.directory);
        Self::known_in(directory).or_else(|| {
            Some(Self {
                directory: directory.to_owned(),
                data: directory.join(ETCD_DATA_DIR),
            })
        })
    }

    pub fn record_in(&self, directory: &Path) -> Result<()> {
        let recorded = Recorded {
            written_in: directory.to_owned(),
            location: self.clone(),
        };
        write_json(&directory.join(RECORD), &recorded)
    }

    /// Where the data is now, if an operator has moved the store directory to `directory`.
    pub fn data_after_move_to(&self, directory: &Path) -> PathBuf {
        match self.data.strip_prefix(&self.directory) {
            Ok(inside) if !self.directory.exists() => directory.join(inside),
            _ => self.data.clone(),
        }
    }

    fn of_running_etcd(options: &MemberOptions) -> Option<Self> {
        let find = |argument: String| {
            let all = process::arguments_of(process::find_with_argument(&argument)?)?;
            let (directory, data) = arguments::directories(&all)?;
            Some(Self { directory, data })
        };
        find(arguments::certificate(&options.directory)).or_else(|| {
            // Another cluster on this machine may accidentally be configured with the same port.
            find(arguments::peer_url(options)).filter(|it| {
                let was_moved = !directory::has_store(&it.directory);
                let files = if was_moved {
                    &options.directory
                } else {
                    &it.directory
                };
                belongs_to_member(files, options)
            })
        })
    }

    fn known_in(directory: &Path) -> Option<Self> {
        if let Ok(Some(Recorded {
            written_in,
            location,
        })) = read_json(&directory.join(RECORD))
        {
            return (written_in == directory || !written_in.exists()).then_some(location);
        }
        // Earlier releases wrote no record.
        let certificate = CertificatePaths::of_store(directory).identity;
        Some(Self {
            directory: directory.to_owned(),
            data: log_file::last_data_dir(&directory.join(LOG), &certificate)?,
        })
    }
}

/// Whether this store directory was written with the same scope, secret, name and address.
fn belongs_to_member(directory: &Path, options: &MemberOptions) -> bool {
    let saved = directory::read_saved(directory);
    let client = read_json::<Value>(&directory.join("patronictl.yml"));
    let (Some(store), Ok(Some(client))) = (saved.record.store, client) else {
        return false;
    };
    let certificates = CertificatePaths::of_store(directory);
    let (secret, mut members) = (options.access.secret.as_ref(), saved.members.iter());
    client["scope"] == options.scope
        && secret.is_none_or(|it| certificates.are_from(&it.store_issuer(store)))
        && members.any(|it| it.name == options.name && it.peer_url == options.peer_url())
}
