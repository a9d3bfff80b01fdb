//! Backups and point-in-time recovery with pgBackRest (docs/reference/backups.md).
//!
//! - `survey` prepares and inspects the repository, and `take` runs a backup.
//! - `check` finds the target of a restore, and `in_place` carries out its steps.
//! - `copy` recovers a backup in another directory.

pub(crate) mod check;
pub(crate) mod copy;
pub(crate) mod in_place;
pub(crate) mod survey;
pub(crate) mod take;
