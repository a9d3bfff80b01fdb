//! Estimates from the files of a table whether it has changes that autovacuum has not processed.
//!
//! Unlike autovacuum's counters, the files are replicated. Reading them takes no lock and writes no
//! WAL. They show the state as of the last checkpoint, or a later one.

use crate::data_dir::wal::wal_files::field;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// The default of `autovacuum_analyze_threshold` and `autovacuum_vacuum_threshold`.
const CHANGED_ROWS_MIN: u64 = 50;
/// A tenth of the default of `autovacuum_analyze_scale_factor`.
const CHANGED_PERCENT_MIN: u64 = 1;
/// Ten of them fall into a changed range of that size.
const SAMPLED_PAGES_MAX: u64 = 1000;

const PAGE_HEADER_BYTES: u64 = 24;
const PD_LOWER_OFFSET: usize = 12;
const LP_UNUSED: u32 = 0;
const LP_NORMAL: u32 = 1;
const INFOMASK_OFFSET: usize = 20;
/// `HEAP_XMAX_LOCK_ONLY` and `HEAP_XMAX_INVALID`.
const NOT_DELETED: u16 = 0x0080 | 0x0800;
/// The visibility map has two bits for each page, of which the lower one means all-visible and the
/// upper one all-frozen.
const PAGES_PER_MAP_BYTE: u64 = 4;

/// A table of the access method `heap`.
pub(crate) struct Heap {
    /// The first segment of the main fork.
    pub path: PathBuf,
    pub page_bytes: u64,
    /// The size at the last vacuum or analysis.
    pub known_pages: u64,
    pub known_rows: u64,
    /// From PostgreSQL 19 on, a query can mark a page all-visible. It freezes none.
    pub queries_mark_pages: bool,
}

impl Heap {
    pub fn has_changed(&self) -> io::Result<bool> {
        let segments = self.segment_pages()?;
        let pages: u64 = segments.iter().sum();
        // A table that has never been vacuumed has no map.
        let map = File::open(self.file("_vm")).ok();
        let stride = pages.div_ceil(SAMPLED_PAGES_MAX).max(1);
        let threshold = CHANGED_ROWS_MIN + self.known_rows * CHANGED_PERCENT_MIN / 100;
        let (mut page, mut changed) = (vec![0; self.page_bytes as usize], 0);
        for number in (0..pages).step_by(stride as usize) {
            // `COPY FREEZE` marks new pages too.
            let is_new = number >= self.known_pages;
            if !is_new && (map.as_ref()).is_some_and(|map| self.is_vacuumed(map, number)) {
                continue;
            }
            let per_segment = segments[0].max(1);
            let offset = number % per_segment * self.page_bytes;
            File::open(self.segment(number / per_segment))?.read_exact_at(&mut page, offset)?;
            changed += stride * count_changed_rows(&page, is_new);
            if changed >= threshold {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn file(&self, suffix: &str) -> PathBuf {
        let mut path = self.path.clone().into_os_string();
        path.push(suffix);
        path.into()
    }

    fn segment(&self, number: u64) -> PathBuf {
        match number {
            0 => self.path.clone(),
            _ => self.file(&format!(".{number}")),
        }
    }

    fn segment_pages(&self) -> io::Result<Vec<u64>> {
        let sizes = (0..).map_while(|number| match self.segment(number).metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            found => Some(found.map(|file| file.len() / self.page_bytes)),
        });
        sizes.collect()
    }

    /// The map may end before the table does.
    fn is_vacuumed(&self, map: &File, page: u64) -> bool {
        let (index, usable) = (
            page / PAGES_PER_MAP_BYTE,
            self.page_bytes - PAGE_HEADER_BYTES,
        );
        let offset = index / usable * self.page_bytes + PAGE_HEADER_BYTES + index % usable;
        let shift = page % PAGES_PER_MAP_BYTE * 2 + u64::from(self.queries_mark_pages);
        let (mut byte, bit) = ([0], 1 << shift);
        map.read_exact_at(&mut byte, offset).is_ok() && byte[0] & bit != 0
    }
}

/// Counts the deleted and updated rows, and all rows of a new page. Every transaction is assumed to
/// have committed. The page may be torn, because the server may be writing it.
fn count_changed_rows(page: &[u8], is_new: bool) -> u64 {
    let word = |offset: usize| {
        let bytes = page.get(offset..offset + 2);
        bytes.map_or(0, |bytes| u16::from_ne_bytes(field(bytes, 0)))
    };
    let has_changed = |pointer: &&[u8; 4]| {
        // The bit fields are a 15-bit offset, a 2-bit state and a 15-bit length.
        let bits = u32::from_ne_bytes(**pointer);
        let offset = match cfg!(target_endian = "little") {
            true => bits & 0x7fff,
            false => bits >> 17,
        };
        match (bits >> 15) & 3 {
            LP_UNUSED => false,
            LP_NORMAL => is_new || word(offset as usize + INFOMASK_OFFSET) & NOT_DELETED == 0,
            // Pruning has removed the old version.
            _ => true,
        }
    };
    let pointers = page.get(PAGE_HEADER_BYTES as usize..word(PD_LOWER_OFFSET).into());
    let (pointers, _) = pointers.unwrap_or_default().as_chunks();
    pointers.iter().filter(has_changed).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_BYTES: usize = 1024;

    /// A page with 100 dead line pointers.
    fn pruned_page() -> Vec<u8> {
        let mut page = vec![0; PAGE_HEADER_BYTES as usize];
        page.extend((3u32 << 15).to_ne_bytes().repeat(100));
        let lower = page.len() as u16;
        page[PD_LOWER_OFFSET..][..2].copy_from_slice(&lower.to_ne_bytes());
        page.resize(PAGE_BYTES, 0);
        page
    }

    #[test]
    fn changes_are_found_in_later_segments_unless_the_map_shows_them_as_vacuumed() {
        let dir = tempfile::tempdir().unwrap();
        let mut heap = Heap {
            path: dir.path().join("16384"),
            page_bytes: PAGE_BYTES as u64,
            known_pages: 4100,
            known_rows: 100_000,
            queries_mark_pages: false,
        };
        assert!(!heap.has_changed().unwrap(), "the table has been dropped");
        std::fs::write(heap.segment(0), vec![0; 4000 * PAGE_BYTES]).unwrap();
        std::fs::write(heap.segment(1), pruned_page().repeat(100)).unwrap();
        // One page of the map covers the first segment.
        std::fs::write(heap.file("_vm"), [0x55; PAGE_BYTES]).unwrap();
        assert!(heap.has_changed().unwrap());
        std::fs::write(heap.file("_vm"), [0x55; 2 * PAGE_BYTES]).unwrap();
        assert!(!heap.has_changed().unwrap());
        heap.queries_mark_pages = true;
        assert!(heap.has_changed().unwrap(), "the pages are not frozen");
        std::fs::write(heap.file("_vm"), [0xff; 2 * PAGE_BYTES]).unwrap();
        assert!(!heap.has_changed().unwrap());
    }

    #[test]
    fn a_damaged_page_is_read_within_its_bounds() {
        assert_eq!(count_changed_rows(&[0xff; PAGE_BYTES], false), 0);
        let mut page = pruned_page();
        page[24..28].copy_from_slice(&(!(2u32 << 15)).to_ne_bytes());
        assert_eq!(count_changed_rows(&page, false), 100);
    }
}
