//! The client for Consul (docs/operate/external-etcd.md).
//!
//! Keys, values and sessions are those of Patroni. A session alone cannot fence a primary: it ends
//! at once if its node leaves the catalog, and a deposed Consul leader may confirm its renewal. A
//! lease is therefore a number of our own, which the leader publishes in a heartbeat key. It
//! outlives its session, and the other members time it themselves.
//!
//! - `client` sends requests, `failure` classifies errors, and `wire` contains the JSON formats.
//! - `heartbeat` defines that key, and `view` presents Consul's keys as keys with leases.
//! - `reading` reads the keys, and `watch` reports changes.
//! - `lease` maintains sessions, and `txn` translates conditional writes.
//! - `service` registers the member for service discovery.

mod client;
mod failure;
mod heartbeat;
mod lease;
mod options;
mod reading;
mod service;
mod txn;
mod view;
mod watch;
mod wire;

pub use options::{Consistency, ConsulServer, Service, SharedServer, endpoint};

use crate::layout::Layout;
use crate::port::{Capabilities, Dcs, Reading, Watch, WatchEnded};
use async_trait::async_trait;
use client::Client;
use lease::Sessions;
use pgherd_types::{ChangeIndex, DcsResult, DcsSurvey, Error, Instant, StoreDescription};
use service::Registrar;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use view::View;

pub const CAPABILITIES: Capabilities = Capabilities {
    transactions: true,
    takeover: true,
    native_leases: false,
    unique_names: false,
};

pub(crate) fn description(layout: &Layout) -> StoreDescription {
    let prefix = wire::stored_name(layout.prefix());
    StoreDescription::new("Consul", format!("consul kv delete {prefix}"))
}

/// Does not connect until the first request. Must be called on the thread that uses the result.
pub(crate) fn open(server: SharedServer, scope: &str, layout: Layout) -> Box<dyn Dcs> {
    let client = Rc::new(Client::new(server));
    Box::new(Consul {
        registrar: Rc::new(Registrar::new(client.clone(), scope, layout.me().clone())),
        session_name: format!("{scope}-{}", layout.me()),
        view: RefCell::new(View::new(layout.clone())),
        sessions: Sessions::default(),
        index_seen: Cell::new(0),
        client,
        layout,
    })
}

struct Consul {
    client: Rc<Client>,
    layout: Layout,
    session_name: String,
    sessions: Sessions,
    view: RefCell<View>,
    registrar: Rc<Registrar>,
    index_seen: Cell<i64>,
}

#[async_trait(?Send)]
impl Dcs for Consul {
    fn description(&self) -> StoreDescription {
        description(&self.layout)
    }
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }
    async fn read(&self, deadline: Instant) -> DcsResult<Reading> {
        self.read_cluster(deadline).await
    }
    async fn remove_all(&self, deadline: Instant) -> DcsResult<()> {
        self.remove_prefix(deadline).await
    }
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        watch::open(self.client.clone(), self.layout.clone(), after, deadline).await
    }
    async fn survey(&self, _leading: bool, deadline: Instant) -> DcsResult<DcsSurvey> {
        self.survey_consul(deadline).await
    }
    fn login_refused(&self) -> Option<Error> {
        self.client.login_refused()
    }
    fn index_seen(&self) -> ChangeIndex {
        ChangeIndex(self.index_seen.get())
    }
}
