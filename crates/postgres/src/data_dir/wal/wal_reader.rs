//! Reads WAL records and verifies their checksums, as recovery does. Unlike `pg_waldump` it starts
//! no process, reads a segment under any file name, and reports an incomplete last record. The page
//! and record headers are the same in all supported versions.

use crate::data_dir::wal::timeline_files;
use crate::data_dir::wal::wal_files::{FIRST_PAGE_HEADER, PAGE, PAGE_HEADER, WalFiles, field};
use crc32c::crc32c_append;
use pgherd_types::{Lsn, Timeline};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The size of `XLogRecord` in bytes. A segment switch consists of this header only.
pub(crate) const RECORD_HEADER: u64 = 24;
/// Offsets in `XLogRecord`: `xl_prev`, `xl_info`, `xl_rmid` and `xl_crc`.
const PREVIOUS_AT: usize = 8;
const INFO_AT: usize = 16;
const RESOURCE_MANAGER_AT: usize = 17;
const CHECKSUM_AT: usize = 20;
const XLOG_CHECKPOINT_SHUTDOWN: u8 = 0x00;
const XLOG_SWITCH: u8 = 0x40;
const ALIGNMENT: u64 = 8;
/// Enough for the time of a commit, the name of a restore point, and the location of a tablespace.
const HEAD_BYTES: usize = 1088;

/// `XLP_FIRST_IS_CONTRECORD`: the page begins with the rest of a record.
const CONTINUES_RECORD: u16 = 0x1;
/// `XLP_FIRST_IS_OVERWRITE_CONTRECORD`: crash recovery abandoned the record that should continue
/// on this page.
const ABANDONS_RECORD: u16 = 0x8;

/// A complete record with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub start: Lsn,
    /// Where the next record can begin; for a segment switch the end of the segment.
    pub end: Lsn,
    /// The start of the preceding record.
    pub previous: Lsn,
    pub is_switch: bool,
    pub is_shutdown_checkpoint: bool,
}

/// A last record that has a valid header, but is truncated or damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IncompleteRecord {
    /// The end according to the length in its header.
    pub end: Lsn,
    /// The end of its contiguous valid pages, at most `end`.
    pub extent: Lsn,
}

#[derive(Clone, Copy)]
struct PageHeader {
    flags: u16,
    /// The size of this header.
    bytes: u64,
    /// The remaining length of the record that continues on this page, or zero.
    continued_bytes: u64,
}

enum Unreadable {
    NoRecord,
    Incomplete(IncompleteRecord),
    /// The WAL resumes on the page at this position.
    Abandoned(u64),
}

/// Iterates over the records from a position on. A missing or unreadable file ends the WAL.
pub(crate) struct WalReader<'a> {
    segment: u64,
    /// The file of a segment number.
    locate: Box<dyn Fn(u64) -> PathBuf + 'a>,
    file: Option<(u64, File)>,
    page: Vec<u8>,
    /// The position and the header of `page`, if that is valid.
    loaded: Option<(u64, PageHeader)>,
    position: u64,
    previous: Option<u64>,
    incomplete: Option<IncompleteRecord>,
    head: Vec<u8>,
    io_error: Option<io::Error>,
}

impl<'a> WalReader<'a> {
    pub fn new(segment: u64, locate: impl Fn(u64) -> PathBuf + 'a) -> Self {
        Self {
            segment,
            locate: Box::new(locate),
            file: None,
            page: vec![0; PAGE as usize],
            loaded: None,
            position: 0,
            previous: None,
            incomplete: None,
            head: Vec::with_capacity(HEAD_BYTES),
            io_error: None,
        }
    }

    /// Reads each segment from the newest timeline in the history of `timeline` that has a file for
    /// it, as recovery does.
    pub fn on_timeline(files: &'a WalFiles, data_dir: &Path, timeline: Timeline) -> Self {
        let mut first_segments = Vec::new();
        let mut first = 0;
        for ancestor in timeline_files::history(data_dir, timeline) {
            first_segments.push((ancestor.timeline, first));
            first = files.number_at(ancestor.switch_lsn);
        }
        first_segments.push((timeline, first));
        Self::new(files.segment, move |number| {
            let candidates = first_segments.iter().rev();
            candidates
                .filter(|(_, first)| *first <= number)
                .map(|(timeline, _)| files.path(*timeline, number))
                .find(|path| path.exists())
                .unwrap_or_default()
        })
    }

    /// The end of the last record that was read, or the position of the last seek.
    pub fn lsn(&self) -> Lsn {
        Lsn(self.position)
    }

    /// The first bytes of the last record that was read, including its header.
    pub fn head(&self) -> &[u8] {
        &self.head
    }

    /// The record at which the iteration ended, if one begins there.
    pub fn incomplete(&self) -> Option<IncompleteRecord> {
        self.incomplete
    }

    /// `lsn`, plus the valid pages of an incomplete record.
    pub fn extent(&self) -> Lsn {
        self.incomplete.map_or(self.lsn(), |record| record.extent)
    }

    /// `position` must be the start or the end of a record.
    pub fn seek_record(&mut self, position: Lsn) {
        (self.position, self.previous, self.incomplete) = (position.0, None, None);
    }

    /// Moves to the first record that begins on the page of `position` or later, or to the first
    /// invalid page.
    pub fn seek_page(&mut self, position: Lsn) {
        let mut page = page_of(position.0);
        while let Some(header) = self.load(page) {
            if let Some(offset) = header.first_record() {
                return self.seek_record(Lsn(page + offset));
            }
            page += PAGE;
        }
        self.seek_record(Lsn(page));
    }

    /// Moves to a record that begins shortly before `position`. Returns false if an invalid page is
    /// in the way.
    pub fn seek_before(&mut self, position: Lsn) -> bool {
        let mut page = page_of(position.0.saturating_sub(1));
        while let Some(header) = self.load(page) {
            let first = header.first_record().map(|offset| Lsn(page + offset));
            if let Some(first) = first.filter(|first| *first < position) {
                self.seek_record(first);
                return true;
            }
            let Some(earlier) = page.checked_sub(PAGE) else {
                break;
            };
            page = earlier;
        }
        false
    }

    /// Is the page of `position` valid? A recycled segment has pages with older positions.
    pub fn has_page(&mut self, position: Lsn) -> bool {
        self.load(page_of(position.0)).is_some()
    }

    /// Fails if a file was unreadable, so that the WAL may continue.
    pub fn finish(self) -> io::Result<()> {
        self.io_error.map_or(Ok(()), Err)
    }

    fn read_page(&mut self, page: u64) -> io::Result<()> {
        let number = page / self.segment;
        let (_, file) = match self.file.take().filter(|(open, _)| *open == number) {
            Some(open) => self.file.insert(open),
            None => self
                .file
                .insert((number, File::open((self.locate)(number))?)),
        };
        file.read_exact_at(&mut self.page, page % self.segment)
    }

    fn load(&mut self, page: u64) -> Option<PageHeader> {
        if let Some((_, header)) = self.loaded.filter(|(loaded, _)| *loaded == page) {
            return Some(header);
        }
        self.loaded = None;
        if let Err(error) = self.read_page(page) {
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof) {
                self.io_error = Some(error);
            }
            return None;
        }
        let magic = u16::from_ne_bytes(field(&self.page, 0));
        if magic == 0 || u64::from_ne_bytes(field(&self.page, 8)) != page {
            return None;
        }
        let flags = u16::from_ne_bytes(field(&self.page, 2));
        let continued_bytes = match flags & CONTINUES_RECORD {
            0 => 0,
            _ => u32::from_ne_bytes(field(&self.page, 16)).into(),
        };
        let header = PageHeader {
            flags,
            bytes: page_header_bytes(page, self.segment),
            continued_bytes,
        };
        self.loaded = Some((page, header));
        Some(header)
    }

    fn read(&mut self, position: u64) -> Result<Record, Unreadable> {
        let mut page = page_of(position);
        let first_page = self.load(page).ok_or(Unreadable::NoRecord)?;
        let start = position.max(page + first_page.bytes);
        let is_continuation = start == page + first_page.bytes && first_page.continued_bytes > 0;
        if is_continuation || !start.is_multiple_of(ALIGNMENT) {
            return Err(Unreadable::NoRecord);
        }
        let mut offset = start - page;
        let total_bytes = u32::from_ne_bytes(field(&self.page, offset as usize)).into();
        if total_bytes < RECORD_HEADER {
            return Err(Unreadable::NoRecord);
        }
        let end = record_end(Lsn(start), total_bytes, self.segment);
        let incomplete = |pages_end| {
            let extent = end.min(Lsn(pages_end));
            Unreadable::Incomplete(IncompleteRecord { end, extent })
        };
        let mut header = Vec::with_capacity(RECORD_HEADER as usize);
        let (mut checksum, mut bytes_left) = (0, total_bytes);
        self.head.clear();
        loop {
            let part = &self.page[offset as usize..PAGE.min(offset + bytes_left) as usize];
            let (head, data) = part.split_at(part.len().min(RECORD_HEADER as usize - header.len()));
            header.extend_from_slice(head);
            self.head
                .extend_from_slice(&part[..part.len().min(HEAD_BYTES - self.head.len())]);
            if header.len() >= INFO_AT && !self.links_back(&header, start) {
                return Err(Unreadable::NoRecord);
            }
            checksum = crc32c_append(checksum, data);
            bytes_left -= part.len() as u64;
            page += PAGE;
            if bytes_left == 0 {
                break;
            }
            offset = match self.load(page) {
                Some(next) if next.continued_bytes == bytes_left => next.bytes,
                Some(next) if next.flags & ABANDONS_RECORD != 0 => {
                    return Err(Unreadable::Abandoned(page));
                }
                _ => return Err(incomplete(page)),
            };
        }
        let checksum = crc32c_append(checksum, &header[..CHECKSUM_AT]);
        if checksum != u32::from_ne_bytes(field(&header, CHECKSUM_AT)) {
            return Err(incomplete(page));
        }
        let is_xlog = |kind| header[RESOURCE_MANAGER_AT] == 0 && header[INFO_AT] & 0xF0 == kind;
        let is_switch = is_xlog(XLOG_SWITCH);
        let alignment = if is_switch { self.segment } else { ALIGNMENT };
        Ok(Record {
            start: Lsn(start),
            end: Lsn(end.0.next_multiple_of(alignment)),
            previous: Lsn(u64::from_ne_bytes(field(&header, PREVIOUS_AT))),
            is_switch,
            is_shutdown_checkpoint: is_xlog(XLOG_CHECKPOINT_SHUTDOWN),
        })
    }

    /// A standby does not clear the rest of its last page, so stale records may follow the WAL.
    /// Only their `xl_prev` gives them away.
    fn links_back(&self, header: &[u8], start: u64) -> bool {
        let link = u64::from_ne_bytes(field(header, PREVIOUS_AT));
        self.previous
            .map_or(link < start, |previous| link == previous)
    }
}

impl Iterator for WalReader<'_> {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        let mut position = self.position;
        self.incomplete = None;
        loop {
            match self.read(position) {
                Ok(record) => {
                    (self.position, self.previous) = (record.end.0, Some(record.start.0));
                    return Some(record);
                }
                Err(Unreadable::Abandoned(page)) => position = page,
                Err(Unreadable::Incomplete(record)) => {
                    self.incomplete = Some(record);
                    return None;
                }
                Err(Unreadable::NoRecord) => return None,
            }
        }
    }
}

impl PageHeader {
    /// The offset of the first record that begins on this page.
    fn first_record(self) -> Option<u64> {
        let offset = self.bytes + self.continued_bytes.next_multiple_of(ALIGNMENT);
        (offset < PAGE).then_some(offset)
    }
}

/// The aligned position after a record. Its length does not include the page headers inside it.
pub(crate) fn record_end(start: Lsn, total_bytes: u64, segment: u64) -> Lsn {
    let (mut position, mut bytes_left) = (start.0, total_bytes);
    while bytes_left > PAGE - position % PAGE {
        bytes_left -= PAGE - position % PAGE;
        position = page_of(position) + PAGE;
        position += page_header_bytes(position, segment);
    }
    Lsn((position + bytes_left).next_multiple_of(ALIGNMENT))
}

fn page_of(position: u64) -> u64 {
    position - position % PAGE
}

fn page_header_bytes(page: u64, segment: u64) -> u64 {
    if page.is_multiple_of(segment) {
        FIRST_PAGE_HEADER
    } else {
        PAGE_HEADER
    }
}

#[test]
fn the_record_end_includes_page_headers() {
    let segment = 16 << 20;
    let end = |start, total_bytes| record_end(Lsn(start), total_bytes, segment).0;
    assert_eq!(end(8192 - 24, 24), 8192);
    assert_eq!(end(8192 - 24, 32), 8192 + 24 + 8);
    assert_eq!(end(segment - 8, 16), segment + 40 + 8);
}

#[test]
fn an_unreadable_segment_is_an_error_but_a_missing_one_is_the_end() {
    for (path, is_error) in [("/", true), ("", false)] {
        let mut reader = WalReader::new(16 << 20, |_| path.into());
        assert_eq!(reader.next(), None);
        assert_eq!(reader.finish().is_err(), is_error);
    }
}
