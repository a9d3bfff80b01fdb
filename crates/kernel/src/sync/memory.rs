//! Synchronous replication state that is kept between observations.

use super::identity::{Connection, Identities};
use super::progress::StandbyProgress;
use super::race::remember;
use super::ready::{ReadyMemory, StandbyRow, SyncState};
use super::silence::{Responsiveness, acknowledged_lsn};
use super::timeline_proof::is_admissible;
use alloc::collections::BTreeMap;
use alloc::{string::String, vec::Vec};
use core::time::Duration;
use pgherd_types::{
    Instant, Member, Revision, RunningServer, StandbyNames, SyncFlag, SyncKey, SyncMode, SyncName,
    SyncNames, SyncSeen, SyncSettings, Tags, WalSender,
};

/// A requested waiver that has not emptied the key within this time is dropped.
pub(super) const WAIVER_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of `pgherd continue-without-standby` ([`super::waiver`]).
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum Waiver {
    #[default]
    Absent,
    /// The key may still list standbys.
    Requested { until: Instant },
    /// The key has listed no standby since the request. Only this state is recorded.
    Granted,
}

impl Waiver {
    pub(crate) fn requested(now: Instant) -> Self {
        Self::Requested {
            until: now + WAIVER_TIMEOUT,
        }
    }

    pub(super) fn applies(self, now: Instant) -> bool {
        match self {
            Self::Absent => false,
            Self::Requested { until } => now < until,
            Self::Granted => true,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct SyncMemory {
    /// The last valid key that named a leader.
    pub last_key: Option<SyncKey>,
    /// Which standbys have caught up.
    pub ready: ReadyMemory,
    /// The `synchronous_commit` to which the positions in `ready` refer.
    commit_level: String,
    /// The key lists standbys of this node, which it does only after the flag was proven.
    pub(super) key_proves_flag: bool,
    pub waiver: Waiver,
    /// Which replication connections belong to members.
    pub identities: Identities,
    /// The revision compared by a write or deletion of the key whose outcome is unknown.
    pub in_doubt: Option<Option<Revision>>,
    /// Until the first read: this agent has its predecessor's lease, so a write that the
    /// predecessor has sent can still be applied.
    pub inherits_writes: bool,
    /// When this leader last resigned, unless it has written the key since.
    pub resigned_at: Option<Instant>,
    /// A requested `synchronous_standby_names` that is not yet known to be in effect. New sessions
    /// show the value before the checkpointer has reloaded it, and until then no commit waits.
    pub ordered: Option<StandbyNames>,
    /// When the last change was confirmed to be in effect.
    in_force_since: Option<Instant>,
    /// A write of the key was rejected in this term, so the key has changed since the election.
    pub refused: bool,
    /// The last known tags of each member.
    pub tags: BTreeMap<SyncName, Tags>,
    /// Members that must not be synchronous, and when that was first observed.
    pub excluded_since: BTreeMap<SyncName, Instant>,
    /// The last known slot name of each member.
    pub slots: BTreeMap<SyncName, String>,
    /// The last known API URL of each member.
    api_urls: BTreeMap<SyncName, String>,
    /// The backends that are waiting for a commit to be acknowledged, and since when.
    waiting: BTreeMap<(u32, String), Instant>,
    /// Tracks unresponsive standby connections.
    pub responsiveness: Responsiveness,
    pub(super) progress: StandbyProgress,
    /// The members that were known to be alive at this node's last promotion, and stream WAL.
    pub expected: SyncNames,
    /// This node's synchronous standbys in its previous term, if no other primary has served since.
    /// They are recorded at the election, because the promotion may have to empty the `sync` key.
    pub retained: SyncNames,
    /// When this server was first observed as a primary.
    pub(super) primary_since: Option<Instant>,
}

impl SyncMemory {
    /// Records a read of the `sync` key.
    pub fn key_read(&mut self, seen: &SyncSeen, mode: SyncMode) {
        self.last_key = remember(self.last_key.take(), mode, seen);
        if core::mem::take(&mut self.inherits_writes) {
            self.in_doubt = seen.revision().map(Some);
        }
        if self
            .in_doubt
            .is_some_and(|compared| compared != seen.revision())
        {
            // Whatever its outcome, the write can no longer match the revision.
            self.in_doubt = None;
        }
    }

    /// Records a member's tags, slot name and address.
    pub fn member_read(&mut self, member: &Member, now: Instant) {
        let (name, tags) = (SyncName::from(&member.name), &member.doc.tags);
        if !tags.allows_sync() {
            self.excluded_since.entry(name.clone()).or_insert(now);
        } else {
            self.excluded_since.remove(&name);
        }
        if let Some(url) = &member.doc.api_url
            && (self.api_urls.insert(name.clone(), url.clone())).is_some_and(|it| it != *url)
        {
            self.identities.member_moved(&name);
        }
        self.tags.insert(name.clone(), tags.clone());
        self.slots.insert(name, member.slot_name());
    }

    /// Records an observation of PostgreSQL.
    pub fn observed(&mut self, running: Option<&RunningServer>, at: Instant) {
        let Some(primary) = running.filter(|running| !running.in_recovery) else {
            self.identities = Identities::default();
            return self.observation_failed();
        };
        self.primary_since.get_or_insert(at);
        let names = StandbyNames::read(&primary.sync.names).without_pending();
        let connections = self.connections(primary);
        if self
            .identities
            .observe(connections, &names.names, primary.flushed, at)
        {
            self.ready.forget();
        }
        if self.commit_level != primary.sync.commit {
            self.commit_level.clone_from(&primary.sync.commit);
            self.ready.forget();
        }
        if self.in_force_since.is_none_or(|since| at >= since) {
            let rows = match self.is_flag_proven(primary) {
                true => self.rows(primary, |_| false),
                false => Vec::new(),
            };
            self.ready.observe(&names, primary.flushed, &rows);
        }
        let begun = |who: &(u32, String)| self.waiting.get(who).copied().unwrap_or(at);
        self.waiting = primary
            .sync
            .waiting
            .iter()
            .map(|who| (who.clone(), begun(who)))
            .collect();
        self.responsiveness.observe(primary, at);
        let commits_wait_since = self.commits_wait_since();
        self.responsiveness
            .record_losses(primary, commits_wait_since, at);
    }

    /// Whether commits provably wait for the listed standbys. Until then no standby can be proven,
    /// because any later commit may still be acknowledged without it.
    pub(super) fn is_flag_proven(&self, server: &RunningServer) -> bool {
        server.sync.flag == SyncFlag::Proven || (self.key_proves_flag && !server.in_recovery)
    }

    /// Records how the standbys advance. Called after [`Self::observed`].
    pub fn record_progress(
        &mut self,
        server: &RunningServer,
        settings: &SyncSettings,
        at: Instant,
    ) {
        if server.in_recovery {
            return;
        }
        let rows = self.streaming_standbys(server, at).into_iter();
        let keeping_up = rows.filter(|row| row.keeps_up(server.flushed, settings));
        let names = keeping_up.map(|row| row.name).collect();
        self.progress.observe(server, &names, at);
    }

    /// An unresponsive server keeps its connections, and so they stay verified. Otherwise one that
    /// its standby has abandoned meanwhile would be taken for that of a foreign WAL receiver.
    pub fn observation_failed(&mut self) {
        self.ready.forget();
        self.progress = StandbyProgress::default();
        (self.primary_since, self.waiting, self.responsiveness) =
            (None, BTreeMap::new(), Responsiveness::default());
    }

    /// The requested `synchronous_standby_names` now applies to every commit. All commits
    /// acknowledged earlier precede the WAL position of the next observation.
    pub fn names_in_force(&mut self, now: Instant) {
        (self.ordered, self.in_force_since) = (None, Some(now));
        self.ready.forget();
    }

    /// Records that WAL was written to force a reply from every standby.
    pub fn wal_forced(&mut self) {
        self.ready.forced();
        self.responsiveness.reply_forced();
    }

    /// The name as the member spells it, which may differ from the spelling in PostgreSQL.
    pub fn as_member(&self, name: &SyncName) -> SyncName {
        let listed = self
            .last_key
            .as_ref()
            .and_then(|key| key.standbys.get(name));
        let seen = || self.tags.get_key_value(name).map(|(seen, _)| seen);
        listed.or_else(seen).unwrap_or(name).clone()
    }

    /// The walsenders that can acknowledge commits, now or after catching up.
    fn connections(&self, server: &RunningServer) -> Vec<Connection> {
        let connection = |sender: &WalSender| {
            let name = self.as_member(&SyncName::from(sender.application_name.as_str()));
            let own_slot = self.slots.get(&name);
            let slot = server.slots.iter().find(|it| Some(&it.name) == own_slot);
            Connection {
                pid: sender.pid,
                lacks_slot: slot.is_some_and(|slot| slot.active_pid != Some(sender.pid)),
                is_member: own_slot.is_some(),
                acknowledged: sender.flushed.unwrap_or_default(),
                is_catching_up: sender.state == "catchup",
                name,
            }
        };
        admissible_senders(server)
            .filter(|sender| ["streaming", "catchup"].contains(&sender.state.as_str()))
            .map(connection)
            .collect()
    }

    fn rows(
        &self,
        server: &RunningServer,
        is_unresponsive: impl Fn(&WalSender) -> bool,
    ) -> Vec<StandbyRow> {
        let row = |sender: &WalSender| {
            let name = self.as_member(&SyncName::from(sender.application_name.as_str()));
            StandbyRow {
                pid: sender.pid,
                lsn: acknowledged_lsn(&server.sync, sender),
                sync_state: SyncState::parse(&sender.sync_state),
                verified: self.identities.is_verified(&name, sender.pid),
                unresponsive: is_unresponsive(sender),
                name,
            }
        };
        admissible_senders(server)
            .filter(|sender| sender.state == "streaming")
            .map(row)
            .collect()
    }

    /// The streaming standbys, with the unresponsive ones marked.
    pub fn streaming_standbys(&self, server: &RunningServer, at: Instant) -> Vec<StandbyRow> {
        self.rows(server, |sender| {
            self.responsiveness
                .is_unresponsive(sender, self.commits_wait_since(), at)
        })
    }

    /// The standbys that are streaming and responsive.
    pub fn responsive_standbys(&self, server: &RunningServer, at: Instant) -> SyncNames {
        self.streaming_standbys(server, at)
            .into_iter()
            .filter(|row| !row.unresponsive)
            .map(|row| row.name)
            .collect()
    }

    /// Since when WAL has reached no member, although several are waiting for it.
    pub fn wal_undelivered_since(&self, primary: &RunningServer, at: Instant) -> Option<Instant> {
        let is_member = |name: &SyncName| self.tags.get(name).is_some_and(Tags::allows_sync);
        self.progress.undelivered_since(primary, is_member, at)
    }

    /// When the oldest waiting commit began to wait.
    pub fn commits_wait_since(&self) -> Option<Instant> {
        self.waiting.values().min().copied()
    }
}

/// The other walsenders cannot acknowledge commits, and may report positions of a former timeline.
fn admissible_senders(server: &RunningServer) -> impl Iterator<Item = &WalSender> {
    let names = StandbyNames::read(&server.sync.names);
    let senders = server.walsenders.iter();
    senders.filter(move |sender| server.in_recovery || is_admissible(server, &names, sender))
}

#[cfg(test)]
mod tests {
    use super::*;
    use pgherd_types::{Lsn, SyncReport};

    /// A primary at `flushed` whose synchronous standby has flushed WAL up to 900.
    fn primary(flushed: u64) -> RunningServer {
        let sender = WalSender {
            application_name: "b".into(),
            state: "streaming".into(),
            sync_state: "sync".into(),
            pid: 7,
            flushed: Some(Lsn(900)),
            ..WalSender::default()
        };
        let sync = SyncReport {
            names: "b".into(),
            ..SyncReport::default()
        };
        RunningServer {
            flushed: Lsn(flushed),
            walsenders: vec![sender],
            sync,
            ..RunningServer::default()
        }
    }
    fn at(ms: u64) -> Instant {
        Instant::from_millis(ms)
    }
    fn names(text: &str) -> StandbyNames {
        StandbyNames::read(text)
    }

    #[test]
    fn the_safe_position_is_taken_after_the_flag_is_proven() {
        let mut memory = SyncMemory::default();
        let mut unproven = primary(900);
        unproven.sync.flag = SyncFlag::Unproven;
        assert!(!is_proven_after(&mut memory, &unproven));
        assert!(!is_proven_after(&mut memory, &primary(1000)));
        let mut restarted = SyncMemory {
            key_proves_flag: true,
            ..SyncMemory::default()
        };
        assert!(is_proven_after(&mut restarted, &unproven));
    }

    #[test]
    fn another_level_of_synchronous_commit_requires_a_new_proof() {
        let mut memory = SyncMemory::default();
        assert!(is_proven_after(&mut memory, &primary(900)));
        let mut later = primary(1000);
        assert!(is_proven_after(&mut memory, &later));
        later.sync.commit = "remote_apply".into();
        later.walsenders[0].replayed = Some(Lsn(900));
        assert!(!is_proven_after(&mut memory, &later));
    }

    /// Observes the server before and after the agent of `b` has confirmed its connection.
    fn is_proven_after(memory: &mut SyncMemory, server: &RunningServer) -> bool {
        memory.slots.insert("b".into(), "b".into());
        memory.observed(Some(server), at(100));
        let report = crate::sync::identity::AgentReport::Confirms;
        (memory.identities).probed(&"b".into(), report, at(100), at(100));
        memory.observed(Some(server), at(100));
        !memory.ready.proven(&names("b")).is_empty()
    }

    #[test]
    fn no_standby_is_proven_before_the_new_names_take_effect() {
        let mut memory = SyncMemory {
            ordered: Some(names("b")),
            ..SyncMemory::default()
        };
        memory.observed(Some(&primary(900)), at(100));
        memory.names_in_force(at(200));
        assert_eq!(memory.ordered, None);
        memory.observed(Some(&primary(950)), at(150));
        assert!(
            memory.ready.proven(&names("b")).is_empty(),
            "this observation began before the change"
        );
        memory.observed(Some(&primary(1000)), at(201));
        assert!(
            memory.ready.proven(&names("b")).is_empty(),
            "commits up to 1000 may have been acknowledged without it"
        );
    }
}
