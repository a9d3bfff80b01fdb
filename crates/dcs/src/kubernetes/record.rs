//! The annotations that an agent changes with every renewal: on the leader lock, on the bootstrap
//! claim, and on its Pod.

use super::object::Object;
use crate::codec::parse_timestamp;
use crate::emulated_lease::synthetic_lease;
use crate::emulated_lease::tag::Tag;
use pgherd_types::{LeaseId, WallTime};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::cell::Cell;
use std::time::Duration;

pub(super) const LEADER: &str = "leader";
pub(super) const ACQUIRE_TIME: &str = "acquireTime";
pub(super) const RENEW_TIME: &str = "renewTime";
pub(super) const TTL: &str = "ttl";
pub(super) const TRANSITIONS: &str = "transitions";
pub(super) const LEASE: &str = "pgherdLease";
pub(super) const CLAIM: &str = "pgherdClaim";
pub(super) const HEARTBEAT: &str = "pgherdRenewTime";
/// The record of a takeover, on the `sync` object.
pub(super) const TAKEOVER: &str = "pgherdTakeover";
/// The member's document, on its Pod.
pub(super) const MEMBER: &str = "status";
const SPARE_MEMBER: &str = "pgherdMember-";

/// Patroni's default, for a lock without a valid `ttl`.
const DEFAULT_TTL_S: u64 = 30;

/// A key expires if its record does not change for `ttl_s`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub lease: LeaseId,
    pub ttl_s: u64,
    /// Differs after every renewal.
    pub text: String,
}

impl Record {
    pub fn ttl(&self) -> Duration {
        Duration::from_secs(self.ttl_s)
    }
}

/// The leader lock as it is stored, whether or not it has expired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Lock {
    pub holder: String,
    /// `None` if Patroni or an operator wrote the lock.
    pub lease: Option<LeaseId>,
    /// The holder has not completed the acquisition.
    pub pending: bool,
    pub acquire_time: String,
    pub renew_time: String,
    /// The text of the annotation [`LEASE`].
    pub lease_text: String,
    pub record: Record,
}

impl Lock {
    pub fn of(object: &Object) -> Option<Self> {
        let text = |name| object.annotation(name).unwrap_or_default();
        let (holder, renew_time) = (text(LEADER), text(RENEW_TIME));
        if holder.is_empty() {
            return None;
        }
        // Patroni leaves the annotation of a former holder in place.
        let own = object.json(LEASE);
        let is_current = own[LEADER] == holder && own[RENEW_TIME] == renew_time;
        let lease = lease_in(&own).filter(|_| is_current);
        let fields = [LEADER, ACQUIRE_TIME, RENEW_TIME, TTL, TRANSITIONS].map(text);
        Some(Self {
            holder: holder.to_owned(),
            lease,
            pending: lease.is_some() && own["pending"] == true,
            acquire_time: text(ACQUIRE_TIME).to_owned(),
            renew_time: renew_time.to_owned(),
            lease_text: text(LEASE).to_owned(),
            record: Record {
                lease: lease.unwrap_or_else(|| patroni_lease(holder)),
                ttl_s: text(TTL).parse().unwrap_or(DEFAULT_TTL_S),
                text: json!(fields).to_string(),
            },
        })
    }

    /// Distinguishes this acquisition from all others, in the record of a takeover.
    pub fn identity(&self) -> Value {
        json!([self.holder, self.acquire_time])
    }

    /// The annotations that every renewal writes.
    pub fn renewal(
        holder: &str,
        (lease, ttl_s): (LeaseId, u64),
        time: &str,
        pending: bool,
    ) -> [(&'static str, String); 3] {
        let mut own = json!({"id": format!("{lease:x}"), LEADER: holder, RENEW_TIME: time});
        if pending {
            own["pending"] = true.into();
        }
        [
            (RENEW_TIME, time.to_owned()),
            (TTL, ttl_s.to_string()),
            (LEASE, own.to_string()),
        ]
    }
}

/// `None` if there is no claim, or Patroni made it.
pub(super) fn claim_of(config: &Object) -> Option<Record> {
    let claim = config.json(CLAIM);
    let record = Record {
        lease: lease_in(&claim)?,
        ttl_s: claim[TTL].as_u64()?,
        text: claim.to_string(),
    };
    (config.annotation("initialize") == Some("")).then_some(record)
}

pub(super) fn claim(lease: LeaseId, ttl_s: u64, time: &str) -> String {
    json!({"id": format!("{lease:x}"), TTL: ttl_s, RENEW_TIME: time}).to_string()
}

/// `None` if no pgherd agent wrote the member's document.
pub(super) fn heartbeat_of(pod: &Object) -> Option<Record> {
    heartbeat(
        pod.annotation(MEMBER)?,
        pod.annotation(HEARTBEAT).unwrap_or_default(),
    )
}

pub(super) fn heartbeat(document: &str, time: &str) -> Option<Record> {
    let tag = Tag::parse(document)?;
    Some(Record {
        lease: tag.lease,
        ttl_s: tag.ttl_s,
        text: time.to_owned(),
    })
}

/// The annotation of the `config` object that stands in for a member's Pod. The name of a Pod may
/// be too long for that of an annotation.
pub(super) fn spare_name(member: &str) -> String {
    format!("{SPARE_MEMBER}{:x}", digest(member))
}

pub(super) fn spare_member(member: &str, document: &str, time: &str) -> String {
    json!([member, document, time]).to_string()
}

/// The arguments of each [`spare_member`] on the `config` object.
pub(super) fn spare_members(config: &Object) -> impl Iterator<Item = [String; 3]> {
    let annotations = config.annotations.iter();
    let spares = annotations.filter(|(name, _)| name.starts_with(SPARE_MEMBER));
    spares.filter_map(|(_, value)| serde_json::from_str(value).ok())
}

/// When the record in this annotation was written: the later of the times according to the API
/// server and to the writer. It must not be used for any decision that fencing relies on.
pub(super) fn written_at(object: &Object, annotation: &str) -> Option<WallTime> {
    let by_writer = match annotation {
        CLAIM => object.json(CLAIM)[RENEW_TIME]
            .as_str()
            .and_then(parse_timestamp),
        _ => object.annotation(annotation).and_then(parse_timestamp),
    };
    by_writer.max(object.written_at.get(annotation).copied())
}

/// The ID under which the keys of a Patroni member are reported.
pub(super) fn patroni_lease(member: &str) -> LeaseId {
    synthetic_lease((digest(member) >> 1).cast_signed() | 1)
}

pub(super) fn digest(text: &str) -> u64 {
    let hash = Sha256::digest(text.as_bytes());
    let bytes = hash.iter().take(8);
    bytes.fold(0, |digest, byte| (digest << 8) | u64::from(*byte))
}

pub(super) fn lease_in(document: &Value) -> Option<LeaseId> {
    let id = i64::from_str_radix(document["id"].as_str()?, 16).ok()?;
    (id > 0).then_some(LeaseId::new(id))
}

/// Timestamps in Patroni's format that never repeat, even if the wall clock is set back.
#[derive(Default)]
pub(super) struct Timestamps {
    last_us: Cell<i64>,
}

impl Timestamps {
    pub fn next(&self) -> String {
        self.at(pgherd_clock::wall())
    }

    fn at(&self, now: WallTime) -> String {
        let us = now.0.saturating_mul(1000).max(self.last_us.get() + 1);
        self.last_us.set(us);
        match jiff::Timestamp::from_microsecond(us) {
            Ok(time) => time.strftime("%Y-%m-%dT%H:%M:%S%.6f+00:00").to_string(),
            Err(_) => us.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_change_although_the_clock_does_not_advance() {
        let timestamps = Timestamps::default();
        let times = [1_000_421, 1_000_421, 5].map(|ms| timestamps.at(WallTime(ms)));
        let expected = [0, 1, 2].map(|us| format!("1970-01-01T00:16:40.42100{us}+00:00"));
        assert_eq!(times, expected);
    }

    #[test]
    fn the_lease_annotation_is_void_after_a_write_by_patroni_or_an_operator() {
        let lease = LeaseId::new(0xab);
        let mut ours = Object::default();
        let renewal = Lock::renewal("a", (lease, 20), "t1", true);
        for (name, value) in renewal.into_iter().chain([(LEADER, "a".to_owned())]) {
            ours.annotations.insert(name.to_owned(), value);
        }
        let lock = Lock::of(&ours).unwrap();
        assert_eq!(
            (lock.lease, lock.pending, lock.record.ttl_s),
            (Some(lease), true, 20)
        );
        for (name, value) in [(RENEW_TIME, "t2"), (LEADER, "b")] {
            let mut changed = ours.clone();
            changed.annotations.insert(name.into(), value.into());
            let foreign = Lock::of(&changed).unwrap();
            assert_eq!((foreign.lease, foreign.pending), (None, false));
            assert!(foreign.record.lease.as_i64() < 0);
            assert_ne!(foreign.record.text, lock.record.text);
        }
    }
}
