//! Reads all keys of the cluster, linearizably, and the state of Consul.

use super::Consul;
use super::client::Request;
use super::failure::{self, Failure};
use super::view::Snapshot;
use super::wire::{self, Entry, stored_name};
use crate::port::Reading;
use pgherd_clock::boottime;
use pgherd_types::{DcsResult, DcsSurvey, Instant};
use std::rc::Rc;

/// The request for one key, or for the keys with a prefix.
pub(super) fn query(key: &str) -> Request {
    Request::get(&format!("kv/{}", stored_name(key))).expecting(404)
}

impl Consul {
    pub(super) async fn read_cluster(&self, deadline: Instant) -> DcsResult<Reading> {
        let snapshot = self.read_snapshot(deadline).await?;
        Ok(Reading::of(
            &self.layout,
            snapshot.index,
            &snapshot.keys,
            snapshot.next_expiry,
        ))
    }

    pub(super) async fn read_snapshot(&self, deadline: Instant) -> Result<Rc<Snapshot>, Failure> {
        let before = self.view.borrow().last();
        let request = query(self.layout.prefix())
            .with("recurse")
            .with("consistent");
        let response = self.client.send(&request, deadline).await?;
        let (index, entries) = wire::entries(&response)?;
        if response.is_filtered {
            return Err(failure::permission_denied(
                "read some of the cluster's keys",
            ));
        }
        self.verify_read_permission(&entries, deadline).await?;
        // The index of a prefix also decreases when Consul forgets a deletion. Only a restore from a
        // backup gives a key an older version than an earlier read returned.
        let is_older = |entry: &Entry| {
            before
                .entry(&entry.key)
                .is_some_and(|it| entry.modify_index < it.modify_index)
        };
        let index = if entries.iter().any(is_older) {
            index
        } else {
            index.max(before.index)
        };
        self.index_seen.set(index);
        let own = self.sessions.ids();
        Ok(self
            .view
            .borrow_mut()
            .update(index, entries, &own, boottime()))
    }

    /// A listing silently omits the keys that the token may not read, so a running cluster could
    /// appear to need a bootstrap. Only the read of a single key is refused.
    async fn verify_read_permission(
        &self,
        entries: &[Entry],
        deadline: Instant,
    ) -> Result<(), Failure> {
        let key = self.layout.key("initialize");
        if !entries.iter().any(|entry| entry.key == stored_name(&key)) {
            self.client
                .send(&query(&key).with("consistent"), deadline)
                .await?;
        }
        Ok(())
    }

    pub(super) async fn survey_consul(&self, deadline: Instant) -> DcsResult<DcsSurvey> {
        // The list of servers needs no permission, so it would not reveal an invalid token.
        self.verify_read_permission(&[], deadline).await?;
        let response = self
            .client
            .send(&Request::get("status/peers"), deadline)
            .await?;
        let servers: Vec<String> = response.json()?;
        Ok(DcsSurvey {
            members: u32::try_from(servers.len()).unwrap_or(u32::MAX),
            troubles: self.registrar.problem().into_iter().collect(),
            failures: self.registrar.problem().into_iter().collect(),
            ..DcsSurvey::default()
        })
    }
}
