//! The DCS watcher and its etcd adapter. Each call is a sequence of requests, any of which may be
//! lost, be executed late, or be executed with its response lost. A write with an unknown outcome
//! is read back.

use crate::checkers::lock_loss::LossCause;
use crate::etcd::{Etcd, Reply, Request};
use crate::mutants::InjectedBug;
use crate::network::End;
use crate::operations::key;
use crate::store::{Response, Sent};
use crate::world::{Ev, World};
use pgherd_kernel::{EarlyFact, Observation};
use pgherd_types::{
    Cluster, DcsError, DcsWrite, Instant, LeaseGrant, LeaseId, Revision, RevisionGuard, StatusKey,
    SyncWrite, TakeOver,
};
use std::sync::Arc;
use std::time::Duration;

/// The purpose of a call.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "few requests exist at a time")]
pub enum Kind {
    /// Read the cluster.
    Read,
    /// Read the remaining time of the leader's lease.
    ReadLease(LeaseId),
    /// Renew or obtain a lease. If true, also verify ownership of the leader lock.
    Renew(bool),
    /// Move the keys to a new lease with this TTL. If true, also verify ownership of the leader
    /// lock.
    Move(bool, u64),
    /// Acquire the leader lock if the `sync` key has not changed since the election.
    Acquire(RevisionGuard),
    /// Take the leader lock from an unresponsive leader.
    TakeOver(TakeOver),
    /// Rewrite the `sync` key unchanged, which withdraws the fencing votes for its old revision.
    RevokeVote(SyncWrite),
    /// Release the leader lock.
    Release(Option<StatusKey>),
    Write(Arc<DcsWrite>),
}

#[derive(Clone, Debug)]
pub struct Call {
    pub id: u64,
    pub kind: Kind,
    /// The start of the call, on the node's clock.
    pub began: Instant,
    /// The deadline, in simulation time.
    pub until: u64,
    /// The request in flight.
    pub request: Request,
    /// The number of the current request. Responses to earlier requests are ignored.
    pub attempt: u32,
    pub lease: Option<LeaseId>,
    /// When the keepalive or grant request was sent, on the node's clock.
    pub sent_at: Instant,
    /// The granted TTL.
    pub ttl_ms: u64,
    /// An earlier attempt of the write may have taken effect.
    pub may_have_applied: bool,
    /// The lease was granted during this call.
    pub regranted: bool,
    pub requested_ttl_ms: u64,
    /// The lease that the keys are being moved from.
    pub moves_from: Option<LeaseId>,
}

impl Call {
    /// The TTL in a grant request. ZooKeeper may grant less.
    fn ttl_in_request(&self) -> u64 {
        match self.request {
            Request::Grant(ttl_ms) | Request::GrantAnother(ttl_ms) => ttl_ms,
            _ => self.requested_ttl_ms,
        }
    }

    /// The lease grant that results from this call's keepalive or grant request.
    fn grant(&self) -> Result<LeaseGrant, DcsError> {
        let Self {
            sent_at,
            ttl_ms,
            requested_ttl_ms,
            ..
        } = *self;
        let requested_ttl_ms = Some(requested_ttl_ms);
        self.lease
            .map(|lease| LeaseGrant {
                lease,
                sent_at,
                ttl_ms,
                requested_ttl_ms,
            })
            .ok_or(DcsError::LeaseExpired)
    }
}

impl World {
    /// Starts a DCS call.
    pub fn call(&mut self, n: usize, kind: Kind) {
        let (now, local) = (self.now, self.local(n));
        let timeout = self.ms(self.setup.settings.retry_timeout);
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        agent.last_call += 1;
        let (id, mut lease, mut moves_from) = (agent.last_call, agent.lease, None);
        let ttl_ms = agent.kernel.view().settings.ttl.as_millis() as u64;
        let mut requested_ttl_ms = agent.lease_requested_ms;
        let first = match (&kind, lease) {
            (Kind::Read, _) => Ok(Request::Range),
            (Kind::ReadLease(lease), _) => Ok(Request::TimeToLive(*lease)),
            // The next renewal completes an interrupted move.
            (Kind::Renew(_) | Kind::Move(..), Some(old)) if agent.moving.is_some() => {
                let (new, requested_ms) = agent.moving.unwrap_or((old, 0));
                (lease, moves_from, requested_ttl_ms) = (Some(new), Some(old), requested_ms);
                Ok(Request::KeepAlive(new))
            }
            (Kind::Move(_, ttl_ms), Some(old)) => {
                moves_from = Some(old);
                Ok(Request::GrantAnother(*ttl_ms))
            }
            (Kind::RevokeVote(write), _) => Ok(Request::RepeatSync(write.seen.unwrap_or_default())),
            (
                Kind::Renew(false) | Kind::Move(false, _) | Kind::Acquire(_) | Kind::TakeOver(_),
                None,
            ) => Ok(Request::Grant(ttl_ms)),
            (Kind::Renew(_) | Kind::Acquire(_) | Kind::TakeOver(_), Some(lease)) => {
                Ok(Request::KeepAlive(lease))
            }
            (Kind::Release(status), Some(lease)) => {
                Ok(Request::Release(lease, status.clone().map(Box::new)))
            }
            (Kind::Write(write), lease) => Ok(Request::Write(lease, Arc::clone(write))),
            (Kind::Renew(true) | Kind::Move(true, _) | Kind::Release(_), None) => {
                Err(DcsError::LeaseExpired)
            }
        };
        let request = match first {
            Ok(request) => request,
            Err(cause) => return self.finish_call(n, kind, local, Err(cause)),
        };
        let call = Call {
            id,
            kind,
            began: local,
            until: now + timeout,
            request,
            attempt: 0,
            lease,
            sent_at: local,
            ttl_ms,
            may_have_applied: false,
            regranted: false,
            requested_ttl_ms,
            moves_from,
        };
        agent.calls.push(call);
        self.send(n, id);
    }

    /// Sends the call's current request.
    fn send(&mut self, n: usize, id: u64) {
        let (now, local, inc) = (self.now, self.local(n), self.nodes[n].inc);
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        let granting = |c: &Call| matches!(c.request, Request::Grant(_));
        let another_grants = agent.calls.iter().any(|c| c.id < id && granting(c));
        let lease = agent.lease;
        let Some(call) = agent.calls.iter_mut().find(|c| c.id == id) else {
            return;
        };
        call.attempt += 1;
        if granting(call) {
            // A node has only one lease, so use the one that another call obtained, or wait for a
            // pending grant.
            if let Some(lease) = lease {
                (call.lease, call.request) = (Some(lease), Request::KeepAlive(lease));
            } else if another_grants {
                let attempt = call.attempt;
                return self.push(
                    now + 20,
                    Ev::CallTimeout {
                        n,
                        inc,
                        id,
                        attempt,
                    },
                );
            }
        }
        if matches!(
            call.request,
            Request::KeepAlive(_) | Request::Grant(_) | Request::GrantAnother(_)
        ) {
            call.sent_at = local;
        }
        let (attempt, request) = (call.attempt, call.request.clone());
        let is_lost = self.net.loses_call(n, &call.kind);
        self.trace
            .detail(now, || format!("   n{} call {id} sends {request:?}", n + 1));
        let lost_at = now + self.request_timeout();
        let delay = self.net.delay(&mut self.rng, End::Node(n), End::Etcd);
        let mut delay = delay.filter(|_| !is_lost);
        if self.setup.delays_takeovers && matches!(request, Request::TakeOver(..)) {
            delay = delay.map(|delay| delay + self.rng.range(1000, 8000));
        }
        if delay.is_none_or(|d| now + d >= lost_at) {
            self.schedule_timeout(n, inc, id, attempt, lost_at);
        }
        if let Some(delay) = delay {
            let request = self.with_basis(n, id, request);
            self.push(
                now + delay,
                Ev::EtcdRequest {
                    n,
                    inc,
                    id,
                    attempt,
                    lost_at,
                    request: Box::new(request),
                },
            );
        }
    }

    fn request_timeout(&self) -> u64 {
        (self.ms(self.setup.settings.retry_timeout) / 3).max(300)
    }

    /// Delivers a request to etcd, even if its sender has died.
    pub fn etcd_request(
        &mut self,
        n: usize,
        inc: u32,
        id: u64,
        attempt: u32,
        lost_at: u64,
        request: Box<Sent>,
    ) {
        if self.etcd.frozen_until > self.now {
            let at = self.etcd.frozen_until + self.rng.below(20);
            if self.now < lost_at && at >= lost_at {
                self.schedule_timeout(n, inc, id, attempt, lost_at);
            }
            return self.push(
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
        let Some(sent) = self.unless_queued(n, request) else {
            return self.schedule_timeout(n, inc, id, attempt, lost_at);
        };
        let (request, reply) = (&sent.request, self.serve(n, &sent));
        if let Response::Plain(reply) = &reply {
            self.trace_etcd_request(n, request, reply);
        }
        if self.now >= lost_at {
            // The sender has already timed out.
            return;
        }
        let lost = self.net.loses_reply(&mut self.rng, End::Node(n));
        let delay = self
            .net
            .delay(&mut self.rng, End::Etcd, End::Node(n))
            .filter(|d| !lost && self.now + d < lost_at);
        match delay {
            Some(delay) => self.push(
                self.now + delay,
                Ev::EtcdReply {
                    n,
                    inc,
                    id,
                    attempt,
                    reply: Box::new(reply),
                },
            ),
            None => {
                if request.writes() && matches!(reply, Response::Plain(Reply::Yes)) {
                    self.trace.count("fault:reply lost after effect");
                    if matches!(request, Request::Write(_, it) if matches!(**it, DcsWrite::ChangeSystem(_)))
                    {
                        self.trace
                            .count("happened:response to a system change lost");
                    }
                }
                self.schedule_timeout(n, inc, id, attempt, lost_at);
            }
        }
    }

    /// Schedules the timeout of a request that was lost, or whose response was lost.
    fn schedule_timeout(&mut self, n: usize, inc: u32, id: u64, attempt: u32, lost_at: u64) {
        let node = &mut self.nodes[n];
        node.etcd_retry_at = node.etcd_retry_at.max(lost_at);
        self.push(
            lost_at,
            Ev::CallTimeout {
                n,
                inc,
                id,
                attempt,
            },
        );
    }

    fn trace_etcd_request(&mut self, n: usize, request: &Request, reply: &Reply) {
        let store = self.setup.store.name();
        self.trace.detail(self.now, || match reply {
            Reply::All(_) => String::new(),
            _ => format!("   {store} n{}: {request:?} -> {reply:?}", n + 1),
        });
        match (request, reply) {
            (Request::Grant(ttl) | Request::GrantAnother(ttl), Reply::Granted(lease, _)) => self
                .push(
                    self.now + ttl,
                    Ev::LeaseCheck {
                        lease: lease.as_i64(),
                    },
                ),
            (Request::CreateLeader(..), Reply::Yes) => {
                self.trace
                    .line(self.now, || format!("{store}  leader key: n{}", n + 1));
                self.trace.count("happened:leader key taken");
            }
            (Request::CreateLeader(..), Reply::No) => self.trace.count("happened:acquire refused"),
            (Request::TakeOver(..), Reply::TookOver(_)) => {
                self.trace.line(self.now, || {
                    format!("{store}  leader key: n{}, early", n + 1)
                });
                self.trace.count("happened:early failover");
                let timeline = self.held(n).map(|(timeline, _)| timeline);
                self.checks.early_failovers.extend(timeline);
                self.sync_key_written(n);
            }
            (Request::TakeOver(..), Reply::No) => {
                self.trace.count("happened:early failover refused");
            }
            (Request::RepeatSync(_), Reply::Yes) => self.sync_key_written(n),
            (Request::Release(..), Reply::Yes) => {
                self.note_lock_loss(LossCause::Release);
                self.trace.count("happened:leader key released");
                if self.nodes[n].pg.proc == crate::postgres::Proc::Archiving {
                    self.trace
                        .count("happened:leader key released while archiving");
                }
            }
            (Request::MoveKeys { .. }, Reply::Yes) => {
                self.trace.count("happened:keys moved to another lease")
            }
            (Request::KeepAlive(_), Reply::NoTtl) => {
                self.trace.count("happened:keepalive of a lost lease")
            }
            (Request::Write(_, write), Reply::Yes) => match &**write {
                DcsWrite::History(rows) => self.history_written(n, rows),
                DcsWrite::Sync(_) | DcsWrite::DropSync { .. } => self.sync_key_written(n),
                DcsWrite::Operation(_) => self.operation_written(),
                DcsWrite::ChangeSystem(_) => self.system_changed(n),
                _ => {}
            },
            _ => {}
        }
        self.etcd_changed();
    }

    /// Notifies the watchers that are reachable.
    pub fn etcd_changed(&mut self) {
        self.note_lock_loss(LossCause::Removal);
        if !std::mem::take(&mut self.etcd.changed) {
            return;
        }
        self.note_published_slots();
        for n in 0..self.nodes.len() {
            let inc = self.nodes[n].inc;
            let Some(agent) = self.nodes[n].agent.as_mut() else {
                continue;
            };
            if std::mem::replace(&mut agent.hinted, true) {
                continue;
            }
            // The next periodic read compensates for a lost watch event.
            match self
                .net
                .delay(&mut self.rng, End::Etcd, End::Node(n))
                .filter(|_| !self.rng.permille(10))
            {
                Some(delay) => self.push(self.now + delay, Ev::Hint { n, inc }),
                None => {
                    self.note_lost_watch_event(n);
                    if let Some(agent) = self.nodes[n].agent.as_mut() {
                        agent.hinted = false;
                    }
                }
            }
        }
    }

    /// Reads the cluster. If a read is in flight, another one follows it.
    pub fn read(&mut self, n: usize) {
        let Some(agent) = self.nodes[n].agent.as_mut() else {
            return;
        };
        agent.hinted = false;
        if agent.calls.iter().any(|c| matches!(c.kind, Kind::Read)) {
            agent.read_again = true;
        } else {
            agent.read_again = false;
            self.call(n, Kind::Read);
        }
    }

    fn call_mut(&mut self, n: usize, id: u64) -> Option<&mut Call> {
        self.nodes[n]
            .agent
            .as_mut()?
            .calls
            .iter_mut()
            .find(|c| c.id == id)
    }

    fn take_call(&mut self, n: usize, id: u64) -> Option<Call> {
        let calls = &mut self.nodes[n].agent.as_mut()?.calls;
        let at = calls.iter().position(|c| c.id == id)?;
        Some(calls.swap_remove(at))
    }

    pub fn call_timeout(&mut self, n: usize, id: u64, attempt: u32) {
        let (now, timeout) = (self.now, self.request_timeout());
        let Some(call) = self.call_mut(n, id).filter(|c| c.attempt == attempt) else {
            return;
        };
        call.may_have_applied |= call.request.writes();
        let give_up = now + timeout / 2 >= call.until || matches!(call.kind, Kind::Read);
        if !give_up {
            if call.request.writes() {
                call.request = Request::Range;
            }
            return self.send(n, id);
        }
        let Some(call) = self.take_call(n, id) else {
            return;
        };
        self.trace.count("happened:call unreachable");
        self.finish_call(
            n,
            call.kind,
            call.began,
            Err(DcsError::OutcomeUnknown("request timed out".into())),
        );
    }

    pub fn etcd_reply(&mut self, n: usize, id: u64, attempt: u32, reply: Response) {
        let Some(call) = self
            .call_mut(n, id)
            .filter(|c| c.attempt == attempt)
            .map(|c| c.clone())
        else {
            return;
        };
        let stale = self.concerns_old_lease(n, &call);
        match self.adapter_step(n, &call, reply) {
            Step::Next(request) => {
                if let Some(call) = self.call_mut(n, id) {
                    call.request = request;
                }
                self.send(n, id);
            }
            Step::Done(result) => {
                let _ = self.take_call(n, id);
                let result = match result {
                    Err(DcsError::LeaseExpired | DcsError::Conflict | DcsError::KeyMissing)
                        if stale =>
                    {
                        Err(DcsError::OutcomeUnknown(
                            "response refers to an old lease".into(),
                        ))
                    }
                    result => result,
                };
                self.finish_call(n, call.kind, call.began, result);
            }
        }
    }

    pub(crate) fn step(&mut self, n: usize, call: &Call, reply: Reply) -> Step {
        match (&call.kind, reply) {
            (Kind::Read, Reply::All(cluster)) => Step::Done(Ok(CallResult::Cluster(cluster))),
            (_, Reply::Remaining(remaining)) => Step::Done(Ok(CallResult::Remaining(remaining))),
            (_, reply) if call.moves_from.is_some() => self.move_step(n, call, reply),
            (
                Kind::Renew(_) | Kind::Move(..) | Kind::Acquire(_) | Kind::TakeOver(_),
                reply @ (Reply::NoTtl | Reply::Ttl(_) | Reply::Granted(..)),
            ) => self.lease_step(n, call, &reply),
            (Kind::Renew(_) | Kind::Move(..), Reply::Yes) => {
                Step::Done(call.grant().map(|grant| CallResult::Renewed(grant, true)))
            }
            (Kind::Acquire(_), Reply::Yes) => {
                Step::Done(call.grant().map(|grant| CallResult::Renewed(grant, true)))
            }
            (_, Reply::TookOver(revision)) => Step::Done(
                call.grant()
                    .map(|grant| CallResult::TookOver(grant, revision)),
            ),
            (_, Reply::Yes) => Step::Done(Ok(CallResult::Done)),
            (_, Reply::Absent) => Step::Done(Err(DcsError::KeyMissing)),
            (_, Reply::No) if call.may_have_applied && call.request.writes() => {
                Step::Next(Request::Range)
            }
            (_, Reply::No) => Step::Done(Err(DcsError::Conflict)),
            (kind, Reply::LeaseGone) => {
                self.forget_lease(n, call.lease);
                // The lease was lost between the keepalive and the transaction. Retry once with a
                // new lease.
                let again = matches!(kind, Kind::Acquire(_)) && !call.regranted;
                if again {
                    Step::Next(Request::Grant(call.ttl_ms))
                } else {
                    Step::Done(Err(DcsError::LeaseExpired))
                }
            }
            (_, Reply::All(cluster)) => self.read_back(n, call, &cluster),
            (_, Reply::Granted(..) | Reply::Ttl(_) | Reply::NoTtl) => {
                Step::Done(Err(DcsError::Denied("unexpected response".into())))
            }
        }
    }

    /// Continues a call after the response to a keepalive or grant request.
    fn lease_step(&mut self, n: usize, call: &Call, reply: &Reply) -> Step {
        let lenient = self.setup.injected == Some(InjectedBug::KeepaliveWithoutTtl);
        let mut call = call.clone();
        match reply {
            Reply::NoTtl if !lenient => {
                self.forget_lease(n, call.lease);
                let proving = matches!(call.kind, Kind::Renew(true) | Kind::Move(true, _));
                return if proving {
                    Step::Done(Err(DcsError::LeaseExpired))
                } else {
                    Step::Next(Request::Grant(call.ttl_ms))
                };
            }
            Reply::Granted(lease, ttl_ms) => {
                (call.lease, call.ttl_ms) = (Some(*lease), *ttl_ms);
                call.requested_ttl_ms = call.ttl_in_request();
                call.regranted = true;
                if let Some(agent) = self.nodes[n].agent.as_mut() {
                    (agent.lease, agent.lease_requested_ms) = (Some(*lease), call.requested_ttl_ms);
                }
                if let Some(kept) = self.call_mut(n, call.id) {
                    *kept = call.clone();
                }
            }
            Reply::Ttl(ttl_ms) => {
                call.ttl_ms = *ttl_ms;
                if let Some(kept) = self.call_mut(n, call.id) {
                    kept.ttl_ms = *ttl_ms;
                }
            }
            _ => {}
        }
        match (&call.kind, call.lease) {
            (Kind::Renew(true) | Kind::Move(true, _), Some(lease)) => {
                Step::Next(Request::CompareLeader(lease))
            }
            (Kind::Acquire(guard), Some(lease)) => Step::Next(Request::CreateLeader(lease, *guard)),
            (Kind::TakeOver(takeover), Some(lease)) => {
                Step::Next(self.transaction(lease, takeover))
            }
            _ => Step::Done(call.grant().map(|grant| CallResult::Renewed(grant, false))),
        }
    }

    fn transaction(&self, lease: LeaseId, takeover: &TakeOver) -> Request {
        let compares = self.setup.injected != Some(InjectedBug::RevisionNotCompared);
        Request::TakeOver(lease, Arc::new(takeover.clone()), compares)
    }

    /// Continues a call that moves the keys to another lease, or completes an interrupted move.
    fn move_step(&mut self, n: usize, call: &Call, reply: Reply) -> Step {
        let prove = matches!(call.kind, Kind::Renew(true) | Kind::Move(true, _));
        let (Some(from), Some(to)) = (call.moves_from, call.lease) else {
            return Step::Done(Err(DcsError::Denied("nothing to move".into())));
        };
        match reply {
            Reply::Granted(lease, ttl_ms) => {
                if let Some(agent) = self.nodes[n].agent.as_mut() {
                    agent.moving = Some((lease, call.ttl_in_request()));
                }
                if let Some(kept) = self.call_mut(n, call.id) {
                    (kept.lease, kept.ttl_ms, kept.requested_ttl_ms) =
                        (Some(lease), ttl_ms, call.ttl_in_request());
                }
                Step::Next(Request::Range)
            }
            Reply::Ttl(ttl_ms) => {
                if let Some(kept) = self.call_mut(n, call.id) {
                    kept.ttl_ms = ttl_ms;
                }
                Step::Next(Request::Range)
            }
            Reply::NoTtl | Reply::LeaseGone => {
                // The new lease is gone, so continue with the old one.
                let agent = self.nodes[n].agent.as_mut();
                let requested_ms = agent.map_or(0, |agent| {
                    agent.moving = None;
                    agent.lease_requested_ms
                });
                if let Some(kept) = self.call_mut(n, call.id) {
                    (kept.lease, kept.moves_from, kept.requested_ttl_ms) =
                        (Some(from), None, requested_ms);
                }
                Step::Next(Request::KeepAlive(from))
            }
            Reply::Yes | Reply::TookOver(_) => self.moved(n, call, from),
            Reply::No | Reply::Remaining(_) => Step::Next(Request::Range),
            Reply::Absent => Step::Done(Err(DcsError::KeyMissing)),
            Reply::All(cluster) => {
                let leader = cluster.leader.as_ref().and_then(|leader| leader.lease);
                let member = cluster
                    .members
                    .get(&self.nodes[n].me.name)
                    .and_then(|member| member.lease);
                if prove && leader != Some(from) && leader != Some(to) {
                    if let Some(agent) = self.nodes[n].agent.as_mut() {
                        agent.moving = None;
                    }
                    let absent = cluster.leader.is_none();
                    return Step::Done(Err(if absent {
                        DcsError::KeyMissing
                    } else {
                        DcsError::Conflict
                    }));
                }
                if leader != Some(from) && member != Some(from) {
                    return self.moved(n, call, from);
                }
                Step::Next(Request::MoveKeys {
                    from,
                    to,
                    read_at: cluster.index,
                })
            }
        }
    }

    fn moved(&mut self, n: usize, call: &Call, from: LeaseId) -> Step {
        let prove = matches!(call.kind, Kind::Renew(true) | Kind::Move(true, _));
        if let Some(agent) = self.nodes[n].agent.as_mut() {
            (agent.lease, agent.lease_requested_ms, agent.moving) =
                (call.lease, call.requested_ttl_ms, None);
        }
        if let Some(delay) = self.net.delay(&mut self.rng, End::Node(n), End::Etcd) {
            self.push(
                self.now + delay,
                Ev::LeaseEnded {
                    lease: from.as_i64(),
                },
            );
        }
        Step::Done(call.grant().map(|grant| CallResult::Renewed(grant, prove)))
    }

    /// Determines from the keys whether a write with a lost response took effect.
    fn read_back(&self, n: usize, call: &Call, cluster: &Cluster) -> Step {
        let leader = cluster.leader.as_ref();
        let ours = leader.is_some_and(|l| l.lease.is_some() && l.lease == call.lease);
        let done = Step::Done(match call.kind {
            Kind::Acquire(_) => call.grant().map(|grant| CallResult::Renewed(grant, true)),
            _ => Ok(CallResult::Done),
        });
        let again = |request| Step::Next(request);
        match (&call.kind, call.lease) {
            (Kind::Acquire(_), _) if ours => done,
            (Kind::Acquire(guard), Some(lease))
                if leader.is_none() && guard_holds(cluster, *guard) =>
            {
                again(Request::CreateLeader(lease, *guard))
            }
            (Kind::TakeOver(_), _) if ours => {
                let revision = cluster.sync.revision().unwrap_or_default();
                Step::Done(
                    call.grant()
                        .map(|grant| CallResult::TookOver(grant, revision)),
                )
            }
            (Kind::TakeOver(takeover), Some(lease)) if leader == Some(&takeover.from) => {
                again(self.transaction(lease, takeover))
            }
            (Kind::RevokeVote(write), _) if cluster.sync.revision() != write.seen => done,
            (Kind::RevokeVote(write), _) => {
                again(Request::RepeatSync(write.seen.unwrap_or_default()))
            }
            (Kind::Release(_), _) if !ours => done,
            (Kind::Release(status), Some(lease)) => {
                again(Request::Release(lease, status.clone().map(Box::new)))
            }
            (Kind::Write(write), lease) => {
                let of_leaders = matches!(**write, DcsWrite::Sync(_) | DcsWrite::DropSync { .. });
                if (ours || !of_leaders)
                    && Etcd::shows(cluster, &self.nodes[n].me.name, lease, write)
                {
                    return done;
                }
                let for_leaders = matches!(
                    **write,
                    DcsWrite::Status(_)
                        | DcsWrite::LegacyOptime(_)
                        | DcsWrite::History(_)
                        | DcsWrite::FailoverHistory(_)
                        | DcsWrite::ReserveTimeline { .. }
                        | DcsWrite::Config(_)
                        | DcsWrite::Failsafe(_)
                        | DcsWrite::Sync(_)
                        | DcsWrite::DropSync { .. }
                );
                let guarded = match &**write {
                    DcsWrite::ReserveTimeline { seen, .. } => {
                        ours && cluster.timeline_reserved == *seen
                    }
                    DcsWrite::ClaimInitialize | DcsWrite::AdoptInitialize(_) => {
                        cluster.initialize.is_none()
                    }
                    DcsWrite::Config(_) => ours && cluster.config.is_none(),
                    DcsWrite::Sync(write) => ours && cluster.sync.revision() == write.seen,
                    DcsWrite::DropSync { seen } => ours && cluster.sync.revision() == Some(*seen),
                    DcsWrite::ReplaceConfig { seen, .. } => {
                        cluster.config.as_ref().map(|c| c.mod_revision) == *seen
                    }
                    DcsWrite::SetFailover {
                        guard: RevisionGuard::At(seen),
                        ..
                    } => cluster.failover.as_ref().map(|key| key.mod_revision) == *seen,
                    DcsWrite::ClearFailover { seen } => {
                        cluster.failover.as_ref().map(|key| key.mod_revision) == Some(*seen)
                    }
                    DcsWrite::Records(records) => records.revision == cluster.records.revision,
                    DcsWrite::Site(record) => record.revision == cluster.site.revision,
                    DcsWrite::Operation(operation) => key::is_unchanged(cluster, operation),
                    DcsWrite::ChangeSystem(change) => {
                        ours && key::is_unchanged(cluster, &change.operation)
                    }
                    _ => ours || !for_leaders,
                };
                if guarded {
                    again(Request::Write(lease, Arc::clone(write)))
                } else {
                    Step::Done(Err(DcsError::Conflict))
                }
            }
            _ => Step::Done(Err(DcsError::Conflict)),
        }
    }

    fn forget_lease(&mut self, n: usize, lease: Option<LeaseId>) {
        if let Some(agent) = self.nodes[n].agent.as_mut().filter(|a| a.lease == lease) {
            agent.lease = None;
        }
    }

    /// Another call may have replaced the lease, and an error about the old lease does not apply to
    /// the new one.
    fn concerns_old_lease(&self, n: usize, call: &Call) -> bool {
        let present = self.nodes[n].agent.as_ref().and_then(|agent| agent.lease);
        matches!(call.kind, Kind::Renew(true)) && call.moves_from.is_none() && present != call.lease
    }

    /// Converts the result of a call to an observation.
    fn finish_call(
        &mut self,
        n: usize,
        kind: Kind,
        began: Instant,
        result: Result<CallResult, DcsError>,
    ) {
        let fact = match (kind, result) {
            (Kind::Read, Ok(CallResult::Cluster(mut cluster))) => {
                if self.setup.injected == Some(InjectedBug::TrustsFormerLeader) {
                    Arc::make_mut(&mut cluster).status_is_leaders = true;
                }
                Observation::Cluster {
                    cluster,
                    read_at: began,
                }
            }
            (Kind::Read, _) => Observation::DcsLost { since: began },
            (Kind::ReadLease(lease), result) => Observation::LeaderLeaseRead {
                lease,
                requested_at: began,
                remaining: match result {
                    Ok(CallResult::Remaining(remaining)) => remaining,
                    _ => None,
                },
            },
            (Kind::Renew(_) | Kind::Move(..), Ok(CallResult::Renewed(grant, leader_proven))) => {
                Observation::LeaseRenewed {
                    grant,
                    leader_proven,
                }
            }
            (Kind::Renew(_) | Kind::Move(..), Ok(_)) => return,
            (Kind::Renew(_) | Kind::Move(..), Err(cause)) => Observation::LeaseRefused { cause },
            (Kind::Acquire(_), Ok(CallResult::Renewed(grant, _))) => {
                Observation::LeaderAcquired(grant)
            }
            (Kind::Acquire(_), Ok(_)) => return,
            (Kind::TakeOver(takeover), Ok(CallResult::TookOver(grant, revision))) => {
                Observation::Early(EarlyFact::TookOver {
                    grant,
                    write: takeover.sync,
                    revision,
                })
            }
            (Kind::TakeOver(_), Ok(_)) => return,
            (Kind::RevokeVote(_), result) => {
                Observation::Early(EarlyFact::VoteRevoked(result.is_ok()))
            }
            (Kind::Acquire(_) | Kind::TakeOver(_), Err(cause)) => {
                Observation::AcquireRefused(cause)
            }
            (Kind::Release(_), Ok(_)) => Observation::LeaderReleased,
            (Kind::Release(_), Err(cause)) => Observation::ReleaseRefused(cause),
            (Kind::Write(write), Ok(_)) => {
                if matches!(&*write, DcsWrite::Member(doc) if doc.heartbeat.is_some()) {
                    self.trace.count("happened:heartbeat");
                    self.read(n);
                }
                Observation::Written(Arc::unwrap_or_clone(write))
            }
            (Kind::Write(write), Err(cause)) => {
                Observation::WriteRefused(Arc::unwrap_or_clone(write), cause)
            }
        };
        let (reading, lost) = (
            matches!(fact, Observation::Cluster { .. }),
            matches!(fact, Observation::DcsLost { .. }),
        );
        if lost {
            let inc = self.nodes[n].inc;
            self.push(self.now + 200, Ev::Hint { n, inc });
        }
        self.trace
            .detail(self.now, || format!("   n{} observes {fact:?}", n + 1));
        // An observation is a message to the coordinator, which handles it after the current turn.
        let inc = self.nodes[n].inc;
        self.push(
            self.now,
            Ev::Turn {
                n,
                inc,
                fact: Box::new(fact),
            },
        );
        if reading && self.nodes[n].agent.as_ref().is_some_and(|a| a.read_again) {
            self.read(n);
        }
    }
}

/// Is the `sync` key unchanged since the election?
pub fn guard_holds(cluster: &Cluster, guard: RevisionGuard) -> bool {
    match guard {
        RevisionGuard::Unguarded => true,
        RevisionGuard::At(revision) => cluster.sync.revision() == revision,
    }
}

pub(crate) enum CallResult {
    Cluster(Arc<Cluster>),
    Renewed(LeaseGrant, bool),
    TookOver(LeaseGrant, Revision),
    Remaining(Option<Duration>),
    Done,
}

pub(crate) enum Step {
    Next(Request),
    Done(Result<CallResult, DcsError>),
}
