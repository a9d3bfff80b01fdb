//! Backups and point-in-time recovery with pgBackRest (docs/reference/backups.md).
//!
//! - `stanza` prepares the repository, and `survey` inspects it.
//! - `archiver` watches the primary's archiver, and `backlog` archives what that has left.
//! - `take` runs a backup, and `expire` removes old ones.
//! - `check` finds the target of a restore, and `in_place` carries out its steps.
//! - `copy` recovers a backup in another directory, and `source` inspects one for a new cluster.

pub(crate) mod archiver;
pub(crate) mod backlog;
pub(crate) mod check;
pub(crate) mod copy;
pub(crate) mod expire;
pub(crate) mod in_place;
pub(crate) mod source;
pub(crate) mod stanza;
pub(crate) mod survey;
pub(crate) mod take;
