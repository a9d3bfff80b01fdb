//! Executes a conditional write as one request. Its conditions are evaluated on the cache, and the
//! request is conditional on the cached version of the object that it changes.
//!
//! After a conflict the client lists the objects and evaluates the conditions again. A write of
//! `sync`, `history` or `config` that requires the lock checks it with a new list.

use super::api::Request;
use super::error::{self, CONFLICT, Failure, NOT_FOUND, rejection};
use super::keys::{self, Patch};
use super::object::{Id, Kind, Object};
use super::record::Lock;
use super::{Kubernetes, record};
use crate::codec::KeyValue;
use crate::conditional::{Change, Commit, KeyStore, Precondition, Rejection, Txn};
use crate::http::failure;
use crate::layout::Layout;
use pgherd_clock::boottime;
use pgherd_types::{DcsError, DcsResult, Instant, err};
use serde_json::{Value, json};

impl KeyStore for Kubernetes {
    fn layout(&self) -> &Layout {
        &self.layout
    }

    fn cached(&self, key: &str) -> Option<KeyValue> {
        self.key(self.relative(key))
    }

    async fn read_keys(
        &self,
        deadline: Instant,
    ) -> Result<Vec<KeyValue>, failure::Failure<Rejection>> {
        self.list(Kind::State, deadline).await.map_err(rejection)?;
        Ok(self.keys())
    }

    async fn commit(
        &self,
        txn: &Txn,
        deadline: Instant,
    ) -> Result<Commit, failure::Failure<Rejection>> {
        let mut changes = Vec::new();
        let mut claim = None;
        for (key, change) in &txn.changes {
            let (key, mut value) = (self.relative(key), None);
            if let Change::Put(bytes, lease) = change {
                value = std::str::from_utf8(bytes).ok();
                if let Some(lease) = *lease {
                    let ttl_s = self
                        .ttl_s(lease, deadline)
                        .await
                        .map_err(failure::Failure::rejected)?;
                    claim = Some(record::claim(lease, ttl_s, &self.timestamps.next()));
                }
            }
            changes.push((key, value));
        }
        let homes: Vec<_> = changes.iter().map(|(key, _)| keys::home(key)).collect();
        let id = homes.first().cloned().flatten();
        let Some(id) = id.filter(|id| homes.iter().all(|home| home.as_ref() == Some(id))) else {
            let cause = err!("Kubernetes cannot change these keys in one request");
            return Err(failure::Failure::rejected(DcsError::Denied(
                cause.to_owned(),
            )));
        };
        let needs_lock = txn.conditions.iter().any(|(key, condition)| {
            self.relative(key) == "leader" && matches!(condition, Precondition::Lease(_))
        });
        if (needs_lock && id != Id::Leader) || !self.cache.borrow().is_listed(Kind::State) {
            self.list(Kind::State, deadline).await.map_err(rejection)?;
        }
        if !txn.holds_for(&self.keys()) {
            return Ok(Commit::ConditionFailed {
                maybe_done_before: false,
            });
        }
        let releases = changes.contains(&("leader", None));
        let is_refused = match releases {
            true => self.successor().is_some(),
            false => needs_lock && self.lock().is_some_and(|lock| lock.pending),
        };
        if is_refused {
            return Err(failure::Failure::rejected(DcsError::Conflict));
        }
        let (mut patch, revision) = self.patch_for(&id, &changes);
        if changes.iter().any(|(key, _)| *key == "initialize") {
            patch.insert(record::CLAIM.into(), claim.into());
        }
        if releases {
            patch.insert(record::LEASE.into(), Value::Null);
        }
        // The lock of a leader that can write must not expire. A member that it has just removed
        // from `failsafe` could otherwise take the lock, on the basis of the older list.
        let held = self
            .lock()
            .filter(|_| needs_lock && !releases && id == Id::Leader);
        if let Some(Lock { record, .. }) = held {
            let time = self.timestamps.next();
            let renewal = Lock::renewal(self.me(), (record.lease, record.ttl_s), &time, false);
            patch.extend(renewal.map(|(name, value)| (name.to_owned(), value.into())));
        }
        let subsets = releases.then_some(Value::Null);
        let updated = self.update(&id, patch, subsets, deadline).await;
        Ok(match updated.map_err(rejection)? {
            Commit::Applied(_) => Commit::Applied(revision),
            failed => failed,
        })
    }
}

impl Kubernetes {
    fn relative<'a>(&self, key: &'a str) -> &'a str {
        key.strip_prefix(self.layout.prefix()).unwrap_or(key)
    }

    /// The patch that changes these keys of the cached object, and their new revision.
    pub(super) fn patch_for(&self, id: &Id, changes: &[(&str, Option<&str>)]) -> (Patch, i64) {
        let cache = self.cache.borrow();
        let revision = cache.latest_version(Kind::State) + 1;
        let missing = Object::default();
        let current = cache.object(id).unwrap_or(&missing);
        (keys::encode(changes, current, revision), revision)
    }

    /// Changes the object if it still has the cached version, or creates it if none is cached. The
    /// caller must not await anything between its decision and this call.
    pub(super) async fn update(
        &self,
        id: &Id,
        mut annotations: Patch,
        subsets: Option<Value>,
        deadline: Instant,
    ) -> Result<Commit, Failure> {
        let (name, collection) = (self.names.name(id), self.collection(Kind::State));
        let version = self.cache.borrow().object(id).map(|object| object.version);
        let mut body = match version {
            Some(version) => json!({"metadata": {"resourceVersion": version.to_string()}}),
            None => {
                annotations.retain(|_, value| !value.is_null());
                json!({"metadata": {"name": name, "labels": self.names.labels}})
            }
        };
        body["metadata"]["annotations"] = annotations.into();
        if let Some(subsets) = subsets.filter(|_| self.objects.endpoints.is_some()) {
            body["subsets"] = subsets;
        }
        let request = match version {
            Some(_) => collection.patch(&name, &body),
            None => collection.create(&body),
        };
        let error = match self.write_object(id, &request, deadline).await {
            Ok(version) => return Ok(Commit::Applied(version)),
            Err(Failure::Refused(error)) => error,
            Err(failure) => return Err(failure),
        };
        match (error.code, version) {
            (CONFLICT | NOT_FOUND, Some(_)) => {}
            // An object without the labels is in no list, so every retry would fail again.
            (CONFLICT, None) => {
                if let Ok(response) = self.api.send(&collection.get(&name), deadline).await
                    && let Some(existing) = Object::parse(&response.document)
                {
                    self.require_labels(id, &existing)?;
                }
            }
            _ => return Err(Failure::Refused(error)),
        }
        Ok(Commit::ConditionFailed {
            maybe_done_before: error.duplicates_sent,
        })
    }

    /// Sends a write, caches the resulting object, and returns its version.
    pub(super) async fn write_object(
        &self,
        id: &Id,
        request: &Request,
        deadline: Instant,
    ) -> Result<i64, Failure> {
        let response = self.api.send(request, deadline).await?;
        let object = Object::parse(&response.document)
            .ok_or_else(|| Failure::outcome_unknown("the API server returned an invalid object"))?;
        self.require_labels(id, &object)?;
        let (version, mut cache) = (object.version, self.cache.borrow_mut());
        cache.changed(id.clone(), Some(object), version, boottime());
        Ok(version)
    }

    /// Changes the metadata of a Pod.
    pub(super) async fn patch_pod(
        &self,
        name: &str,
        metadata: Value,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let patch = json!({ "metadata": metadata });
        let request = self.collection(Kind::Pods).patch(name, &patch);
        let id = Id::Pod(name.to_owned());
        self.write_object(&id, &request, deadline).await.map(drop)
    }

    fn require_labels(&self, id: &Id, object: &Object) -> Result<(), Failure> {
        if self.names.selects(object) {
            return Ok(());
        }
        let (resource, selector) = (self.names.resource(id.kind()), self.names.selector());
        Err(error::refused(err!(
            "{resource}/{} does not have the labels {selector}, so no member can see it",
            object.name,
            hint =
                "check kubernetes.labels and kubernetes.scope_label, or run `kubectl label {} {}`",
            self.names.for_kubectl(id),
            selector.replace(',', " ")
        )))
    }

    /// Deletes by name, because unrelated objects may have the cluster's labels.
    pub(super) async fn remove_cluster(&self, deadline: Instant) -> DcsResult<()> {
        let (collection, selector) = (self.collection(Kind::State), self.names.selector());
        for id in Id::STATE {
            let request = collection.delete(&selector, &self.names.name(&id));
            self.api.send(&request, deadline).await?;
        }
        self.list_all(deadline).await?;
        let pods: Vec<_> = self.cache.borrow().objects(Kind::Pods).cloned().collect();
        for pod in pods {
            if pod.annotation(record::MEMBER).is_some() {
                self.remove_member(&pod.name, deadline).await?;
            }
        }
        Ok(())
    }
}
