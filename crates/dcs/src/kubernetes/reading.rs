//! Lists the objects, and presents the keys that have not expired.
//!
//! A command cannot time anything. It treats a key as expired if the last renewal is older than the
//! `ttl` according to the API server's `Date` header. An agent uses this rule only for the member
//! key that its predecessor left on its Pod.

use super::api::Collection;
use super::cache::{Cache, CachedKey};
use super::error::Failure;
use super::object::{Id, Kind, Object, version_of};
use super::{Kubernetes, keys};
use crate::codec::{self, KeyValue};
use crate::port::Reading;
use pgherd_clock::boottime;
use pgherd_types::{ChangeIndex, DcsResult, Instant, LeaseId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The API server's timestamps have a resolution of one second.
const TIMESTAMP_TOLERANCE: Duration = Duration::from_secs(2);

impl Kubernetes {
    pub(super) fn collection(&self, kind: Kind) -> Collection<'_> {
        Collection {
            namespace: &self.names.namespace,
            resource: self.names.resource(kind),
        }
    }

    pub(super) fn is_command(&self) -> bool {
        self.me().is_empty()
    }

    /// Updates the cache, and returns the version of the list.
    ///
    /// Single objects are never read into the cache. A write that depends on the lock relies on the
    /// lock being at least as recent as the object that it changes.
    pub(super) async fn list(&self, kind: Kind, deadline: Instant) -> Result<i64, Failure> {
        let (ticket, sent_at) = (self.cache.borrow().ticket(kind), boottime());
        let request = self.collection(kind).list(&self.names.selector());
        let response = self.api.send(&request, deadline).await;
        let (mut cache, now) = (self.cache.borrow_mut(), boottime());
        match (&response, kind) {
            (Ok(_), Kind::State) => cache.clock.request_succeeded(now),
            (Err(_), Kind::State) => cache.clock.request_failed(sent_at),
            (_, Kind::Pods) => {}
        }
        let response = response?;
        let invalid = || {
            let resource = self.names.resource(kind);
            Failure::not_sent(format!(
                "the API server returned an invalid list of {resource}"
            ))
        };
        let version = version_of(&response.document).ok_or_else(invalid)?;
        let mut objects = BTreeMap::new();
        for item in response.document["items"].as_array().ok_or_else(invalid)? {
            let object = Object::parse(item).ok_or_else(invalid)?;
            objects.extend(self.names.id(kind, &object.name).map(|id| (id, object)));
        }
        cache.listed((kind, ticket), version, objects, now);
        cache.server_time = response.server_time;
        Ok(version)
    }

    /// Returns the version of each [`Kind`].
    pub(super) async fn list_all(&self, deadline: Instant) -> Result<[i64; 2], Failure> {
        let (state, pods) = tokio::join!(
            self.list(Kind::State, deadline),
            self.list(Kind::Pods, deadline)
        );
        Ok([state?, pods?])
    }

    pub(super) fn object(&self, id: &Id) -> Option<Object> {
        self.cache.borrow().object(id).cloned()
    }

    /// The remaining time of a key. `None` if it has expired.
    fn remaining(&self, cache: &Cache, cached: &CachedKey, now: Instant) -> Option<Duration> {
        let (key, now) = (&cached.key, cache.clock.read(now));
        let (Some(record), Some(expires_at)) = (&key.record, cached.expires_at) else {
            return Some(Duration::MAX);
        };
        // A command does not run long enough to time a record, and neither does the check for a
        // duplicate name at startup. Neither of them can acquire the lock.
        let is_predecessors =
            self.is_own_member_key(&key.name) && self.leases.with(record.lease, |_| ()).is_none();
        let age_ms = cache.server_time.zip(key.renewed_at);
        let age_ms = age_ms.and_then(|(now, at)| u64::try_from(now.0 - at.0).ok());
        let age = Duration::from_millis(age_ms.unwrap_or(0));
        let is_stale = (self.is_command() || is_predecessors)
            && age.saturating_sub(TIMESTAMP_TOLERANCE) > record.ttl();
        let is_void = is_stale || self.revoked.borrow().contains(&record.lease);
        (!is_void && !cached.has_expired(now)).then(|| now.until(expires_at))
    }

    pub(super) fn is_own_member_key(&self, name: &str) -> bool {
        name.strip_prefix("members/") == Some(self.me())
    }

    /// The cached keys that have not expired, and the time until the first of them does.
    fn keys_at(&self, now: Instant) -> (Vec<KeyValue>, Option<Duration>) {
        let cache = self.cache.borrow();
        let (mut keys, mut first_expiry) = (Vec::new(), Duration::MAX);
        let live = |cached| Some((cached, self.remaining(&cache, cached, now)?));
        let mut live: Vec<(&CachedKey, _)> = cache.keys().filter_map(live).collect();
        // A new Pod with the leader's name does not stand for the agent that holds the lock.
        let lock = live.iter().find(|(it, _)| it.key.name == "leader");
        let lock_lease = lock.and_then(|(it, _)| it.key.lease);
        let holder = cache.keys().map(|it| &it.key).find(|key| {
            let is_peer = key.name.starts_with("members/") && !self.is_own_member_key(&key.name);
            is_peer && key.lease.is_some() && key.lease == lock_lease
        });
        live.retain(|(it, _)| {
            holder.is_none_or(|key| key.name != it.key.name || key.lease == it.key.lease)
        });
        for (cached, remaining) in &live {
            first_expiry = first_expiry.min(*remaining);
            let key = &cached.key;
            // A member key has two copies while its Pod cannot be patched.
            let is_newer =
                |other: &keys::Key| other.name == key.name && other.renewal() > key.renewal();
            if live.iter().any(|(other, _)| is_newer(&other.key)) {
                continue;
            }
            // What Patroni left on this Pod never expires, and must not block the member's name.
            let is_abandoned = key.record.is_none() && self.is_own_member_key(&key.name);
            let successor = (key.name == "leader").then(|| self.successor()).flatten();
            let (value, lease) = match successor {
                Some(successor) => (successor.name, Some(successor.lease)),
                None => (key.value.clone(), key.lease.filter(|_| !is_abandoned)),
            };
            keys.push(KeyValue {
                key: self.layout.key(&key.name).into_bytes(),
                value: value.into_bytes(),
                create_revision: cached.revision,
                mod_revision: cached.revision,
                lease,
            });
        }
        (keys, Some(first_expiry).filter(|it| *it < Duration::MAX))
    }

    pub(super) fn keys(&self) -> Vec<KeyValue> {
        self.keys_at(boottime()).0
    }

    /// `name` is relative to the cluster's prefix.
    pub(super) fn key(&self, name: &str) -> Option<KeyValue> {
        let key = self.layout.key(name);
        self.keys().into_iter().find(|kv| kv.key == key.as_bytes())
    }

    /// A read that shows this member's heartbeat must be as recent for the leader's member key. The
    /// cache may get a heartbeat that is newer than the lists, which is left to the next read.
    pub(super) async fn read_cluster(&self, deadline: Instant) -> Result<Reading, Failure> {
        let own_key = self.key(&format!("members/{}", self.me()));
        let (before, _) = codec::cluster(&self.layout, 0, own_key.as_slice());
        self.list_all(deadline).await?;
        let (mut reading, me) = (self.reading(), self.layout.me());
        if let Some(member) = reading.cluster.members.get_mut(me) {
            member.doc.heartbeat = before.doc_of(me).and_then(|it| it.heartbeat);
        }
        Ok(reading)
    }

    fn reading(&self) -> Reading {
        let now = boottime();
        let (keys, first_expiry) = self.keys_at(now);
        let cache = self.cache.borrow();
        let (mut cluster, complaints) = codec::cluster(&self.layout, cache.index().0, &keys);
        cluster.status_is_leaders = cluster.leader.is_some()
            && self.successor().is_none()
            && (cache.object(&Id::Leader)).is_some_and(keys::status_is_leaders);
        cluster.pods = Some(
            cache
                .objects(Kind::Pods)
                .map(|it| it.name.as_str().into())
                .collect(),
        );
        let terminating = cache.objects(Kind::Pods).filter(|it| it.is_terminating);
        cluster.terminating = terminating.map(|it| it.name.as_str().into()).collect();
        Reading {
            changed_at: match keys.is_empty() {
                true => ChangeIndex::default(),
                false => cluster.index,
            },
            cluster,
            complaints,
            next_expiry: first_expiry.map(|remaining| now + remaining),
        }
    }

    pub(super) async fn lock_remaining(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<Option<Duration>> {
        self.list(Kind::State, deadline).await?;
        let cache = self.cache.borrow();
        let is_lock = |it: &&CachedKey| it.key.name == "leader" && self.leader_key_is_on(lease);
        let lock = cache.keys().find(is_lock);
        Ok(lock.and_then(|lock| self.remaining(&cache, lock, boottime())))
    }
}
