//! The DCS watcher owns the lease and the request connections, reads the cluster, and executes the
//! coordinator's DCS commands. Every command is a separate future, so a renewal is never queued
//! behind another command. Run the actor on a dedicated arbiter. Each task has a module:
//! `lease_manager` (commands), `reader` (cluster state), `watch_link` (change notifications) and
//! `surveyor` (health of the DCS).

mod lease_manager;
mod reader;
mod surveyor;
mod watch_link;

use crate::last_lease::LastLease;
use crate::mailbox::{MAILBOX_CAPACITY, spawn_response};
use actix::prelude::*;
use lease_manager::{LeaseManager, OwnMember};
use pgherd_clock::Cadence;
use pgherd_dcs::{Dcs, DcsOptions};
use pgherd_kernel::Me;
use pgherd_messages::coordinator::{ClusterObserved, DcsLost, DcsSurveyed};
use pgherd_messages::dcs_watcher::{
    ChangeTimes, DcsCommand, FreshCluster, KeysChanged, LinkLost, News,
};
use pgherd_process::task;
use pgherd_types::{Error, LeaseId};
use reader::Reader;
use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use surveyor::{Listeners, Surveyor};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use watch_link::WatchLink;

/// Why the agent must exit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The DCS rejects the credentials and has never accepted them, or it is incompatible.
    Login(Error),
    Name(Error),
}

/// Sends the reason at most once.
#[derive(Clone)]
struct ExitNotice(Rc<Cell<Option<oneshot::Sender<Refusal>>>>);

impl ExitNotice {
    fn send(&self, refusal: Refusal) {
        if let Some(listener) = self.0.take() {
            let _ = listener.send(refusal);
        }
    }
}

#[derive(Clone, Debug)]
pub struct WatcherOptions {
    pub dcs: DcsOptions,
    /// In use until the first `ChangeTimes`.
    pub times: ChangeTimes,
    /// The lease of a previous agent, which this agent adopts.
    pub adopt_lease: Option<Adopted>,
    /// The API URL of a previous agent whose leader lock could not be looked up at startup.
    pub adopt_lock_at: Option<String>,
    pub last_lease: Option<LastLease>,
}

/// The lease of a previous agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Adopted {
    pub id: LeaseId,
    /// The ttl that was requested for it, if it is recorded.
    pub requested_ttl_ms: Option<u64>,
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
        let watcher = Self::with_dcs(
            options.dcs.open().into(),
            options.times,
            options.adopt_lease,
            observed,
            lost,
        );
        watcher
            .leases
            .last_lease
            .replace(options.last_lease.clone());
        if let Some(api_url) = options.adopt_lock_at.clone() {
            watcher
                .leases
                .adopt_lock_of(options.dcs.member.clone(), api_url);
        }
        watcher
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

    /// Aligns regular reads with lease renewals through this cadence.
    pub fn in_cadence(self, cadence: Cadence) -> Self {
        self.reader.follow(cadence);
        self
    }

    /// Adds receivers for the health of the DCS and for the reason to exit.
    pub fn with_listeners(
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
            former_api_url: me.former_api_url.clone(),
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
            task::spawn(self.reader.clone().run()),
            task::spawn(link.run()),
            task::spawn(self.dcs.findings().publish()),
        ];
        if let Some(listeners) = self.survey.take() {
            let surveyor = Surveyor::new(self.dcs.clone(), self.leases.clone(), listeners);
            self.tasks.push(task::spawn(surveyor.run()));
        }
    }
}

impl Drop for DcsWatcher {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Handler<DcsCommand> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, command: DcsCommand, _: &mut Self::Context) {
        let (dcs, leases) = (self.dcs.clone(), self.leases.clone());
        match command {
            DcsCommand::RenewLease {
                prove_leader,
                new_ttl,
                call: (deadline, responder),
            } => {
                self.reader.renewing();
                spawn_response(responder, async move {
                    leases.renew(prove_leader, new_ttl, deadline).await
                });
            }
            DcsCommand::AcquireLease(sync, (deadline, responder)) => spawn_response(
                responder,
                async move { leases.acquire(sync, deadline).await },
            ),
            DcsCommand::ReadLeaderLease(lease, (deadline, responder)) => {
                spawn_response(responder, async move {
                    dcs.leader_lease_remaining(lease, deadline).await
                })
            }
            DcsCommand::TakeOverLeadership(takeover, (deadline, responder)) => {
                spawn_response(responder, async move {
                    leases.take_over(takeover, deadline).await
                })
            }
            DcsCommand::RepeatSync(write, (deadline, responder)) => {
                spawn_response(responder, async move {
                    leases.repeat_sync(write, deadline).await
                })
            }
            DcsCommand::ReleaseLease(status, (deadline, responder)) => spawn_response(
                responder,
                async move { leases.release(status, deadline).await },
            ),
            DcsCommand::WriteKey(write, (deadline, responder)) => spawn_response(
                responder,
                async move { leases.write(write, deadline).await },
            ),

            DcsCommand::ReadCluster((deadline, responder)) => {
                let read_at = pgherd_clock::boottime();
                spawn_response(responder, async move {
                    let cluster = Arc::new(dcs.read(deadline).await?.cluster);
                    Ok(FreshCluster { cluster, read_at })
                });
            }
            DcsCommand::ChangeTimes(times) => {
                leases.change_ttl(times.ttl);
                self.reader.change_times(times);
            }
        }
    }
}

impl Handler<KeysChanged> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, KeysChanged { index, news }: KeysChanged, _: &mut Self::Context) {
        self.reader.heard(index);
        match news {
            News::Opened => self.reader.request_reading(),
            News::Changed => self.reader.request_index(index),
            News::Moved => {}
        }
    }
}

impl Handler<LinkLost> for DcsWatcher {
    type Result = ();
    fn handle(&mut self, LinkLost { cause }: LinkLost, _: &mut Self::Context) {
        log::debug!(
            "the {} watch was closed: {cause}; reopening it",
            self.dcs.description()
        );
        self.reader.request_reading();
    }
}
