//! Leaves the managed store when a node moves to an external DCS. The store's keys are outdated from
//! then on, so a later move back must not use them. Every function blocks.

use crate::directory::{self, Saved};
use crate::etcd::{arguments, data_dir, process};
use crate::keys::KeyCopy;
use crate::options::MemberOptions;
use pgherd_membership::Record;
use pgherd_types::Result;
use std::path::Path;

/// Called when an agent starts with an external DCS. Stops an etcd that an earlier agent has left.
/// Its data directory is set aside later, because only a `store` section has its path.
pub fn retire(directory: &Path) -> Result<()> {
    let Some(store) = directory::read_saved(directory).record.store else {
        return directory::check_saved(directory);
    };
    process::stop_with_argument(&arguments::certificate(directory))?;
    let saved = Saved {
        retired: Some(store),
        ..Saved::of(Record::default())
    };
    directory::write_saved(directory, &saved)?;
    log::warn!("left the managed store {store}, because an external DCS is configured");
    Ok(())
}

/// Called when an agent starts with the managed store.
pub(crate) fn complete(options: &MemberOptions) -> Result<()> {
    let Some(retired) = directory::read_saved(&options.directory).retired else {
        return Ok(());
    };
    let path = options.etcd_data_dir();
    if matches!(data_dir::inspect(&path), pgherd_membership::Data::Claimed(it) if it.store == retired)
    {
        data_dir::discard(&path)?;
    }
    directory::write_keys(&options.directory, &KeyCopy::default())
}
