//! Tracks which standbys have every commit that was acknowledged before the current
//! `synchronous_standby_names` took effect.
//!
//! When a connection is first seen as synchronous under the observed value, the primary's position
//! in that observation becomes its **safe position**: all commits acknowledged without it precede
//! that position. A listed standby that has reached its safe position is **proven** for as long as
//! it keeps the same connection.
//! (Patroni tracks this by name and across changes, so one of several quorum standbys could win
//! alone without a commit that only another one had.)
//!
//! A proof is thus valid for one connection and one value of the parameter. Under
//! `ANY 1 (pg2, pg3)`, a commit may exist only on pg3. If pg3 fails, pg2 must catch up again even
//! if it was current earlier. A restarted agent discards all proofs, and rewrites the key unchanged
//! to invalidate its predecessor's delayed writes.

use alloc::collections::BTreeMap;
use pgherd_types::{Lsn, StandbyNames, SyncName, SyncNames, SyncSettings};

/// `pg_stat_replication.sync_state`, in ascending order of preference for mode `on`.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum SyncState {
    #[default]
    Async,
    /// Becomes synchronous if a synchronous standby fails.
    Potential,
    /// A candidate in quorum-based replication.
    Quorum,
    Sync,
}

impl SyncState {
    /// Unknown values are treated as asynchronous.
    pub fn parse(text: &str) -> Self {
        match text {
            "sync" => Self::Sync,
            "quorum" => Self::Quorum,
            "potential" => Self::Potential,
            _ => Self::Async,
        }
    }
}

/// A row of `pg_stat_replication` whose `state` is `streaming`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StandbyRow {
    /// `application_name`.
    pub name: SyncName,
    /// The PID of the walsender.
    pub pid: u32,
    /// The position that `synchronous_commit` waits for: replay for `remote_apply`, write for
    /// `remote_write`, and otherwise flush. `None` while unknown.
    pub lsn: Option<Lsn>,
    pub sync_state: SyncState,
    /// The connection is known to be the member's ([`super::identity`]).
    pub verified: bool,
    /// The standby has stopped acknowledging WAL.
    pub unresponsive: bool,
}

impl StandbyRow {
    /// Does the standby respond, and is it within the lag limit of the primary's `position`?
    pub(super) fn keeps_up(&self, position: Lsn, settings: &SyncSettings) -> bool {
        !self.unresponsive
            && self
                .lsn
                .is_some_and(|lsn| settings.allows_lag(position.ahead_of(lsn)))
    }
}

/// The proven standbys. Not persisted, so it is empty when the agent starts.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReadyMemory {
    names: Option<StandbyNames>,
    /// By walsender PID.
    safe: BTreeMap<u32, Lsn>,
    forced: bool,
    proven: BTreeMap<SyncName, u32>,
}

impl ReadyMemory {
    /// Records one observation of a primary. `position` is the **flush** position, and must have
    /// been read after `names` and `rows`.
    pub fn observe(&mut self, names: &StandbyNames, position: Lsn, rows: &[StandbyRow]) {
        if self.names.as_ref() != Some(names) {
            *self = Self {
                names: Some(names.clone()),
                ..Self::default()
            };
        }
        self.proven
            .retain(|name, pid| rows.iter().any(|row| row.name == *name && row.pid == *pid));
        self.safe
            .retain(|pid, _| rows.iter().any(|row| row.pid == *pid));
        for row in rows
            .iter()
            .filter(|row| names.names.contains(&row.name) && row.sync_state != SyncState::Async)
        {
            self.forced &= self.safe.contains_key(&row.pid);
            let safe = *self.safe.entry(row.pid).or_insert(position);
            if row.verified && row.lsn.is_some_and(|lsn| lsn >= safe) {
                self.proven.insert(row.name.clone(), row.pid);
            }
        }
    }
    /// Records that WAL was written to make the standbys report ([`super::SyncStep::ForceWal`]).
    pub fn forced(&mut self) {
        self.forced = true;
    }
    /// Discards all proofs, because PostgreSQL has stopped or is no longer a primary.
    pub fn forget(&mut self) {
        *self = Self::default();
    }
    /// The standbys that are proven while PostgreSQL waits for these names.
    pub fn proven(&self, names: &StandbyNames) -> SyncNames {
        let known = self.names.as_ref() == Some(names);
        self.proven.keys().filter(|_| known).cloned().collect()
    }
    /// Is `name` proven on the connection served by walsender `pid`?
    pub(super) fn is_proven(&self, name: &SyncName, pid: u32) -> bool {
        self.proven.get(name) == Some(&pid)
    }
    /// Was WAL written since the last safe position was taken?
    pub fn is_forced(&self) -> bool {
        self.forced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, pid: u32, lsn: u64, sync_state: SyncState) -> StandbyRow {
        StandbyRow {
            name: name.into(),
            pid,
            lsn: Some(Lsn(lsn)),
            sync_state,
            verified: true,
            unresponsive: false,
        }
    }
    fn names(text: &str) -> StandbyNames {
        StandbyNames::read(text)
    }
    fn proven(memory: &ReadyMemory, text: &str) -> Vec<String> {
        memory
            .proven(&names(text))
            .iter()
            .map(ToString::to_string)
            .collect()
    }

    #[test]
    fn a_standby_proves_itself_by_reaching_the_safe_position() {
        let mut memory = ReadyMemory::default();
        let list = names("ANY 1 (b,c)");
        memory.observe(
            &list,
            Lsn(100),
            &[
                row("b", 1, 99, SyncState::Quorum),
                row("c", 2, 100, SyncState::Quorum),
            ],
        );
        assert_eq!(proven(&memory, "ANY 1 (b,c)"), ["c"]);
        memory.observe(
            &list,
            Lsn(200),
            &[
                row("b", 1, 100, SyncState::Quorum),
                row("c", 2, 100, SyncState::Quorum),
            ],
        );
        assert_eq!(proven(&memory, "ANY 1 (b,c)"), ["b", "c"]);
        assert!(
            proven(&memory, "ANY 1 (b)").is_empty(),
            "nothing is known of other names"
        );
    }

    #[test]
    fn a_change_of_names_requires_a_new_proof() {
        let mut memory = ReadyMemory::default();
        let rows = [row("b", 1, 100, SyncState::Sync)];
        memory.observe(&names("ANY 1 (b,c)"), Lsn(100), &rows);
        memory.forced();
        memory.observe(&names("ANY 1 (b)"), Lsn(110), &rows);
        assert!(proven(&memory, "ANY 1 (b)").is_empty() && !memory.is_forced());
    }

    #[test]
    fn a_proof_lasts_as_long_as_the_connection() {
        let mut memory = ReadyMemory::default();
        memory.observe(&names("b"), Lsn(100), &[row("b", 1, 100, SyncState::Sync)]);
        memory.forced();
        memory.observe(&names("b"), Lsn(200), &[row("b", 2, 199, SyncState::Sync)]);
        assert!(proven(&memory, "b").is_empty() && !memory.is_forced());
        memory.observe(&names("b"), Lsn(300), &[row("b", 2, 200, SyncState::Sync)]);
        assert_eq!(proven(&memory, "b"), ["b"]);
        memory.observe(&names("b"), Lsn(200), &[]);
        assert!(proven(&memory, "b").is_empty());
    }

    #[test]
    fn unverified_unlisted_and_asynchronous_standbys_are_not_proven() {
        let mut memory = ReadyMemory::default();
        let thief = StandbyRow {
            verified: false,
            ..row("b", 1, 100, SyncState::Sync)
        };
        let unknown = StandbyRow {
            lsn: None,
            ..row("b", 3, 0, SyncState::Sync)
        };
        memory.observe(
            &names("b"),
            Lsn(100),
            &[thief, unknown, row("b", 2, 100, SyncState::Async)],
        );
        memory.observe(&names("b"), Lsn(100), &[row("c", 4, 100, SyncState::Sync)]);
        assert!(proven(&memory, "b").is_empty());
    }
}
