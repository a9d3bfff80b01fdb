//! Owns this node's DCS lease and executes the coordinator's commands on it. Commands run
//! concurrently and share the lease ID. Only one at a time may request a new lease.

use super::reader::Reader;
use super::{Adopted, ExitNotice, Refusal};
use crate::conditions::dcs::LEASE_RENEWAL_FAILING;
use crate::last_lease::LastLease;
use pgherd_clock::left_until;
use pgherd_dcs::Dcs;
use pgherd_messages::dcs_watcher::{Renewed, TookOver};
use pgherd_process::task;
use pgherd_types::{
    Cluster, DcsError, DcsResult, DcsWrite, Instant, LeaseGrant, LeaseId, MemberName,
    RevisionGuard, StatusKey, SyncWrite, TakeOver, err,
};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

const REVOKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct LeaseManager {
    dcs: Rc<dyn Dcs>,
    reader: Rc<Reader>,
    lease: Cell<Option<Held>>,
    /// A new lease to which this node's keys are being moved, while the outcome is unknown.
    moving: Cell<Option<LeaseGrant>>,
    ttl: Cell<Duration>,
    granting: tokio::sync::Mutex<()>,
    leads: Cell<bool>,
    leader_changed: tokio::sync::Notify,
    request_denied: tokio::sync::Notify,
    named: Cell<bool>,
    writes_heartbeats: Cell<bool>,
    /// A lease has expired, and the member key with it. Another agent may have taken this name.
    name_expired: Cell<bool>,
    own_member: RefCell<Option<OwnMember>>,
    /// The name and API URL of a previous agent, until a read has shown whether it left the lock.
    lock_owner: RefCell<Option<(MemberName, String)>>,
    /// Set until this agent has checked whether the leader lock is attached to that lease.
    pub last_lease: RefCell<Option<LastLease>>,
}

/// This node's identity, used to detect another agent with the same name.
pub(super) struct OwnMember {
    pub name: MemberName,
    pub api_url: String,
    /// The lease of a previous agent with this name that has exited.
    pub predecessor: Option<LeaseId>,
    /// The address of that agent, which is known even if the DCS was unreachable at startup.
    pub former_api_url: Option<String>,
    pub exit_notice: ExitNotice,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Held {
    id: LeaseId,
    /// The requested ttl, if it is still known.
    requested_ttl_ms: Option<u64>,
}

impl Held {
    /// Adds the requested ttl to a renewal that has none.
    fn complete(self, grant: LeaseGrant) -> LeaseGrant {
        LeaseGrant {
            requested_ttl_ms: grant.requested_ttl_ms.or(self.requested_ttl_ms),
            ..grant
        }
    }
}

impl LeaseManager {
    pub fn new(
        dcs: Rc<dyn Dcs>,
        ttl: Duration,
        adopted: Option<Adopted>,
        reader: Rc<Reader>,
    ) -> Self {
        Self {
            dcs,
            reader,
            lease: Cell::new(adopted.map(
                |Adopted {
                     id,
                     requested_ttl_ms,
                 }| Held {
                    id,
                    requested_ttl_ms,
                },
            )),
            moving: Cell::new(None),
            ttl: Cell::new(ttl),
            granting: tokio::sync::Mutex::new(()),
            leads: Cell::new(false),
            leader_changed: tokio::sync::Notify::new(),
            request_denied: tokio::sync::Notify::new(),
            named: Cell::new(false),
            writes_heartbeats: Cell::new(false),
            name_expired: Cell::new(false),
            own_member: RefCell::new(None),
            lock_owner: RefCell::new(None),
            last_lease: RefCell::new(None),
        }
    }

    /// Before it requests its first lease, this agent continues that of this member's leader lock.
    pub fn adopt_lock_of(&self, name: MemberName, api_url: String) {
        self.lock_owner.replace(Some((name, api_url)));
    }

    async fn adopt_lock(&self, deadline: Instant) -> DcsResult<()> {
        let Some((name, api_url)) = self.lock_owner.borrow().clone() else {
            return Ok(());
        };
        let cluster = self.dcs.read(deadline).await?.cluster;
        let leader = cluster
            .leader_member()
            .filter(|it| it.name == name && it.doc.api_url == Some(api_url));
        let lease = cluster.leader.as_ref().and_then(|key| key.lease);
        if self.lock_owner.take().is_some()
            && let Some(id) = leader
                .and_then(|it| it.lease)
                .filter(|id| Some(*id) == lease)
        {
            self.lease.set(Some(Held {
                id,
                requested_ttl_ms: None,
            }));
        }
        Ok(())
    }

    /// Enables the duplicate name check.
    pub fn introduce(&self, own_member: OwnMember) {
        self.own_member.replace(Some(own_member));
    }

    /// True if this node held the leader lock at the last renewal. Too imprecise for decisions.
    pub fn leads(&self) -> bool {
        self.leads.get()
    }

    pub async fn leader_changed(&self) {
        self.leader_changed.notified().await;
    }

    /// Also returns for a denial since the previous call.
    pub async fn request_denied(&self) {
        self.request_denied.notified().await;
    }

    fn set_leader(&self, leads: bool) {
        if self.leads.replace(leads) != leads {
            self.leader_changed.notify_one();
        }
    }

    /// Applies to the next lease.
    pub fn change_ttl(&self, ttl: Duration) {
        self.ttl.set(ttl);
    }

    fn lease_id(&self) -> Option<LeaseId> {
        self.lease.get().map(|held| held.id)
    }

    pub async fn renew(
        &self,
        prove_leader: bool,
        new_ttl: Option<Duration>,
        deadline: Instant,
    ) -> DcsResult<Renewed> {
        let result = match (
            self.lease_id(),
            new_ttl.is_some() || self.moving.get().is_some(),
        ) {
            (Some(old), true) => self.move_keys(old, prove_leader, new_ttl, deadline).await,
            (Some(_), false) | (None, _) => self.renew_current(prove_leader, deadline).await,
        };
        self.note(&result);
        self.report_renewal(result.as_ref().err());
        // Another agent with this name may have started at the same moment and written the member
        // key first. Without this check, this node would wait forever.
        if result.is_ok() && !self.named.get() && self.name_conflict(self.reader.last()).is_some() {
            self.verify_name(deadline).await?;
        }
        if !matches!(result, Err(DcsError::OutcomeUnknown(_))) {
            self.set_leader(prove_leader && result.is_ok());
        }
        result.map(|grant| Renewed {
            grant,
            leader_proven: prove_leader,
        })
    }

    /// If reads fail too, the reader reports the outage.
    fn report_renewal(&self, error: Option<&DcsError>) {
        let error = error
            .filter(|it| matches!(it, DcsError::Denied(_) | DcsError::OutcomeUnknown(_)))
            .filter(|_| self.reader.last().is_some());
        LEASE_RENEWAL_FAILING.set(error.map(|cause| {
            err!(
                "could not renew the lease in {}",
                self.dcs.description(),
                source = cause
            )
        }));
    }

    async fn renew_current(&self, prove_leader: bool, deadline: Instant) -> DcsResult<LeaseGrant> {
        let held = match (prove_leader, self.lease.get()) {
            (false, _) => return self.live_lease(deadline).await,
            (true, None) => return Err(DcsError::LeaseExpired),
            (true, Some(held)) => held,
        };
        let result = self.for_current_lease(held.id, self.dcs.renew(held.id, true, deadline).await);
        match result {
            Err(DcsError::LeaseExpired) => self.forget(held.id),
            // A deleted leader key can be recreated on the same lease.
            Ok(_)
            | Err(
                DcsError::KeyMissing
                | DcsError::Conflict
                | DcsError::Denied(_)
                | DcsError::OutcomeUnknown(_),
            ) => {}
        }
        result.map(|grant| held.complete(grant))
    }

    /// Moves this node's keys to a new lease, or completes an earlier move with an unknown outcome.
    /// The new lease is valid from before its grant or renewal, and only once the keys are known to
    /// be attached to it.
    async fn move_keys(
        &self,
        old: LeaseId,
        prove_leader: bool,
        new_ttl: Option<Duration>,
        deadline: Instant,
    ) -> DcsResult<LeaseGrant> {
        let new = match (self.moving.get(), new_ttl) {
            (Some(new), _) => match self.dcs.renew(new.lease, false, deadline).await {
                Ok(grant) => LeaseGrant {
                    requested_ttl_ms: new.requested_ttl_ms,
                    ..grant
                },
                Err(DcsError::LeaseExpired) => return self.stay(prove_leader, deadline).await,
                Err(cause) => return Err(cause),
            },
            (None, Some(ttl)) => self.dcs.grant(ttl, deadline).await?,
            (None, None) => return self.renew_current(prove_leader, deadline).await,
        };
        self.moving.set(Some(new));
        match self
            .dcs
            .move_keys(old, new.lease, prove_leader, deadline)
            .await
        {
            Ok(()) => {
                let new = self.confirmed(new, prove_leader, deadline).await?;
                self.moving.set(None);
                self.lease.set(Some(Held {
                    id: new.lease,
                    requested_ttl_ms: new.requested_ttl_ms,
                }));
                log::info!(
                    "moved to lease {:x} with a ttl of {} s",
                    new.lease,
                    new.ttl_ms / 1000
                );
                self.end(old);
                Ok(new)
            }
            Err(DcsError::LeaseExpired) => self.stay(prove_leader, deadline).await,
            Err(cause @ (DcsError::Conflict | DcsError::KeyMissing)) => {
                self.moving.set(None); // neither lease has the key; a delayed request fails too
                self.end(new.lease);
                Err(cause)
            }
            Err(cause) => Err(cause), // the move may still be applied
        }
    }

    /// The new lease has expired, so the keys stay on the old one.
    async fn stay(&self, prove_leader: bool, deadline: Instant) -> DcsResult<LeaseGrant> {
        self.moving.set(None);
        self.renew_current(prove_leader, deadline).await
    }

    /// Revokes a lease without keys, in the background.
    fn end(&self, lease: LeaseId) {
        let dcs = self.dcs.clone();
        task::spawn(async move {
            dcs.revoke(lease, pgherd_clock::boottime() + REVOKE_TIMEOUT)
                .await
        });
    }

    /// Another command may have replaced the lease concurrently. An error about the old lease then
    /// does not apply to the new one, which may hold the leader key.
    fn for_current_lease<T>(&self, asked: LeaseId, result: DcsResult<T>) -> DcsResult<T> {
        match result {
            Err(DcsError::LeaseExpired | DcsError::Conflict | DcsError::KeyMissing)
                if self.lease_id() != Some(asked) =>
            {
                Err(DcsError::OutcomeUnknown(err!(
                    "the lease was replaced during its renewal"
                )))
            }
            result => result,
        }
    }

    /// Acquires the leader lock. The lease is measured from the renewal before the key was created,
    /// so it covers the key.
    pub async fn acquire(&self, sync: RevisionGuard, deadline: Instant) -> DcsResult<LeaseGrant> {
        let result = match self.acquire_once(sync, deadline).await {
            Err(DcsError::LeaseExpired) => self.acquire_once(sync, deadline).await,
            result => result,
        };
        self.set_leader(result.is_ok());
        self.note_write(&result);
        result
    }

    async fn acquire_once(&self, sync: RevisionGuard, deadline: Instant) -> DcsResult<LeaseGrant> {
        let grant = self.live_lease(deadline).await?;
        match self.dcs.acquire(grant.lease, sync, deadline).await {
            Ok(()) => self.confirmed(grant, true, deadline).await,
            Err(cause) => {
                if cause == DcsError::LeaseExpired {
                    self.forget(grant.lease);
                }
                Err(cause)
            }
        }
    }

    /// Takes the leader lock from an unresponsive leader. The lease is measured from the preceding
    /// renewal.
    pub async fn take_over(&self, takeover: TakeOver, deadline: Instant) -> DcsResult<TookOver> {
        let result = self.take_over_once(takeover, deadline).await;
        self.set_leader(result.is_ok());
        self.note_write(&result);
        result
    }

    async fn take_over_once(&self, takeover: TakeOver, deadline: Instant) -> DcsResult<TookOver> {
        let grant = self.live_lease(deadline).await?;
        match self.dcs.take_over(grant.lease, takeover, deadline).await {
            Ok(sync_revision) => Ok(TookOver {
                grant: self.confirmed(grant, true, deadline).await?,
                sync_revision,
            }),
            Err(cause) => {
                if cause == DcsError::LeaseExpired {
                    self.forget(grant.lease);
                }
                Err(cause)
            }
        }
    }

    pub async fn repeat_sync(&self, write: SyncWrite, deadline: Instant) -> DcsResult<()> {
        let result = self.dcs.repeat_sync(write, deadline).await;
        self.note_write(&result);
        result
    }

    /// If the DCS has elected a new leader since the renewal, the lease must be renewed again
    /// before it can be relied on.
    async fn confirmed(
        &self,
        grant: LeaseGrant,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<LeaseGrant> {
        if self.dcs.renewal_is_valid(grant.lease) {
            return Ok(grant);
        }
        let again = self.dcs.renew(grant.lease, prove_leader, deadline).await?;
        Ok(LeaseGrant {
            requested_ttl_ms: grant.requested_ttl_ms,
            ..again
        })
    }

    pub async fn release(&self, status: Option<StatusKey>, deadline: Instant) -> DcsResult<()> {
        if let (Some(old), Some(_)) = (self.lease_id(), self.moving.get()) {
            self.move_keys(old, true, None, deadline).await?; // settle the pending move
        }
        let result = match self.lease_id() {
            Some(lease) => self.dcs.release(lease, status, deadline).await,
            None => Err(DcsError::LeaseExpired),
        };
        self.note_write(&result);
        result
    }

    pub async fn write(&self, write: DcsWrite, deadline: Instant) -> DcsResult<()> {
        let lease = self.lease_id();
        let is_own_key = matches!(write, DcsWrite::Member(_));
        let is_heartbeat = matches!(&write, DcsWrite::Member(doc) if doc.heartbeat.is_some());
        if is_own_key && !self.writes_heartbeats.replace(is_heartbeat) && is_heartbeat {
            log::info!(
                "the leader and a synchronous standby have lost contact; writing heartbeats to {} \
                 to distinguish a failed leader from a broken link",
                self.dcs.description()
            );
        }
        if is_own_key
            && self.named.get()
            && (self.name_expired.get() || self.name_conflict(self.reader.last()).is_some())
        {
            self.verify_name(deadline).await?;
        }
        let result = self.dcs.write(lease, write, deadline).await;
        self.named
            .set(self.named.get() || (is_own_key && result.is_ok()));
        if let (Err(DcsError::LeaseExpired), Some(lease)) = (&result, lease) {
            self.forget(lease);
        }
        if is_heartbeat {
            // The watch may be connected to the host that has failed.
            self.reader.request_reading();
        } else if is_own_key {
            // The watch reports whether a member key change requires a read.
            self.note(&result)
        } else {
            self.note_write(&result)
        }
        result
    }

    /// Checks whether another agent uses this name. An agent that was frozen for longer than its
    /// lease must not overwrite the key of another one, and two agents that start together must not
    /// overwrite each other's key.
    async fn verify_name(&self, deadline: Instant) -> DcsResult<()> {
        let cluster = Arc::new(self.dcs.read(deadline).await?.cluster);
        let Some(cause) = self.name_conflict(Some(cluster)) else {
            self.name_expired.set(false);
            return Ok(());
        };
        if let Some(own_member) = self.own_member.borrow().as_ref() {
            own_member.exit_notice.send(Refusal::Name(cause.into()));
        }
        Err(DcsError::Conflict)
    }

    /// Returns an error message if the member key belongs to an agent with a different address.
    fn name_conflict(&self, cluster: Option<Arc<Cluster>>) -> Option<String> {
        let (cluster, own_member) = (cluster?, self.own_member.borrow());
        let own_member = own_member.as_ref()?;
        let member = cluster.members.get(&own_member.name)?;
        let api_url = member
            .doc
            .api_url
            .as_ref()
            .filter(|api_url| **api_url != own_member.api_url)?;
        let is_left_over = !self.named.get() && own_member.former_api_url.as_ref() == Some(api_url);
        let is_alive = member.lease.is_some()
            && !is_left_over
            && ![self.lease_id(), own_member.predecessor].contains(&member.lease);
        is_alive.then(|| {
            format!(
                "there is already a node named '{}' running at {api_url}",
                own_member.name
            )
        })
    }

    /// Renews the lease, or requests a new one.
    async fn live_lease(&self, deadline: Instant) -> DcsResult<LeaseGrant> {
        self.adopt_lock(deadline).await?;
        if let Some(held) = self.lease.get() {
            match self.renewed(held, deadline).await {
                Err(DcsError::LeaseExpired) => self.forget(held.id),
                result => return result,
            }
        }
        let waited = tokio::time::timeout(left_until(deadline), self.granting.lock()).await;
        let _one_at_a_time = waited.map_err(|_| {
            DcsError::OutcomeUnknown(err!(
                "an earlier lease request to {} is still pending",
                self.dcs.description()
            ))
        })?;
        match self.lease.get() {
            Some(held) => self.renewed(held, deadline).await,
            None => self.new_lease(deadline).await,
        }
    }

    async fn renewed(&self, held: Held, deadline: Instant) -> DcsResult<LeaseGrant> {
        let grant = self.dcs.renew(held.id, false, deadline).await?;
        Ok(held.complete(grant))
    }

    /// Moves the leader lock from the previous agent's lease. After that, neither a delayed release by
    /// that agent nor a copy of this machine can affect the lock.
    async fn resume_lock(&self, new: LeaseId, deadline: Instant) -> DcsResult<()> {
        let Some(last) = self.last_lease.borrow().clone() else {
            return Ok(());
        };
        let leader = self.dcs.read(deadline).await?.cluster.leader;
        self.last_lease.take();
        if let Some(old) = leader.and_then(|key| key.lease).filter(|it| last.is(*it)) {
            match self.dcs.move_keys(old, new, true, deadline).await {
                Ok(()) => log::info!("resuming with the leader lock from before the shutdown"),
                Err(cause) => log::info!("could not resume with the leader lock: {cause}"),
            }
        }
        Ok(())
    }

    async fn new_lease(&self, deadline: Instant) -> DcsResult<LeaseGrant> {
        let grant = self.dcs.grant(self.ttl.get(), deadline).await?;
        self.resume_lock(grant.lease, deadline).await?;
        log::info!(
            "{} granted lease {:x} with a ttl of {} s",
            self.dcs.description(),
            grant.lease,
            grant.ttl_ms / 1000
        );
        self.lease.set(Some(Held {
            id: grant.lease,
            requested_ttl_ms: grant.requested_ttl_ms,
        }));
        Ok(grant)
    }

    /// The lease has expired, and its keys are gone.
    fn forget(&self, lease: LeaseId) {
        if self.lease_id() == Some(lease) {
            // The lease of a previous agent is expected to expire while no agent runs.
            let level = match self.named.get() {
                true => log::Level::Warn,
                false => log::Level::Info,
            };
            log::log!(
                level,
                "lease {lease:x} has expired in {}; requesting a new one",
                self.dcs.description()
            );
            self.lease.set(None);
            self.name_expired.set(true);
        }
    }

    fn note_error(&self, error: &DcsError) {
        self.reader.request_reading();
        if matches!(error, DcsError::Denied(_)) {
            self.request_denied.notify_one();
        }
    }

    fn note<T>(&self, result: &DcsResult<T>) {
        match result {
            Ok(_) => self.reader.saw_index(self.dcs.index_seen()),
            Err(error) => self.note_error(error),
        }
    }

    /// Requests an immediate read after a write, or after a rejection to find its cause.
    fn note_write<T>(&self, result: &DcsResult<T>) {
        match result {
            Ok(_) => self.reader.request_index(self.dcs.index_seen()),
            Err(error) => self.note_error(error),
        }
    }
}
