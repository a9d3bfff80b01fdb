//! Tests the DCS watcher against a real etcd where the outcome depends on etcd, and against a
//! scripted DCS where it depends on the order of responses.

use actix::prelude::*;
use async_trait::async_trait;
use pgherd_actors::dcs_watcher::{Adopted, DcsWatcher, WatcherOptions};
use pgherd_actors::mailbox::request;
use pgherd_clock::boottime;
use pgherd_dcs::etcd::{self, EtcdApi, EtcdServer};
use pgherd_dcs::{
    Backend, Capabilities, Dcs, DcsLeases, DcsOptions, DcsWrites, Reading, Watch, WatchEnded,
    WatchEvent,
};
use pgherd_messages::coordinator::{ClusterObserved, DcsLost};
use pgherd_messages::dcs_watcher::{ChangeTimes, DcsCommand, Renewed};
use pgherd_messages::responder::Responder;
use pgherd_testkit::etcd::Etcd;
use pgherd_testkit::eventually::{PATIENCE, eventually};
use pgherd_testkit::proxy::Proxy;
use pgherd_types::{
    ChangeIndex, Cluster, DcsError, DcsWrite, Instant, LeaseGrant, LeaseId, Lsn, MemberDoc,
    RevisionGuard, StatusKey, StoreDescription, SystemId,
};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc::Receiver;

/// Longer than any test, so anything that happens was triggered by an event.
const NEVER: Duration = Duration::from_secs(3600);

fn soon() -> Instant {
    boottime() + PATIENCE
}

fn times() -> ChangeTimes {
    ChangeTimes {
        ttl: Duration::from_secs(60),
        loop_wait: NEVER,
        retry_timeout: Duration::from_secs(2),
    }
}

#[derive(Clone, Default)]
struct Reports(Arc<Mutex<(Vec<ClusterObserved>, Vec<DcsLost>)>>);

impl Reports {
    fn clusters(&self) -> Vec<ClusterObserved> {
        self.0.lock().unwrap().0.clone()
    }
    fn losses(&self) -> Vec<DcsLost> {
        self.0.lock().unwrap().1.clone()
    }
    async fn cluster(&self, what: &str, is: impl Fn(&Cluster) -> bool) -> Arc<Cluster> {
        let last = || self.clusters().pop().map(|observed| observed.cluster);
        eventually(PATIENCE, what, async || {
            last().filter(|cluster| is(cluster))
        })
        .await
    }
}

struct Coordinator(Reports);

impl Actor for Coordinator {
    type Context = Context<Self>;
}

impl Handler<ClusterObserved> for Coordinator {
    type Result = ();
    fn handle(&mut self, fact: ClusterObserved, _: &mut Self::Context) {
        self.0.0.lock().unwrap().0.push(fact);
    }
}

impl Handler<DcsLost> for Coordinator {
    type Result = ();
    fn handle(&mut self, fact: DcsLost, _: &mut Self::Context) {
        self.0.0.lock().unwrap().1.push(fact);
    }
}

fn options(name: &str, url: &str, times: ChangeTimes) -> WatcherOptions {
    let server = EtcdServer {
        endpoints: vec![etcd::endpoint(url).unwrap()],
        ..EtcdServer::default()
    };
    let dcs = DcsOptions {
        backend: Backend::Etcd {
            api: EtcdApi::V3,
            server: server.shared(),
        },
        namespace: "service".into(),
        scope: "main".into(),
        member: name.into(),
        state_dir: None,
    };
    WatcherOptions {
        dcs,
        times,
        adopt_lease: None,
        adopt_lock_at: None,
        last_lease: None,
    }
}

fn start(options: &WatcherOptions) -> (Recipient<DcsCommand>, Reports) {
    let reports = Reports::default();
    let coordinator = Coordinator(reports.clone()).start();
    let (options, observed, lost) = (
        options.clone(),
        coordinator.clone().recipient(),
        coordinator.recipient(),
    );
    // On an arbiter of its own, as in production.
    let make = move |_: &mut Context<DcsWatcher>| DcsWatcher::new(&options, observed, lost);
    (
        DcsWatcher::start_in_arbiter(&Arbiter::new().handle(), make).recipient(),
        reports,
    )
}

type DcsResponder<T> = Responder<Result<T, DcsError>>;

fn move_to(ttl_s: u64) -> impl FnOnce(DcsResponder<Renewed>) -> DcsCommand {
    move |responder| DcsCommand::RenewLease {
        prove_leader: true,
        new_ttl: Some(Duration::from_secs(ttl_s)),
        call: (soon(), responder),
    }
}

fn renew(prove_leader: bool) -> impl FnOnce(DcsResponder<Renewed>) -> DcsCommand {
    move |responder| DcsCommand::RenewLease {
        prove_leader,
        new_ttl: None,
        call: (soon(), responder),
    }
}

fn acquire() -> impl FnOnce(DcsResponder<LeaseGrant>) -> DcsCommand {
    move |responder| DcsCommand::AcquireLease(RevisionGuard::At(None), (soon(), responder))
}

fn write(write: DcsWrite) -> impl FnOnce(DcsResponder<()>) -> DcsCommand {
    move |responder| DcsCommand::WriteKey(write, (soon(), responder))
}

fn status(optime: u64) -> StatusKey {
    StatusKey {
        optime: Lsn(optime),
        ..StatusKey::default()
    }
}

#[actix::test]
async fn an_external_change_is_reported_through_the_watch() {
    let etcd = Etcd::start();
    let (_watcher, reports) = start(&options("a", &etcd.url(), times()));
    reports.cluster("the first reading", |_| true).await;
    etcd.put("/service/main/leader", "b");
    let cluster = reports.cluster("the leader", |c| c.leader.is_some()).await;
    assert_eq!(cluster.leader.as_ref().unwrap().name, "b".into());
    etcd.delete("/service/main/leader");
    reports
        .cluster("the leader key is deleted", |c| c.leader.is_none())
        .await;
}

#[actix::test]
async fn the_leader_lock_is_acquired_renewed_and_released() {
    let etcd = Etcd::start();
    let (a, reports) = start(&options("a", &etcd.url(), times()));
    assert_eq!(
        request(&a, renew(true)).await.unwrap(),
        Err(DcsError::LeaseExpired),
        "there is no lease yet"
    );
    let first = request(&a, renew(false)).await.unwrap().unwrap();
    assert!(!first.leader_proven);
    assert_eq!(
        request(&a, renew(true)).await.unwrap(),
        Err(DcsError::KeyMissing)
    );
    let grant = request(&a, acquire()).await.unwrap().unwrap();
    assert_eq!(grant.lease, first.grant.lease);
    let proven = request(&a, renew(true)).await.unwrap().unwrap();
    assert!(
        proven.leader_proven
            && proven.grant.lease == grant.lease
            && proven.grant.sent_at >= grant.sent_at
    );
    request(
        &a,
        write(DcsWrite::Member(Box::new(MemberDoc {
            state: "running".into(),
            ..MemberDoc::default()
        }))),
    )
    .await
    .unwrap()
    .unwrap();
    request(&a, write(DcsWrite::Status(status(5))))
        .await
        .unwrap()
        .unwrap();
    let cluster = reports
        .cluster("its own writes", |c| c.status.optime == Lsn(5))
        .await;
    assert_eq!(cluster.leader.as_ref().unwrap().lease, Some(grant.lease));
    assert_eq!(cluster.members[&"a".into()].lease, Some(grant.lease));
    let (b, _) = start(&options("b", &etcd.url(), times()));
    assert_eq!(
        request(&b, acquire()).await.unwrap(),
        Err(DcsError::Conflict)
    );
    assert_eq!(
        request(&b, write(DcsWrite::Status(status(9))))
            .await
            .unwrap(),
        Err(DcsError::Conflict)
    );
    request(&a, |responder| {
        DcsCommand::ReleaseLease(Some(status(6)), (soon(), responder))
    })
    .await
    .unwrap()
    .unwrap();
    request(&b, acquire()).await.unwrap().unwrap();
    assert_eq!(
        request(&a, write(DcsWrite::Status(status(9))))
            .await
            .unwrap(),
        Err(DcsError::Conflict)
    );
    reports
        .cluster("the successor", |c| {
            c.leader.as_ref().is_some_and(|l| l.name == "b".into())
        })
        .await;
}

#[actix::test]
async fn a_lost_lease_is_reported_to_the_leader_and_replaced_for_others() {
    let etcd = Etcd::start();
    let (a, reports) = start(&options("a", &etcd.url(), times()));
    let grant = request(&a, acquire()).await.unwrap().unwrap();
    etcd.ctl(&["lease", "revoke", &format!("{:x}", grant.lease.as_i64())]);
    reports
        .cluster("the key goes with its lease", |c| c.leader.is_none())
        .await;
    assert_eq!(
        request(&a, renew(true)).await.unwrap(),
        Err(DcsError::LeaseExpired)
    );
    assert_eq!(
        request(&a, write(DcsWrite::Status(status(1))))
            .await
            .unwrap(),
        Err(DcsError::LeaseExpired)
    );
    assert_ne!(
        request(&a, renew(false))
            .await
            .unwrap()
            .unwrap()
            .grant
            .lease,
        grant.lease
    );
    etcd.ctl(&[
        "lease",
        "revoke",
        &format!(
            "{:x}",
            request(&a, renew(false))
                .await
                .unwrap()
                .unwrap()
                .grant
                .lease
                .as_i64()
        ),
    ]);
    request(&a, acquire())
        .await
        .unwrap()
        .expect("a lease that is gone is replaced before the key is taken");
}

#[actix::test]
async fn a_restarted_agent_continues_with_its_recorded_lease() {
    let etcd = Etcd::start();
    let grant = request(&start(&options("a", &etcd.url(), times())).0, acquire())
        .await
        .unwrap()
        .unwrap();
    let adopting = WatcherOptions {
        adopt_lease: Some(Adopted {
            id: grant.lease,
            requested_ttl_ms: None,
        }),
        ..options("a", &etcd.url(), times())
    };
    let (a, _) = start(&adopting);
    let renewed = request(&a, renew(true)).await.unwrap().unwrap();
    assert!(renewed.leader_proven && renewed.grant.lease == grant.lease);
}

#[actix::test]
async fn a_lock_that_was_unknown_at_startup_is_adopted_only_from_the_same_address() {
    let etcd = Etcd::start();
    let (previous, _) = start(&options("a", &etcd.url(), times()));
    let grant = request(&previous, acquire()).await.unwrap().unwrap();
    let doc = MemberDoc {
        api_url: Some("http://a/patroni".into()),
        ..MemberDoc::default()
    };
    request(&previous, write(DcsWrite::Member(doc.into())))
        .await
        .unwrap()
        .unwrap();
    for (api_url, adopts) in [("http://copy/patroni", false), ("http://a/patroni", true)] {
        let (next, _) = start(&WatcherOptions {
            adopt_lock_at: Some(api_url.into()),
            ..options("a", &etcd.url(), times())
        });
        let renewed = request(&next, renew(false)).await.unwrap().unwrap();
        assert_eq!(renewed.grant.lease == grant.lease, adopts, "{api_url}");
    }
}

#[actix::test]
async fn a_changed_ttl_is_taken_by_moving_to_another_lease() {
    let etcd = Etcd::start();
    let (a, reports) = start(&options("a", &etcd.url(), times()));
    let old = request(&a, acquire()).await.unwrap().unwrap();
    request(&a, write(DcsWrite::Member(Box::default())))
        .await
        .unwrap()
        .unwrap();
    a.send(DcsCommand::ChangeTimes(ChangeTimes {
        ttl: Duration::from_secs(90),
        ..times()
    }))
    .await
    .unwrap();
    assert_eq!(
        request(&a, renew(true)).await.unwrap().unwrap().grant.lease,
        old.lease,
        "the lease changes only on request"
    );
    let moved = request(&a, move_to(90)).await.unwrap().unwrap();
    assert!(
        moved.leader_proven && moved.grant.lease != old.lease && moved.grant.ttl_ms == 90_000,
        "{moved:?}"
    );
    let again = request(&a, renew(true)).await.unwrap().unwrap().grant;
    assert_eq!(
        (again.lease, again.requested_ttl_ms),
        (moved.grant.lease, Some(90_000))
    );
    reports
        .cluster("both keys on the new lease", |c| {
            c.leader
                .as_ref()
                .is_some_and(|leader| leader.lease == Some(again.lease))
                && c.members[&"a".into()].lease == Some(again.lease)
        })
        .await;
    eventually(PATIENCE, "the old lease is revoked", async || {
        etcd.ctl(&["lease", "timetolive", &format!("{:x}", old.lease.as_i64())])
            .contains("already expired")
            .then_some(())
    })
    .await;
}

#[actix::test]
async fn an_outage_is_reported_and_recovery_is_automatic() {
    let etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    let (a, reports) = start(&options("a", &proxy.url(), times()));
    reports.cluster("the first reading", |_| true).await;
    let before = boottime();
    // a slow etcd may have been reported, too
    let earlier = reports.losses().len();
    proxy.cut();
    let reported_twice = || {
        let losses = reports.losses().split_off(earlier);
        let pair = losses
            .windows(2)
            .find(|pair| pair[0].since == pair[1].since)?;
        Some(pair[0].since)
    };
    let since = eventually(PATIENCE, "two reports of one outage", async || {
        reported_twice()
    })
    .await;
    let refused = request(&a, |responder| DcsCommand::RenewLease {
        prove_leader: false,
        new_ttl: None,
        call: (boottime() + Duration::from_millis(500), responder),
    })
    .await;
    assert!(matches!(refused.unwrap(), Err(DcsError::OutcomeUnknown(_))));
    let seen = reports.clusters().len();
    proxy.heal();
    let after = eventually(
        PATIENCE,
        "the cluster is published again, even if unchanged",
        async || reports.clusters().get(seen).cloned(),
    );
    assert!(after.await.read_at > before);
    proxy.stall();
    a.do_send(DcsCommand::RenewLease {
        prove_leader: false,
        new_ttl: None,
        call: (
            boottime() + Duration::from_millis(500),
            Responder::ignored(),
        ),
    });
    eventually(PATIENCE, "a stall is an outage too", async || {
        reports
            .losses()
            .last()
            .filter(|lost| lost.since > since)
            .map(|_| ())
    })
    .await;
}

#[actix::test]
async fn a_dcs_that_is_dead_at_the_start_is_waited_for() {
    let mut etcd = Etcd::start();
    etcd.kill();
    let (_watcher, reports) = start(&options("a", &etcd.url(), times()));
    eventually(PATIENCE, "the loss", async || reports.losses().pop()).await;
    etcd.spawn_again();
    reports.cluster("the first reading", |_| true).await;
}

#[actix::test]
async fn changes_are_seen_after_the_watch_was_cut() {
    let mut etcd = Etcd::start();
    let (_watcher, reports) = start(&options("a", &etcd.url(), times()));
    reports.cluster("the first reading", |_| true).await;
    etcd.restart();
    reports
        .cluster("a reading after the restart", |_| true)
        .await;
    etcd.put("/service/main/leader", "x");
    reports
        .cluster("a change after the restart", |c| c.leader.is_some())
        .await;
    etcd.restart_empty();
    reports
        .cluster("a store that went back", |c| c.leader.is_none())
        .await;
    etcd.put("/service/main/leader", "y");
    reports
        .cluster("a change in it", |c| c.leader.is_some())
        .await;
}

#[actix::test]
async fn a_restored_etcd_is_read_again_although_its_revision_is_higher() {
    let mut etcd = Etcd::start();
    let proxy = Proxy::start(etcd.port());
    etcd.put("/service/main/config", "{}");
    let backup = etcd.backup();
    etcd.put("/service/main/config", r#"{"ttl":20}"#);
    let (_watcher, reports) = start(&options("a", &proxy.url(), times()));
    let config_is = |text: &'static str| {
        move |c: &Cluster| c.config.as_ref().is_some_and(|key| key.text == text)
    };
    reports
        .cluster("the newer settings", config_is(r#"{"ttl":20}"#))
        .await;
    proxy.cut();
    etcd.restore_ahead(&backup, 10);
    proxy.heal();
    reports
        .cluster("the settings of the backup", config_is("{}"))
        .await;
}

#[actix::test]
async fn an_unchanged_cluster_is_published_again_after_loop_wait() {
    let etcd = Etcd::start();
    let (_watcher, reports) = start(&options(
        "a",
        &etcd.url(),
        ChangeTimes {
            loop_wait: Duration::from_secs(1),
            ..times()
        },
    ));
    let clusters = eventually(PATIENCE, "three reports", async || {
        Some(reports.clusters()).filter(|c| c.len() >= 3)
    })
    .await;
    assert!(
        clusters
            .windows(2)
            .all(|pair| pair[0].read_at < pair[1].read_at)
    );
}

/// A scripted DCS.
#[derive(Default)]
struct Scripted {
    cluster: RefCell<Cluster>,
    changed_at: Cell<i64>,
    reads: Cell<u32>,
    watches: Cell<u32>,
    writes_hang: Cell<u32>,
    leases: Cell<i64>,
    /// How far the member behind the next watch lags behind.
    lag: Cell<i64>,
    /// The events of the first watch.
    news: RefCell<Option<Receiver<WatchEvent>>>,
    /// The lease was renewed by an etcd leader that has since been replaced.
    stale_renewal: Cell<bool>,
    renewals: Cell<u32>,
    /// Scripted results; `Ok` once exhausted.
    moves: RefCell<Vec<Result<(), DcsError>>>,
    moved: RefCell<Vec<(LeaseId, LeaseId)>>,
}

/// Reports nothing if it has no event source.
struct ScriptedWatch(i64, Option<Receiver<WatchEvent>>);

#[async_trait(?Send)]
impl Watch for ScriptedWatch {
    fn created_at(&self) -> ChangeIndex {
        ChangeIndex(self.0)
    }
    async fn next(&mut self) -> Result<WatchEvent, WatchEnded> {
        match &mut self.1 {
            Some(news) => news
                .recv()
                .await
                .ok_or_else(|| WatchEnded::Broken("the test is over".into())),
            None => std::future::pending().await,
        }
    }
}

#[async_trait(?Send)]
impl Dcs for Scripted {
    fn description(&self) -> StoreDescription {
        StoreDescription::default()
    }
    fn capabilities(&self) -> Capabilities {
        Capabilities {
            transactions: false,
            takeover: false,
            native_leases: true,
            unique_names: false,
        }
    }
    async fn read(&self, _: Instant) -> Result<Reading, DcsError> {
        self.reads.set(self.reads.get() + 1);
        let reading = Reading {
            cluster: self.cluster.borrow().clone(),
            changed_at: ChangeIndex(self.changed_at.get()),
            complaints: Vec::new(),
            next_expiry: None,
        };
        Ok(reading)
    }
    async fn remove_all(&self, _: Instant) -> Result<(), DcsError> {
        Ok(())
    }
    async fn watch(
        &self,
        _: Option<ChangeIndex>,
        _: Instant,
    ) -> Result<Box<dyn Watch>, WatchEnded> {
        self.watches.set(self.watches.get() + 1);
        let watch: Box<dyn Watch> = Box::new(ScriptedWatch(
            self.index_seen().0 - self.lag.get(),
            self.news.take(),
        ));
        Ok(watch)
    }
    fn index_seen(&self) -> ChangeIndex {
        self.cluster.borrow().index
    }
}

#[async_trait(?Send)]
impl DcsLeases for Scripted {
    async fn grant(&self, ttl: Duration, _: Instant) -> Result<LeaseGrant, DcsError> {
        self.leases.set(self.leases.get() + 1);
        let lease = LeaseId::new(self.leases.get());
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap();
        Ok(LeaseGrant {
            lease,
            sent_at: boottime(),
            ttl_ms,
            requested_ttl_ms: Some(ttl_ms),
        })
    }
    async fn renew(&self, lease: LeaseId, _: bool, _: Instant) -> Result<LeaseGrant, DcsError> {
        self.renewals.set(self.renewals.get() + 1);
        Ok(LeaseGrant {
            lease,
            sent_at: boottime(),
            ttl_ms: 60_000,
            requested_ttl_ms: None,
        })
    }
    fn renewal_is_valid(&self, _: LeaseId) -> bool {
        !self.stale_renewal.take()
    }
    async fn leader_lease_remaining(
        &self,
        _: LeaseId,
        _: Instant,
    ) -> Result<Option<Duration>, DcsError> {
        Ok(None)
    }
    async fn revoke(&self, _: LeaseId, _: Instant) {}
}

#[async_trait(?Send)]
impl DcsWrites for Scripted {
    async fn move_keys(
        &self,
        from: LeaseId,
        to: LeaseId,
        _: bool,
        _: Instant,
    ) -> Result<(), DcsError> {
        self.moved.borrow_mut().push((from, to));

        self.moves.borrow_mut().pop().unwrap_or(Ok(()))
    }
    async fn acquire(&self, _: LeaseId, _: RevisionGuard, _: Instant) -> Result<(), DcsError> {
        Ok(())
    }
    async fn release(&self, _: LeaseId, _: Option<StatusKey>, _: Instant) -> Result<(), DcsError> {
        Ok(())
    }
    async fn write(&self, _: Option<LeaseId>, _: DcsWrite, _: Instant) -> Result<(), DcsError> {
        self.writes_hang.set(self.writes_hang.get() + 1);
        std::future::pending().await
    }
}

fn start_scripted(dcs: &Rc<Scripted>) -> (Recipient<DcsCommand>, Reports) {
    let reports = Reports::default();
    let coordinator = Coordinator(reports.clone()).start();
    let (observed, lost) = (coordinator.clone().recipient(), coordinator.recipient());
    (
        DcsWatcher::with_dcs(dcs.clone(), times(), None, observed, lost)
            .start()
            .recipient(),
        reports,
    )
}

#[actix::test]
async fn a_move_with_an_unknown_outcome_is_settled_by_the_next_renewal() {
    let dcs = Rc::new(Scripted::default());
    let (watcher, _) = start_scripted(&dcs);
    let old = request(&watcher, acquire()).await.unwrap().unwrap().lease;
    dcs.moves
        .borrow_mut()
        .push(Err(DcsError::OutcomeUnknown("no answer".into())));
    let unknown = request(&watcher, move_to(90)).await.unwrap();
    assert!(
        matches!(unknown, Err(DcsError::OutcomeUnknown(_))),
        "{unknown:?}"
    );
    let settled = request(&watcher, renew(true)).await.unwrap().unwrap();
    assert!(
        settled.leader_proven && settled.grant.lease != old,
        "not proven on the old lease: {settled:?}"
    );
    assert_eq!(
        dcs.moved.borrow().as_slice(),
        [(old, settled.grant.lease), (old, settled.grant.lease)]
    );
    assert_eq!(
        request(&watcher, renew(true))
            .await
            .unwrap()
            .unwrap()
            .grant
            .lease,
        settled.grant.lease
    );
    assert_eq!(dcs.moved.borrow().len(), 2, "it is settled");
}

/// If each of twelve members read after every position update, there would be 144 reads.
#[actix::test]
async fn position_updates_do_not_trigger_reads() {
    let dcs = Rc::new(Scripted::default());
    let (news, heard) = tokio::sync::mpsc::channel(1);
    dcs.news.replace(Some(heard));
    let (watcher, reports) = start_scripted(&dcs);
    for revision in 1..100 {
        dcs.cluster.borrow_mut().index.0 = revision;
        dcs.changed_at.set(revision);
        news.send(WatchEvent {
            index: ChangeIndex(revision),
            can_wait: true,
        })
        .await
        .unwrap();
        request(&watcher, renew(false)).await.unwrap().unwrap();
    }
    dcs.cluster.borrow_mut().index.0 = 100;
    dcs.cluster.borrow_mut().status = status(1);
    news.send(WatchEvent {
        index: ChangeIndex(100),
        can_wait: false,
    })
    .await
    .unwrap();
    reports
        .cluster("the change that requires a read", |c| c.status == status(1))
        .await;
    // at the start, for the opened watch and for the last event
    assert!(dcs.reads.get() <= 3, "{} readings", dcs.reads.get());
    assert_eq!(dcs.watches.get(), 1, "the watch is not reopened");
}

#[actix::test]
async fn acquiring_the_lock_renews_again_after_an_etcd_election() {
    let dcs = Rc::new(Scripted::default());
    let (watcher, _) = start_scripted(&dcs);
    let first = request(&watcher, renew(false))
        .await
        .unwrap()
        .unwrap()
        .grant;
    let renewals = dcs.renewals.get();
    dcs.stale_renewal.set(true);
    let grant = request(&watcher, acquire()).await.unwrap().unwrap();
    assert_eq!(
        (grant.lease, dcs.renewals.get()),
        (first.lease, renewals + 2),
        "before and after"
    );
    request(&watcher, acquire()).await.unwrap().unwrap();
    assert_eq!(dcs.renewals.get(), renewals + 3, "and only then");
}

#[actix::test]
async fn a_renewal_never_waits_behind_other_requests() {
    let dcs = Rc::new(Scripted::default());
    let (watcher, _) = start_scripted(&dcs);
    for _ in 0..200 {
        watcher.do_send(write(DcsWrite::AdoptInitialize(SystemId(7)))(
            Responder::ignored(),
        ));
    }
    request(&watcher, renew(false)).await.unwrap().unwrap();
    assert_eq!(dcs.writes_hang.get(), 200, "all of them are under way");
}

#[actix::test]
async fn a_stalled_watch_is_detected_by_the_next_renewal() {
    let dcs = Rc::new(Scripted::default());
    dcs.cluster.borrow_mut().index.0 = 10;
    let (watcher, reports) = start_scripted(&dcs);
    reports
        .cluster("the first reading", |c| c.index.0 == 10)
        .await;
    eventually(PATIENCE, "a watch", async || {
        (dcs.watches.get() == 1).then_some(())
    })
    .await;
    dcs.cluster.borrow_mut().index.0 = 11;
    dcs.cluster.borrow_mut().status = status(1);
    dcs.changed_at.set(11);
    request(&watcher, renew(false)).await.unwrap().unwrap();
    reports
        .cluster("the change that the watch missed", |c| {
            c.status == status(1)
        })
        .await;
    eventually(PATIENCE, "another watch", async || {
        (dcs.watches.get() == 2).then_some(())
    })
    .await;
}

#[actix::test]
async fn other_clusters_keys_cause_a_reading_but_no_report() {
    let dcs = Rc::new(Scripted::default());
    dcs.cluster.borrow_mut().index.0 = 10;
    let (watcher, reports) = start_scripted(&dcs);
    reports
        .cluster("the first reading", |c| c.index.0 == 10)
        .await;
    let reads = dcs.reads.get();
    dcs.cluster.borrow_mut().index.0 = 11;
    request(&watcher, renew(false)).await.unwrap().unwrap();
    eventually(PATIENCE, "a reading", async || {
        (dcs.reads.get() > reads).then_some(())
    })
    .await;
    dcs.cluster.borrow_mut().status = status(1);
    watcher
        .send(DcsCommand::ChangeTimes(ChangeTimes { ..times() }))
        .await
        .unwrap();
    reports
        .cluster("the next change", |c| c.status == status(1))
        .await;
    assert_eq!(reports.clusters().len(), 2, "only changes were published");
    assert_eq!(dcs.watches.get(), 1, "the watch is not reopened");
}

thread_local! {
    /// The log of this thread's test. Other tests run concurrently, and some restore etcd from a
    /// backup.
    static LOGGED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

struct Recorder;

impl log::Log for Recorder {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }
    fn log(&self, record: &log::Record<'_>) {
        let line = record.args().to_string();
        let _ = LOGGED.try_with(|logged| logged.borrow_mut().push(line));
    }
    fn flush(&self) {}
}

#[actix::test]
async fn a_watch_at_a_member_that_lags_behind_is_no_sign_of_a_restored_store() {
    log::set_logger(&Recorder).expect("the only logger");
    log::set_max_level(log::LevelFilter::Warn);
    let dcs = Rc::new(Scripted::default());
    dcs.cluster.borrow_mut().index.0 = 100;
    let (news, heard) = tokio::sync::mpsc::channel(1);
    dcs.news.replace(Some(heard));
    let (_watcher, reports) = start_scripted(&dcs);
    eventually(PATIENCE, "a watch is open", async || {
        (dcs.watches.get() == 1).then_some(())
    })
    .await;
    dcs.lag.set(40);
    dcs.cluster.borrow_mut().status = status(1);
    drop(news);
    eventually(PATIENCE, "it is opened at another member", async || {
        (dcs.watches.get() == 2).then_some(())
    })
    .await;
    reports
        .cluster("what was missed is read", |cluster| {
            cluster.status == status(1)
        })
        .await;
    let logged = LOGGED.take();
    assert!(
        !logged.iter().any(|line| line.contains("backup")),
        "{logged:?}"
    );
}
