//! A major upgrade.
//!
//! - `request` validates the requests that begin and end it.
//! - `phases` advances it, `checks` finds its obstacles, and `keep` selects the standby that stays
//!   on the old version.
//! - `member` decides what this member does to its data directory, and `tasks` what it does beside
//!   a running server.
//! - `state` has the facts that several of these need.
//!
//! # Protocol
//!
//! The primary runs `pg_upgrade --link` into a staged directory (`crates/upgrade/src/lib.rs`). It
//! compares inodes to tell linked table files from new ones, and writes a bundle: a manifest of the
//! former, and the content of the latter. Each standby builds its staged directory from the bundle
//! and its own table files. Only the commit decides which directory is used.
//!
//! The commit is one transaction, conditional on the leader lock and on the revision of
//! `operation`. It limits `sync` to the standbys that have linked. An abort compares the same
//! revision, so exactly one of the two succeeds.
//!
//! # Invariants
//!
//! - **The new version accepts writes only after the commit, and the old one only before it or
//!   after a revert.** A staged directory is installed only if `initialize` has its identifier.
//!   From `converting` on, no member starts the old version until it has read the abort.
//! - **A standby links only if it has every page.** Its control file must show a clean shutdown at
//!   the primary's shutdown checkpoint. Neither file sizes nor the replay position prove this. A
//!   linked file that `pg_upgrade` has modified is sent instead.
//! - **No synchronous commit is lost.** The commit needs as many linked standbys as commits wait
//!   for, and the kept standby at the checkpoint.
//! - **An old directory never starts after the new one has.** They share files, so the old one is
//!   removed in the same recorded swap.
//! - **No unrecognized file is deleted.** PostgreSQL's files are recognized by their exact names.
//!   All others are linked into the new directory, or stay in the old one.
//! - **A server of `pg_upgrade` is never adopted.** It listens only on a private socket. The next
//!   agent kills it and restores `pg_control` before it looks for a running server.

mod checks;
mod keep;
mod member;
mod phases;
pub(super) mod request;
mod state;
mod tasks;
#[cfg(test)]
pub(super) mod tests;

pub(crate) use member::{is_obsolete, verdict};
pub(crate) use state::lineage;
pub(crate) use tasks::due_task;

use super::steps::{CHECK_INTERVAL, Due, Steps};
use crate::View;
use alloc::vec::Vec;
use pgherd_types::{
    Cluster, ClusterOperation, Ending, Instant, Lsn, MemberProgress, Plan, Result, Upgrade,
    UpgradePhase,
};

impl Steps for Upgrade {
    fn due(&self, view: &View, cluster: &Cluster, key: &ClusterOperation, now: Instant) -> Due {
        Due {
            write: phases::advance(view, cluster, key, self, now),
            tasks: Vec::new(),
            observe: match self.phase {
                UpgradePhase::Checking if !view.leads(now) => {
                    self.position.is_some() && !state::is_ready(view, self)
                }
                phase => phase == UpgradePhase::Switching && view.leads(now),
            },
            next: (self.phase != UpgradePhase::Unconfirmed).then_some(now + CHECK_INTERVAL),
        }
    }

    fn progress(&self, view: &View, id: u64, now: Instant) -> Option<MemberProgress> {
        state::progress(view, id, self, now)
    }

    fn awaited_position(&self) -> Option<Lsn> {
        self.shutdown.map(|shutdown| shutdown.lsn)
    }

    fn end(&self, cluster: &Cluster, ending: Ending) -> Result<Plan> {
        request::end(cluster, self, ending).map(Plan::Upgrade)
    }
}
