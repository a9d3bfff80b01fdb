//! Checks that the new data directory can be built beside the old one.

use super::places::{Places, create_dir};
use super::users_files;
use crate::data_dir::replaced_data::remove_plainly;
use crate::process::error::{OperationError, Outcome, Tried};
use crate::server::{Postgres, files};
use std::fs;

/// For the rehearsal, the new system catalogs and the bundle of a small schema.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Tries the hard links that the upgrade will need.
pub(super) fn check(server: &Postgres, places: &Places, to: u32) -> Outcome<()> {
    let refuse = |what: String| Err(OperationError::failed(what));
    if let Some(dir) = places.version_dirs(to)?.first() {
        return refuse(format!(
            "{} already exists; hint: remove it if no cluster uses it",
            dir.display()
        ));
    }
    let is_inside = |target: &&std::path::PathBuf| {
        fs::canonicalize(target).is_ok_and(|it| it.starts_with(&places.old))
    };
    let is_in_place =
        files::entries(&places.old.join("pg_tblspc"))?.len() != places.tablespaces.len();
    if is_in_place
        || places
            .tablespaces
            .iter()
            .map(|(_, target)| target)
            .chain(&places.wal)
            .any(|it| is_inside(&it))
    {
        return refuse("a tablespace or the target of pg_wal is inside the data directory; hint: move it elsewhere".to_owned());
    }
    for dir in [&places.old, &places.work] {
        if (server.options.free_bytes)(dir).is_ok_and(|free| free < FREE_BYTES_MIN) {
            return refuse(format!(
                "{} has less than {} MB of free space",
                dir.display(),
                FREE_BYTES_MIN >> 20
            ));
        }
    }
    create_dir(server, &places.new, 0o700)?;
    let probe = || {
        let databases = files::entries(&places.old.join("base"))?
            .into_iter()
            .map(|it| it.path());
        for (number, file) in databases
            .map(|it| it.join("PG_VERSION"))
            .filter(|it| it.exists())
            .enumerate()
        {
            fs::hard_link(&file, places.new.join(format!("probe{number}"))).tried(|| {
                format!(
                    "create a hard link to {} in {}",
                    file.display(),
                    places.new.display()
                )
            })?;
        }
        users_files::take_over(server, places)
    };
    let probed = probe();
    remove_plainly(&places.new)?;
    probed
}
