//! Reads and preserves the files in `pg_wal`.
//!
//! - Files: `wal_files`, `timeline_files`, `segment_copies`, `streamed_wal`.
//! - Records: `wal_reader`, `wal_dump`, and what they reveal: `commits`, `wal_end`, `wal_padding`,
//!   `wal_relation`.
//! - Checks: `promotion_floor` before a promotion, `wal_gap` after a restore, and `segment_check`
//!   after `restore_command`.
//! - Copies before a rewind: `saved_wal`, `diverged_wal`.

pub(crate) mod commits;
pub(crate) mod diverged_wal;
pub(crate) mod promotion_floor;
pub(crate) mod saved_wal;
pub(crate) mod segment_check;
pub(crate) mod segment_copies;
pub(crate) mod streamed_wal;
pub mod timeline_files;
pub(crate) mod wal_dump;
pub(crate) mod wal_end;
pub mod wal_files;
pub(crate) mod wal_gap;
pub(crate) mod wal_padding;
pub(crate) mod wal_reader;
pub(crate) mod wal_relation;
