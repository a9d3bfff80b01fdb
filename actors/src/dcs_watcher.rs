//! The DCS watcher: owns the lease, the request connections and the reading of the cluster, and serves the
//! coordinator's DCS commands. Every command runs as a future of its own, so a renewal never queues behind anything.
//! Run it on an arbiter of its own. One file for each task: `lease_manager` (commands), `reader` (the cluster to the
//! coordinator), `watch_link` (hints when to read), `surveyor` (the store itself).

mod lease_manager;
mod reader;
mod surveyor;
mod watch_link;

use crate::mailbox::MAILBOX_CAPACITY;
use actix::prelude::*;
use lease_manager::{LeaseManager, OwnMember};
use pgherd_clock::Cadence;
use pgherd_dcs::{Dcs, EtcdOptions};
use pgherd_kernel::Me;
use pgherd_protocol::coordinator::{ClusterObserved, DcsLost, DcsSurveyed};
use pgherd_protocol::dcs_watcher::{
    AcquireLease, ChangeTimes, FreshCluster, KeysChanged, LinkLost, News, ReadCluster,
    ReleaseLease, RenewLease, Renewed, RepeatSync, TakeOverLead, TookOver, WriteKey,
};
use pgherd_types::{DcsError, LeaseGrant, LeaseId};
use reader::Reader;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use surveyor::{Listeners, Surveyor};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use watch_link::WatchLink;

/// Why an agent must end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// etcd refuses the user or password, and has never accepted it.
    Login(String),
    Name(String),
}

/// Sends the reason at most once.
#[derive(Clone)]
struct ExitNotice(Rc<Cell<Option<oneshot::Sender<Refusal>>>>);

impl ExitNotice {
    fn say(&self, refusal: Refusal) {
        if let Some(listener) = self.0.take() {
            let _ = listener.send(refusal);
        }
    }
}

#[derive(Clone, Debug)]
pub struct WatcherOptions {
    pub etcd: EtcdOptions,
    /// In use until the first `ChangeTimes`.
    pub times: ChangeTimes,
    /// The lease of an earlier run of the agent, which this run takes over.
    pub adopt_lease: Option<Adopted>,
}

/// The lease of an earlier run of the agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Adopted {
    pub id: LeaseId,
    /// The ttl that was requested for it, if it is recorded.
    pub asked_ttl_ms: Option<u64>,
}

pub struct DcsWatcher {
    dcs: Rc<dyn Dcs>,
    leases: Rc<LeaseManager>,
    reader: Rc<Reader>,
    survey: Option<Listeners>,
    tasks: Vec<JoinHandle<()>>,
}

impl DcsWatcher {
    /// Must be created on the thread that it runs on.
    pub fn new(
        options: &WatcherOptions,
        observed: Recipient<ClusterObserved>,
        lost: Recipient<DcsLost>,
    ) -> Self {
        Self::with_dcs(
            pgherd_dcs::open(&options.etcd),
            options.times,
            options.adopt_lease,
            observed,
            lost,
        )
    }

    /// For tests: uses this implementation of the DCS.
    pub fn with_dcs(
        dcs: Rc<dyn Dcs>,
        times: ChangeTimes,
        adopt_lease: Option<Adopted>,
        observed: Recipient<ClusterObserved>,
        lost: Recipient<DcsLost>,
    ) -> Self {
        let reader = Rc::new(Reader::new(dcs.clone(), times, observed, lost));
        let leases = Rc::new(LeaseManager::new(
            dcs.clone(),
            times.ttl,
            adopt_lease,
            reader.clone(),
        ));
        Self {
            dcs,
            leases,
            reader,
            survey: None,
            tasks: Vec::new(),
        }
    }

    /// Lets renewals set this cadence, and the regular readings follow it.
    pub fn in_cadence(self, cadence: Cadence) -> Self {
        self.reader.follow(cadence);
        self
    }

    /// Adds receivers for the state of etcd, and for the reason if this agent must end.
    pub fn telling(
        mut self,
        me: &Me,
        surveyed: Recipient<DcsSurveyed>,
        refused: oneshot::Sender<Refusal>,
    ) -> Self {
        let exit_notice = ExitNotice(Rc::new(Cell::new(Some(refused))));
        let (name, api_url, predecessor) = (me.name.clone(), me.api_url.clone(), me.predecessor);
        self.leases.introduce(OwnMember {
            name,
            api_url,
            predecessor,
            exit_notice: exit_notice.clone(),
        });
        self.survey = Some(Listeners {
            surveyed,
            refused: exit_notice,
        });
        self
    }
}

impl Actor for DcsWatcher {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(MAILBOX_CAPACITY);
        let hints = ctx.address();
        let link = WatchLink::new(
            self.dcs.clone(),
            hints.clone().recipient(),
            hints.recipient(),
            self.reader.missed_change(),
        );
        self.tasks = vec![
            actix_rt::spawn(self.reader.clone().run()),
            actix_rt::spawn(link.run()),
        ];
        if let Some(listeners) = self.survey.take() {
            let surveyor = Surveyor::new(self.dcs.clone(), self.leases.clone(), listeners);
            self.tasks.push(actix_rt::spawn(surveyor.run()));
        }
    }
}

impl Drop for DcsWatcher {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Handler<RenewLease> for DcsWatcher {
    type Result = ResponseFuture<Result<Renewed, DcsError>>;
    fn handle(&mut self, message: RenewLease, _: &mut Self::Context) -> Self::Result {
        self.reader.renewing();
        let leases = self.leases.clone();
        let RenewLease {
            prove_leader,
            new_ttl,
            deadline,
        } = message;
        Box::pin(async move { leases.renew(prove_leader, new_ttl, deadline).await })
    }
}

impl Handler<AcquireLease> for DcsWatcher {
    type Result = ResponseFuture<Result<LeaseGrant, DcsError>>;
    fn handle(
        &mut self,
        AcquireLease { sync, deadline }: AcquireLease,
        _: &mut Self::Context,
    ) -> Self::Result {
        let leases = self.leases.clone();
        Box::pin(async move { leases.acquire(sync, deadline).await })
    }
}

impl Handler<TakeOverLead> for DcsWatcher {
    type Result = ResponseFuture<Result<TookOver, DcsError>>;
    fn handle(
        &mut self,
        TakeOverLead { takeover, deadline }: TakeOverLead,
        _: &mut Self::Context,
    ) -> Self::Result {
        let leases = self.leases.clone();
        Box::pin(async move { leases.take_over(takeover, deadline).await })
    }
}

impl Handler<RepeatSync> for DcsWatcher {
    type Result = ResponseFuture<Result<(), DcsError>>;
    fn handle(
        &mut self,
        RepeatSync { write, deadline }: RepeatSync,
        _: &mut Self::Context,
    ) -> Self::Result {
        let leases = self.leases.clone();
        Box::pin(async move { leases.repeat_sync(write, deadline).await })
    }
}

impl Handler<ReleaseLease> for DcsWatcher {
    type Result = ResponseFuture<Result<(), DcsError>>;
    fn handle(
        &mut self,
        ReleaseLease { status, deadline }: ReleaseLease,
        _: &mut Self::Context,
    ) -> Self::Result {
        let leases = self.leases.clone();
        Box::pin(async move { leases.release(status, deadline).await })
    }
}

impl Handler<WriteKey> for DcsWatcher {
    type Result = ResponseFuture<Result<(), DcsError>>;
    fn handle(
        &mut self,
        WriteKey { write, deadline }: WriteKey,
        _: &mut Self::Context,
    ) -> Self::Result {
        let leases = self.leases.clone();
        Box::pin(async move { leases.write(write, deadline).await })
    }
}

impl Handler<ReadCluster> for DcsWatcher {
    type Result = ResponseFuture<Result<FreshCluster, DcsError>>;
    fn handle(
        &mut self,
        ReadCluster { deadline }: ReadCluster,
        _: &mut Self::Context,
    ) -> Self::Result {
        let (dcs, read_at) = (self.dcs.clone(), pgherd_clock::boottime());
        Box::pin(async move {
            let cluster = Arc::new(dcs.read(deadline).await?.cluster);
            Ok(FreshCluster { cluster, read_at })
        })
    }
}

impl Handler<ChangeTimes> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, times: ChangeTimes, _: &mut Self::Context) {
        self.leases.change_ttl(times.ttl);
        self.reader.change_times(times);
    }
}

impl Handler<KeysChanged> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, KeysChanged { revision, news }: KeysChanged, _: &mut Self::Context) {
        self.reader.heard(revision);
        match news {
            News::Opened => self.reader.request_reading(),
            News::Changed => self.reader.request_revision(revision),
            News::Moved => {}
        }
    }
}

impl Handler<LinkLost> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, LinkLost { why }: LinkLost, _: &mut Self::Context) {
        log::debug!("the watch on etcd ended: {why}; opening it again");
        self.reader.request_reading();
    }
}
