//! Consul, Kubernetes and ZooKeeper as the DCS. Their adapters present etcd's keys, revisions and
//! leases to the kernel, so `etcd` remains the model of the keys and `dcs` that of the calls. This
//! module adds what differs.
//!
//! On Consul and Kubernetes the leader lock is a *record* that its holder changes with every proving
//! renewal: Consul's heartbeat key, or the annotations of the Kubernetes leader object. No server
//! expires it. `Etcd::cluster.leader` stands for this record, and that is what the checkers see.
//! `adapter` derives what each member sees.

mod adapter;
mod consul;
mod faults;
mod kubernetes;
mod takeover;
mod zookeeper;

pub use adapter::Timers;
pub use faults::StoreFault;

use crate::dcs::guard_holds;
use crate::etcd::{Reply, Request};
use crate::mutants::InjectedBug;
use crate::world::World;
use pgherd_kernel::LeaseView;
use pgherd_types::{Cluster, DcsWrite, LeaderKey, LeaseId, RevisionGuard, StoreDescription};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Store {
    Etcd,
    Consul,
    Kubernetes,
    ZooKeeper,
}

impl Store {
    pub fn named(name: &str) -> Option<Self> {
        [Self::Etcd, Self::Consul, Self::Kubernetes, Self::ZooKeeper]
            .into_iter()
            .find(|store| store.name().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Consul => "Consul",
            Self::Kubernetes => "Kubernetes",
            Self::ZooKeeper => "ZooKeeper",
        }
    }

    /// Do the members expire the leader lock, rather than a server?
    pub fn lock_is_record(self) -> bool {
        matches!(self, Self::Consul | Self::Kubernetes)
    }

    pub fn description(self) -> StoreDescription {
        let delete_command = match self {
            Self::Etcd => "etcdctl del /service/sim/",
            Self::Consul => "consul kv delete service/sim/",
            Self::Kubernetes => "kubectl delete configmap sim-",
            Self::ZooKeeper => "zkCli.sh delete /service/sim/",
        };
        StoreDescription::new(self.name(), delete_command.to_owned())
    }
}

/// A node, the incarnation of its agent, and the ID of one of its calls.
type CallId = (usize, u32, u64);

/// The last write of the lock record.
#[derive(Copy, Clone, Debug, Default)]
struct Record {
    version: u64,
    ttl_ms: u64,
    written_at: u64,
    /// The last call that wrote the record as a proof of leadership.
    written_by: CallId,
}

/// The state of the servers, in addition to the keys.
#[derive(Debug, Default)]
pub struct StoreState {
    record: Record,
    /// The last version of the record whose expiry was reported to the checkers.
    expired_version: u64,
    consul: consul::Consul,
    kubernetes: kubernetes::Kubernetes,
    zookeeper: zookeeper::ZooKeeper,
    /// Whether a session held Consul's `leader` key at the last backup, and which had ended.
    backup: (bool, BTreeSet<i64>),
    /// When the last applied write of `status` was sent.
    status_sent_at: u64,
}

/// A request in flight.
#[derive(Debug)]
pub struct Sent {
    pub request: Request,
    basis: Basis,
}

/// What the adapter's preceding read showed. The store may change before the request is applied.
#[derive(Copy, Clone, Debug, Default)]
struct Basis {
    call: CallId,
    sent_at: u64,
    /// The call must prove leadership.
    proves: bool,
    record_version: u64,
    /// The sender may replace that version of the record.
    is_free: bool,
    /// The record named the sender's lease.
    held_lock: bool,
    /// Kubernetes: the conditions for the next write of a takeover held.
    permits_takeover: bool,
    objects: kubernetes::Versions,
}

#[derive(Debug)]
pub enum Response {
    Plain(Reply),
    Reading(Reading),
    /// Kubernetes: HTTP 409. The adapter reads the object again and repeats the write.
    VersionConflict,
    /// Kubernetes: the record names this lease, but the second step of the acquire is missing.
    Unconfirmed(LeaseId),
}

/// The result of a read, before the member has applied its timers.
#[derive(Debug)]
pub struct Reading {
    cluster: Arc<Cluster>,
    record: Record,
    /// Consul and ZooKeeper: a session holds the `leader` key.
    key_is_locked: bool,
    /// Kubernetes: the sign of life and the TTL of each lease.
    signs: BTreeMap<LeaseId, (u64, u64)>,
}

impl World {
    /// Executes a request of node `n`.
    pub fn serve(&mut self, n: usize, sent: &Sent) -> Response {
        if let Some(reply) = self.serve_on_next_dcs(n, &sent.request) {
            return Response::Plain(reply);
        }
        let status = match &sent.request {
            Request::Write(_, write) if matches!(**write, DcsWrite::Status(_)) => write,
            _ => return self.serve_on_store(n, sent),
        };
        // The adapters compare the key's revision, so a delayed write cannot undo a later one.
        if sent.basis.sent_at < self.store.status_sent_at
            && **status != DcsWrite::Status(self.etcd.cluster.status.clone())
        {
            return Response::Plain(Reply::No);
        }
        let response = self.serve_on_store(n, sent);
        if matches!(response, Response::Plain(Reply::Yes)) {
            self.store.status_sent_at = self.store.status_sent_at.max(sent.basis.sent_at);
        }
        response
    }

    fn serve_on_store(&mut self, n: usize, Sent { request, basis }: &Sent) -> Response {
        match (self.setup.store, request) {
            (Store::Etcd, _) => Response::Plain(self.serve_keys(n, request)),
            (_, Request::Range | Request::TimeToLive(_)) => Response::Reading(Reading {
                cluster: self.presented_to(n),
                record: self.store.record,
                key_is_locked: self.store.consul.key_is_locked
                    || self.setup.store == Store::ZooKeeper,
                signs: self.store.kubernetes.signs.clone(),
            }),
            (Store::Consul, _) => Response::Plain(self.serve_consul(n, request, basis)),
            (Store::Kubernetes, _) => self.serve_kubernetes(n, request, basis),
            (Store::ZooKeeper, _) => Response::Plain(self.serve_zookeeper(n, request, basis)),
        }
    }

    fn serve_keys(&mut self, n: usize, request: &Request) -> Reply {
        let name = self.nodes[n].me.name.clone();
        self.etcd.serve(n, &name, request, self.now)
    }

    /// Executes a request whose condition on the lock is evaluated against `leader`.
    fn serve_as_if(&mut self, leader: Option<LeaderKey>, n: usize, request: &Request) -> Reply {
        let actual = std::mem::replace(&mut self.etcd.cluster.leader, leader);
        let reply = self.serve_keys(n, request);
        self.etcd.cluster.leader = actual;
        reply
    }

    fn record_lease(&self) -> Option<LeaseId> {
        self.etcd.cluster.leader.as_ref()?.lease
    }

    fn ttl_of(&self, lease: LeaseId) -> u64 {
        let lease = self.etcd.leases.get(&lease.as_i64());
        lease.map_or(0, |lease| lease.ttl_ms)
    }

    fn write_record(&mut self, written_by: CallId) {
        self.store.record = Record {
            version: self.store.record.version + 1,
            ttl_ms: self.record_lease().map_or(0, |lease| self.ttl_of(lease)),
            written_at: self.now,
            written_by,
        };
        self.etcd.touch();
    }

    /// Takes the lock if there is no record, or if the record is the one that the sender has timed.
    fn acquire_record(
        &mut self,
        n: usize,
        lease: LeaseId,
        guard: RevisionGuard,
        basis: &Basis,
    ) -> Reply {
        let is_timed = basis.record_version == self.store.record.version
            || self.setup.injected == Some(InjectedBug::AcquireNotConditional);
        let is_free = self.record_lease().is_none() || (basis.is_free && is_timed);
        if !is_free || !guard_holds(&self.etcd.cluster, guard) {
            return Reply::No;
        }
        self.check_holder_has_stopped_relying(n);
        // The checkers have learned of the expiry from the first member that observed it.
        self.etcd.drop_leader();
        self.etcd.leader_gone = false;
        let reply = self.serve_keys(n, &Request::CreateLeader(lease, guard));
        self.write_record(basis.call);
        reply
    }

    fn relies_on_lock(&self, holder: usize) -> bool {
        self.nodes[holder].recorded.is_some_and(|grant| {
            self.etcd.leader_on(grant.lease)
                && self.local(holder) < LeaseView::default().stop_at(&grant)
        })
    }

    /// S10 on ZooKeeper. A pgherd member would wait for the fence, but a Patroni member would not.
    pub fn check_session_may_expire(&mut self, session: i64) {
        if self.setup.store == Store::ZooKeeper
            && self.etcd.leader_on(LeaseId::new(session))
            && let Some(holder) = self.etcd.leader().filter(|it| self.relies_on_lock(*it))
        {
            self.fail(format!(
                "S10: the session of n{} expires before its fence deadline",
                holder + 1
            ));
        }
    }

    /// S10: no member replaces a record while its holder may rely on the lease.
    fn check_holder_has_stopped_relying(&mut self, n: usize) {
        let Some(holder) = self.etcd.leader().filter(|holder| *holder != n) else {
            return;
        };
        if self.relies_on_lock(holder) {
            self.fail(format!(
                "S10: n{} takes the leader lock of n{} before its fence deadline",
                n + 1,
                holder + 1
            ));
        }
    }

    pub fn back_up_store(&mut self) {
        let consul = &self.store.consul;
        self.store.backup = (consul.key_is_locked, consul.ended.clone());
    }

    /// Completes a rollback of the keys. Consul's snapshot includes the sessions. On Kubernetes, old
    /// annotations are written under new versions.
    pub fn roll_back_store(&mut self) {
        let consul = &mut self.store.consul;
        (consul.key_is_locked, consul.ended) = std::mem::take(&mut self.store.backup);
        if self.setup.store == Store::Kubernetes {
            self.store.kubernetes.objects_replaced();
            self.etcd.bump_sync_revision();
        }
        if self.setup.store != Store::Etcd {
            self.write_record(CallId::default());
        }
    }

    /// Could a member that has observed every write acquire the leader lock now?
    pub fn lock_is_free(&self) -> bool {
        let record = &self.store.record;
        let has_expired = self.setup.store.lock_is_record()
            && !self.store.consul.key_is_locked
            && record.written_at + record.ttl_ms <= self.now;
        self.etcd.cluster.leader.is_none() || has_expired
    }

    /// Does a server run a timer for this lease?
    pub fn server_times(&self, lease: i64) -> bool {
        self.setup.store != Store::Kubernetes && !self.store.consul.ended.contains(&lease)
    }

    /// Ends a lease that has expired, or that its owner has given up.
    pub fn end_lease(&mut self, lease: i64) {
        match self.setup.store {
            Store::Etcd | Store::ZooKeeper => self.etcd.revoke(lease),
            Store::Consul => self.end_session(lease),
            Store::Kubernetes => {}
        }
    }
}
