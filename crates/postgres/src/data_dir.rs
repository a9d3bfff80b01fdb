//! Creates, swaps and cleans up data directories, and reads their files.
//!
//! A base backup can fail after hours, so it is written beside the data directory, and swapped in
//! with journaled renames. A tablespace directory that is shared with another server is rejected.
//!
//! - What is there: `contents`, the volumes in `mounts`, and the external WAL directory and
//!   tablespaces in `outside`.
//! - Preparing a clone: `source_query`, `free_space`, `copy_layout`.
//! - Creating a data directory beside the current one: `staging`, `swap`, `moving`.
//! - Creating one with the user's command, in its final location: `in_place`, `tool`.
//! - What outlives a replacement: `own_files`, `replaced_data`.
//! - Failed and interrupted operations: `operation_marker`, `rewind_marker`, `attempt`,
//!   `interrupted`, `leftovers`.
//! - `cluster_id` tells a copy from its source, and `disabled` records what a copy does not run.
//! - `duplicate_marker` keeps a member with a duplicate timeline ID stopped.
//! - `table_changes` finds the tables that need an analysis.
//! - `removal` is the only module that deletes database files.
//! - `wal` reads and preserves the files in `pg_wal`.

pub(crate) mod attempt;
pub mod cluster_id;
pub(crate) mod contents;
pub mod copy_layout;
pub mod disabled;
pub(crate) mod duplicate_marker;
pub mod free_space;
pub mod in_place;
pub mod interrupted;
pub(crate) mod leftovers;
pub mod mounts;
pub mod moving;
pub mod operation_marker;
pub mod outside;
pub mod own_files;
pub mod removal;
pub mod replaced_data;
pub mod rewind_marker;
pub(crate) mod source_query;
pub mod staging;
pub mod swap;
pub(crate) mod table_changes;
pub(crate) mod tool;
pub mod wal;
