//! The latest known version of each object, with the revisions of its keys and the expiry of its
//! record. Lists, watch events and the responses to writes arrive in any order.
//!
//! The revision of a key changes only with the key, unlike the version of its object. An operator's
//! annotation therefore fails no condition and restarts no timer.

use super::clock::ExpiryClock;
use super::deleted_pod::OrphanedLock;
use super::keys::{self, Key};
use super::object::{Id, Kind, Object};
use super::record::Record;
use pgherd_types::{ChangeIndex, Instant, ObservedLease, WallTime};
use std::collections::BTreeMap;

#[derive(Clone)]
pub(super) struct CachedKey {
    pub key: Key,
    pub revision: i64,
    /// On the [`ExpiryClock`].
    pub expires_at: Option<Instant>,
    timer: ObservedLease<Record>,
}

struct Entry {
    object: Object,
    keys: Vec<CachedKey>,
}

/// What was known when a request was sent.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    latest: i64,
    restores: u64,
}

#[derive(Clone, Copy, Default)]
struct Versions {
    /// Of the newest list. 0 before the first.
    listed: i64,
    /// Of any list, object or event.
    latest: i64,
    restores: u64,
}

#[derive(Default)]
pub(super) struct Cache {
    entries: BTreeMap<Id, Entry>,
    /// The member key of the last Pod that was deleted while it held the lock.
    deleted_leader: Option<(CachedKey, OrphanedLock)>,
    versions: [Versions; 2],
    /// Grows with every change of a key. It follows the resource versions where it can, but those
    /// of two kinds have no common order.
    index: i64,
    pub clock: ExpiryClock,
    /// The API server's wall clock at the last list.
    pub server_time: Option<WallTime>,
}

impl Cache {
    pub fn index(&self) -> ChangeIndex {
        ChangeIndex(self.index)
    }
    /// How often the API server's storage was found to be restored from a backup.
    pub fn restores(&self) -> u64 {
        self.versions.iter().map(|versions| versions.restores).sum()
    }
    pub fn is_listed(&self, kind: Kind) -> bool {
        self.versions[kind as usize].listed > 0
    }
    pub fn latest_version(&self, kind: Kind) -> i64 {
        self.versions[kind as usize].latest
    }
    pub fn object(&self, id: &Id) -> Option<&Object> {
        self.entries.get(id).map(|entry| &entry.object)
    }
    pub fn objects(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        let entries = self.entries.iter().filter(move |(id, _)| id.kind() == kind);
        entries.map(|(_, entry)| &entry.object)
    }
    /// Includes the keys that have expired.
    pub fn keys(&self) -> impl Iterator<Item = &CachedKey> {
        let (leader, sync) = (self.object(&Id::Leader), self.object(&Id::Sync));
        let deleted = self.deleted_leader.iter();
        let retained =
            deleted.filter_map(move |(key, lock)| lock.applies(leader, sync).then_some(key));
        let stored = self.entries.values().flat_map(|entry| &entry.keys);
        stored.chain(retained)
    }
    pub fn ticket(&self, kind: Kind) -> Ticket {
        Ticket {
            latest: self.latest_version(kind),
            restores: self.versions[kind as usize].restores,
        }
    }

    /// Applies a linearizable list. Objects that are newer than the list remain.
    pub fn listed(
        &mut self,
        (kind, ticket): (Kind, Ticket),
        version: i64,
        objects: BTreeMap<Id, Object>,
        now: Instant,
    ) {
        let restores = self.versions[kind as usize].restores;
        let was_restored = version < ticket.latest && ticket.restores == restores;
        if was_restored {
            self.versions[kind as usize] = Versions {
                restores: restores + 1,
                ..Versions::default()
            };
            self.entries.retain(|id, _| id.kind() != kind);
            self.deleted_leader = None;
        }
        if version < self.versions[kind as usize].listed {
            return;
        }
        let cached = self.entries.keys().filter(|id| id.kind() == kind);
        let missing: Vec<_> = cached
            .filter(|id| !objects.contains_key(id))
            .cloned()
            .collect();
        for id in missing {
            self.replace(id, None, version, now);
        }
        for (id, object) in objects {
            let version = object.version;
            self.replace(id, Some(object), version, now);
        }
        let versions = &mut self.versions[kind as usize];
        (versions.listed, versions.latest) = (version, version.max(versions.latest));
        if was_restored {
            self.index = self.index.min(version);
        }
    }

    /// Applies a watch event or the response to a write. `None` if the object was deleted.
    pub fn changed(&mut self, id: Id, object: Option<Object>, version: i64, now: Instant) {
        let versions = &mut self.versions[id.kind() as usize];
        if version > versions.listed {
            versions.latest = versions.latest.max(version);
            self.replace(id, object, version, now);
        }
    }

    fn replace(&mut self, id: Id, object: Option<Object>, version: i64, now: Instant) {
        if self.object(&id).is_some_and(|it| it.version >= version) {
            return;
        }
        let now = self.clock.read(now);
        let before = self.entries.remove(&id);
        if let (Id::Pod(_), Some(pod)) = (&id, &before)
            && object.as_ref().is_none_or(|it| it.uid != pod.object.uid)
        {
            self.pod_deleted(pod);
        }
        let begins_to_terminate = object.as_ref().is_some_and(|it| it.is_terminating)
            && before.as_ref().is_some_and(|it| !it.object.is_terminating);
        let before = before.map(|entry| entry.keys).unwrap_or_default();
        let previous = |key: &Key| before.iter().find(|it| it.key.name == key.name);
        let decoded = object.iter().flat_map(|object| keys::decode(&id, object));
        let keys: Vec<_> = decoded
            .map(|key| CachedKey::new(previous(&key), key, version, now))
            .collect();
        let is_unchanged = |new: &CachedKey| {
            previous(&new.key).is_some_and(|old| {
                (old.revision, old.key.lease) == (new.revision, new.key.lease)
                    && old.has_expired(now) == new.has_expired(now)
            })
        };
        if begins_to_terminate || keys.len() != before.len() || !keys.iter().all(is_unchanged) {
            self.index = version.max(self.index + 1);
        }
        if let Some(object) = object {
            self.entries.insert(id, Entry { object, keys });
        }
    }

    fn pod_deleted(&mut self, pod: &Entry) {
        let held = |member: &CachedKey| {
            let lock = OrphanedLock::of(self.object(&Id::Leader)?, member.key.lease?)?;
            Some((member.clone(), lock))
        };
        if let Some(leader) = pod.keys.iter().find_map(held) {
            self.deleted_leader = Some(leader);
        }
    }
}

impl CachedKey {
    /// A value that another tool wrote gets the version at which this client first saw it.
    fn new(previous: Option<&Self>, key: Key, version: i64, now: Instant) -> Self {
        let revision = match previous {
            Some(old) if old.key.value == key.value && old.key.written_as == key.written_as => {
                old.revision
            }
            _ => (key.written_as)
                .filter(|revision| previous.is_none_or(|old| old.revision < *revision))
                .unwrap_or(version),
        };
        let mut timer = previous.map(|old| old.timer.clone()).unwrap_or_default();
        let record = key.record.as_ref();
        let expires_at = record.map(|record| timer.observe(record.clone(), record.ttl(), now));
        Self {
            key,
            revision,
            expires_at,
            timer,
        }
    }

    /// `now` is a reading of the [`ExpiryClock`].
    pub fn has_expired(&self, now: Instant) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn lock(version: i64, renew_time: &str, owner: &str) -> Object {
        let annotations = [
            ("leader", "a"),
            ("ttl", "30"),
            ("renewTime", renew_time),
            ("owner", owner),
        ];
        Object {
            version,
            annotations: annotations.map(|(k, v)| (k.into(), v.into())).into(),
            ..Object::default()
        }
    }

    fn event(cache: &mut Cache, object: Object, now: u64) {
        cache.changed(Id::Leader, Some(object.clone()), object.version, at(now));
    }

    fn list(cache: &mut Cache, ticket: Ticket, version: i64, object: Option<Object>, now: u64) {
        let objects = object.map(|object| (Id::Leader, object)).into_iter();
        cache.listed((Kind::State, ticket), version, objects.collect(), at(now));
    }

    /// The revision and the expiry of the leader key, and the index.
    fn state(cache: &Cache) -> (i64, Option<Instant>, i64) {
        let key = cache.keys().next().unwrap();
        (key.revision, key.expires_at, cache.index().0)
    }

    #[test]
    fn only_a_renewal_restarts_the_timer_and_only_a_revival_raises_the_index() {
        let mut cache = Cache::default();
        event(&mut cache, lock(5, "t1", "x"), 100);
        event(&mut cache, lock(6, "t1", "operator"), 110);
        assert_eq!(state(&cache), (5, Some(at(130)), 5));
        event(&mut cache, lock(7, "t2", "operator"), 120);
        assert_eq!(state(&cache), (5, Some(at(150)), 5));
        event(&mut cache, lock(8, "t3", "operator"), 150);
        assert_eq!(state(&cache), (5, Some(at(180)), 8));
    }

    #[test]
    fn late_lists_and_events_change_nothing() {
        let mut cache = Cache::default();
        let early = cache.ticket(Kind::State);
        event(&mut cache, lock(7, "t2", "x"), 100);
        list(&mut cache, early, 4, None, 101);
        list(&mut cache, early, 6, Some(lock(5, "t1", "x")), 102);
        event(&mut cache, lock(5, "t1", "x"), 103);
        assert_eq!(state(&cache), (7, Some(at(130)), 7));
        list(&mut cache, early, 9, None, 104);
        event(&mut cache, lock(8, "t3", "x"), 105);
        list(&mut cache, early, 8, Some(lock(8, "t3", "x")), 106);
        assert_eq!((cache.keys().count(), cache.restores()), (0, 0));
        assert_eq!(cache.index().0, 9);
    }

    #[test]
    fn a_restore_lowers_the_index_and_restarts_the_timer() {
        let mut cache = Cache::default();
        event(&mut cache, lock(70, "t2", "x"), 100);
        cache.changed(Id::Pod("a".into()), None, 71, at(100));
        let [ticket, pods] = [Kind::State, Kind::Pods].map(|kind| cache.ticket(kind));
        cache.listed((Kind::Pods, pods), 6, BTreeMap::new(), at(110));
        list(&mut cache, ticket, 6, Some(lock(5, "t1", "x")), 110);
        assert_eq!(state(&cache), (5, Some(at(140)), 6));
        assert_eq!(cache.restores(), 2);
    }
}
