//! Backups and point-in-time recovery with pgBackRest (docs/operate/backups.md).
//!
//! - `stanza` prepares the repository, `owner` keeps other clusters out of it, and `survey` inspects it.
//! - `lineage` records which timelines are the cluster's own.
//! - `archiver` watches the primary's archiver, and `backlog` archives what that has left.
//! - `take` runs a backup, and `expire` removes old ones.
//! - `check` finds the target of a restore, and `in_place` carries out its steps.
//! - `copy` recovers a backup in another directory, and `verify` tests one in that way.
//! - `source` inspects a backup for a new cluster.

mod archiver;
mod backlog;
mod check;
mod copy;
mod expire;
mod in_place;
mod lineage;
mod owner;
mod source;
pub mod stanza;
mod survey;
mod take;
mod verify;

pub use archiver::{ArchiverTrouble, archiver_trouble};
pub use backlog::{
    archive as archive_backlog, archive_with_command as archive_backlog_with_command,
    protect as protect_backlog,
};
pub use check::{check as check_restore, require_place_beside, switch_wal};
pub use copy::{CopyRequest, RecoveredCopy, remove_abandoned as remove_abandoned_copy};
pub use expire::{Expiry, expire as expire_backups};
pub use in_place::run_step as run_restore_step;
pub use owner::take_over as take_over_repository;
pub use source::{
    SourceReport, inspect as inspect_backup_source, require_unused as require_unused_repository,
};
pub use stanza::{create as create_repository, expect_unless_moved as expect_repository};
pub use survey::{
    Survey, of_primary as survey_as_primary, of_standby as survey_as_standby,
    prepare as prepare_backups, request_archive, without_primary as survey_without_primary,
};
pub use take::{archive_now, progress as backup_progress, take as take_backup};
pub use verify::{Verified, verify as verify_backup};
