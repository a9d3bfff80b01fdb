//! Grants, renews and revokes leases, and proves that this member holds the leader key.
//!
//! The agent renews its lease and then reads the leader key, which must be attached to that lease.
//! Both responses must come from the same Raft term (`renewal`). If the key is missing but the
//! lease is alive, the leader recreates the key. Any other value means that the lock is lost.
//!
//! A corrupted response can still parse, and a proxy can respond in etcd's place. The client
//! therefore accepts a different leader, a missing key or an expired lease only if two consecutive
//! reads return identical keys. Agreeing on the conclusion is not enough: any two corruptions of a
//! lease ID both suggest another leader. The lowest TTL ever reported for a lease applies.

use super::Etcd3;
use super::renewal::Keepalive;
use super::wire::{Framed, LeaseReply, parse};
use crate::conditional::{Transactional, Writer};
use crate::etcd::error::EtcdError;
use crate::etcd::failure::Failure;
use crate::http::retries::Retries;
use crate::port::DcsLeases;
use async_trait::async_trait;
use pgherd_clock::boottime;
use pgherd_types::{DcsError, DcsResult, Error, Instant, LeaseGrant, LeaseId, err};
use serde_json::json;
use std::time::Duration;

const ETCD_LEADER_CHANGED: &str =
    "etcd elected a new leader, which has not confirmed the lease yet";
const LEASE_STILL_HAS_KEYS: &str =
    "etcd reports that the lease has expired, but this node's keys are still attached to it";
fn lease_error_for_read() -> Error {
    err!(
        "a read request failed with a lease error",
        hint = "check whether another service uses the etcd address"
    )
}

#[async_trait(?Send)]
impl DcsLeases for Etcd3 {
    /// If the response is lost, a lease without keys remains in etcd until it expires.
    async fn grant(&self, ttl: Duration, deadline: Instant) -> DcsResult<LeaseGrant> {
        let ttl_s = ttl.as_millis().div_ceil(1000).max(1).to_string();
        let body = json!({"TTL": ttl_s, "ID": "0"}).to_string();
        let mut retries = Retries::default();
        loop {
            let sent_at = boottime();
            match self.grant_once(&body, deadline).await {
                Ok((id, ttl_ms)) => {
                    let lease = LeaseId::new(id);
                    let requested_ttl_ms = u64::try_from(ttl.as_millis()).ok();
                    return Ok(LeaseGrant {
                        lease,
                        sent_at,
                        ttl_ms: self.renewals.confirmed_ttl_ms(lease, ttl_ms),
                        requested_ttl_ms,
                    });
                }
                Err(Failure::NoResponse { .. }) if retries.wait_within(deadline).await => {}
                Err(failure) => return Err(DcsError::from(failure)),
            }
        }
    }

    async fn renew(
        &self,
        lease: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<LeaseGrant> {
        let mut retries = Retries::default();
        loop {
            // The timestamp is taken before the request is sent, so the lease never expires in
            // etcd earlier than this member assumes.
            let sent_at = boottime();
            let renewed = match self.keepalive(lease, sent_at, deadline).await {
                Ok(Some(ttl_ms)) => Ok(LeaseGrant {
                    lease,
                    sent_at,
                    ttl_ms,
                    requested_ttl_ms: None,
                }),
                Ok(None) if prove_leader => Err(self.check_missing_lease(lease, deadline).await),
                Ok(None) => return Err(DcsError::LeaseExpired),
                Err(failure) => Err(failure),
            };
            match renewed {
                Ok(grant) if prove_leader => {
                    self.prove_leader(lease, deadline).await?;
                    if self.renewals.holds(lease) {
                        return Ok(grant);
                    }
                    if !retries.wait_within(deadline).await {
                        return Err(DcsError::OutcomeUnknown(ETCD_LEADER_CHANGED.into()));
                    }
                }
                Ok(grant) => return Ok(grant),
                Err(Failure::NoResponse { .. }) if retries.wait_within(deadline).await => {}
                Err(failure) => return Err(DcsError::from(failure)),
            }
        }
    }

    fn renewal_is_valid(&self, lease: LeaseId) -> bool {
        self.renewals.holds(lease)
    }

    /// etcd reports whole seconds, rounded down, and -1 for a lease that does not exist.
    async fn leader_lease_remaining(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<Option<Duration>> {
        let body = json!({"ID": lease.as_i64().to_string()}).to_string();
        let reply = self
            .client
            .call("/kv/lease/timetolive", &body, deadline)
            .await;
        match reply.and_then(|reply| parse::<LeaseReply>(&reply)) {
            Ok(reply) if reply.id == lease.as_i64() => {
                Ok(u64::try_from(reply.ttl_s).ok().map(Duration::from_secs))
            }
            Ok(_) => Ok(None),
            Err(Failure::Refused(e)) if e.is_lease_not_found() => Ok(None),
            Err(failure) => Err(DcsError::from(failure)),
        }
    }

    /// A failure is harmless, because the lease then expires.
    async fn revoke(&self, lease: LeaseId, deadline: Instant) {
        let body = json!({"ID": lease.as_i64().to_string()}).to_string();
        let _ = self.client.call("/lease/revoke", &body, deadline).await;
    }
}

impl Transactional for Etcd3 {
    async fn confirm<T>(
        &self,
        result: DcsResult<T>,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsResult<T> {
        match result {
            Err(error) => Err(self.confirm_lease_expired(error, lease, deadline).await),
            applied => applied,
        }
    }
}

impl Etcd3 {
    async fn grant_once(&self, body: &str, deadline: Instant) -> Result<(i64, u64), Failure> {
        let reply = self.client.call("/lease/grant", body, deadline).await?;
        let reply: LeaseReply = parse(&reply)?;
        match u64::try_from(reply.ttl_s) {
            Ok(ttl_s) if reply.id != 0 && ttl_s > 0 => Ok((reply.id, ttl_s * 1000)),
            _ => Err(Failure::NoResponse {
                cause: "etcd granted a lease without an ID or a TTL".into(),
                maybe_done: true,
            }),
        }
    }

    /// Returns the remaining time in milliseconds, or `None` if the lease does not exist.
    async fn keepalive(
        &self,
        lease: LeaseId,
        sent_at: Instant,
        deadline: Instant,
    ) -> Result<Option<u64>, Failure> {
        let body = json!({"ID": lease.as_i64().to_string()}).to_string();
        let reply = match self.client.call("/lease/keepalive", &body, deadline).await {
            Err(Failure::Refused(e)) if e.is_lease_not_found() => return Ok(None),
            other => other?,
        };
        let frame: Framed<LeaseReply> = parse(&reply)?;
        match frame {
            Framed {
                result: Some(reply),
                ..
            } => {
                self.renewals.record_keepalive(Keepalive {
                    lease,
                    sent_at,
                    term: reply.header.raft_term,
                });
                Ok(u64::try_from(reply.ttl_s)
                    .ok()
                    .filter(|ttl_s| *ttl_s > 0)
                    .map(|ttl_s| self.renewals.confirmed_ttl_ms(lease, ttl_s * 1000)))
            }
            Framed { .. } => Err(Failure::NoResponse {
                cause: "etcd returned a keepalive response without a result".into(),
                maybe_done: true,
            }),
        }
    }

    /// Verifies a report that the lease does not exist. A newly elected etcd leader may not know a
    /// recently granted lease yet.
    ///
    /// A lease and its keys are removed atomically. If the leader key is still attached to the
    /// lease, the lease exists and the renewal must be retried.
    async fn check_missing_lease(&self, lease: LeaseId, deadline: Instant) -> Failure {
        match self
            .read_current_confirmed(&self.layout.key("leader"), deadline)
            .await
        {
            Ok(current) if !current.leader_has_lease(lease) => {
                Failure::Refused(EtcdError::lease_not_found())
            }
            Ok(_) => Failure::NoResponse {
                cause:
                    "etcd does not know the lease yet, although the leader key is attached to it"
                        .into(),
                maybe_done: true,
            },
            Err(Failure::Refused(e)) if e.is_lease_not_found() => {
                Failure::outcome_unknown(lease_error_for_read())
            }
            Err(failure) => failure,
        }
    }

    /// If etcd refused a request because the lease has expired, this checks that none of our keys
    /// is still attached to it.
    async fn confirm_lease_expired(
        &self,
        error: DcsError,
        lease: LeaseId,
        deadline: Instant,
    ) -> DcsError {
        if error != DcsError::LeaseExpired {
            return error;
        }
        let key = self.layout.my_member();
        match self.read_current_confirmed(&key, deadline).await {
            Ok(current) if current.leader_has_lease(lease) || current.key_has_lease(lease) => {
                DcsError::OutcomeUnknown(LEASE_STILL_HAS_KEYS.into())
            }
            Ok(_) => error,
            Err(Failure::Refused(e)) if e.is_lease_not_found() => {
                DcsError::OutcomeUnknown(lease_error_for_read())
            }
            Err(failure) => DcsError::from(failure),
        }
    }

    /// Fails if the leader key is not attached to the lease.
    async fn prove_leader(&self, lease: LeaseId, deadline: Instant) -> DcsResult<()> {
        let mut retries = Retries::default();
        loop {
            match self.confirmed_leader_key_error(lease, deadline).await {
                Ok(None) => return Ok(()),
                Ok(Some(error)) => return Err(error),
                Err(Failure::NoResponse { .. }) if retries.wait_within(deadline).await => {}
                Err(failure) => return Err(DcsError::from(failure)),
            }
        }
    }

    /// A single error would demote the primary, and a corrupt response may still be valid JSON. An
    /// error is therefore reported only if a different request confirms it twice.
    async fn confirmed_leader_key_error(
        &self,
        lease: LeaseId,
        deadline: Instant,
    ) -> Result<Option<DcsError>, Failure> {
        let key = self.layout.key("leader");
        let leader = self.read_one(&key, deadline).await?;
        let error = Writer::new(self).leader_key_error(leader.as_ref(), lease);
        if error.is_none() {
            return Ok(None);
        }
        let current = self.read_current_confirmed(&key, deadline).await?;
        if Writer::new(self).leader_key_error(current.leader.as_ref(), lease) == error {
            return Ok(error);
        }
        Err(Failure::outcome_unknown(
            "etcd returned inconsistent responses about the leader key",
        ))
    }
}
