//! The synchronous replication state of one server: its walsenders, the acknowledged positions,
//! each process's `synchronous_standby_names`, and the waiting commits.

use crate::configuration::USER_SLOT;
use crate::postgres::{Data, Postgres};
use pgherd_types::postgres::{SeenSlot, WalSender};
use pgherd_types::{Lsn, MemberName, StandbyNames, SyncFlag, SyncKind, SyncName, SyncReport};
use std::collections::BTreeMap;

/// `wal_receiver_status_interval`.
pub const STATUS_EVERY_MS: u64 = 10_000;

/// What is at the other end of a walsender.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Peer {
    Member,
    /// A WAL receiver outside the cluster that uses the member's name.
    Foreign {
        uses_slot: bool,
    },
}

#[derive(Clone, Debug)]
pub struct Sender {
    /// The member whose name is its `application_name`.
    pub standby: usize,
    pub peer: Peer,
    /// The process ID, which also identifies the connection.
    pub pid: u32,
    /// The flush position that the standby has acknowledged.
    pub flushed: Option<u64>,
    /// The simulation time of the standby's last reply.
    pub replied_at: u64,
    /// How long the standby took to acknowledge the last commit.
    pub flush_lag_ms: Option<u64>,
    /// `synchronous_standby_names` as this process last read it.
    pub names: StandbyNames,
    /// The simulation time at which this process detects that its standby has disconnected.
    pub ends_at: Option<u64>,
    /// The end of the former timeline, if the standby has diverged and still requests that one.
    pub switch_point: Option<u64>,
    /// The state is `catchup`, in which the standby's acknowledgements release no commit.
    pub is_catching_up: bool,
}

/// A commit that is waiting for synchronous standbys.
#[derive(Copy, Clone, Debug)]
pub struct Waiting {
    pub end: u64,
    /// The start of the wait, in simulation time.
    pub since: u64,
    pub backend: u32,
}

/// The state of one server, from its start to its exit.
#[derive(Clone, Debug, Default)]
pub struct SyncRep {
    pub senders: Vec<Sender>,
    pub waiting: Vec<Waiting>,
    /// `synchronous_standby_names` as the postmaster and new sessions have read it.
    pub shown: StandbyNames,
    /// `synchronous_standby_names` as the checkpointer has read it. If it is empty, commits do not
    /// wait.
    pub in_force: StandbyNames,
    /// A fast checkpoint, during which the checkpointer does not reload, ends at this time.
    pub checkpoint_until: u64,
    /// The agent that has last seen the checkpointer at rest with a non-empty value.
    pub flag_proven_by: Option<u32>,
    /// The highest position that a diverged standby has acknowledged. No commit below it waits.
    pub falsely_released: u64,
}

impl SyncRep {
    /// The initial state of a server that starts on this data directory.
    pub fn of(data: &Data) -> Self {
        let names = data.names.clone().unwrap_or_default();
        Self {
            shown: names.clone(),
            in_force: names,
            ..Self::default()
        }
    }

    /// The position up to which this walsender releases commits.
    pub fn released_by(&self, pid: u32, names: &[MemberName]) -> Option<u64> {
        self.released(pid, names, true)
    }

    /// The same without the acknowledgements of a foreign receiver.
    pub fn replicated_by(&self, pid: u32, names: &[MemberName]) -> Option<u64> {
        self.released(pid, names, false)
    }

    fn released(&self, pid: u32, names: &[MemberName], counts_foreign: bool) -> Option<u64> {
        let by = self.senders.iter().find(|sender| sender.pid == pid)?;
        let mut flushed = BTreeMap::new();
        for sender in self.senders.iter().filter(|sender| sender.is_listed(names)) {
            let is_member = sender.peer == Peer::Member;
            if !is_member && !counts_foreign {
                continue;
            }
            // PostgreSQL counts connections, not names. If two connections have the same name,
            // assume that the foreign one comes first.
            let best = flushed
                .entry((SyncName::from(&names[sender.standby]), is_member))
                .or_insert(0);
            *best = sender.flushed.unwrap_or_default().max(*best);
        }
        let number = by.names.number as usize;
        if number == 0 || flushed.len() < number || !by.is_listed(names) {
            return None;
        }
        let mut ends: Vec<u64> = flushed.into_values().collect();
        match by.names.kind {
            SyncKind::First => ends.truncate(number),
            SyncKind::Any => ends.sort_by_key(|end| std::cmp::Reverse(*end)),
        }
        ends.into_iter().take(number).min()
    }

    /// `pg_stat_replication.sync_state`.
    fn state(&self, of: &Sender, names: &[MemberName]) -> &'static str {
        let name = |sender: &Sender| SyncName::from(&names[sender.standby]);
        if !of.is_listed(names) || self.shown.is_none() {
            return "async";
        }
        let before = self
            .senders
            .iter()
            .filter(|other| other.is_listed(names) && name(other) < name(of))
            .count();
        match self.shown.kind {
            SyncKind::Any => "quorum",
            SyncKind::First if before < self.shown.number as usize => "sync",
            SyncKind::First => "potential",
        }
    }
}

impl Sender {
    fn is_listed(&self, names: &[MemberName]) -> bool {
        !self.is_catching_up && self.names.admits(&SyncName::from(&names[self.standby]))
    }
}

impl Postgres {
    /// The synchronous replication state that a health check reports.
    pub fn seen_sync(&self, names: &[MemberName], now: u64) -> (Vec<WalSender>, SyncReport) {
        let wal_end = self.data.as_ref().map(|data| data.wal_end);
        let sender = |sender: &Sender| {
            let at = sender.flushed.map(Lsn);
            WalSender {
                usename: "replicator".to_owned(),
                application_name: names[sender.standby].to_string(),
                client_addr: None,
                state: if sender.is_catching_up {
                    "catchup"
                } else {
                    "streaming"
                }
                .to_owned(),
                sync_state: self.sync.state(sender, names).to_owned(),
                sync_priority: 0,
                pid: sender.pid,
                sent: sender.switch_point.or(wal_end).map(Lsn),
                written: at,
                flushed: at,
                replayed: at,
                replied_ms_ago: Some(now - sender.replied_at),
                flush_lag_ms: sender.flush_lag_ms,
                replay_lag_ms: sender.flush_lag_ms,
            }
        };
        let report = SyncReport {
            names: self.sync.shown.to_string(),
            flag: SyncFlag::Proven,
            checkpointer_is_busy: self.sync.checkpoint_until > now,
            awaits_disk: false,
            managed: self.data.as_ref().is_some_and(|data| data.names.is_some()),
            user_names: String::new(),
            commit: "on".to_owned(),
            local_commits: Vec::new(),
            waiting: self
                .sync
                .waiting
                .iter()
                .map(|it| (it.backend, it.since.to_string()))
                .collect(),
        };
        (self.sync.senders.iter().map(sender).collect(), report)
    }

    /// Slots with the processes that hold them.
    pub fn seen_slots(&self, names: &[MemberName]) -> Vec<SeenSlot> {
        let holder = |slot: &str| {
            let held = self
                .sync
                .senders
                .iter()
                .filter(|sender| sender.peer != Peer::Foreign { uses_slot: false })
                .find(|sender| names[sender.standby].slot_name() == slot);
            held.map(|sender| sender.pid)
        };
        let confirmed = |slot: &str| {
            let standby = names.iter().position(|it| it.slot_name() == slot)?;
            self.confirmed.get(&standby).copied().map(Lsn)
        };
        let slots = self.data.iter().flat_map(|data| &data.slots);
        let seen = slots
            .map(|name| (name, holder(name)))
            .map(|(name, active_pid)| SeenSlot {
                name: name.clone(),
                physical: true,
                active: active_pid.is_some(),
                active_pid,
                managed: name != USER_SLOT,
                restart_lsn: confirmed(name)
                    .filter(|_| active_pid.is_none() && !self.in_recovery)
                    .or(self.data.as_ref().map(|data| Lsn(data.wal_end))),
                ..SeenSlot::default()
            });
        seen.chain(
            self.data
                .iter()
                .flat_map(|data| data.logical.seen_logical(self.native, self.in_recovery)),
        )
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Vec<MemberName> {
        ["n1", "n2", "n3"].map(MemberName::from).into()
    }

    fn server(text: &str, flushed: &[(usize, u64)]) -> SyncRep {
        let names = StandbyNames::read(text);
        let sender = |(standby, end): &(usize, u64)| Sender {
            standby: *standby,
            peer: Peer::Member,
            pid: *standby as u32,
            flushed: Some(*end),
            replied_at: 0,
            flush_lag_ms: None,
            names: names.clone(),
            ends_at: None,
            switch_point: None,
            is_catching_up: false,
        };
        let senders = flushed.iter().map(sender).collect();
        SyncRep {
            senders,
            shown: names.clone(),
            in_force: names.clone(),
            ..SyncRep::default()
        }
    }

    #[test]
    fn commits_are_released_according_to_standby_names() {
        for (text, flushed, expected) in [
            ("n2", [(1, 10), (2, 20)], Some(10)),
            ("2 (n2,n3)", [(1, 10), (2, 20)], Some(10)),
            ("ANY 1 (n2,n3)", [(1, 10), (2, 20)], Some(20)),
            ("ANY 2 (n2,n3)", [(1, 10), (2, 20)], Some(10)),
            ("ANY 2 (n1,n2)", [(1, 10), (2, 20)], None),
            ("", [(1, 10), (2, 20)], None),
        ] {
            assert_eq!(
                server(text, &flushed).released_by(1, &names()),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn walsender_uses_the_standby_names_it_last_read() {
        let mut server = server("n2", &[(1, 10), (2, 20)]);
        server.senders[1].names = StandbyNames::read("ANY 1 (n2,n3)");
        assert_eq!(server.released_by(2, &names()), Some(20));
        assert_eq!(server.released_by(1, &names()), Some(10));
    }

    #[test]
    fn sync_state_matches_pg_stat_replication() {
        let state = |text: &str, at: usize| {
            let server = server(text, &[(1, 10), (2, 20)]);
            server.state(&server.senders[at], &names())
        };
        assert_eq!((state("n2", 0), state("n2", 1)), ("sync", "async"));
        assert_eq!(
            (state("1 (n2,n3)", 0), state("1 (n2,n3)", 1)),
            ("sync", "potential")
        );
        assert_eq!(
            (state("ANY 1 (n2,n3)", 0), state("", 1)),
            ("quorum", "async")
        );
    }
}
