//! The client for the Kubernetes API (docs/reference/files.md).
//!
//! The API has neither leases nor transactions. The adapter presents the annotations of four
//! objects and of the Pods as keys with revisions and leases, and times the leases itself.
//!
//! - `api` sends requests, with `options`, `credentials`, `error` and `bypass`.
//! - `object` names and parses the objects. `keys` and `record` interpret their annotations.
//! - `cache` holds the objects and times their records on `clock`. `reading` and `watch` feed it.
//! - `key_store` executes conditional writes, `lock` acquires and renews the leader lock, and
//!   `lease` renews everything else. `pacing` times their retries.
//! - `member` stores the member key, and `deleted_pod` keeps that of a force-deleted leader.
//! - `takeover` replaces a leader whose lock has not expired.
//! - `labels` and `routing` lead clients to the primary.
//!
//! In each `loop_wait`, an idle member sends two lists and one patch of its Pod, and the leader one
//! more patch. Other members send another list shortly before the lock would expire. Two watches
//! deliver the changes. Renewals cause no reads, and new WAL positions wait for the next regular
//! read. A watch that lags 5 s behind the lists and the agent's own writes is reopened.

mod api;
mod bypass;
mod cache;
mod clock;
mod credentials;
mod deleted_pod;
mod error;
mod key_store;
mod keys;
mod labels;
mod lease;
mod lock;
mod member;
mod object;
mod options;
mod pacing;
mod reading;
mod record;
mod routing;
mod takeover;
mod watch;

pub use options::{
    ApiServer, Credentials, LeaderAddress, Objects, Port, RoleLabels, SharedServer, endpoint,
};

use crate::conditional::Writer;
use crate::conditions::KUBERNETES_REQUEST_FAILED;
use crate::emulated_lease::Leases;
use crate::layout::Layout;
use crate::port::{Capabilities, Dcs, DcsWrites, Reading, Watch, WatchEnded};
use async_trait::async_trait;
use object::{Id, Kind, Names};
use pgherd_conditions::FindingSet;
use pgherd_types::{
    ChangeIndex, DcsResult, DcsSurvey, DcsWrite, Error, Instant, LeaseId, MemberName, Revision,
    RevisionGuard, StatusKey, StoreDescription, SyncWrite, TakeOver, err,
};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

pub const CAPABILITIES: Capabilities = Capabilities {
    transactions: false,
    takeover: true,
    native_leases: false,
    unique_names: true,
};

/// The timeout of requests that no caller waits for.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn description(objects: &Objects, scope: &str) -> StoreDescription {
    let names = Names::new(objects, scope);
    let annotate = |id| format!("kubectl annotate {}", names.for_kubectl(&id));
    let initialize = format!("{} initialize- {}-", annotate(Id::Config), record::CLAIM);
    StoreDescription::new("Kubernetes", "remove the annotation ".to_owned())
        .with_delete_command("leader", format!("{} leader-", annotate(Id::Leader)))
        .with_delete_command("initialize", initialize)
}

/// An empty `member` marks a command-line client.
pub(crate) fn open(
    server: SharedServer,
    objects: Objects,
    scope: &str,
    member: MemberName,
) -> Box<dyn Dcs> {
    Box::new(Rc::new(Kubernetes {
        api: api::Api::new(server),
        names: Names::new(&objects, scope),
        layout: Layout::new(&objects.namespace, scope, member),
        description: description(&objects, scope),
        objects,
        cache: RefCell::default(),
        leases: Leases::default(),
        revoked: RefCell::default(),
        timestamps: record::Timestamps::default(),
        labeling: tokio::sync::Mutex::new(()),
        member_writes: tokio::sync::Mutex::new(()),
        pod_is_rejected: Cell::new(false),
        services: RefCell::default(),
        pod_error: RefCell::default(),
        labeling_failed: Cell::new(false),
    }))
}

struct Kubernetes {
    api: api::Api,
    objects: Objects,
    names: Names,
    layout: Layout,
    description: StoreDescription,
    cache: RefCell<cache::Cache>,
    leases: Leases,
    /// The records of these leases are void for this client, even if they could not be removed.
    revoked: RefCell<BTreeSet<LeaseId>>,
    timestamps: record::Timestamps,
    /// Held while the labels of this member's Pod are being changed.
    labeling: tokio::sync::Mutex<()>,
    /// Held while the member key is being written.
    member_writes: tokio::sync::Mutex<()>,
    /// The API server rejects patches of this member's Pod, but not those of the `config` object.
    pod_is_rejected: Cell<bool>,
    /// The Services that have been requested, each with the UID of its owner.
    services: RefCell<BTreeMap<Id, Option<String>>>,
    /// Why a patch of this member's Pod last failed.
    pod_error: RefCell<Error>,
    labeling_failed: Cell<bool>,
}

impl Kubernetes {
    fn me(&self) -> &str {
        self.layout.me().as_str()
    }

    fn own_pod(&self) -> Id {
        Id::Pod(self.me().to_owned())
    }

    /// Runs a task that must not delay a renewal, a promotion or a demotion.
    fn in_background(self: &Rc<Self>, task: impl AsyncFnOnce(&Self, Instant) + 'static) {
        let (this, deadline) = (self.clone(), pgherd_clock::boottime() + BACKGROUND_TIMEOUT);
        tokio::task::spawn_local(async move { task(&this, deadline).await });
    }
}

/// For tasks that are repeated with every renewal. `task` completes "could not".
fn report(api: &api::Api, task: &str, result: DcsResult<()>) {
    let text = result
        .err()
        .map(|cause| err!("could not {task}", source = cause));
    api.findings.set(&KUBERNETES_REQUEST_FAILED, task, text);
}

#[async_trait(?Send)]
impl Dcs for Rc<Kubernetes> {
    fn description(&self) -> StoreDescription {
        self.description.clone()
    }
    fn capabilities(&self) -> Capabilities {
        CAPABILITIES
    }
    async fn read(&self, deadline: Instant) -> DcsResult<Reading> {
        let reading = self.read_cluster(deadline).await?;
        self.update_labels_soon();
        self.discover_api_servers_soon();
        Ok(reading)
    }
    async fn remove_all(&self, deadline: Instant) -> DcsResult<()> {
        self.remove_cluster(deadline).await
    }
    async fn watch(
        &self,
        after: Option<ChangeIndex>,
        deadline: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        self.open_watch(after, deadline).await
    }
    /// The API server reveals nothing about its own health to a service account. The request
    /// verifies the credentials.
    async fn survey(&self, _: bool, deadline: Instant) -> DcsResult<DcsSurvey> {
        if !self.api.has_accepted_credentials() {
            self.list(Kind::State, deadline).await?;
        }
        let failures = Vec::from_iter(self.pod_failure());
        Ok(DcsSurvey {
            troubles: failures.clone(),
            failures,
            ..DcsSurvey::default()
        })
    }
    fn login_refused(&self) -> Option<Error> {
        self.api.login_refused()
    }
    fn findings(&self) -> FindingSet {
        self.api.findings.clone()
    }

    fn index_seen(&self) -> ChangeIndex {
        self.cache.borrow().index()
    }
}

#[async_trait(?Send)]
impl DcsWrites for Rc<Kubernetes> {
    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        prove_leader: bool,
        deadline: Instant,
    ) -> DcsResult<()> {
        self.move_to_lease(from, to, prove_leader, deadline).await
    }
    async fn acquire(
        &self,
        lease: LeaseId,
        sync: RevisionGuard,
        deadline: Instant,
    ) -> DcsResult<()> {
        let result = self.acquire_lock(lease, sync, deadline).await;
        self.route_clients_soon(result.is_ok());
        result
    }
    async fn take_over(
        &self,
        lease: LeaseId,
        takeover: TakeOver,
        deadline: Instant,
    ) -> DcsResult<Revision> {
        let result = self.take_over_lock(lease, &takeover, deadline).await;
        self.route_clients_soon(result.is_ok());
        result
    }
    async fn repeat_sync(&self, write: SyncWrite, deadline: Instant) -> DcsResult<()> {
        Writer::new(&**self).rewrite_sync(&write, deadline).await
    }
    async fn release(
        &self,
        lease: LeaseId,
        status: Option<StatusKey>,
        deadline: Instant,
    ) -> DcsResult<()> {
        let writer = Writer::new(&**self);
        writer.release_leader(lease, status, deadline).await?;
        // The agent may exit next, which would cancel a background task.
        if !self.pod_is_rejected.get() {
            self.update_labels(pacing::halfway_to(deadline)).await;
        }
        Ok(())
    }
    async fn write(
        &self,
        lease: Option<LeaseId>,
        write: DcsWrite,
        deadline: Instant,
    ) -> DcsResult<()> {
        match (write, lease) {
            (DcsWrite::Member(doc), Some(lease)) => self.write_member(lease, &doc, deadline).await,
            // Every version of Patroni reads the annotation that `status` is stored in.
            (DcsWrite::LegacyOptime(_), Some(_)) => Ok(()),
            (write, _) => {
                let writer = Writer::new(&**self);
                writer.guarded_write(lease, write, deadline).await
            }
        }
    }
}
