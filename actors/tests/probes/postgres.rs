//! Tests the PostgreSQL actors against a real server.

use actix::prelude::*;
use pgherd_actors::mailbox::request;
use pgherd_actors::postgres_monitor::PostgresMonitor;
use pgherd_actors::postgres_operator::PostgresOperator;
use pgherd_actors::slot_manager::SlotManager;
use pgherd_actors::sync_manager::SyncManager;
use pgherd_dynamic_config::DynamicConfig;
use pgherd_messages::coordinator::{
    OperationFinished, PostgresObserved, PostgresPromoted, SlotsAligned, SyncAligned,
};
use pgherd_messages::postgres_monitor::MonitorCommand;
use pgherd_messages::postgres_operator::{Busy, OperatorCommand, StartOperation};
use pgherd_messages::slot_manager::AlignSlots;
use pgherd_messages::sync_manager::AlignSync;
use pgherd_postgres::{OperationControl, clone_from, start_primary, start_replica};
use pgherd_postmaster::find_postmaster;
use pgherd_testkit::eventually::{PATIENCE, eventually};
use pgherd_testkit::postgres::{TestDir, TestPostgres, options, server_programs};
use pgherd_types::{
    Decoding, Instant, Lsn, Operation, OperationEnd, OperationId, PostgresState, Promotion, Server,
    SlotChange, SlotTarget, StandbyNames, StopMode, SyncApply, SyncName, Timeline, Upstream,
};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

const NEVER: Duration = Duration::from_secs(3600);

/// A message that an actor sent to the coordinator.
enum Report {
    Observed(Arc<PostgresState>),
    Promoted(Promotion),
    Finished(OperationFinished),
    Slots(SlotsAligned),
    Sync(SyncAligned),
}

struct Probe(UnboundedSender<Report>);

impl Actor for Probe {
    type Context = Context<Self>;
}

impl Handler<PostgresObserved> for Probe {
    type Result = ();
    fn handle(&mut self, PostgresObserved(state): PostgresObserved, _: &mut Self::Context) {
        let _ = self.0.send(Report::Observed(state));
    }
}

impl Handler<PostgresPromoted> for Probe {
    type Result = ();
    fn handle(&mut self, PostgresPromoted(promotion): PostgresPromoted, _: &mut Self::Context) {
        let _ = self.0.send(Report::Promoted(promotion));
    }
}

impl Handler<OperationFinished> for Probe {
    type Result = ();
    fn handle(&mut self, finished: OperationFinished, _: &mut Self::Context) {
        let _ = self.0.send(Report::Finished(finished));
    }
}

impl Handler<SlotsAligned> for Probe {
    type Result = ();
    fn handle(&mut self, aligned: SlotsAligned, _: &mut Self::Context) {
        let _ = self.0.send(Report::Slots(aligned));
    }
}

impl Handler<SyncAligned> for Probe {
    type Result = ();
    fn handle(&mut self, aligned: SyncAligned, _: &mut Self::Context) {
        let _ = self.0.send(Report::Sync(aligned));
    }
}

struct Inbox(UnboundedReceiver<Report>);

impl Inbox {
    fn new() -> (Addr<Probe>, Self) {
        let (send, receive) = unbounded_channel();
        (Probe(send).start(), Self(receive))
    }
    async fn next(&mut self) -> Report {
        tokio::time::timeout(PATIENCE, self.0.recv())
            .await
            .expect("a message in time")
            .expect("a living probe")
    }
    /// The newest state reported before the operation finished, and its result. An observation
    /// that follows a configuration change overlaps with operations and can arrive out of order.
    /// The kernel also orders observations by their start time.
    async fn end(&mut self, id: u64) -> (Arc<PostgresState>, OperationEnd) {
        let mut states = Vec::new();
        loop {
            match self.next().await {
                Report::Observed(state) => states.push(state),
                Report::Finished(finished) => {
                    assert_eq!(finished.id, OperationId(id));
                    let newest = states.into_iter().max_by_key(|state| state.observed_at);
                    return (
                        newest.expect("an observation before the result"),
                        finished.end,
                    );
                }
                Report::Promoted(_) => panic!("no promotion was awaited"),
                Report::Slots(_) | Report::Sync(_) => {
                    panic!("neither slots nor names were asked for")
                }
            }
        }
    }
    async fn state(
        &mut self,
        what: &str,
        wanted: impl Fn(&PostgresState) -> bool,
    ) -> Arc<PostgresState> {
        let begun = std::time::Instant::now();
        loop {
            assert!(begun.elapsed() < PATIENCE, "timed out: {what}");
            if let Report::Observed(state) = self.next().await
                && wanted(&state)
            {
                return state;
            }
        }
    }
}

fn start(id: u64, operation: Operation) -> StartOperation {
    let fence = operation
        .needs_lock()
        .then(|| pgherd_clock::boottime() + NEVER);
    StartOperation {
        id: OperationId(id),
        operation,
        fence,
    }
}

fn submit(
    operator: &Recipient<OperatorCommand>,
    start: StartOperation,
) -> impl Future<Output = Result<Result<(), Busy>, MailboxError>> + use<> {
    request(operator, |responder| {
        OperatorCommand::StartOperation(start, responder)
    })
}

async fn primary(dir: &TestDir) -> TestPostgres {
    let it = TestPostgres::bootstrapped(options("a1", dir.path()))
        .await
        .unwrap();
    start_primary(&it.server, &OperationControl::new(None)).unwrap();
    it
}

fn operator_of(it: &TestPostgres) -> (Recipient<OperatorCommand>, Inbox) {
    let (probe, inbox) = Inbox::new();
    let (observed, finished) = (probe.clone().recipient(), probe.recipient());
    let operator = PostgresOperator::new(it.observer.clone(), observed, finished);
    (operator.start().recipient(), inbox)
}

#[actix_rt::test]
async fn the_operator_runs_one_operation_at_a_time_and_observes_before_each_result() {
    let dir = TestDir::new();
    let it = TestPostgres::open(options("a1", dir.path())).unwrap();
    let (operator, mut inbox) = operator_of(&it);

    // both are in the mailbox before the first one can end
    let first = submit(&operator, start(1, Operation::Bootstrap));
    let second = submit(&operator, start(2, Operation::StartPrimary));
    assert_eq!(first.await.unwrap(), Ok(()));
    assert_eq!(second.await.unwrap(), Err(Busy(OperationId(1))));
    let (state, end) = inbox.end(1).await;
    assert_eq!((end, &state.server), (OperationEnd::Done, &Server::Stopped));

    let late = StartOperation {
        fence: Some(Instant::from_millis(1)),
        ..start(3, Operation::StartPrimary)
    };
    submit(&operator, late).await.unwrap().unwrap();
    let (state, end) = inbox.end(3).await;
    assert_eq!(
        (end, &state.server),
        (OperationEnd::TooLate, &Server::Stopped)
    );

    submit(&operator, start(4, Operation::StartPrimary))
        .await
        .unwrap()
        .unwrap();
    let (state, end) = inbox.end(4).await;
    assert_eq!(end, OperationEnd::Done);
    assert!(state.running().is_some_and(|r| !r.in_recovery));

    let config =
        DynamicConfig::first(r#"{"postgresql":{"parameters":{"work_mem":"7MB"}}}"#).unwrap();
    operator
        .send(OperatorCommand::ConfigChanged(Arc::new(config)))
        .await
        .unwrap();
    let changed = async || it.sql("SHOW work_mem").await.ok().filter(|v| v == &["7MB"]);
    eventually(PATIENCE, "the parameter changes", changed).await;

    submit(
        &operator,
        start(
            5,
            Operation::Promote {
                timeline: Timeline(9),
                min_lsn: pgherd_types::Lsn(0),
                switches_wal: false,
                has_all_wal: false,
            },
        ),
    )
    .await
    .unwrap()
    .unwrap();
    assert!(
        matches!(inbox.end(5).await.1, OperationEnd::Failed(_)),
        "a primary cannot be promoted"
    );

    for (id, mode) in [(6, StopMode::Immediate), (7, StopMode::Fast)] {
        submit(&operator, start(id, Operation::Stop { mode }))
            .await
            .unwrap()
            .unwrap();
        let (state, end) = inbox.end(id).await;
        assert_eq!((end, &state.server), (OperationEnd::Done, &Server::Stopped));
    }
}

#[actix_rt::test]
async fn a_missing_library_that_is_installed_later_no_longer_counts_as_missing() {
    let dir = TestDir::new();
    let it = primary(&dir).await;
    let (operator, mut inbox) = operator_of(&it);
    let library = dir.path().join("auto_explain.so");
    let parameters = serde_json::json!({"shared_preload_libraries": library});
    let config = serde_json::json!({"postgresql": {"parameters": parameters}}).to_string();
    operator
        .send(OperatorCommand::ConfigChanged(Arc::new(
            DynamicConfig::first(&config).unwrap(),
        )))
        .await
        .unwrap();
    let refuses = |state: &PostgresState| {
        state
            .running()
            .map(|running| running.refuses_restart.is_some())
    };
    inbox
        .state("it would not start again", |state| {
            refuses(state) == Some(true)
        })
        .await;

    let installed = Command::new(server_programs().join("pg_config"))
        .arg("--pkglibdir")
        .output();
    let place = String::from_utf8(installed.expect("run pg_config").stdout).expect("a path");
    std::os::unix::fs::symlink(
        std::path::Path::new(place.trim()).join("auto_explain.so"),
        &library,
    )
    .expect("install the library");
    inbox
        .state("it would start again", |state| {
            refuses(state) == Some(false)
        })
        .await;
}

#[actix_rt::test]
async fn an_operation_is_cancelled_only_by_its_own_id() {
    let dir = TestDir::new();
    let it = TestPostgres::open(options("a1", dir.path())).unwrap();
    let (operator, mut inbox) = operator_of(&it);
    // A source that accepts the connection and never responds.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let from = Upstream {
        member: "x".into(),
        host: "127.0.0.1".to_owned(),
        port: unresponsive.local_addr().unwrap().port(),
        has_slot: true,
    };
    submit(
        &operator,
        start(
            1,
            Operation::Clone {
                from,
                replace: false,
                methods: pgherd_types::CloneMethods::Configured,
            },
        ),
    )
    .await
    .unwrap()
    .unwrap();
    operator
        .send(OperatorCommand::ExtendFence(Instant::from_millis(5)))
        .await
        .unwrap();
    operator
        .send(OperatorCommand::CancelOperation(OperationId(99)))
        .await
        .unwrap();
    let _open = tokio::task::spawn_blocking(move || {
        unresponsive
            .accept()
            .map(|(stream, _)| (unresponsive, stream))
    })
    .await
    .unwrap()
    .unwrap();
    assert_eq!(
        submit(&operator, start(2, Operation::StartPrimary))
            .await
            .unwrap(),
        Err(Busy(OperationId(1)))
    );
    operator
        .send(OperatorCommand::CancelOperation(OperationId(1)))
        .await
        .unwrap();
    let (state, end) = inbox.end(1).await;
    assert_eq!(end, OperationEnd::Cancelled);
    assert_eq!(state.data, pgherd_types::DataDirectory::Empty);
}

#[actix_rt::test]
async fn the_monitor_detects_the_postmaster_exit_immediately_and_finds_the_end_of_wal() {
    let dir = TestDir::new();
    let it = primary(&dir).await;
    let (probe, mut inbox) = Inbox::new();
    let monitor = PostgresMonitor::new(it.observer.clone(), probe.recipient(), NEVER).start();
    inbox
        .state("the first observation", |s| s.running().is_some())
        .await;
    monitor.send(MonitorCommand::ObserveNow).await.unwrap();
    let before = inbox
        .state("the requested observation", |s| s.running().is_some())
        .await;

    // With a one-hour interval, only the postmaster's exit can trigger the next observation.
    let pid = find_postmaster(&it.server.options().data_dir).unwrap().pid;
    assert!(
        Command::new("kill")
            .args(["-9", &pid.to_string()])
            .status()
            .unwrap()
            .success()
    );
    let after = inbox
        .state("the process is gone", |s| s.running().is_none())
        .await;
    assert!(after.observed_at >= before.observed_at);
    assert!(
        matches!(after.server, Server::Stopped | Server::Orphaned),
        "{:?}",
        after.server
    );
    inbox
        .state("the end of the WAL", |s| {
            s.control().is_some_and(|c| c.wal_end.is_some())
        })
        .await;

    // A new postmaster is watched as well.
    start_primary(&it.server, &OperationControl::new(None)).unwrap();
    inbox
        .state("it runs again", |s| s.running().is_some())
        .await;
    it.server.killer().stop_immediate();
    inbox
        .state("it is gone again", |s| s.server == Server::Stopped)
        .await;
}

#[actix_rt::test]
async fn slots_are_created_advanced_and_dropped_independently() {
    let dir = TestDir::new();
    let it = primary(&dir).await;
    let (probe, mut inbox) = Inbox::new();
    let slots = SlotManager::new(it.server.clone(), probe.recipient()).start();
    it.sql("SELECT pg_create_physical_replication_slot(n) FROM unnest(ARRAY['unwanted', 'foreign', 'b1']) n")
        .await
        .unwrap();
    let name = |name: &str| name.to_owned();
    let decoding = Decoding {
        database: name("postgres"),
        plugin: name("test_decoding"),
    };
    // A slot cannot be advanced beyond this position.
    let end: Lsn = it.sql("SELECT pg_current_wal_flush_lsn()").await.unwrap()[0]
        .parse()
        .unwrap();
    let target = SlotTarget {
        spared: Default::default(),
        claim: [name("b1")].into(),
        forget: [name("b1")].into(),
        release: [].into(),
        wal_limit: None,
        frees_wal: false,
        needs_checkpoint: false,
        changes: vec![
            SlotChange::Drop {
                name: name("unwanted"),
                cause: "test",
            },
            SlotChange::Drop {
                name: name("absent"),
                cause: "test",
            },
            SlotChange::CreateLogical {
                name: name("x"),
                decoding,
                failover: false,
            },
            SlotChange::CreatePhysical { name: name("c1") },
            SlotChange::CreatePhysical { name: name("b1") },
            SlotChange::Advance {
                name: name("c1"),
                to: end,
                database: None,
            },
        ],
        compare: None,
    };
    let late = AlignSlots {
        round: 1,
        target: target.clone(),
        fence: Some(Instant::from_millis(1)),
    };
    slots.send(late).await.unwrap();
    slots
        .send(AlignSlots {
            round: 2,
            target,
            fence: None,
        })
        .await
        .unwrap();
    let Report::Slots(SlotsAligned {
        round: 1,
        result: Err(_),
    }) = inbox.next().await
    else {
        panic!("too late is an error")
    };
    let Report::Slots(SlotsAligned {
        round: 2,
        result: Ok(report),
    }) = inbox.next().await
    else {
        panic!("not done")
    };
    assert_eq!(
        report.faults.keys().collect::<Vec<_>>(),
        ["x"],
        "a logical slot needs another wal_level: {report:?}"
    );
    let look = it.observer.observe().await.state;
    let seen = &look.running().expect("it runs").slots;
    let mut actual: Vec<_> = seen
        .iter()
        .map(|s| (s.name.as_str(), s.managed, s.restart_lsn))
        .collect();
    actual.sort_unstable();
    assert_eq!(
        actual,
        [
            ("b1", true, None),
            ("c1", true, Some(end)),
            ("foreign", false, None)
        ]
    );
    assert_eq!(look.running().unwrap().slots_gone, [name("x")].into());

    // A slot that was dropped externally or never created is not managed if another client creates
    // it later.
    it.sql("SELECT pg_drop_replication_slot('c1')")
        .await
        .unwrap();
    let target = SlotTarget {
        forget: ["x", "c1", "b1"].map(name).into(),
        ..SlotTarget::default()
    };
    slots
        .send(AlignSlots {
            round: 3,
            target,
            fence: None,
        })
        .await
        .unwrap();
    let Report::Slots(SlotsAligned {
        round: 3,
        result: Ok(_),
    }) = inbox.next().await
    else {
        panic!("not done")
    };
    it.sql("SELECT pg_create_physical_replication_slot(n) FROM unnest(ARRAY['x', 'c1']) n")
        .await
        .unwrap();
    let look = it.observer.observe().await.state;
    let seen = look.running().expect("it runs");
    let mut actual: Vec<_> = seen
        .slots
        .iter()
        .map(|s| (s.name.as_str(), s.managed))
        .collect();
    actual.sort_unstable();
    assert_eq!(
        actual,
        [
            ("b1", true),
            ("c1", false),
            ("foreign", false),
            ("x", false)
        ]
    );
    assert!(seen.slots_gone.is_empty(), "b1 is there, and stays noted");
}

#[actix_rt::test]
async fn sync_orders_are_executed_in_order_and_before_the_fence_deadline() {
    let dir = TestDir::new();
    let it = primary(&dir).await;
    let (probe, mut inbox) = Inbox::new();
    let sync = SyncManager::new(it.server.clone(), probe.recipient()).start();
    // A value left by a previous agent in the managed file.
    let file = it.server.options().data_dir.join("postgresql.conf");
    let old = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{old}\nsynchronous_standby_names = 'x1'\n")).unwrap();
    assert!(it.server.reload());
    let names = async || it.sql("SHOW synchronous_standby_names").await.ok()?.pop();
    let left_over = async || names().await.filter(|names| names == "x1");
    eventually(PATIENCE, "left over by another agent", left_over).await;

    let any = |name: &str| SyncApply::Names(StandbyNames::any(1, [SyncName::from(name)].into()));
    let in_time = Some(pgherd_clock::boottime() + NEVER);
    let late = Some(Instant::from_millis(1));
    for (round, apply, fence) in [
        (1, SyncApply::UserNames, late),
        (2, SyncApply::UserNames, None),
        (3, any("b1"), in_time),
        (4, any("c1"), late),
        (5, SyncApply::ForceWal, in_time),
    ] {
        sync.send(AlignSync {
            round,
            apply,
            fence,
        })
        .await
        .unwrap();
    }
    for round in 1..=5 {
        let Report::Sync(aligned) = inbox.next().await else {
            panic!("not about synchronous replication")
        };
        let carried_out = !matches!(round, 1 | 4);
        assert_eq!(
            (aligned.round, aligned.result.is_ok()),
            (round, carried_out),
            "{:?}",
            aligned.result
        );
    }
    assert_eq!(
        names().await.as_deref(),
        Some("ANY 1 (b1)"),
        "neither the user's nor what came late"
    );
}

/// Requests observations until one shows a streaming standby. None is in progress afterwards.
async fn walsender(monitor: &Addr<PostgresMonitor>, inbox: &mut Inbox) -> u32 {
    let begun = std::time::Instant::now();
    loop {
        assert!(begun.elapsed() < PATIENCE, "no standby streams");
        monitor.send(MonitorCommand::ObserveNow).await.unwrap();
        let state = inbox.state("the requested observation", |_| true).await;
        let streaming = state.running().and_then(|r| {
            r.walsenders
                .iter()
                .find(|sender| sender.state == "streaming")
        });
        if let Some(sender) = streaming {
            return sender.pid;
        }
    }
}

async fn clone_of(a: &TestPostgres, dir: &TestDir) -> TestPostgres {
    let b = TestPostgres::open(options("b1", dir.path())).unwrap();
    let control = OperationControl::new(None);
    let copied = clone_from(&b.server, &a.upstream(), false, &control).await;
    copied.unwrap();
    b
}

#[actix_rt::test]
async fn a_promotion_is_reported_once_writable_and_before_any_observation() {
    let dir = TestDir::new();
    let a = primary(&dir).await;
    let b = clone_of(&a, &dir).await;
    start_replica(&b.server, None, &OperationControl::new(None)).unwrap();
    let (probe, mut inbox) = Inbox::new();
    let (observed, finished) = (probe.clone().recipient(), probe.clone().recipient());
    let operator = PostgresOperator::new(b.observer.clone(), observed, finished)
        .report_promotions_to(probe.recipient())
        .start()
        .recipient();
    let timeline = Timeline(2);
    let promote = start(
        1,
        Operation::Promote {
            timeline,
            min_lsn: pgherd_types::Lsn(0),
            switches_wal: false,
            has_all_wal: false,
        },
    );
    submit(&operator, promote).await.unwrap().unwrap();
    let Report::Promoted(promotion) = inbox.next().await else {
        panic!("something else came first")
    };
    assert_eq!(promotion.timeline(), timeline);
    b.sql("CREATE TABLE at_once ()").await.unwrap();
    assert_eq!(inbox.end(1).await.1, OperationEnd::Done);
}

#[actix_rt::test]
async fn the_monitor_sees_the_loss_of_a_standby_at_once() {
    let dir = TestDir::new();
    let a = primary(&dir).await;
    let b = clone_of(&a, &dir).await;
    a.sql("SELECT pg_create_physical_replication_slot('b1')")
        .await
        .unwrap();
    start_replica(&b.server, Some(&a.upstream()), &OperationControl::new(None)).unwrap();
    let (probe, mut inbox) = Inbox::new();
    let monitor = PostgresMonitor::new(a.observer.clone(), probe.recipient(), NEVER).start();
    inbox
        .state("the first observation", |s| s.running().is_some())
        .await;
    let gone = |pid: u32| {
        move |s: &PostgresState| {
            s.running()
                .is_some_and(|r| r.walsenders.iter().all(|w| w.pid != pid))
        }
    };

    // With a one-hour interval, only the walsender's exit can trigger the next observation.
    let first = walsender(&monitor, &mut inbox).await;
    let receiver = async || {
        let found = b.sql("SELECT pid FROM pg_stat_wal_receiver").await;
        found.ok()?.pop()
    };
    let receiver = eventually(PATIENCE, "the standby shows its receiver", receiver).await;
    assert!(
        Command::new("kill")
            .args(["-9", &receiver])
            .status()
            .unwrap()
            .success()
    );
    inbox
        .state("its standby's receiver was killed", gone(first))
        .await;

    let second = walsender(&monitor, &mut inbox).await;
    assert_ne!(first, second);
    assert_eq!(
        a.sql(&format!("SELECT pg_terminate_backend({second})"))
            .await
            .unwrap(),
        ["t"]
    );
    inbox
        .state("the walsender was terminated", gone(second))
        .await;
}
