//! Moves a member's files when their configured path has changed, so that the planner does not take
//! them for lost. Every function blocks.
//!
//! The former location stays authoritative until its data has been removed, and etcd starts only
//! after that. An interrupted move is therefore simply repeated.

use crate::directory;
use crate::etcd::{arguments, data_dir, process};
use crate::location::Location;
use crate::options::MemberOptions;
use pgherd_membership::Data;
use pgherd_types::{Error, Result, err};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The data directory of etcd that [`relocate`] would move. Changes nothing.
pub fn pending_relocation(
    options: &MemberOptions,
    candidate: Option<&Path>,
) -> Result<Option<PathBuf>> {
    let former = Location::last_used(options, candidate);
    former.map_or(Ok(None), |it| {
        data_to_move(&it, &Location::configured(options))
    })
}

/// Must precede `Supervisor::open`. `candidate` is a store directory that an earlier configuration
/// may have used.
pub fn relocate(options: &MemberOptions, candidate: Option<&Path>) -> Result<()> {
    let _lock = directory::lock(&options.directory)?;
    let new = Location::configured(options);
    if let Some(former) = Location::last_used(options, candidate).filter(|it| *it != new) {
        move_files(&former, &new)?;
    }
    record(&new, &new.directory);
    Ok(())
}

fn move_files(former: &Location, new: &Location) -> Result<()> {
    let source = data_to_move(former, new)?;
    let other_directory = Some(former.directory.as_path())
        .filter(|it| directory::has_store(it) && !is_same(it, &new.directory));
    let _lock = other_directory.map(directory::lock).transpose()?;
    if let Some(source) = &source {
        data_dir::prepare_move(source, &new.data).map_err(|e| failure(source, &new.data, &e))?;
    }
    // The running etcd may be the only evidence of the former location.
    record(former, &new.directory);
    process::stop_with_argument(&arguments::certificate(&former.directory))?;
    if let Some(other) = other_directory {
        directory::copy_state(other, &new.directory)?;
    }
    if let Some(source) = &source {
        data_dir::move_member(source, &new.data).map_err(|e| failure(source, &new.data, &e))?;
        let (from, to) = (source.display(), new.data.display());
        log::info!("moved etcd's data directory from {from} to {to}");
    }
    // The operator may revert the change.
    if let Some(other) = other_directory {
        record(new, other);
    }
    Ok(())
}

/// `None` if the operator has moved the data already, or if it is lost.
fn data_to_move(former: &Location, new: &Location) -> Result<Option<PathBuf>> {
    let source = former.data_after_move_to(&new.directory);
    let own = match data_dir::inspect(&source) {
        Data::Claimed(own) if !is_same(&source, &new.data) => own,
        _ => return Ok(None),
    };
    let obstacle = match data_dir::inspect(&new.data) {
        Data::Claimed(other) if other.store != own.store || other.name != own.name => {
            err!("it contains member {} of store {}", other.name, other.store)
        }
        Data::Unreadable(cause) => cause,
        // A copy of this member may lack its latest votes and log entries, so it is replaced.
        _ => return Ok(Some(source)),
    };
    Err(failure(&source, &new.data, &obstacle))
}

fn failure(from: &Path, to: &Path, cause: &dyn std::fmt::Display) -> Error {
    let (from, to) = (from.display(), to.display());
    err!(
        "could not move etcd's data directory from {from} to {to}: {cause}",
        hint = "restore the previous configuration, or set store.data_dir to an empty directory of \
                this user; if the former disk has failed, unmount it, and this member rejoins the \
                store"
    )
}

/// A full disk must not keep the agent from starting.
fn record(location: &Location, directory: &Path) {
    if let Err(cause) = location.record_in(directory) {
        log::warn!("{cause}; the next start may not detect a change of store.data_dir");
    }
}

/// Also through links and bind mounts.
fn is_same(a: &Path, b: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    id(a).is_some_and(|a| Some(a) == id(b))
}
