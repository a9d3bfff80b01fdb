//! The client for etcd's legacy v2 API (docs/reference/files.md).
//!
//! This API has neither leases nor transactions. `lease_state` maps the emulated leases of
//! `crate::emulated_lease` to its keys. A condition can check only the index of the key being
//! written.
//!
//! - `wire` defines the requests and responses, `request` sends them, and `settle` retries a write
//!   until its outcome is known.
//! - `lease` renews keys, `leader` acquires and releases the leader key, and `kv` defines the
//!   conditions of all other writes.
//! - `reading` reads the cluster's keys, `watch` reports changes, and `survey` reads the state of
//!   etcd.
//!
//! Each key has its own TTL and is rewritten at every renewal. The leader lock is owned if it has
//! this member's name and the creation index that this agent recorded. A condition on the lock
//! becomes a read of the lock followed by a compare-and-swap on the target key. Where v3 writes a
//! key and `status` in one transaction, v2 writes `status` first. A newly created lock that fails
//! its confirmation is deleted. If the confirmation times out, the next renewal deletes it.
//!
//! Every quorum read is a write to etcd's log, so reads cost more than with v3. Names that begin
//! with `_` are rejected because etcd hides such keys.
//!
//! The emulation is weaker than v3 in three ways:
//!
//! - Acquiring the lock cannot be conditional on other keys, so the agent confirms them afterwards
//!   (`leader`).
//! - A leader can lose the lock between checking it and writing, so a deposed leader's last update
//!   of `status`, `history` or `sync` can arrive late. The new leader overwrites it with its first
//!   write. This cannot cause split-brain, because only the leader key authorizes a primary.
//! - Expiry depends on the wall clocks of the etcd members: one computes the expiry time, and
//!   etcd's leader enforces it. The agent therefore adds the measured clock skew to each TTL
//!   (`survey`).

mod kv;
mod leader;
mod lease;
mod lease_state;
mod reading;
mod request;
mod settle;
mod survey;
mod watch;
mod wire;

use crate::emulated_lease::Leases;
use crate::etcd::client::Client;
use crate::etcd::{self, EtcdApi, SharedServer};
use crate::layout::Layout;
use crate::port::{Capabilities, Dcs, Reading, Watch, WatchEnded};
use async_trait::async_trait;
use pgherd_types::{ChangeIndex, DcsResult, DcsSurvey, Error, Instant, StoreDescription};
use reading::LastReading;
use std::cell::{Cell, RefCell};

/// Must be created on the thread that uses it.
pub(crate) struct Etcd2 {
    client: Client,
    layout: Layout,
    leases: Leases,
    /// The number of requests for the leader key in progress.
    acquiring: Cell<u32>,
    last_reading: RefCell<LastReading>,
    /// Added to the TTL of every key.
    skew_allowance_s: Cell<u64>,
}

impl Etcd2 {
    /// Does not connect until the first request.
    pub fn new(server: SharedServer, layout: Layout) -> Self {
        Self {
            layout,
            client: Client::new(server),
            leases: Leases::default(),
            acquiring: Cell::new(0),
            last_reading: RefCell::default(),
            skew_allowance_s: Cell::new(survey::SKEW_ALLOWANCE_MIN_S),
        }
    }
}

#[async_trait(?Send)]
impl Dcs for Etcd2 {
    fn description(&self) -> StoreDescription {
        etcd::description(&self.layout)
    }
    fn capabilities(&self) -> Capabilities {
        EtcdApi::V2.capabilities()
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
    async fn survey(&self, _leading: bool, deadline: Instant) -> DcsResult<DcsSurvey> {
        self.survey_etcd(deadline).await
    }
    fn login_refused(&self) -> Option<Error> {
        self.client.login_refused()
    }
    fn index_seen(&self) -> ChangeIndex {
        self.client.index_seen()
    }
}
