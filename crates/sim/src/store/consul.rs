//! Consul's servers. A lease is a series of sessions, any of which can end early. That deletes
//! `leader`, the member key and a bootstrap claim, but not the heartbeat.

use super::Basis;
use crate::etcd::{Reply, Request};
use crate::world::{Ev, World};
use pgherd_types::{DcsWrite, LeaseId};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct Consul {
    /// A session of the heartbeat's lease holds the `leader` key.
    pub key_is_locked: bool,
    /// The leases that currently have no session.
    pub ended: BTreeSet<i64>,
    /// Until this time a deposed Consul leader confirms renewals, which have no effect.
    pub ignores_renewals_until: u64,
}

impl World {
    pub(super) fn serve_consul(&mut self, n: usize, request: &Request, basis: &Basis) -> Reply {
        let is_locked = self.store.consul.key_is_locked;
        if let Some(lease) = needs_session(request) {
            self.ensure_session(lease);
        }
        match request {
            Request::KeepAlive(lease) => {
                if self.now < self.store.consul.ignores_renewals_until {
                    self.trace.count("happened:renewal without effect");
                } else {
                    self.restart_session_timer(*lease);
                }
                Reply::Ttl(self.ttl_of(*lease))
            }
            Request::CreateLeader(..) if is_locked => Reply::No,
            Request::CreateLeader(lease, guard) => {
                let reply = self.acquire_record(n, *lease, *guard, basis);
                self.store.consul.key_is_locked = matches!(reply, Reply::Yes);
                reply
            }
            Request::Release(lease, status) => {
                let status = status.clone().filter(|_| is_locked);
                let reply = self.serve_keys(n, &Request::Release(*lease, status));
                self.store.consul.key_is_locked &= !matches!(reply, Reply::Yes);
                reply
            }
            Request::MoveKeys { .. } if !is_locked && basis.proves => Reply::Absent,
            _ if !is_locked => self.serve_as_if(None, n, request),
            Request::CompareLeader(lease)
            | Request::TakeOver(lease, ..)
            | Request::MoveKeys { to: lease, .. } => {
                let reply = self.serve_keys(n, request);
                if matches!(reply, Reply::Yes | Reply::TookOver(_)) && self.etcd.leader_on(*lease) {
                    self.write_record(basis.call);
                }
                reply
            }
            _ => self.serve_keys(n, request),
        }
    }

    /// The adapter responds to `invalid session` with a new session under the same lease ID.
    fn ensure_session(&mut self, lease: LeaseId) {
        if self.store.consul.ended.remove(&lease.as_i64()) {
            self.trace.count("happened:session replaced");
            self.restart_session_timer(lease);
            let lease = lease.as_i64();
            self.push(self.now, Ev::LeaseCheck { lease });
        }
    }

    fn restart_session_timer(&mut self, lease: LeaseId) {
        if let Some(session) = self.etcd.leases.get_mut(&lease.as_i64()) {
            session.expires = self.now + session.ttl_ms;
        }
    }

    pub(super) fn end_session(&mut self, lease: i64) {
        self.store.consul.ended.insert(lease);
        if self.etcd.leader_on(LeaseId::new(lease)) {
            self.delete_consul_leader_key();
        }
        self.etcd.delete_member_keys(LeaseId::new(lease));
    }

    /// Deletes `leader`, and leaves the heartbeat.
    pub fn delete_consul_leader_key(&mut self) {
        if std::mem::take(&mut self.store.consul.key_is_locked) {
            self.trace.line(self.now, || {
                "Consul  leader key: gone, the heartbeat remains".to_owned()
            });
            self.etcd.cluster.status_is_leaders = false;
            self.etcd.touch();
        }
    }
}

fn needs_session(request: &Request) -> Option<LeaseId> {
    match request {
        Request::KeepAlive(lease)
        | Request::CreateLeader(lease, _)
        | Request::TakeOver(lease, ..)
        | Request::MoveKeys { to: lease, .. } => Some(*lease),
        Request::Write(lease, write) => {
            lease.filter(|_| matches!(**write, DcsWrite::Member(_) | DcsWrite::ClaimInitialize))
        }
        _ => None,
    }
}
