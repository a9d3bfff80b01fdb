//! Presents Consul's keys as keys that are attached to leases.
//!
//! If the session of another member's leader key has ended but its heartbeat has not expired, that
//! member may still be the primary. Its leader key and its member key are then presented as if they
//! still existed. This agent's own keys are presented as they are, so that it recreates them.

use super::heartbeat::{self, Heartbeat};
use super::wire::{Entry, stored_name};
use crate::codec::KeyValue;
use crate::layout::Layout;
use pgherd_types::{Instant, LeaseId, ObservedLease};
use std::collections::BTreeMap;
use std::rc::Rc;

/// What successive reads have in common.
pub(super) struct View {
    layout: Layout,
    timer: ObservedLease<Entry>,
    /// The heartbeat that was left when another member acquired the leader key.
    superseded: Option<Entry>,
    /// The last lease with which this agent wrote a heartbeat.
    own_lease: Option<LeaseId>,
    last: Rc<Snapshot>,
}

/// The result of one read.
#[derive(Default, Debug)]
pub(super) struct Snapshot {
    pub index: i64,
    entries: Vec<Entry>,
    pub keys: Vec<KeyValue>,
    /// Unless it is invalid, or another member has acquired the leader key since.
    pub heartbeat: Option<TimedHeartbeat>,
    /// When the keys of a leader without a session disappear from `keys`.
    pub next_expiry: Option<Instant>,
    /// The heartbeat key is invalid or superseded. An expired heartbeat is not obsolete: a member
    /// whose timer is still running would treat its deletion as an early loss of the lock.
    pub heartbeat_is_obsolete: bool,
}

#[derive(Debug)]
pub(super) struct TimedHeartbeat {
    pub value: Heartbeat,
    pub expires_at: Instant,
}

impl Snapshot {
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        find(&self.entries, key)
    }
    pub fn key(&self, key: &str) -> Option<&KeyValue> {
        self.keys.iter().find(|kv| kv.key == key.as_bytes())
    }
    /// The session that locks the keys of this lease.
    pub fn session_of(&self, lease: LeaseId) -> Option<&str> {
        let attached = self.keys.iter().filter(|kv| kv.lease == Some(lease));
        let mut entries = attached.filter_map(|kv| self.entry(std::str::from_utf8(&kv.key).ok()?));
        entries.find_map(|entry| entry.session.as_deref())
    }
}

fn find<'e>(entries: &'e [Entry], key: &str) -> Option<&'e Entry> {
    entries.iter().find(|entry| entry.key == stored_name(key))
}

impl View {
    pub fn new(layout: Layout) -> Self {
        Self {
            layout,
            timer: ObservedLease::default(),
            superseded: None,
            own_lease: None,
            last: Rc::default(),
        }
    }

    /// Empty before the first read.
    pub fn last(&self) -> Rc<Snapshot> {
        self.last.clone()
    }

    /// One agent has one fence, so it never waits for its own heartbeat.
    pub const fn own_heartbeat(&mut self, lease: LeaseId) {
        self.own_lease = Some(lease);
    }

    /// `now` must be read after the response has arrived. `own` has the current session of each
    /// lease of this agent.
    pub fn update(
        &mut self,
        index: i64,
        entries: Vec<Entry>,
        own: &BTreeMap<LeaseId, String>,
        now: Instant,
    ) -> Rc<Snapshot> {
        let leader_key = self.layout.key("leader");
        let holder = find(&entries, &leader_key).and_then(|it| it.session.as_deref());
        let stored = find(&entries, &self.layout.key(heartbeat::KEY));
        let heartbeat = stored.and_then(|entry| self.time(entry, holder, now));
        if let Some(lease) = heartbeat
            .as_ref()
            .and_then(|it| it.value.lease())
            .filter(|it| own.contains_key(it))
        {
            self.own_heartbeat(lease);
        }
        let is_live = |it: &&TimedHeartbeat| now < it.expires_at;
        // A command exits long before a heartbeat could expire, so it sees only what is stored.
        let is_agent = !self.layout.me().as_str().is_empty();
        let without_session = heartbeat
            .as_ref()
            .filter(is_live)
            .filter(|it| is_agent && holder.is_none() && it.value.lease() != self.own_lease);
        let lease_of = |entry: &Entry| {
            let session = entry.session.as_deref()?;
            let of_leader = heartbeat.as_ref().filter(|it| it.value.session == session);
            let flagged = i64::try_from(entry.flags)
                .ok()
                .filter(|id| *id > 0)
                .map(LeaseId::new);
            let of_agent = own
                .iter()
                .find(|(_, id)| *id == session)
                .map(|(lease, _)| *lease);
            of_agent
                .or_else(|| of_leader?.value.lease())
                .or(flagged)
                .or_else(|| session.parse().ok())
        };
        let mut keys: Vec<_> = entries
            .iter()
            .map(|it| key_value(it, lease_of(it)))
            .collect();
        if let Some(heartbeat) = without_session {
            self.restore_leader(&mut keys, &heartbeat.value, index);
        }
        self.last = Rc::new(Snapshot {
            index,
            keys,
            next_expiry: without_session.map(|it| it.expires_at),
            heartbeat_is_obsolete: stored.is_some() && heartbeat.is_none(),
            heartbeat,
            entries,
        });
        self.last()
    }

    /// `holder` is the session that locks the leader key.
    fn time(
        &mut self,
        entry: &Entry,
        holder: Option<&str>,
        now: Instant,
    ) -> Option<TimedHeartbeat> {
        let value = Heartbeat::parse(&entry.value)?;
        if holder.is_some_and(|session| session != value.session) {
            self.superseded = Some(entry.clone());
        }
        if self.superseded.as_ref() == Some(entry) {
            return None;
        }
        let expires_at = self.timer.observe(entry.clone(), value.ttl(), now);
        Some(TimedHeartbeat { value, expires_at })
    }

    /// Adds the keys that vanished with the leader's session. The member key lets the standbys
    /// continue to probe the leader, and replace it by an early failover.
    fn restore_leader(&self, keys: &mut Vec<KeyValue>, heartbeat: &Heartbeat, index: i64) {
        let last_seen = |key: &str| {
            self.last
                .key(key)
                .filter(|kv| kv.lease == heartbeat.lease())
                .cloned()
        };
        let leader_key = self.layout.key("leader");
        keys.retain(|kv| kv.key != leader_key.as_bytes());
        keys.push(last_seen(&leader_key).unwrap_or_else(|| KeyValue {
            key: leader_key.into_bytes(),
            value: heartbeat.leader.as_str().into(),
            create_revision: index,
            mod_revision: index,
            lease: heartbeat.lease(),
        }));
        let member_key = self.layout.key(&format!("members/{}", heartbeat.leader));
        if !keys.iter().any(|kv| kv.key == member_key.as_bytes()) {
            keys.extend(last_seen(&member_key));
        }
    }
}

fn key_value(entry: &Entry, lease: Option<LeaseId>) -> KeyValue {
    KeyValue {
        key: format!("/{}", entry.key).into_bytes(),
        value: entry.value.clone(),
        create_revision: entry.create_index,
        mod_revision: entry.modify_index,
        lease,
    }
}

#[cfg(test)]
pub(super) mod tests;
