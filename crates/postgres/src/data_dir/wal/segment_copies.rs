//! Determines which of two copies of a WAL segment holds more valid WAL. The file size is no
//! indication: an archive pads a partial segment with zeros, and `pg_wal` has stale pages after the
//! end of WAL.

use crate::data_dir::wal::wal_files::{PAGE, SegmentHeader, WalFiles};
use crate::data_dir::wal::wal_reader::WalReader;
use pgherd_types::Lsn;
use std::cmp::Ordering;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Does the segment file `original` continue the WAL in `copy`?
pub(crate) fn holds_more_wal(original: &Path, copy: &Path) -> io::Result<bool> {
    Ok(compare_copies(original, copy)?.is_some_and(Ordering::is_gt))
}

/// Does `original` hold WAL that would be lost if `copy` replaced it?
pub(crate) fn holds_other_wal(original: &Path, copy: &Path) -> io::Result<bool> {
    Ok(compare_copies(original, copy)?.is_none_or(Ordering::is_gt))
}

/// `None` if the copies have different records, because two servers have written the timeline.
/// Adjacent segments in the directory of `original` complete the records that cross its boundaries.
fn compare_copies(original: &Path, copy: &Path) -> io::Result<Option<Ordering>> {
    let name = original.file_name().and_then(|name| name.to_str());
    let name = name.unwrap_or_default();
    let Some(header) = SegmentHeader::read(original)? else {
        return Ok(Some(Ordering::Less));
    };
    let size = header.segment_bytes;
    if !size.is_power_of_two() || size < PAGE {
        return Ok(Some(Ordering::Less));
    }
    let files = WalFiles {
        dir: original.with_file_name(""),
        segment: size,
    };
    let Some((timeline, number)) = files.written_as(name) else {
        return Ok(Some(Ordering::Less));
    };
    let copy_bytes = copy.metadata()?.len();
    if copy_bytes != size
        || !SegmentHeader::read(copy)?.is_some_and(|it| it.is_same_segment(&header))
    {
        return Ok(Some(Ordering::Greater));
    }
    let Some(offset) = first_different_page(original, copy, size)? else {
        return Ok(Some(Ordering::Equal));
    };
    let reader = |file: &Path| {
        let (file, files) = (file.to_owned(), &files);
        WalReader::new(size, move |wanted| {
            if wanted == number {
                return file.clone();
            }
            files.path(timeline, wanted)
        })
    };
    let mut readers = [reader(original), reader(copy)];
    let (page, end) = (Lsn(header.position + offset), Lsn(header.position + size));
    // The record that contains the difference may begin in an earlier segment, which may be gone.
    let mut order = Some(Ordering::Equal);
    if readers.iter_mut().all(|reader| reader.seek_before(page)) {
        order = compare(&mut readers, end);
    }
    if order == Some(Ordering::Equal) {
        readers.iter_mut().for_each(|reader| reader.seek_page(page));
        order = compare(&mut readers, end);
    }
    Ok(order)
}

/// Advances both readers together, so that the longer WAL need not be read to its end.
fn compare([first, second]: &mut [WalReader<'_>; 2], end: Lsn) -> Option<Ordering> {
    loop {
        let order = first.lsn().cmp(&second.lsn());
        let has_advanced = match order {
            Ordering::Less => first.next().is_some(),
            Ordering::Greater => second.next().is_some(),
            Ordering::Equal if first.lsn() >= end => return Some(order),
            Ordering::Equal => match (first.next(), second.next()) {
                // The header includes the checksum of the record.
                (Some(_), Some(_)) if first.head() != second.head() => return None,
                (ours, theirs) => ours.or(theirs).is_some(),
            },
        };
        if !has_advanced {
            return Some(order.then(first.extent().min(end).cmp(&second.extent().min(end))));
        }
    }
}

/// The offset of the first page that differs, or that `original` lacks.
fn first_different_page(original: &Path, copy: &Path, size: u64) -> io::Result<Option<u64>> {
    let (original, copy) = (File::open(original)?, File::open(copy)?);
    let (mut ours, mut theirs) = ([0; PAGE as usize], [0; PAGE as usize]);
    for offset in (0..size).step_by(PAGE as usize) {
        copy.read_exact_at(&mut theirs, offset)?;
        match original.read_exact_at(&mut ours, offset) {
            Ok(()) if ours == theirs => {}
            Err(e) if e.kind() != ErrorKind::UnexpectedEof => return Err(e),
            _ => return Ok(Some(offset)),
        }
    }
    Ok(None)
}
