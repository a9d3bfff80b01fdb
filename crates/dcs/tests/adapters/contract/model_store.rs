//! The simulator's model of the DCS behind the trait [`Dcs`]. Each call becomes the requests that a
//! simulated agent sends, over a network without faults.

use super::Store;
use crate::common::{Client, boottime};
use async_trait::async_trait;
use pgherd_dcs::{
    Capabilities, Dcs, DcsLeases, DcsWrites, Reading, Watch, WatchEnded, WatchEvent, codec,
};
use pgherd_sim::etcd::{Etcd as Model, Reply, Request, next_revision};
use pgherd_types::{
    ChangeIndex, Cluster, ConfigKey, DcsError, DcsWrite, Initialize, Instant, LeaseGrant, LeaseId,
    MemberName, Revision, RevisionGuard, StatusKey, StoreDescription, SyncWrite, TakeOver,
    Timeline, millis,
};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

#[derive(Clone, Default)]
pub struct ModelStore {
    model: Rc<RefCell<Model>>,
    /// The simulation time. Every request takes a millisecond.
    now_ms: Rc<Cell<u64>>,
    served: Rc<Notify>,
}

impl ModelStore {
    fn cluster(&self) -> Arc<Cluster> {
        self.model.borrow_mut().read()
    }
    fn change(&self, change: impl FnOnce(&mut Cluster)) {
        self.model.borrow_mut().write_for_operator(change);
        self.served.notify_waiters();
    }
}

fn is_json_object(text: &str) -> bool {
    serde_json::from_str::<serde_json::Value>(text).is_ok_and(|value| value.is_object())
}

/// The model stores decoded values, so only the keys that the cases use are converted.
impl Store for ModelStore {
    fn client(&self, member: &str) -> Client {
        Box::new(ModelClient {
            store: self.clone(),
            member: member.into(),
        })
    }
    fn get(&self, key: &str) -> Option<String> {
        let cluster = Cluster::clone(&self.cluster());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        match key {
            "leader" => cluster.leader.map(|leader| leader.name.0),
            "config" => cluster.config.map(|config| config.text),
            "timeline" => cluster
                .timeline_reserved
                .map(|timeline| timeline.0.to_string()),
            "status" => (cluster.status != StatusKey::default())
                .then(|| text(codec::encode_status(&cluster.status))),
            "initialize" => cluster.initialize.map(|initialize| match initialize {
                Initialize::Done(id) => id.to_string(),
                Initialize::InProgress { .. } | Initialize::Garbage => String::new(),
            }),
            "sync" => cluster.sync.active().map(|sync| {
                text(codec::encode_sync(
                    sync.leader.as_ref(),
                    sync.quorum,
                    &sync.standbys,
                ))
            }),
            _ => panic!("cannot read {key} from the model"),
        }
    }
    fn put(&self, key: &str, value: &str) {
        self.change(|cluster| match key {
            "timeline" => cluster.timeline_reserved = value.parse().ok().map(Timeline),
            "config" => {
                cluster.config = Some(ConfigKey {
                    mod_revision: next_revision(cluster),
                    text: value.to_owned(),
                    valid: is_json_object(value),
                });
            }
            _ => panic!("cannot write {key} to the model"),
        });
    }
    fn delete(&self, key: &str) {
        self.change(|cluster| match key {
            "leader" => cluster.leader = None,
            "initialize" => cluster.initialize = None,
            _ => panic!("cannot delete {key} from the model"),
        });
    }
}

struct ModelClient {
    store: ModelStore,
    member: MemberName,
}

async fn respond<'a, T: 'a>(
    call: impl FnOnce() -> Result<T, DcsError> + 'a,
) -> Result<T, DcsError> {
    call()
}

impl ModelClient {
    fn send(&self, request: Request) -> Result<Reply, DcsError> {
        let store = &self.store;
        let now_ms = store.now_ms.replace(store.now_ms.get() + 1);
        let reply = store
            .model
            .borrow_mut()
            .serve(0, &self.member, &request, now_ms);
        store.served.notify_waiters();
        match reply {
            Reply::No => Err(DcsError::Conflict),
            Reply::Absent => Err(DcsError::KeyMissing),
            Reply::LeaseGone | Reply::NoTtl => Err(DcsError::LeaseExpired),
            reply => Ok(reply),
        }
    }
    fn holds_leader_key(&self, lease: LeaseId) -> bool {
        self.store.model.borrow().leader_on(lease)
    }
}

#[async_trait(?Send)]
impl Dcs for ModelClient {
    fn description(&self) -> StoreDescription {
        StoreDescription::default()
    }
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            transactions: true,
            takeover: true,
            native_leases: true,
            unique_names: false,
        }
    }
    async fn read(&self, _: Instant) -> Result<Reading, DcsError> {
        respond(|| {
            let cluster = Cluster::clone(&self.store.cluster());
            let empty = Cluster {
                index: cluster.index,
                ..Cluster::default()
            };
            let changed_at = if cluster == empty {
                ChangeIndex::default()
            } else {
                cluster.index
            };
            Ok(Reading {
                cluster,
                changed_at,
                complaints: Vec::new(),
                next_expiry: None,
            })
        })
        .await
    }
    async fn remove_all(&self, _: Instant) -> Result<(), DcsError> {
        respond(|| {
            self.store.change(|cluster| {
                *cluster = Cluster {
                    index: cluster.index,
                    ..Cluster::default()
                }
            });
            Ok(())
        })
        .await
    }
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        _: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        let created_at = self.index_seen();
        let watch: Box<dyn Watch> = Box::new(ModelWatch {
            store: self.store.clone(),
            created_at,
            reported: after.unwrap_or(created_at),
        });
        Ok(watch)
    }
    fn index_seen(&self) -> ChangeIndex {
        self.store.cluster().index
    }
}

#[async_trait(?Send)]
impl DcsLeases for ModelClient {
    async fn grant(&self, ttl: Duration, _: Instant) -> Result<LeaseGrant, DcsError> {
        respond(move || {
            let sent_at = boottime();
            match self.send(Request::Grant(millis(ttl).next_multiple_of(1000)))? {
                Reply::Granted(lease, ttl_ms) => Ok(LeaseGrant {
                    lease,
                    sent_at,
                    ttl_ms,
                    requested_ttl_ms: Some(millis(ttl)),
                }),
                other => panic!("{other:?}"),
            }
        })
        .await
    }
    async fn renew(
        &self,
        lease: LeaseId,
        prove_leader: bool,
        _: Instant,
    ) -> Result<LeaseGrant, DcsError> {
        respond(move || {
            let sent_at = boottime();
            let reply = self.send(Request::KeepAlive(lease))?;
            if prove_leader {
                self.send(Request::CompareLeader(lease))?;
            }
            match reply {
                Reply::Ttl(ttl_ms) => Ok(LeaseGrant {
                    lease,
                    sent_at,
                    ttl_ms,
                    requested_ttl_ms: None,
                }),
                other => panic!("{other:?}"),
            }
        })
        .await
    }
    async fn leader_lease_remaining(
        &self,
        lease: LeaseId,
        _: Instant,
    ) -> Result<Option<Duration>, DcsError> {
        respond(move || match self.send(Request::TimeToLive(lease))? {
            Reply::Remaining(remaining) => Ok(remaining),
            other => panic!("{other:?}"),
        })
        .await
    }
    async fn revoke(&self, lease: LeaseId, _: Instant) {
        self.store.model.borrow_mut().revoke(lease.as_i64());
        self.store.served.notify_waiters();
    }
}

#[async_trait(?Send)]
impl DcsWrites for ModelClient {
    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        _: Instant,
    ) -> Result<(), DcsError> {
        respond(move || {
            if prove_leader && !self.holds_leader_key(to) {
                self.send(Request::CompareLeader(from))?;
            }
            let read_at = self.index_seen();
            self.send(Request::MoveKeys { from, to, read_at }).map(drop)
        })
        .await
    }
    async fn acquire(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        _: Instant,
    ) -> Result<(), DcsError> {
        respond(
            move || match self.send(Request::CreateLeader(lease, sync)) {
                Err(DcsError::Conflict) if self.holds_leader_key(lease) => Ok(()),
                result => result.map(drop),
            },
        )
        .await
    }
    async fn take_over(
        &self,
        lease: LeaseId,
        takeover: TakeOver,
        _: Instant,
    ) -> Result<Revision, DcsError> {
        respond(
            move || match self.send(Request::TakeOver(lease, Arc::new(takeover), true))? {
                Reply::TookOver(revision) => Ok(revision),
                other => panic!("{other:?}"),
            },
        )
        .await
    }
    async fn repeat_sync(&self, write: SyncWrite, _: Instant) -> Result<(), DcsError> {
        respond(move || {
            let seen = write.seen.ok_or(DcsError::Conflict)?;
            self.send(Request::RepeatSync(seen)).map(drop)
        })
        .await
    }
    async fn release(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        _: Instant,
    ) -> Result<(), DcsError> {
        respond(move || {
            self.send(Request::Release(lease, status.map(Box::new)))
                .map(drop)
        })
        .await
    }
    async fn write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        _: Instant,
    ) -> Result<(), DcsError> {
        respond(move || {
            // The model has no such checks, because the adapters make them before they send
            // anything.
            match &write {
                DcsWrite::Config(text) if !is_json_object(text) => {
                    return Err(DcsError::Denied("not a JSON object".into()));
                }
                DcsWrite::AdoptInitialize(_)
                | DcsWrite::ReplaceConfig { .. }
                | DcsWrite::SetFailover { .. }
                | DcsWrite::Operation(_)
                | DcsWrite::ClearFailover { .. } => {}
                _ if lease.is_none() => return Err(DcsError::LeaseExpired),
                _ => {}
            }
            self.send(Request::Write(lease, Arc::new(write))).map(drop)
        })
        .await
    }
}

struct ModelWatch {
    store: ModelStore,
    created_at: ChangeIndex,
    reported: ChangeIndex,
}

#[async_trait(?Send)]
impl Watch for ModelWatch {
    fn created_at(&self) -> ChangeIndex {
        self.created_at
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        while self.store.cluster().index <= self.reported {
            self.store.served.notified().await;
        }
        self.reported = self.store.cluster().index;
        Ok(WatchEvent {
            index: self.reported,
            can_wait: false,
        })
    }
}
