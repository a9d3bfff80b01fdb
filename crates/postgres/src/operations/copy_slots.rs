//! Copies the leader's logical slots to a standby, which must be stopped for that. pgherd checks
//! before the stop whether the copies are usable. Otherwise each attempt could cost a useless
//! restart.

use crate::data_dir::wal::wal_files::{WalFiles, number_in};
use crate::operations::stop::stop_fast;
use crate::process::control::OperationControl;
use crate::process::error::Outcome;
use crate::server::Postgres;
use crate::slots::leader::{self, SlotFiles};
use crate::slots::{slot_files, snapshots, state_file};
use pgherd_postmaster::find_postmaster;
use pgherd_types::{Decoding, Lsn, Result, Upstream, bail};
use std::collections::BTreeMap;
use std::fs;

/// Copies the slots and leaves the server stopped. Fails before the stop if no slot can be copied.
/// If the server was already down, its existing slots are kept.
pub async fn copy(
    server: &Postgres,
    from: &Upstream,
    slots: &BTreeMap<String, Decoding>,
    control: &OperationControl,
) -> Outcome<()> {
    control.check_cancelled()?;
    let is_running = find_postmaster(&server.options.data_dir).is_some();
    let wanted: BTreeMap<String, Decoding> = slots
        .iter()
        .filter(|(name, _)| is_running || !slot_files::slot_exists(server, name))
        .map(|(name, decoding)| (name.clone(), decoding.clone()))
        .collect();
    if wanted.is_empty() {
        return Ok(());
    }
    let usable = fetch(server, from, &wanted, control)?;
    server.managed_slots.add(&server.state, usable.keys())?;
    control.check_cancelled()?;
    if is_running {
        stop_fast(server, control).await?;
    }
    server.require_stopped()?;
    // A restartpoint during the stop may have removed WAL, so the slots are checked again.
    let files = usable
        .into_iter()
        .map(|(name, files)| (name, Ok(files)))
        .collect();
    let (usable, problems) = check(server, files);
    for cause in &problems {
        log::warn!("could not copy a logical slot: {cause}");
    }
    for (name, mut files) in usable {
        if let Some(snapshot) = &files.snapshot {
            snapshots::save(server, snapshot)?;
        }
        state_file::adapt_to_standby(&mut files.state, server.copies_slots());
        slot_files::write_slot(server, &name, &files.state)?;
        log::info!(
            "logical replication slot {name} was copied from {}",
            from.member
        );
    }
    Ok(())
}

/// Fails if none of the slots can be copied.
pub fn check_slot_copy(
    server: &Postgres,
    from: &Upstream,
    slots: &BTreeMap<String, Decoding>,
    control: &OperationControl,
) -> Outcome<()> {
    fetch(server, from, slots, control).map(drop)
}

type Files = BTreeMap<String, SlotFiles>;

/// The files of the usable slots. Fails if there is none.
fn fetch(
    server: &Postgres,
    from: &Upstream,
    slots: &BTreeMap<String, Decoding>,
    control: &OperationControl,
) -> Outcome<Files> {
    let (usable, problems) = check(server, leader::files(server, from, slots, control)?);
    if usable.is_empty() {
        bail!("could not copy any slot: {}", problems.join("; "));
    }
    for cause in &problems {
        log::warn!("could not copy a logical slot: {cause}");
    }
    Ok(usable)
}

/// The usable slots, and the reasons why the others are not usable.
fn check(server: &Postgres, files: BTreeMap<String, Result<SlotFiles>>) -> (Files, Vec<String>) {
    let oldest = oldest_wal(server);
    let (mut usable, mut problems) = (Files::new(), Vec::new());
    for (name, files) in files {
        let checked = files.and_then(|files| {
            require_wal(&files.state, &name, oldest)?;
            Ok(files)
        });
        match checked {
            Ok(files) => drop(usable.insert(name, files)),
            Err(cause) => problems.push(format!("{name}: {cause}")),
        }
    }
    (usable, problems)
}

/// Fails if this server lacks WAL that the slot needs.
fn require_wal(state: &[u8], name: &str, oldest: Option<Lsn>) -> Result<()> {
    let needs = state_file::restart_lsn(state, name)?;
    match oldest {
        Some(oldest) if oldest <= needs => Ok(()),
        Some(oldest) => bail!(
            "the slot needs WAL from {needs}, but the oldest WAL on this server starts at \
             {oldest}; it will be copied once its consumer has advanced"
        ),
        None => bail!("could not determine the oldest WAL on this server"),
    }
}

/// The start of the oldest WAL file.
fn oldest_wal(server: &Postgres) -> Option<Lsn> {
    let segment = WalFiles::of(&server.options).ok()?.segment;
    let files = fs::read_dir(server.options.data_dir.join("pg_wal")).ok()?;
    let oldest = files
        .flatten()
        .filter_map(|file| number_in(file.file_name().to_str()?, segment))
        .min()?;
    Some(Lsn(oldest * segment))
}
