//! Replaces the old data directory with the new one. The old one is removed in the same recorded
//! swap, because it shares files with a server that is about to change them.

use super::archive;
use super::places::Places;
use super::record::Record;
use pgherd_postgres::data_dir::copy_layout::removal_of;
use pgherd_postgres::data_dir::mounts;
use pgherd_postgres::data_dir::outside::{self, externals};
use pgherd_postgres::data_dir::replaced_data::{free_name, free_name_inside};
use pgherd_postgres::data_dir::swap::{self, Part, Swap};
use pgherd_postgres::process::error::Outcome;
use pgherd_postgres::server::Postgres;
use pgherd_postgres::server::control_data::{ControlFile, major_version};
use pgherd_types::{ShutdownCheckpoint, Stage, bail};
use std::path::Path;

/// `None` if the server of this directory was not shut down cleanly.
pub(super) fn shutdown_checkpoint(
    server: &Postgres,
    dir: &Path,
) -> Outcome<Option<ShutdownCheckpoint>> {
    let file = ControlFile::read_at(&server.current(), dir);
    let control = file.and_then(|it| it.control_data(dir, major_version(dir).unwrap_or(0)));
    Ok(ShutdownCheckpoint::of(&control?))
}

pub(super) fn run(server: &Postgres) -> Outcome<()> {
    let (record, places) = (Record::read(server)?, Places::of(server)?);
    // An agent that was interrupted after the swap has only to record it.
    if major_version(&places.old) != Some(record.summary.to) {
        if record.built_from.is_none()
            || shutdown_checkpoint(server, &places.old)? != record.built_from
        {
            bail!(
                "the old data directory has changed since the new one was built",
                hint = "reinitialize this member"
            );
        }
        mounts::require_none(server)?;
        server.suspend_archive()?;
        swap::execute(server, &plan(&places)?)?;
    }
    archive::suspend_if_unprepared(server)?;
    outside::save(&server.options, &server.conditions);
    server.forget_wal_end();
    Record::update(server, |record| {
        (record.summary.stage, record.is_staging_released) = (Stage::Switched, true)
    })?;
    log::info!(
        "the data directory now has PostgreSQL {}",
        record.summary.to
    );
    Ok(())
}

fn plan(places: &Places) -> Outcome<Swap> {
    let old_tablespaces = externals(&places.old)?
        .into_iter()
        .filter(|it| !it.is_wal());
    let mut swap = Swap {
        parts: old_tablespaces.map(|it| removal_of(&it)).collect(),
        links: Vec::new(),
    };
    if let Some(wal) = &places.wal {
        swap.parts.push(Part {
            place: wal.clone(),
            fresh: places.new_wal(),
            replaced: free_name_inside(wal, true, "old"),
            has_wal_volume: false,
        });
        swap.links.push(("pg_wal".into(), wal.clone()));
    }
    swap.parts.push(Part {
        place: places.old.clone(),
        fresh: Some(places.new.clone()),
        replaced: free_name(&places.old, "old"),
        has_wal_volume: false,
    });
    Ok(swap)
}
