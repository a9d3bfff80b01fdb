//! pgherd's own files for the store. Every function blocks.

use crate::keys::KeyCopy;
use crate::secret::Secret;
use pgherd_membership::{EtcdMember, Record, StoreId};
use pgherd_state_file::StateFile;
use pgherd_types::{Error, MemberRecords, Result, ResultExt, bail, err};
use rustix::fs::{FlockOperation, flock};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

const SAVED: &str = "store.json";
/// Read only if `SAVED` is damaged. It is written first, so it is never the older of the two.
const SAVED_COPY: &str = "store.copy.json";
const KEYS: &str = "keys.json";
const SECRET: &str = "secret";
pub(crate) const LOG: &str = "etcd.log";
/// A child that the previous agent has just forked shares the lock until it calls exec.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Saved {
    pub record: Record,
    /// The last member list that was read from a quorum of the recorded store.
    pub members: Vec<EtcdMember>,
    /// The store that this node has left for an external DCS, until it uses a store again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retired: Option<StoreId>,
}

impl Saved {
    pub const fn of(record: Record) -> Self {
        Self {
            record,
            members: Vec::new(),
            retired: None,
        }
    }
}

pub(crate) fn create_private(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("could not create the directory {}", path.display()))
}

/// True if an agent or a witness holds the lock.
pub fn is_in_use(directory: &Path) -> bool {
    let is_locked = |file| flock(&file, FlockOperation::NonBlockingLockShared).is_err();
    File::open(directory).is_ok_and(is_locked)
}

/// Creates the directory, and locks it for as long as the file is open.
pub(crate) fn lock(directory: &Path) -> Result<File> {
    create_private(directory)?;
    let path = directory.display();
    let file = File::open(directory).with_context(|| format!("could not open {path}"))?;
    for _ in 0..LOCK_ATTEMPTS {
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return Ok(file);
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    bail!(
        "could not lock {path}, because another pgherd process is using it",
        hint = "stop that process first"
    )
}

/// A missing file means that the node has never had a store. A damaged file does not.
pub(crate) fn read_saved(directory: &Path) -> Saved {
    match read_json(&directory.join(SAVED)) {
        Ok(saved) => saved.unwrap_or_default(),
        Err(_) => {
            let copy = read_json(&directory.join(SAVED_COPY)).ok().flatten();
            copy.unwrap_or(Saved::of(Record::UNKNOWN))
        }
    }
}

/// An error is the damage that [`read_saved`] works around.
pub(crate) fn check_saved(directory: &Path) -> Result<()> {
    read_json::<Saved>(&directory.join(SAVED)).map(drop)
}

pub(crate) fn write_saved(directory: &Path, saved: &Saved) -> Result<()> {
    write_json(&directory.join(SAVED_COPY), saved)?;
    write_json(&directory.join(SAVED), saved)
}

pub(crate) fn has_store(directory: &Path) -> bool {
    directory.join(SAVED).exists()
}

/// Copies the files that are not generated from the configuration. The record of a later
/// generation is never replaced.
pub(crate) fn copy_state(from: &Path, to: &Path) -> Result<()> {
    let saved = read_saved(from);
    if saved.record.generation < read_saved(to).record.generation {
        return Ok(());
    }
    if let Ok(secret) = generated_secret(from) {
        write(&to.join(SECRET), secret.expose())?;
    }
    write_keys(to, &read_keys(from))?;
    write_saved(to, &saved)
}

/// A damaged copy is replaced as soon as the store can be read.
pub(crate) fn read_keys(directory: &Path) -> KeyCopy {
    let keys = read_json(&directory.join(KEYS));
    keys.ok().flatten().unwrap_or_default()
}

/// The member records as this node has last read them.
pub fn saved_records(directory: &Path) -> MemberRecords {
    read_keys(directory).records()
}

pub(crate) fn write_keys(directory: &Path, keys: &KeyCopy) -> Result<()> {
    write_json(&directory.join(KEYS), keys)
}

/// The secret of a single node.
pub(crate) fn generated_secret(directory: &Path) -> Result<Secret> {
    let path = directory.join(SECRET);
    let text = fs::read_to_string(&path).map_err(Error::from);
    text.and_then(|text| Secret::new(&text)).map_err(|cause| {
        err!(
            "could not read the store's secret from {}",
            path.display(),
            source = cause,
            hint = "start the agent, and run commands as its user"
        )
    })
}

/// No other node knows this secret, so a lost one is simply replaced.
pub(crate) fn generate_secret_once(directory: &Path) -> Result<Secret> {
    generated_secret(directory).or_else(|_| {
        let secret = Secret::generate();
        write(&directory.join(SECRET), secret.expose()).map(|()| secret)
    })
}

/// `None` if the file does not exist.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let parsed = match fs::read(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) => Err(e.into()),
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(Error::from),
    };
    parsed.with_context(|| format!("could not read {}", path.display()))
}

pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let text = serde_json::to_string_pretty(value)?;
    write(path, &(text + "\n"))
}

/// Does nothing if the file has this content, so that it succeeds on a full disk.
pub(crate) fn write(path: &Path, text: &str) -> Result<()> {
    if fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes()) {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_private)?;
    let written = StateFile::durable(path).private(None).write(text);
    written.with_context(|| format!("could not write {}", path.display()))
}
