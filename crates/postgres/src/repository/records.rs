//! Reads WAL records from the archive, one downloaded segment at a time.

use super::Repository;
use super::archive::History;
use crate::data_dir::removal::remove_entry;
use crate::data_dir::wal::wal_files::field;
use crate::data_dir::wal::wal_reader::{RECORD_HEADER, WalReader};
use crate::process::error::Outcome;
use pgherd_types::Lsn;
use std::cell::RefCell;
use std::ffi::OsStr;
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Microseconds from the Unix epoch to PostgreSQL's.
const POSTGRES_EPOCH: i64 = 946_684_800_000_000;
/// Resource managers and record types, which are the same in all supported versions.
const SHUTDOWN_CHECKPOINT: (u8, u8) = (0, 0x00);
const END_OF_RECOVERY: (u8, u8) = (0, 0x90);
const RESTORE_POINT: (u8, u8) = (0, 0x70);
const COMMIT: (u8, u8) = (1, 0x00);
const COMMIT_PREPARED: (u8, u8) = (1, 0x30);
const CREATE_TABLESPACE: (u8, u8) = (5, 0x00);
/// Where `CheckPoint` has its time, in seconds since the Unix epoch (`pg_control.h`).
const CHECKPOINT_TIME_OFFSET: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Record {
    pub start: Lsn,
    pub end: Lsn,
    pub kind: Kind,
}

/// Times are in microseconds since the Unix epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Kind {
    Commit(i64),
    /// A promotion had happened by this time. It writes its own record, or a shutdown checkpoint.
    EndOfRecovery(i64),
    RestorePoint(i64, String),
    CreateTablespace(PathBuf),
    Other,
}

impl Repository<'_> {
    /// Visits the records from `from` on, until `visit` stops or the archive ends. `data_dir` has a
    /// control file of the archive's system.
    pub fn scan(
        &self,
        history: &History<'_>,
        data_dir: &Path,
        from: Lsn,
        mut visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Outcome<()> {
        let dir = self.temporary()?;
        let (file, fetched) = (dir.path().join("segment"), RefCell::new(Ok(())));
        let mut reader = WalReader::new(history.archive.files.segment, |number| {
            let _ = remove_entry(&file);
            let name = history.file(number).map(|(name, _)| name);
            // A local file is copied, because it is removed once it is archived.
            let local = name.as_ref().and_then(|it| history.archive.local.get(it));
            if local.is_some_and(|it| std::fs::copy(it, &file).is_ok()) {
                return file.clone();
            }
            match name.map(|name| self.fetch(&name, &file, data_dir)) {
                Some(Ok(())) => return file.clone(),
                Some(error) => *fetched.borrow_mut() = error,
                None => {}
            }
            PathBuf::new()
        });
        reader.seek_page(from);
        while let Some(record) = reader.next() {
            let (start, end, kind) = (
                record.start,
                record.end,
                kind(reader.head()).unwrap_or(Kind::Other),
            );
            if start >= history.tip().to
                || (start >= from && visit(Record { start, end, kind }).is_break())
            {
                break;
            }
        }
        drop(reader);
        fetched.into_inner()
    }
}

/// `head` is the beginning of a record, including its header.
fn kind(head: &[u8]) -> Option<Kind> {
    let [info, manager] = field(head, 16);
    // In a transaction record the highest bit is a flag.
    let mask = if manager == COMMIT.0 { 0x70 } else { 0xF0 };
    let time =
        |data: &[u8]| Some(i64::from_ne_bytes(*data.first_chunk()?).saturating_add(POSTGRES_EPOCH));
    Some(match (manager, info & mask) {
        COMMIT | COMMIT_PREPARED => Kind::Commit(time(main_data(head)?)?),
        END_OF_RECOVERY => Kind::EndOfRecovery(time(main_data(head)?)?),
        SHUTDOWN_CHECKPOINT => {
            let bytes = main_data(head)?.get(CHECKPOINT_TIME_OFFSET..)?;
            let seconds = i64::from_ne_bytes(*bytes.first_chunk()?).checked_add(1)?;
            let at = seconds.checked_mul(1_000_000);
            Kind::EndOfRecovery(at.filter(|at| *at > POSTGRES_EPOCH)?)
        }
        RESTORE_POINT => {
            let data = main_data(head)?;
            let name = data.get(8..)?.split(|byte| *byte == 0).next()?;
            Kind::RestorePoint(time(data)?, String::from_utf8_lossy(name).into_owned())
        }
        CREATE_TABLESPACE => {
            let location = main_data(head)?.get(4..)?.split(|byte| *byte == 0).next()?;
            Kind::CreateTablespace(OsStr::from_bytes(location).into())
        }
        _ => return None,
    })
}

/// Skips the fragments' headers of a record without block references (`xlogrecord.h`).
fn main_data(head: &[u8]) -> Option<&[u8]> {
    const DATA_SHORT: u8 = 255;
    const DATA_LONG: u8 = 254;
    const ORIGIN: u8 = 253;
    const TOPLEVEL_XID: u8 = 252;
    let mut rest = head.get(RECORD_HEADER as usize..)?;
    loop {
        match *rest.first()? {
            DATA_SHORT => return rest.get(2..),
            DATA_LONG => return rest.get(5..),
            ORIGIN => rest = rest.get(3..)?,
            TOPLEVEL_XID => rest = rest.get(5..)?,
            _ => return None,
        }
    }
}
