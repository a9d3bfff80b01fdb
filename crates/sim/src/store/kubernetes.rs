//! The Kubernetes API server. It expires nothing, and a write is atomic for one object only.

use super::takeover::Incomplete;
use super::{Basis, Response, Sent};
use crate::checkers::exemptions::Exemption;
use crate::etcd::{Reply, Request};
use crate::mutants::InjectedBug;
use crate::world::{Ev, World};
use pgherd_types::{DcsWrite, LeaderKey, LeaseId};
use std::collections::BTreeMap;

/// The versions of the objects whose writes cannot depend on the lock. An object has a version even
/// while its key is absent.
#[derive(Copy, Clone, Debug, Default)]
pub struct Versions {
    pub(super) sync: u64,
    config: u64,
    /// Stands for the `acquireTime` of the leader object.
    pub(super) acquisition: u64,
}

#[derive(Debug, Default)]
pub struct Kubernetes {
    pub versions: Versions,
    /// The sign of life and the TTL of each lease.
    pub signs: BTreeMap<LeaseId, (u64, u64)>,
    /// The second step of the last acquire has been applied.
    pub(super) is_confirmed: bool,
    /// That step could not create the missing `sync` object, so a delayed write still can.
    is_sync_unfenced: bool,
    pub(super) takeover: Option<Incomplete>,
    /// Another client has changed the leader object since an agent last read it.
    pub has_foreign_change: bool,
    /// The next agent that takes the lock crashes before the second step.
    pub crashes_next_holder: bool,
    /// Until this time, writes to the `sync` and `config` objects time out and stay queued.
    pub queues_writes_until: u64,
    /// Those writes and their senders. They are applied at the worst moment, during an acquire.
    queued: Vec<(usize, Box<Sent>)>,
}

impl Kubernetes {
    pub(super) fn lock_replaced(&mut self) {
        self.versions.acquisition += 1;
        self.takeover = None;
        self.is_sync_unfenced = false;
    }

    pub(super) fn objects_replaced(&mut self) {
        self.lock_replaced();
        self.versions.sync += 1;
        self.versions.config += 1;
        (self.has_foreign_change, self.is_confirmed) = (true, true);
    }
}

/// The object that a write changes.
#[derive(Copy, Clone, PartialEq, Eq)]
enum Object {
    Leader,
    Sync,
    Config,
    /// The write does not require the lock.
    Other,
}

fn object(request: &Request) -> Object {
    match request {
        Request::CompareLeader(_)
        | Request::CreateLeader(..)
        | Request::Release(..)
        | Request::MoveKeys { .. } => Object::Leader,
        Request::TakeOver(..) | Request::RepeatSync(_) => Object::Sync,
        Request::Write(_, write) => match **write {
            DcsWrite::Status(_)
            | DcsWrite::LegacyOptime(_)
            | DcsWrite::Failsafe(_)
            | DcsWrite::FailoverHistory(_)
            | DcsWrite::ReserveTimeline { .. } => Object::Leader,
            DcsWrite::Sync(_) | DcsWrite::DropSync { .. } => Object::Sync,
            DcsWrite::History(_) | DcsWrite::Config(_) => Object::Config,
            _ => Object::Other,
        },
        _ => Object::Other,
    }
}

impl World {
    pub(super) fn serve_kubernetes(
        &mut self,
        n: usize,
        request: &Request,
        basis: &Basis,
    ) -> Response {
        let object = object(request);
        let server = &mut self.store.kubernetes;
        let is_stale = match object {
            Object::Leader => std::mem::take(&mut server.has_foreign_change),
            Object::Sync => basis.objects.sync != server.versions.sync,
            Object::Config => basis.objects.config != server.versions.config,
            Object::Other => false,
        };
        let is_stale_release = matches!(request, Request::Release(..))
            && basis.record_version != self.store.record.version;
        if is_stale || is_stale_release {
            self.trace.count("happened:version conflict");
            return Response::VersionConflict;
        }
        let is_confirmed = server.is_confirmed;
        if object == Object::Leader
            && let Some(response) = self.write_lock_during_takeover(n, request, basis)
        {
            return response;
        }
        Response::Plain(match request {
            Request::TakeOver(lease, takeover, _) => {
                self.commit_takeover(n, *lease, takeover, basis)
            }
            Request::KeepAlive(lease) => {
                self.write_sign_of_life(*lease);
                Reply::Ttl(self.ttl_of(*lease))
            }
            Request::CreateLeader(lease, guard) => {
                let reply = self.acquire_record(n, *lease, *guard, basis);
                if matches!(reply, Reply::Yes) {
                    self.store.kubernetes.is_confirmed =
                        self.setup.injected == Some(InjectedBug::SecondStepSkipped);
                    self.store.kubernetes.lock_replaced();
                    self.deliver_queued_writes();
                    self.maybe_crash_between_steps(n, "an acquire");
                }
                reply
            }
            Request::FenceSync(lease, _) if is_confirmed && self.etcd.leader_on(*lease) => {
                Reply::Yes
            }
            Request::FenceSync(lease, _) => {
                let reply = self.serve_keys(n, request);
                if matches!(reply, Reply::Yes) {
                    // In half of the runs, the write fails if the adapter tolerates that.
                    let is_missing = self.etcd.cluster.sync.revision().is_none();
                    let is_refused = is_missing && self.setup.seed.is_multiple_of(2);
                    self.store.kubernetes.versions.sync += u64::from(!is_refused);
                    self.store.kubernetes.is_sync_unfenced = is_refused;
                    self.store.kubernetes.is_confirmed |= self.etcd.leader_on(*lease);
                }
                reply
            }
            Request::CompareLeader(lease) | Request::MoveKeys { from: lease, .. }
                if !is_confirmed && self.etcd.leader_on(*lease) =>
            {
                return Response::Unconfirmed(*lease);
            }
            Request::CompareLeader(lease) | Request::MoveKeys { to: lease, .. } => {
                let reply = self.serve_keys(n, request);
                if matches!(reply, Reply::Yes) && self.etcd.leader_on(*lease) {
                    self.write_record(basis.call);
                }
                reply
            }
            Request::Write(lease, _) if matches!(object, Object::Sync | Object::Config) => {
                self.write_beside_lock(n, *lease, request, basis)
            }
            _ => {
                let reply = self.serve_keys(n, request);
                match reply {
                    Reply::Granted(lease, _) => self.write_sign_of_life(lease),
                    Reply::Yes if object == Object::Sync => {
                        self.store.kubernetes.versions.sync += 1
                    }
                    // A candidate must not act on an older `failsafe` or `status`, so every write
                    // of the leader object changes the record.
                    Reply::Yes if object == Object::Leader => {
                        self.write_record(self.store.record.written_by);
                    }
                    _ => {}
                }
                reply
            }
        })
    }

    fn write_sign_of_life(&mut self, lease: LeaseId) {
        let ttl_ms = self.ttl_of(lease);
        let signs = &mut self.store.kubernetes.signs;
        signs.entry(lease).or_insert((0, ttl_ms)).0 += 1;
        self.etcd.changed = true;
    }

    /// Applies a write whose sender has checked the lock only by an earlier read.
    fn write_beside_lock(
        &mut self,
        n: usize,
        lease: Option<LeaseId>,
        request: &Request,
        basis: &Basis,
    ) -> Reply {
        let name = self.nodes[n].me.name.clone();
        let as_read = basis.held_lock.then_some(LeaderKey { name, lease });
        let reply = self.serve_as_if(as_read, n, request);
        if !matches!(reply, Reply::Yes) {
            return reply;
        }
        let successor = self.etcd.leader().filter(|leader| *leader != n);
        if self.etcd.leader() != Some(n) {
            self.trace.count("happened:write applied without the lock");
        }
        let server = &mut self.store.kubernetes;
        if object(request) == Object::Config {
            server.versions.config += 1;
            return reply;
        }
        server.versions.sync += 1;
        let is_unfenced = std::mem::take(&mut server.is_sync_unfenced);
        if let Some(successor) = successor.filter(|_| server.is_confirmed) {
            if is_unfenced {
                self.note_exemption(Exemption::LateCommand);
                return reply;
            }
            self.fail(format!(
                "S11: n{} changes the sync key after n{} has acquired the leader lock",
                n + 1,
                successor + 1
            ));
        }
        reply
    }

    /// Returns the request unless the API server queues it.
    pub fn unless_queued(&mut self, n: usize, sent: Box<Sent>) -> Option<Box<Sent>> {
        let server = &mut self.store.kubernetes;
        if self.now < server.queues_writes_until
            && matches!(object(&sent.request), Object::Sync | Object::Config)
        {
            server.queued.push((n, sent));
            return None;
        }
        Some(sent)
    }

    /// The queued writes arrive before or shortly after the second step of an acquire.
    pub(super) fn deliver_queued_writes(&mut self) {
        self.store.kubernetes.queues_writes_until = 0;
        for (n, request) in std::mem::take(&mut self.store.kubernetes.queued) {
            let at = self.now + self.rng.below(15);
            let (_, inc, id) = request.basis.call;
            // The sender has timed out, so there is no response.
            let (attempt, lost_at) = (0, 0);
            self.push(
                at,
                Ev::EtcdRequest {
                    n,
                    inc,
                    id,
                    attempt,
                    lost_at,
                    request,
                },
            );
        }
    }
}
