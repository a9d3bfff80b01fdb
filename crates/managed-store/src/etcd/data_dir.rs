//! etcd's data directory. Every function blocks.

use crate::directory::{create_private, read_json, write_json};
use pgherd_membership::{Data, Identity};
use pgherd_types::{Result, ResultExt, err};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Inside etcd's own directory, so that it cannot outlive the data that it describes.
const IDENTITY: &str = "member/pgherd.json";
/// Of the incomplete copy during a move.
const STAGING_EXTENSION: &str = "new";

pub(crate) fn inspect(path: &Path) -> Data {
    let inspected = read_json(&path.join(IDENTITY)).and_then(|identity| {
        let state = || match identity {
            Some(identity) if has_log(path)? => Ok(Data::Claimed(identity)),
            _ if path.try_exists()? => Ok(Data::Unclaimed),
            _ => Ok(Data::Absent),
        };
        state().map_err(|e: io::Error| err!("{}", path.display(), source = e))
    });
    inspected.unwrap_or_else(Data::Unreadable)
}

fn has_log(path: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(path.join("member/wal")) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let is_segment = |entry: &fs::DirEntry| entry.path().extension().is_some_and(|it| it == "wal");
    Ok(entries.iter().any(is_segment))
}

/// Changes when etcd applies an entry, receives a snapshot or defragments its database.
pub(crate) fn database_stamp(path: &Path) -> u64 {
    let mut hasher = DefaultHasher::new();
    let entries = fs::read_dir(path.join("member/snap")).into_iter().flatten();
    for file in entries.filter_map(|entry| entry.ok()?.metadata().ok()) {
        (file.len(), file.modified().ok()).hash(&mut hasher);
    }
    hasher.finish()
}

pub(crate) fn claim(path: &Path, identity: &Identity) -> Result<()> {
    write_json(&path.join(IDENTITY), identity)
}

/// Deletes the remains of an incomplete founding or join. The directory of a former member is
/// renamed instead, and replaces the one that was kept before.
pub(crate) fn discard(path: &Path) -> Result<()> {
    let previous = path.with_extension("previous");
    let discard = || {
        if !path.join(IDENTITY).try_exists()? {
            return remove(path);
        }
        remove(&previous)?;
        fs::rename(path, &previous)?;
        log::warn!(
            "etcd's data directory is outdated, or its member is no longer part of the store; \
             moved it to {}",
            previous.display()
        );
        Ok(())
    };
    discard().with_context(|| format!("could not discard {}", path.display()))
}

/// Detects an unusable destination while etcd is still running.
pub(crate) fn prepare_move(from: &Path, to: &Path) -> io::Result<()> {
    let staging = to.with_extension(STAGING_EXTENSION);
    remove(&staging)?;
    create_private(&staging).map_err(io::Error::other)?;
    match pgherd_disks::free_bytes(&staging) {
        Ok(free) if free < size(&from.join("member")) => Err(ErrorKind::StorageFull.into()),
        _ => Ok(()),
    }
}

/// Follows `prepare_move`, once etcd has stopped. The files are copied, because the destination is
/// usually on another file system.
pub(crate) fn move_member(from: &Path, to: &Path) -> io::Result<()> {
    let (member, staging) = (from.join("member"), to.with_extension(STAGING_EXTENSION));
    copy_durably(&member, &staging.join("member"))?;
    sync(&staging)?;
    discard(to).map_err(io::Error::other)?;
    fs::rename(&staging, to)?;
    to.parent().map_or(Ok(()), sync)?;
    // The identity goes first, so that a partly removed directory is never taken for the member.
    fs::remove_file(from.join(IDENTITY))?;
    sync(&member)?;
    fs::remove_dir_all(&member)?;
    // Files that etcd did not create stay in place.
    let _ = fs::remove_dir(from);
    Ok(())
}

fn copy_durably(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        create_private(to).map_err(io::Error::other)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_durably(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    sync(to)
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| size(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}

/// Removes etcd's files. The directory is renamed if it contains any others, such as a snapshot.
fn remove(path: &Path) -> io::Result<()> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    ignore_missing(fs::remove_dir_all(path.join("member")))?;
    match fs::remove_dir(path) {
        Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => {
            let kept = path.with_extension(format!("old.{}", pgherd_clock::wall().0));
            log::warn!(
                "{} contains files that etcd did not create; moving them to {}",
                path.display(),
                kept.display()
            );
            fs::rename(path, kept)
        }
        result => ignore_missing(result),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_etcd_are_removed() {
        let temporary = tempfile::tempdir().unwrap();
        let home = temporary.path();
        let path = home.join("pgherd-etcd");
        fs::create_dir_all(path.join("member/wal")).unwrap();
        fs::write(path.join("snapshot.db"), "keys").unwrap();
        discard(&path).unwrap();
        assert!(!path.exists());
        let kept = fs::read_dir(home).unwrap().next().unwrap().unwrap().path();
        assert!(kept.join("snapshot.db").exists() && !kept.join("member").exists());
    }
}
