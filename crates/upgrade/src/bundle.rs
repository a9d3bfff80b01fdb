//! What a standby needs in addition to its old data directory, as a tar archive. The first entry is
//! the manifest of the files to link. Paths are relative to the data directory, and follow `pg_wal`
//! and the links in `pg_tblspc`, so that each member can have its own layout.
//!
//! The bundle contains password hashes. A request for it needs the credentials of the REST API and
//! an HMAC of the bundle's checksum, keyed with the replication password. The standby verifies the
//! checksum against the DCS.

use super::places::{Places, work_dir};
use super::record::Record;
use pgherd_postgres::process::error::{Outcome, Tried};
use pgherd_postgres::server::entries::Entry;
use pgherd_postgres::server::state_dir::write_private;
use pgherd_postgres::server::{Postgres, files};
use pgherd_postgres::settings::options::PostgresOptions;
use pgherd_types::bail;
use ring::{digest, hmac};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Takes the place of the checksum when a standby tests the download. This bundle is empty.
pub const TEST_BUNDLE: &str = "test";
pub(super) const MANIFEST: &str = "manifest.json";
/// Their content belongs to one server.
const EMPTIED: [&str; 3] = ["pg_replslot", "pg_stat", "pg_stat_tmp"];

/// A table file that `pg_upgrade` has linked.
#[derive(Serialize, Deserialize, Debug)]
pub(super) struct Linked {
    pub old: PathBuf,
    pub new: PathBuf,
    pub bytes: u64,
}

pub(super) struct Written {
    pub bytes: u64,
    pub sha256: String,
    pub linked_bytes: u64,
}

pub(super) fn path(server: &Postgres) -> PathBuf {
    work_dir(server).join("bundle.tar")
}

pub(super) fn key(options: &PostgresOptions) -> Option<hmac::Key> {
    let password = options
        .replication
        .password
        .as_ref()
        .filter(|it| !it.is_empty())?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()))
}

/// Proves knowledge of the replication password, for this bundle only.
pub fn proof(server: &Postgres, sha256: &str) -> Option<String> {
    let message = format!("pgherd upgrade bundle {sha256}");
    Some(hex(hmac::sign(
        &key(&server.current())?,
        message.as_bytes(),
    )
    .as_ref()))
}

/// The file, if this member has a bundle and the proof is right. Blocks briefly.
pub fn open(server: &Postgres, presented: &str) -> Option<File> {
    if verify(server, presented, TEST_BUNDLE).is_some() {
        return File::open("/dev/null").ok();
    }
    let converted = Record::read(server).ok()?.summary.converted?;
    verify(server, presented, &converted.bundle_sha256)?;
    File::open(path(server)).ok()
}

fn verify(server: &Postgres, presented: &str, sha256: &str) -> Option<()> {
    let (key, expected) = (key(&server.current())?, proof(server, sha256)?);
    // `verify` compares in constant time.
    hmac::verify(
        &key,
        presented.as_bytes(),
        hmac::sign(&key, expected.as_bytes()).as_ref(),
    )
    .ok()
}

/// An empty file for the bundle, which only the owner can read.
pub fn create(server: &Postgres) -> Outcome<File> {
    super::places::create_dir(server, &work_dir(server), 0o700)?;
    let path = path(server);
    write_private(&path, "", server.options.run_as)?;
    File::options()
        .write(true)
        .open(&path)
        .tried(|| format!("open {}", path.display()))
}

/// A file that changed after `unchanged_since` is sent, even if it was linked, because the standbys
/// have not replayed that change.
pub(super) fn write(
    server: &Postgres,
    places: &Places,
    (from, to): (u32, u32),
    unchanged_since: &Metadata,
) -> Outcome<Written> {
    let identity = |metadata: &Metadata| (metadata.dev(), metadata.ino());
    let modified = |metadata: &Metadata| (metadata.mtime(), metadata.mtime_nsec());
    let old_files = tree(places, &places.old, from)?
        .into_iter()
        .filter(|(_, it)| it.is_file() && it.nlink() > 1);
    let old_files: HashMap<_, _> = old_files.map(|(path, it)| (identity(&it), path)).collect();
    let entries = tree(places, &places.new, to)?;
    let paths: BTreeSet<_> = entries.iter().map(|(path, _)| path).collect();
    let (mut manifest, mut sent) = (Vec::new(), Vec::new());
    for (path, metadata) in entries
        .iter()
        .filter(|(path, _)| !is_unlogged_data(path, &paths))
    {
        match old_files
            .get(&identity(metadata))
            .filter(|_| modified(metadata) <= modified(unchanged_since))
        {
            Some(old) => manifest.push(Linked {
                old: old.clone(),
                new: path.clone(),
                bytes: metadata.len(),
            }),
            None => sent.push((path, metadata)),
        }
    }
    let file = create(server)?;
    let pack = || {
        let mut archive = tar::Builder::new(BufWriter::with_capacity(1 << 20, &file));
        let mut append = |path: &Path, kind, bytes, content: &mut dyn Read| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(bytes);
            archive.append_data(&mut header, path, content)
        };
        let text = serde_json::to_vec(&manifest)?;
        append(
            Path::new(MANIFEST),
            tar::EntryType::Regular,
            text.len() as u64,
            &mut text.as_slice(),
        )?;
        for (path, metadata) in sent {
            match metadata.is_dir() {
                true => append(path, tar::EntryType::Directory, 0, &mut io::empty())?,
                false => append(
                    path,
                    tar::EntryType::Regular,
                    metadata.len(),
                    &mut File::open(places.new.join(path))?,
                )?,
            }
        }
        archive.into_inner()?.flush()?;
        file.sync_all()
    };
    pack().tried(|| format!("write {}", path(server).display()))?;
    let (bytes, sha256) = checksum(server)?;
    Ok(Written {
        bytes,
        sha256,
        linked_bytes: manifest.iter().map(|it| it.bytes).sum(),
    })
}

/// The size and the SHA-256 digest of the stored bundle.
pub(super) fn checksum(server: &Postgres) -> Outcome<(u64, String)> {
    let read = || -> io::Result<_> {
        let (mut file, mut buffer) = (File::open(path(server))?, vec![0; 1 << 16]);
        let (mut context, mut bytes) = (digest::Context::new(&digest::SHA256), 0);
        while let length @ 1.. = file.read(&mut buffer)? {
            context.update(&buffer[..length]);
            bytes += length as u64;
        }
        Ok((bytes, hex(context.finish().as_ref())))
    };
    read().tried(|| format!("read {}", path(server).display()))
}

/// A standby has only the initialization fork of an unlogged relation.
fn is_unlogged_data(path: &Path, all: &BTreeSet<&PathBuf>) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let relation = name.split(['_', '.']).next().unwrap_or_default();
    !name.contains("_init") && all.contains(&path.with_file_name(format!("{relation}_init")))
}

/// PostgreSQL's files and directories in a data directory, each directory before its content.
fn tree(places: &Places, dir: &Path, version: u32) -> Outcome<Vec<(PathBuf, Metadata)>> {
    let top_level = files::entries(dir)?.into_iter().map(|it| it.file_name());
    let mut pending: Vec<PathBuf> = top_level
        .filter(|name| Entry::of(name) == Entry::Data)
        .map(PathBuf::from)
        .collect();
    for version_dir in places.version_dirs(version)? {
        let links = places
            .tablespaces
            .iter()
            .filter(|(_, target)| version_dir.parent() == Some(target));
        pending
            .extend(links.map(|(link, _)| link.join(version_dir.file_name().unwrap_or_default())));
    }
    let mut found = Vec::new();
    while let Some(path) = pending.pop() {
        let Some(metadata) = files::metadata(&dir.join(&path))? else {
            bail!("{} has disappeared", dir.join(path).display());
        };
        let is_listed =
            path != Path::new("pg_tblspc") && !EMPTIED.iter().any(|it| path == Path::new(it));
        if metadata.is_dir() && is_listed {
            let names = files::entries(&dir.join(&path))?
                .into_iter()
                .map(|it| it.file_name());
            pending.extend(
                names
                    .filter(|name| pgherd_postgres::server::control_data::is_data(name))
                    .map(|name| path.join(name)),
            );
        }
        found.push((path, metadata));
    }
    Ok(found)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Creates a file that marks the current time on the clock of the file system.
pub(super) fn mark_time(dir: &Path) -> Outcome<Metadata> {
    let path = dir.join(".pgherd.time");
    let marked = File::create(&path).and_then(|file| file.metadata());
    let _ = files::remove(&path);
    marked.tried(|| format!("create {}", path.display()))
}
