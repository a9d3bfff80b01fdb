//! The client for ZooKeeper 3.6 and later (docs/operate/external-etcd.md).
//!
//! Nodes and values are those of Patroni. A lease is a session, and its keys are ephemeral nodes.
//! Any request keeps a session alive, so a lease's session carries only renewals and the creation
//! of its nodes. Reads, other writes and the watch use sessions that own nothing.
//!
//! The client libraries send pings in the background, and do not reveal a session's password. With
//! them, a leader could not let its lease expire, and a restarted agent could not resume it.
//!
//! - `wire` contains the message formats, and `failure` classifies errors.
//! - `connection` is one connection, and `sasl` its DIGEST-MD5 login.
//! - `ensemble` selects a server, and `resolver` remembers its addresses.
//! - `tree` reads the cluster's nodes, and `view` presents them as keys with leases.
//! - `reading` makes those reads linearizable, and `watch` reports changes.
//! - `lease` maintains sessions, `session_file` stores their passwords, and `heartbeat` shows other
//!   members when they were renewed.
//! - `txn` translates conditional writes, and `nodes` creates and deletes whole paths.

mod connection;
mod ensemble;
mod failure;
mod heartbeat;
mod lease;
mod nodes;
mod options;
mod reading;

mod sasl;
mod session_file;
mod tree;
mod txn;
mod view;
mod watch;
mod wire;

pub use options::{Acl, Credential, PERMISSIONS, SharedServer, ZooKeeperServer};

use crate::layout::Layout;
use crate::port::{Capabilities, Dcs, Reading, Watch, WatchEnded};
use async_trait::async_trait;
use ensemble::{Ensemble, Slot};
use heartbeat::LeaderTimer;
use lease::Session;
use pgherd_conditions::FindingSet;
use pgherd_types::{ChangeIndex, DcsResult, DcsSurvey, Error, Instant, LeaseId, StoreDescription};
use session_file::SessionFile;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use view::View;

pub const CAPABILITIES: Capabilities = Capabilities {
    transactions: true,
    takeover: true,
    native_leases: true,
    unique_names: false,
};

pub(crate) fn description(layout: &Layout) -> StoreDescription {
    StoreDescription::new("ZooKeeper", format!("zkCli.sh delete {}", layout.prefix()))
}

/// Does not connect until the first request. Must be called on the thread that uses the result.
pub(crate) fn open(server: SharedServer, layout: Layout, state_dir: Option<&Path>) -> Box<dyn Dcs> {
    Box::new(ZooKeeper {
        ensemble: Rc::new(Ensemble::new(server)),
        connection: Slot::default(),
        sessions: RefCell::default(),
        has_had_session: Cell::new(false),
        inherited: Cell::new(None),
        session_file: state_dir.map(SessionFile::new),
        findings: FindingSet::default(),
        view: RefCell::new(View::new(layout.clone())),
        leader_timer: Rc::default(),
        index_seen: Cell::new(0),
        layout,
    })
}

struct ZooKeeper {
    ensemble: Rc<Ensemble>,
    layout: Layout,
    /// For every request that needs no particular session.
    connection: Slot,
    /// The leases of this agent.
    sessions: RefCell<BTreeMap<LeaseId, Rc<Session>>>,
    has_had_session: Cell<bool>,
    /// The lease of a previous agent whose session cannot be resumed, until its keys have moved.
    inherited: Cell<Option<LeaseId>>,
    session_file: Option<SessionFile>,
    findings: FindingSet,
    view: RefCell<View>,
    leader_timer: Rc<LeaderTimer>,
    index_seen: Cell<i64>,
}

#[async_trait(?Send)]
impl Dcs for ZooKeeper {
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
        self.remove_cluster(deadline).await
    }
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        let (ensemble, timer) = (self.ensemble.clone(), self.leader_timer.clone());
        watch::open(ensemble, timer, &self.layout, after, deadline).await
    }
    async fn survey(&self, _leading: bool, deadline: Instant) -> DcsResult<DcsSurvey> {
        self.survey_ensemble(deadline).await
    }
    fn login_refused(&self) -> Option<Error> {
        self.ensemble.login_refused()
    }
    fn incompatibility(&self) -> Option<Error> {
        let is_incompatible = self.ensemble.resumes_sessions() == Some(false);
        is_incompatible.then(failure::no_resumption)
    }
    fn findings(&self) -> FindingSet {
        self.findings.clone()
    }

    fn index_seen(&self) -> ChangeIndex {
        ChangeIndex(self.index_seen.get())
    }
}
