//! Corrupted responses that are still valid JSON. Two different corruptions must not confirm each
//! other, even if they suggest the same conclusion.

use crate::common::scripted::Scripted;
use crate::common::{Client, node, soon};
use pgherd_types::{DcsError, LeaseId};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

const LEASE: LeaseId = LeaseId::new(777);
const KEEPALIVE: &str = r#"{"result":{"header":{"revision":"5"},"ID":"777","TTL":"30"}}"#;
const RANGE: &str = r#"{"header":{"revision":"5"},"count":"1","kvs":[{"key":"L3NlcnZpY2UvbWFpbi9sZWFkZXI=","value":"YQ==","create_revision":"2","mod_revision":"2","lease":"777"}]}"#;

/// The original text and its replacement.
type Corruption = (&'static str, &'static str);

/// The leader, and a server that applies each queued corruption to one response, in order.
struct Fixture {
    leader: Client,
    queue: Arc<Mutex<VecDeque<Corruption>>>,
}

impl Fixture {
    fn start() -> Self {
        let queue = Arc::new(Mutex::new(VecDeque::<Corruption>::new()));
        let pending = queue.clone();
        let server = Scripted::start(move |request| {
            let body = match request.path.as_str() {
                "/v3/lease/keepalive" => KEEPALIVE,
                "/v3/kv/range" => RANGE,
                _ => return Some((404, "Not Found".to_owned())),
            };
            let mut pending = pending.lock().unwrap();
            let applies = pending.front().is_some_and(|(from, _)| body.contains(from));
            let body = match applies.then(|| pending.pop_front()).flatten() {
                Some((from, to)) => body.replace(from, to),
                None => body.to_owned(),
            };
            Some((200, body))
        });
        let leader = node("a", std::slice::from_ref(&server.url));
        Self { leader, queue }
    }

    fn corrupt(&self, corruptions: &[Corruption]) {
        *self.queue.lock().unwrap() = corruptions.iter().copied().collect();
    }

    async fn renewed_ttl_ms(&self) -> Result<u64, DcsError> {
        let grant = self.leader.renew(LEASE, true, soon()).await?;
        Ok(grant.ttl_ms)
    }
}

#[actix_rt::test]
async fn different_corruptions_do_not_cost_the_leader_its_lock() {
    let lease = r#""lease":"777""#;
    let other_lease = [(lease, r#""lease":"377""#), (lease, r#""lease":"737""#)];
    let no_lease = [("lease", "7ease"), ("lease", "l7ase")];
    let no_key = [("kvs", "7vs"), ("L3Nl", "73Nl"), ("L3Nl", "L37l")];
    let expired = [("TTL", "7TL"), other_lease[0]];
    for corruptions in [&other_lease[..], &no_lease, &no_key, &expired] {
        let fixture = Fixture::start();
        fixture.corrupt(corruptions);
        assert_eq!(
            fixture.renewed_ttl_ms().await,
            Ok(30_000),
            "{corruptions:?}"
        );
    }
}

#[actix_rt::test]
async fn a_damaged_field_name_is_not_an_omitted_field() {
    for corruption in [("lease", "l7ase"), ("value", "7alue")] {
        let fixture = Fixture::start();
        fixture.corrupt(&[corruption]);
        let read = fixture.leader.read(soon()).await.map(drop);
        assert!(
            matches!(read, Err(DcsError::OutcomeUnknown(_))),
            "{corruption:?}: {read:?}"
        );
    }
}

#[actix_rt::test]
async fn a_field_of_a_later_etcd_is_ignored() {
    let fixture = Fixture::start();
    fixture.corrupt(&[(r#""lease""#, r#""flags":{"a":1},"lease""#)]);
    let leader = fixture.leader.read(soon()).await.unwrap().cluster.leader;
    assert_eq!(leader.unwrap().lease, Some(LEASE));
}

#[actix_rt::test]
async fn a_corrupted_ttl_does_not_postpone_the_fence_deadline() {
    let fixture = Fixture::start();
    assert_eq!(fixture.renewed_ttl_ms().await, Ok(30_000));
    fixture.corrupt(&[(r#""TTL":"30""#, r#""TTL":"70""#); 2]);
    assert_eq!(fixture.renewed_ttl_ms().await, Ok(30_000));
    assert_eq!(fixture.renewed_ttl_ms().await, Ok(30_000));
}
