//! A model of etcd: a linearizable store with revisions, leases and transactions. The network is
//! modeled by the caller, which decides when a request arrives and whether the response is
//! delivered.

use crate::dcs::guard_holds;
use crate::operations::key;
use pgherd_types::{
    ChangeIndex, Cluster, ConfigKey, DcsWrite, FailoverKey, Initialize, LeaderKey, LeaseId, Member,
    MemberName, Revision, RevisionGuard, StatusKey, SyncKey, SyncSeen, TakeOver,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Lease {
    /// The granted TTL.
    pub ttl_ms: u64,
    /// The expiry in simulation time. The lease is revoked some time later.
    pub expires: u64,
    /// When it was last renewed in its final second.
    pub renewed_late_at: Option<u64>,
    /// The node that requested the lease.
    pub owner: usize,
}

#[derive(Clone, Debug)]
pub enum Request {
    /// Grant a lease with this TTL in milliseconds.
    Grant(u64),
    /// Grant a second lease to a node that has one.
    GrantAnother(u64),
    /// Move the leader key and the member key to lease `to` if they are attached to lease `from`.
    /// Fails if the leader key has changed since revision `read_at`.
    MoveKeys {
        from: LeaseId,
        to: LeaseId,
        read_at: ChangeIndex,
    },
    KeepAlive(LeaseId),
    /// Is the leader key attached to this lease?
    CompareLeader(LeaseId),
    /// Create the leader key on this lease if the `sync` key satisfies the guard.
    CreateLeader(LeaseId, RevisionGuard),
    /// If the leader key is attached to this lease, write `status` and delete the leader key.
    Release(LeaseId, Option<Box<StatusKey>>),
    /// A guarded write.
    Write(Option<LeaseId>, Arc<DcsWrite>),
    /// Replace the leader key and the `sync` key in one transaction. If true, compare the revision
    /// of the `sync` key.
    TakeOver(LeaseId, Arc<TakeOver>, bool),
    /// Rewrite the `sync` key unchanged if it is still at this revision.
    RepeatSync(Revision),
    /// The second step of an acquire on Kubernetes: give the `sync` key a new revision if it
    /// satisfies the guard.
    FenceSync(LeaseId, RevisionGuard),
    TimeToLive(LeaseId),
    /// Read all keys.
    Range,
}

impl Request {
    pub fn writes(&self) -> bool {
        matches!(
            self,
            Self::TakeOver(..)
                | Self::RepeatSync(_)
                | Self::FenceSync(..)
                | Self::CreateLeader(..)
                | Self::Release(..)
                | Self::Write(..)
                | Self::MoveKeys { .. }
        )
    }
}

#[derive(Clone, Debug)]
pub enum Reply {
    /// The new lease and its TTL.
    Granted(LeaseId, u64),
    /// The TTL of a renewed lease.
    Ttl(u64),
    /// The remaining time of a lease in whole seconds, if the lease exists.
    Remaining(Option<Duration>),
    /// The response to a keepalive for an expired lease, which has no TTL.
    NoTtl,
    /// The comparison succeeded, and the transaction was applied.
    Yes,
    /// The takeover was applied at this revision.
    TookOver(Revision),
    /// The comparison failed.
    No,
    /// The lease to attach to does not exist.
    LeaseGone,
    /// A comparison found no leader key.
    Absent,
    All(Arc<Cluster>),
}

#[derive(Debug, Default)]
pub struct Etcd {
    /// The keys and the revision.
    pub cluster: Cluster,
    cache: Option<Arc<Cluster>>,
    pub leases: BTreeMap<i64, Lease>,
    last_lease: i64,
    /// The revision at which the leader key was last changed.
    leader_changed_at: i64,
    /// etcd does not respond before this time.
    pub frozen_until: u64,
    /// A key has changed since the watchers were last notified.
    pub changed: bool,
    /// The leader key has disappeared since the checkers were last notified.
    pub leader_gone: bool,
    /// The node that last acquired the leader lock.
    pub last_holder: Option<usize>,
    /// Nodes that were replaced in an early failover and have not held the leader lock since.
    pub replaced_early: BTreeSet<usize>,
    /// The store has been restored from a backup during this run.
    pub was_restored: bool,
    /// When an operator last deleted the leader key.
    pub key_removed_at: Option<u64>,
}

/// A backup of the store.
#[derive(Clone, Debug)]
pub struct Snapshot {
    cluster: Cluster,
    leases: BTreeMap<i64, Lease>,
}

/// A restore adds this to the revision, so that it exceeds every revision that a client has seen.
const REVISION_BUMP: i64 = 1_000_000;

/// The revision that the next write gives to its key.
pub fn next_revision(cluster: &Cluster) -> Revision {
    Revision::new(cluster.index.0 + 1)
}

impl Etcd {
    /// An empty store whose lease IDs differ from those of this one.
    pub fn successor(&self) -> Self {
        Self {
            last_lease: self.last_lease + REVISION_BUMP,
            ..Self::default()
        }
    }
    pub fn snapshot(&self) -> Snapshot {
        Snapshot {
            cluster: self.cluster.clone(),
            leases: self.leases.clone(),
        }
    }
    /// Restores the keys of a backup with a bumped revision, and its leases with their full TTL.
    /// Returns the expiry of each lease.
    pub fn restore(&mut self, snapshot: Snapshot, now: u64) -> Vec<(i64, u64)> {
        let revision = self.cluster.index.0 + REVISION_BUMP;
        self.leader_gone |=
            self.cluster.leader.is_some() && self.cluster.leader != snapshot.cluster.leader;
        self.cluster = Cluster {
            index: ChangeIndex(revision),
            ..snapshot.cluster
        };
        self.leases = snapshot.leases;
        self.last_holder = None;
        self.was_restored = true;
        self.change_leader(now);
        (self.cache, self.changed, self.leader_changed_at) = (None, true, revision);
        self.leases
            .iter()
            .map(|(lease, held)| (*lease, held.expires))
            .collect()
    }
    /// Restores a backup, but keeps the configuration and the leases that were granted since.
    pub fn roll_back(&mut self, mut snapshot: Snapshot, now: u64) -> Vec<(i64, u64)> {
        snapshot.leases.append(&mut self.leases);
        snapshot.cluster.config = self.cluster.config.take();
        let was_restored = self.was_restored;
        let leases = self.restore(snapshot, now);
        self.was_restored = was_restored;
        leases
    }
    /// Creates a new store with the keys that the agents keep a copy of.
    pub fn recover(&mut self, copy: Snapshot, recovery: pgherd_types::StoreRecovery, now: u64) {
        let mut cluster = Cluster {
            initialize: copy.cluster.initialize,
            config: self.cluster.config.take(),
            history: copy.cluster.history,
            timeline_reserved: copy.cluster.timeline_reserved,
            ..Cluster::default()
        };
        cluster.status.recovery = Some(Box::new(recovery));
        let (was_restored, leases) = (self.was_restored, BTreeMap::new());
        self.restore(Snapshot { cluster, leases }, now);
        self.was_restored = was_restored;
    }
    /// Deletes all keys and leases.
    pub fn forget_all(&mut self) {
        self.cluster = Cluster {
            index: self.cluster.index,
            ..Cluster::default()
        };
        self.leases.clear();
        self.touch();
    }
    pub fn bump_sync_revision(&mut self) {
        let revision = next_revision(&self.cluster);
        match &mut self.cluster.sync {
            SyncSeen::Valid(SyncKey { mod_revision, .. }) | SyncSeen::Garbage { mod_revision } => {
                *mod_revision = revision
            }
            SyncSeen::Absent => {}
        }
        self.touch();
    }
    pub fn touch(&mut self) {
        self.cluster.index.0 += 1;
        self.cache = None;
        self.changed = true;
    }
    pub fn read(&mut self) -> Arc<Cluster> {
        let cluster = &self.cluster;
        Arc::clone(self.cache.get_or_insert_with(|| Arc::new(cluster.clone())))
    }
    /// The node that holds the leader key, if its lease is known.
    pub fn leader(&self) -> Option<usize> {
        let lease = self.cluster.leader.as_ref()?.lease?;
        Some(self.leases.get(&lease.as_i64())?.owner)
    }
    /// Is the leader key attached to this lease?
    pub fn leader_on(&self, lease: LeaseId) -> bool {
        self.cluster
            .leader
            .as_ref()
            .is_some_and(|l| l.lease == Some(lease))
    }

    /// Executes a request.
    pub fn serve(&mut self, node: usize, name: &MemberName, request: &Request, now: u64) -> Reply {
        let yes = |done: bool| if done { Reply::Yes } else { Reply::No };
        match request {
            Request::Grant(ttl_ms) | Request::GrantAnother(ttl_ms) => {
                self.last_lease += 1;
                self.leases.insert(
                    self.last_lease,
                    Lease {
                        ttl_ms: *ttl_ms,
                        expires: now + ttl_ms,
                        renewed_late_at: None,
                        owner: node,
                    },
                );
                Reply::Granted(LeaseId::new(self.last_lease), *ttl_ms)
            }
            Request::KeepAlive(lease) => {
                match self
                    .leases
                    .get_mut(&lease.as_i64())
                    .filter(|l| l.expires > now)
                {
                    Some(held) => {
                        held.renewed_late_at = (held.expires < now + 1000).then_some(now);
                        held.expires = now + held.ttl_ms;
                        Reply::Ttl(held.ttl_ms)
                    }
                    None => Reply::NoTtl,
                }
            }
            Request::CompareLeader(_) if self.cluster.leader.is_none() => Reply::Absent,
            Request::CompareLeader(lease) => yes(self.leader_on(*lease)),
            Request::CreateLeader(lease, guard) => {
                if self.cluster.leader.is_some() || !guard_holds(&self.cluster, *guard) {
                    return Reply::No;
                }
                if !self.leases.contains_key(&lease.as_i64()) {
                    return Reply::LeaseGone;
                }
                self.cluster.leader = Some(LeaderKey {
                    name: name.clone(),
                    lease: Some(*lease),
                });
                self.cluster.status_is_leaders = false;
                self.touch();
                self.leader_changed_at = self.cluster.index.0;
                self.note_lock_holder(*lease);
                Reply::Yes
            }
            Request::TakeOver(lease, takeover, compares) => {
                self.take_over(name, *lease, takeover, *compares)
            }
            Request::RepeatSync(seen) => {
                let revision = next_revision(&self.cluster);
                match &mut self.cluster.sync {
                    SyncSeen::Valid(key) if key.mod_revision == *seen => {
                        key.mod_revision = revision;
                        self.touch();
                        Reply::Yes
                    }
                    _ => Reply::No,
                }
            }
            Request::FenceSync(_, guard) if guard_holds(&self.cluster, *guard) => {
                self.bump_sync_revision();
                Reply::Yes
            }
            Request::FenceSync(..) => Reply::No,
            Request::MoveKeys { from, to, read_at } => self.move_keys(name, *from, *to, *read_at),
            Request::Release(lease, status) => {
                if !self.leader_on(*lease) {
                    return Reply::No;
                }
                if let Some(status) = status {
                    self.cluster.status = StatusKey::clone(status);
                }
                self.drop_leader();
                Reply::Yes
            }
            Request::Write(lease, write) => self.write(name, *lease, write),
            Request::TimeToLive(lease) => {
                let remaining =
                    |it: &Lease| Duration::from_secs(it.expires.saturating_sub(now) / 1000);
                Reply::Remaining(self.leases.get(&lease.as_i64()).map(remaining))
            }
            Request::Range => Reply::All(self.read()),
        }
    }

    fn note_lock_holder(&mut self, lease: LeaseId) {
        if let Some(held) = self.leases.get(&lease.as_i64()) {
            self.replaced_early.remove(&held.owner);
            self.last_holder = Some(held.owner);
        }
    }

    fn take_over(
        &mut self,
        name: &MemberName,
        lease: LeaseId,
        takeover: &TakeOver,
        compares: bool,
    ) -> Reply {
        let cluster = &mut self.cluster;
        let config = cluster.config.as_ref().map(|config| config.mod_revision);
        let is_as_seen = cluster.leader.as_ref() == Some(&takeover.from)
            && config == takeover.config
            && (cluster.sync.revision() == takeover.sync.seen || !compares);
        if !is_as_seen {
            return Reply::No;
        }
        if !self.leases.contains_key(&lease.as_i64()) {
            return Reply::LeaseGone;
        }
        let revision = next_revision(cluster);
        let owner = |key: &LeaderKey| Some(self.leases.get(&key.lease?.as_i64())?.owner);
        self.replaced_early.extend(owner(&takeover.from));
        cluster.leader = Some(LeaderKey {
            name: name.clone(),
            lease: Some(lease),
        });
        cluster.sync = SyncSeen::Valid(SyncKey {
            mod_revision: revision,
            leader: Some(takeover.sync.leader.clone()),
            quorum: takeover.sync.quorum,
            standbys: takeover.sync.standbys.clone(),
        });
        cluster.status_is_leaders = false;
        self.touch();
        self.leader_changed_at = revision.number();
        self.note_lock_holder(lease);
        Reply::TookOver(revision)
    }

    fn move_keys(
        &mut self,
        name: &MemberName,
        from: LeaseId,
        to: LeaseId,
        read_at: ChangeIndex,
    ) -> Reply {
        if self.leader_changed_at > read_at.0 {
            return Reply::No;
        }
        if !self.leases.contains_key(&to.as_i64()) {
            return Reply::LeaseGone;
        }
        if let Some(leader) = self
            .cluster
            .leader
            .as_mut()
            .filter(|leader| leader.lease == Some(from))
        {
            leader.lease = Some(to);
            self.leader_changed_at = self.cluster.index.0 + 1;
            // The flag stays false until the leader writes `status` again.
            self.cluster.status_is_leaders = false;
        }
        if let Some(member) = self
            .cluster
            .members
            .get_mut(name)
            .filter(|member| member.lease == Some(from))
        {
            member.lease = Some(to);
        }
        self.touch();
        Reply::Yes
    }

    fn write(&mut self, name: &MemberName, lease: Option<LeaseId>, write: &DcsWrite) -> Reply {
        let ours = lease.is_some_and(|lease| self.leader_on(lease));
        let claimed = matches!(&self.cluster.initialize, Some(Initialize::InProgress { lease: Some(l) }) if Some(*l) == lease);
        let attached = lease.filter(|l| self.leases.contains_key(&l.as_i64()));
        let cluster = &mut self.cluster;
        let done = match write {
            DcsWrite::Operation(operation) if key::is_unchanged(cluster, operation) => {
                key::put(cluster, operation);
                true
            }
            DcsWrite::ChangeSystem(change)
                if ours && key::is_unchanged(cluster, &change.operation) =>
            {
                key::change_system(cluster, change);
                true
            }
            DcsWrite::Records(records) if records.revision == cluster.records.revision => {
                key::put_records(cluster, records);
                true
            }
            DcsWrite::Site(record) if record.revision == cluster.site.revision => {
                crate::remote_site::put_record(cluster, record);
                true
            }
            DcsWrite::Records(_)
            | DcsWrite::ClusterId(_)
            | DcsWrite::Site(_)
            | DcsWrite::ConfigHistory { .. }
            | DcsWrite::Operation(_)
            | DcsWrite::ChangeSystem(_) => false,
            DcsWrite::ClaimInitialize if cluster.initialize.is_none() => {
                let Some(lease) = attached else {
                    return Reply::LeaseGone;
                };
                cluster.initialize = Some(Initialize::InProgress { lease: Some(lease) });
                true
            }
            DcsWrite::FinishInitialize(id) if claimed => {
                cluster.initialize = Some(Initialize::Done(*id));
                true
            }
            DcsWrite::DropInitialize if claimed => {
                cluster.initialize = None;
                true
            }
            DcsWrite::AdoptInitialize(id) if cluster.initialize.is_none() => {
                cluster.initialize = Some(Initialize::Done(*id));
                true
            }
            DcsWrite::ClaimInitialize
            | DcsWrite::FinishInitialize(_)
            | DcsWrite::DropInitialize
            | DcsWrite::AdoptInitialize(_) => false,
            DcsWrite::Member(doc) => {
                let Some(lease) = attached else {
                    return Reply::LeaseGone;
                };
                let member = Member {
                    name: name.clone(),
                    lease: Some(lease),
                    doc: (**doc).clone(),
                };
                cluster.members.insert(name.clone(), member);
                true
            }
            DcsWrite::Status(status) if ours => {
                cluster.status = status.clone();
                cluster.status_is_leaders = true;
                true
            }
            // The model never reads this key.
            DcsWrite::LegacyOptime(_) if ours => true,
            DcsWrite::History(rows) if ours => {
                cluster.history = Some(rows.clone());
                true
            }
            DcsWrite::ReserveTimeline { timeline, seen }
                if ours && cluster.timeline_reserved == *seen =>
            {
                cluster.timeline_reserved = Some(*timeline);
                true
            }
            DcsWrite::Config(text) if ours && !cluster.config.as_ref().is_some_and(|c| c.valid) => {
                cluster.config = Some(ConfigKey {
                    mod_revision: next_revision(cluster),
                    text: text.clone(),
                    valid: true,
                });
                true
            }
            DcsWrite::ReplaceConfig { text, seen }
                if cluster.config.as_ref().map(|c| c.mod_revision) == *seen =>
            {
                let mod_revision = next_revision(cluster);
                cluster.config = Some(ConfigKey {
                    mod_revision,
                    text: text.clone(),
                    valid: true,
                });
                true
            }
            DcsWrite::SetFailover { request, guard }
                if *guard == RevisionGuard::Unguarded
                    || *guard == RevisionGuard::At(Self::failover_at(cluster)) =>
            {
                cluster.failover = Some(FailoverKey {
                    mod_revision: next_revision(cluster),
                    ..request.clone()
                });
                true
            }
            DcsWrite::ClearFailover { seen } if Some(*seen) == Self::failover_at(cluster) => {
                cluster.failover = Some(FailoverKey {
                    mod_revision: next_revision(cluster),
                    ..FailoverKey::default()
                });
                true
            }
            DcsWrite::FailoverHistory(summaries) if ours => {
                cluster.failovers.clone_from(summaries);
                true
            }
            DcsWrite::Failsafe(members) if ours => {
                cluster.failsafe = Some(members.clone());
                true
            }
            DcsWrite::Sync(write) if ours && cluster.sync.revision() == write.seen => {
                cluster.sync = SyncSeen::Valid(SyncKey {
                    mod_revision: next_revision(cluster),
                    leader: Some(write.leader.clone()),
                    quorum: write.quorum,
                    standbys: write.standbys.clone(),
                });
                true
            }
            DcsWrite::DropSync { seen } if ours && cluster.sync.revision() == Some(*seen) => {
                cluster.sync = SyncSeen::Absent;
                true
            }
            DcsWrite::Status(_)
            | DcsWrite::LegacyOptime(_)
            | DcsWrite::History(_)
            | DcsWrite::FailoverHistory(_)
            | DcsWrite::ReserveTimeline { .. }
            | DcsWrite::Config(_)
            | DcsWrite::ReplaceConfig { .. }
            | DcsWrite::SetFailover { .. }
            | DcsWrite::ClearFailover { .. }
            | DcsWrite::Sync(_)
            | DcsWrite::DropSync { .. }
            | DcsWrite::Failsafe(_) => false,
        };
        if done {
            self.touch();
        }
        if done { Reply::Yes } else { Reply::No }
    }

    /// A write by etcdctl or another external client.
    pub fn write_for_operator(&mut self, change: impl FnOnce(&mut Cluster)) {
        change(&mut self.cluster);
        self.touch();
    }

    fn failover_at(cluster: &Cluster) -> Option<Revision> {
        cluster.failover.as_ref().map(|key| key.mod_revision)
    }

    pub fn drop_leader(&mut self) {
        self.cluster.status_is_leaders = false;
        if self.cluster.leader.take().is_some() {
            self.leader_gone = true;
            self.touch();
            self.leader_changed_at = self.cluster.index.0;
        }
    }

    /// Revokes a lease and deletes the keys that are attached to it.
    pub fn revoke(&mut self, lease: i64) {
        self.leases.remove(&lease);
        let gone = Some(LeaseId::new(lease));
        if self
            .cluster
            .leader
            .as_ref()
            .is_some_and(|l| l.lease == gone)
        {
            self.drop_leader();
        }
        self.delete_member_keys(LeaseId::new(lease));
    }

    /// Deletes the member key and the bootstrap claim that are attached to a lease.
    pub fn delete_member_keys(&mut self, lease: LeaseId) {
        let gone = Some(lease);
        if matches!(&self.cluster.initialize, Some(Initialize::InProgress { lease }) if *lease == gone)
        {
            self.cluster.initialize = None;
            self.touch();
        }
        let before = self.cluster.members.len();
        self.cluster.members.retain(|_, m| m.lease != gone);
        if self.cluster.members.len() != before {
            self.touch();
        }
    }

    /// An etcd leader election resets every lease to its full TTL.
    pub fn change_leader(&mut self, now: u64) {
        for lease in self.leases.values_mut() {
            lease.expires = now + lease.ttl_ms;
        }
    }

    /// Do the keys show that this write took effect?
    pub fn shows(
        cluster: &Cluster,
        name: &MemberName,
        lease: Option<LeaseId>,
        write: &DcsWrite,
    ) -> bool {
        match write {
            DcsWrite::Records(records) => records.by_name == cluster.records.by_name,
            DcsWrite::ClusterId(_) | DcsWrite::Site(_) | DcsWrite::ConfigHistory { .. } => false,
            DcsWrite::Operation(operation) => key::shows(cluster, operation),
            DcsWrite::ChangeSystem(change) => key::shows(cluster, &change.operation),
            DcsWrite::ClaimInitialize => {
                matches!(&cluster.initialize, Some(Initialize::InProgress { lease: l }) if *l == lease)
            }
            DcsWrite::FinishInitialize(id) | DcsWrite::AdoptInitialize(id) => {
                cluster.initialize == Some(Initialize::Done(*id))
            }
            DcsWrite::DropInitialize => cluster.initialize.is_none(),
            DcsWrite::Member(doc) => cluster
                .members
                .get(name)
                .is_some_and(|m| m.lease == lease && m.doc == **doc),
            DcsWrite::Status(status) => cluster.status == *status,
            DcsWrite::LegacyOptime(_) => true,
            DcsWrite::History(rows) => cluster.history.as_ref() == Some(rows),
            DcsWrite::ReserveTimeline { timeline, .. } => {
                cluster.timeline_reserved == Some(*timeline)
            }
            DcsWrite::Config(_) => cluster.config.as_ref().is_some_and(|c| c.valid),
            DcsWrite::ReplaceConfig { text, .. } => {
                cluster.config.as_ref().is_some_and(|c| c.text == *text)
            }
            DcsWrite::SetFailover { request, .. } => cluster.manual().is_some_and(|key| {
                FailoverKey {
                    mod_revision: Revision::default(),
                    ..key.clone()
                } == FailoverKey {
                    mod_revision: Revision::default(),
                    ..request.clone()
                }
            }),
            DcsWrite::ClearFailover { .. } => cluster.manual().is_none(),
            DcsWrite::Sync(write) => cluster.sync.active().is_some_and(|key| {
                let same = (key.leader.as_ref(), key.quorum, &key.standbys)
                    == (Some(&write.leader), write.quorum, &write.standbys);
                same && key.mod_revision.is_written_after(write.seen)
            }),
            DcsWrite::DropSync { .. } => cluster.sync.revision().is_none(),
            DcsWrite::FailoverHistory(summaries) => cluster.failovers == *summaries,
            DcsWrite::Failsafe(members) => cluster.failsafe.as_ref() == Some(members),
        }
    }
}
