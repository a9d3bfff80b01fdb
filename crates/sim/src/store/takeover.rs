//! The two writes of a takeover on Kubernetes. After the first, `Etcd::cluster.leader` is the
//! successor, as every adapter presents it, but the record of the lock is the former leader's.

use super::{Basis, Response};
use crate::etcd::{Reply, Request};
use crate::mutants::InjectedBug;
use crate::world::World;
use pgherd_types::{Cluster, DcsWrite, LeaderKey, LeaseId, Revision, TakeOver};
use std::sync::Arc;

/// A takeover that lacks its second write.
#[derive(Clone, Debug)]
pub struct Incomplete {
    former: LeaderKey,
    lease: LeaseId,
    config: Option<Revision>,
}

impl World {
    pub(super) fn incomplete_takeover(&self) -> Option<&Incomplete> {
        let takeover = self.store.kubernetes.takeover.as_ref();
        takeover.filter(|it| self.etcd.leader_on(it.lease))
    }

    fn config_revision(&self) -> Option<Revision> {
        self.etcd.cluster.config.as_ref().map(|it| it.mod_revision)
    }

    /// Does the list before this request permit the next write of a takeover?
    pub(super) fn permits_takeover(&self, request: &Request) -> bool {
        match (request, self.incomplete_takeover()) {
            (Request::TakeOver(_, takeover, _), None) => {
                self.store.kubernetes.is_confirmed
                    && self.etcd.cluster.leader.as_ref() == Some(&takeover.from)
                    && self.etcd.cluster.sync.revision() == takeover.sync.seen
                    && self.config_revision() == takeover.config
            }
            (Request::TakeOver(..), _) | (_, None) => false,
            (_, Some(takeover)) => self.config_revision() == takeover.config,
        }
    }

    /// The keys as the adapter of node `n` presents them.
    pub(super) fn presented_to(&mut self, n: usize) -> Arc<Cluster> {
        let mut cluster = self.etcd.read();
        let Some(takeover) = self.incomplete_takeover() else {
            return cluster;
        };
        let leader = &mut Arc::make_mut(&mut cluster).leader;
        if self.etcd.leader() != Some(n) {
            if self.setup.injected == Some(InjectedBug::TakeoverRecordIgnored) {
                *leader = Some(takeover.former.clone());
            }
        } else if let Some(key) = leader
            && takeover.config != self.config_revision()
        {
            key.lease = Some(LeaseId::new(-takeover.lease.as_i64()));
        }
        cluster
    }

    /// The first write, which compares neither the lock nor `config`.
    pub(super) fn commit_takeover(
        &mut self,
        n: usize,
        lease: LeaseId,
        takeover: &TakeOver,
        basis: &Basis,
    ) -> Reply {
        if !basis.permits_takeover {
            return Reply::No;
        }
        let versions = &mut self.store.kubernetes.versions;
        versions.sync += 1;
        let is_same_lock = versions.acquisition == basis.objects.acquisition;
        let Some(former) = self.etcd.cluster.leader.clone().filter(|_| is_same_lock) else {
            let (name, lease) = (self.nodes[n].me.name.clone(), Some(lease));
            let write = Request::Write(lease, Arc::new(DcsWrite::Sync(takeover.sync.clone())));
            if let Reply::Yes = self.serve_as_if(Some(LeaderKey { name, lease }), n, &write) {
                self.sync_key_written(n);
            }
            return Reply::No;
        };
        let current = TakeOver {
            from: former.clone(),
            config: self.config_revision(),
            sync: takeover.sync.clone(),
        };
        let reply = self.serve_keys(n, &Request::TakeOver(lease, Arc::new(current), true));
        if let Reply::TookOver(_) = reply {
            let config = takeover.config;
            self.store.kubernetes.takeover = Some(Incomplete {
                former,
                lease,
                config,
            });
            self.deliver_queued_writes();
            self.maybe_crash_between_steps(n, "a takeover");
        }
        reply
    }

    /// Handles a write of the leader object during a takeover. `None` if the usual rules apply.
    pub(super) fn write_lock_during_takeover(
        &mut self,
        n: usize,
        request: &Request,
        basis: &Basis,
    ) -> Option<Response> {
        let takeover = self.incomplete_takeover()?.clone();
        let cached_lock = self.nodes[n]
            .agent
            .as_ref()
            .and_then(|it| it.timers.last_lock);
        match *request {
            Request::CreateLeader(..) => None,
            Request::CompareLeader(lease) | Request::MoveKeys { from: lease, .. }
                if lease == takeover.lease && basis.permits_takeover =>
            {
                if basis.record_version != self.store.record.version {
                    return Some(Response::VersionConflict);
                }
                self.store.kubernetes.lock_replaced();
                None
            }
            Request::CompareLeader(lease)
                if [takeover.former.lease, cached_lock] == [Some(lease); 2] =>
            {
                self.trace
                    .count("happened:renewal between the steps of a takeover");
                self.write_record(basis.call);
                self.store.record.ttl_ms = self.ttl_of(lease);
                Some(Response::Plain(Reply::Yes))
            }
            _ => Some(Response::Plain(Reply::No)),
        }
    }
}
