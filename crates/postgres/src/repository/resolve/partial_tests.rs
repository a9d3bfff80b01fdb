//! A restore uses the longest copy of the last, incomplete segment.

use super::*;
use crate::operations::unarchived_wal;
use crate::repository::tests::with_repository;
use std::fs;

const SEGMENT: u64 = 1 << 20;
const SYSTEM: SystemId = SystemId(7);
const NAME: &str = "000000010000000000000001";
const PARTIAL: &str = "000000010000000000000001.partial";

/// Segment 1 with this many records.
fn segment(records: usize) -> Vec<u8> {
    // `XLogLongPageHeaderData`
    let mut bytes = [0xD110_u16, 2].map(u16::to_ne_bytes).concat();
    bytes.extend(1_u32.to_ne_bytes());
    bytes.extend([SEGMENT, 0, SYSTEM.0].map(u64::to_ne_bytes).concat());
    bytes.extend([SEGMENT as u32, 8192].map(u32::to_ne_bytes).concat());
    for _ in 0..records {
        // `XLogRecord`: length, transaction, previous record, type and checksum
        let mut header = [32_u32, 0].map(u32::to_ne_bytes).concat();
        header.extend((SEGMENT + bytes.len() as u64 - 32).to_ne_bytes());
        header.extend([0; 4]);
        let data = [0; 8];
        let checksum = crc32c::crc32c_append(crc32c::crc32c(&data), &header);
        bytes.extend(header);
        bytes.extend(checksum.to_ne_bytes());
        bytes.extend(data);
    }
    bytes.resize(SEGMENT as usize, 0);
    bytes
}

fn write(dir: &Path, name: &str, records: usize) -> PathBuf {
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join(name), segment(records)).unwrap();
    dir.join(name)
}

#[test]
fn the_index_has_the_longer_copy() {
    for (earlier, local) in [(2, 3), (3, 2)] {
        with_repository(|server, repository| {
            let data_dir = &server.options.data_dir;
            let dir = data_dir.join("pg_wal");
            write(&unarchived_wal::dir(server), PARTIAL, earlier);
            write(&dir, NAME, local);
            let mut contents = Contents {
                repository,
                catalog: Catalog {
                    system_id: SYSTEM,
                    major_version: Default::default(),
                    archive_id: Default::default(),
                    backups: Default::default(),
                    earlier_backups: Default::default(),
                    segment_bytes: Default::default(),
                    owner: None,
                    lineage: Default::default(),
                },
                archive: Archive::new(WalFiles {
                    dir,
                    segment: SEGMENT,
                }),
                data_dir,
                skeleton: None,
            };
            let saved = LocalFile::list(&unarchived_wal::dir(server)).unwrap();
            contents.add_local(saved, Tail::Partial).unwrap();
            assert!(fs::read(&contents.archive.local[PARTIAL]).unwrap() == segment(3));

            let download = |_: &str, to: &Path| fs::write(to, segment(local)).tried(String::new);
            contents.drop_shorter_copies(download).unwrap();
            assert_eq!(
                unarchived_wal::dir(server).join(PARTIAL).exists(),
                earlier > local
            );
        });
    }
}

#[test]
fn the_longer_copy_is_saved() {
    for (earlier, local) in [(2, 3), (3, 2)] {
        with_repository(|server, _| {
            let saved = write(&unarchived_wal::dir(server), PARTIAL, earlier);
            let file = write(&server.options.data_dir.join("pg_wal"), NAME, local);
            unarchived_wal::save(server, &file, PARTIAL).unwrap();
            assert!(fs::read(saved).unwrap() == segment(3));
        });
    }
}
