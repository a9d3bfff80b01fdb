//! The client for etcd's v3 API, which uses the JSON gateway (docs/reference/files.md).
//!
//! It requires etcd 3.3 or later, because earlier versions cannot compare a key's lease in a
//! transaction, and that comparison is what prevents a deposed leader from writing.
//!
//! A late lease renewal demotes the primary, and with `ttl: 5` a renewal has only about 3 s to
//! succeed. One frozen or partitioned etcd member, including etcd's own leader, must not delay it,
//! so requests are hedged (`http::transport`). Every request must therefore tolerate duplication.
//! Reads and renewals are idempotent, and every write has a condition that a duplicate fails. If
//! the outcome of a write is unknown, the client reads the key back (`conditional::settle`).
//!
//! - `request` sends a request with the authentication token, and `wire` contains the JSON formats.
//! - `key_store` executes the conditional writes.
//! - `lease` keeps a lease alive, and `renewal` decides whether the last renewal is still valid.
//! - `reading` reads the cluster's keys, `watch` reports changes, and `survey` reads the state of
//!   etcd.
//!
//! # Error handling
//!
//! - The member list of etcd is refreshed every minute.
//! - A wrong password is fatal at startup. Later it is treated as a DCS outage.
//! - A rejected token is replaced, with backoff. A permission error fails the request immediately,
//!   because a new token would not help.
//! - A learner rejects most requests, so the next endpoint is tried.
//! - An endpoint that belongs to a different etcd cluster is ignored, until all endpoints respond
//!   for that cluster and none for the known one.
//! - When etcd has exceeded its space quota, writes fail, but leases are renewed and the primary
//!   keeps running.

mod key_store;
mod lease;
mod reading;
mod renewal;
mod request;
mod survey;
pub(crate) mod version;
mod watch;
mod wire;

#[cfg(test)]
mod golden_tests;

use crate::etcd::client::Client;
use crate::etcd::{self, EtcdApi, SharedServer};
use crate::layout::Layout;
use crate::port::{Capabilities, Dcs, Reading, Watch, WatchEnded};
use async_trait::async_trait;
use pgherd_conditions::FindingSet;
use pgherd_types::{ChangeIndex, DcsResult, DcsSurvey, Error, Instant, StoreDescription};
use reading::KeyCache;
use renewal::Renewals;
use std::cell::RefCell;
use survey::LeadershipMoves;

/// Must be created on the thread that uses it.
pub(crate) struct Etcd3 {
    client: Client,
    layout: Layout,
    cache: RefCell<KeyCache>,
    renewals: Renewals,
    moves: LeadershipMoves,
    findings: FindingSet,
}

impl Etcd3 {
    /// Does not connect until the first request.
    pub fn new(server: SharedServer, layout: Layout) -> Self {
        Self {
            client: Client::new(server),
            layout,
            cache: RefCell::default(),
            renewals: Renewals::default(),
            moves: LeadershipMoves::default(),
            findings: FindingSet::default(),
        }
    }
}

#[async_trait(?Send)]
impl Dcs for Etcd3 {
    fn description(&self) -> StoreDescription {
        etcd::description(&self.layout)
    }
    fn capabilities(&self) -> Capabilities {
        EtcdApi::V3.capabilities()
    }
    async fn read(&self, deadline: Instant) -> DcsResult<Reading> {
        self.read_prefix(deadline).await
    }
    async fn remove_all(&self, deadline: Instant) -> DcsResult<()> {
        self.remove_prefix(deadline).await
    }
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        let open = async |at: &_| self.watch_at(at, after.map(|index| index.0)).await;
        Ok(Box::new(self.client.first_watch(open, deadline).await?))
    }
    async fn survey(&self, leading: bool, deadline: Instant) -> DcsResult<DcsSurvey> {
        self.survey_etcd(leading, deadline).await
    }
    fn watch_broke(&self) {
        self.client.transport.count_incident();
    }
    fn move_leader_hint(&self) -> Option<&'static str> {
        (!self.client.settings().move_leader).then_some("set etcd3.move_leader: true")
    }
    fn login_refused(&self) -> Option<Error> {
        self.client.login_refused()
    }
    fn findings(&self) -> FindingSet {
        self.findings.clone()
    }

    fn index_seen(&self) -> ChangeIndex {
        self.client.index_seen()
    }
}
