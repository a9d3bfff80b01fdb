//! Tests the commands that the coordinator sends, using mock actors.

mod early_failover;
mod slow_network;

use actix::prelude::*;
use pgherd_actors::address_keeper::AddressHandle;
use pgherd_actors::callbacks::Announce;
use pgherd_actors::cluster_record::ClusterRecord;
use pgherd_actors::coordinator::{ConfigTree, Coordinator, CoordinatorParts, Links};
use pgherd_actors::failsafe_record::FailsafeRecord;
use pgherd_actors::fence_keeper::{self, FenceHandle, Watch};
use pgherd_actors::peer_client::SharedPeers;
use pgherd_actors::progress_record::ProgressRecord;
use pgherd_actors::protected_record::ProtectedRecord;
use pgherd_actors::request_records::{RecordedRequests, RequestRecords};
use pgherd_actors::vote_record::VoteRecord;
use pgherd_clock::boottime;
use pgherd_kernel::simulation::{RunningOperation, Seen};
use pgherd_kernel::{Me, Node, Records, Startup};
use pgherd_messages::coordinator::{
    ClusterObserved, OperationFinished, PostgresObserved, RequestNodeOperation,
};
use pgherd_messages::dcs_watcher::DcsCommand;
use pgherd_messages::events::EventSink;
use pgherd_messages::postgres_operator::{OperatorCommand, StartOperation};
use pgherd_postmaster::Fencer;
use pgherd_testkit::eventually::PATIENCE;
use pgherd_types::{
    Cluster, DataDirectory, FenceOrder, Initialize, LeaderKey, LeaseId, Member, MemberDoc,
    MemberName, NodeRequest, Operation, OperationEnd, OperationId, PostgresState, RestartRequest,
    Role, Server, Settings, SystemId, Tags, Timeline,
};
use pgherd_types::{Instant, LocalPolicy};
use pgherd_watchdog::{Watchdog, WatchdogMode, WatchdogOptions};
use std::any::Any;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// A command sent by the coordinator.
type Order = Box<dyn Any + Send>;

/// Mock of all other actors except the DCS watcher. It forwards every command to the test.
struct Others(UnboundedSender<Order>);

impl Actor for Others {
    type Context = Context<Self>;
}

impl<M: Message<Result = ()> + Send + 'static> Handler<M> for Others {
    type Result = ();
    fn handle(&mut self, message: M, _: &mut Self::Context) {
        let _ = self.0.send(Box::new(message));
    }
}

/// Keeps every command, because dropping one would fail its request immediately.
#[derive(Default)]
struct UnresponsiveDcs(Vec<DcsCommand>);

impl Actor for UnresponsiveDcs {
    type Context = Context<Self>;
}

impl Handler<DcsCommand> for UnresponsiveDcs {
    type Result = ();
    fn handle(&mut self, command: DcsCommand, _: &mut Self::Context) {
        self.0.push(command);
    }
}

fn links(others: &Addr<Others>) -> Links {
    let (events, _) = std::sync::mpsc::sync_channel(1);
    Links {
        dcs: UnresponsiveDcs::default().start().recipient(),
        prober: others.clone().recipient(),
        monitor: others.clone().recipient(),
        operator: others.clone().recipient(),
        slots: others.clone().recipient(),
        sync: others.clone().recipient(),
        poolers: others.clone().recipient(),
        rotator: others.clone().recipient(),
        callbacks: Announce::new(others.clone().recipient()),
        events: EventSink::new(events),
    }
}

/// A fence that has nothing to guard: there is no server.
fn fence() -> FenceHandle {
    let directory = std::env::temp_dir().join(format!("pgherd-coordinator-{}", std::process::id()));
    let options = WatchdogOptions {
        mode: WatchdogMode::Off,
        ..WatchdogOptions::default()
    };
    let watch = Watch {
        watchdog: Watchdog::new(options),
        status: Arc::default(),
    };
    fence_keeper::start(
        Fencer::new(&directory),
        directory.join("lease"),
        FenceOrder::Disarmed,
        None,
        None,
        watch,
    )
    .unwrap()
}

fn new_kernel(me: Me, settings: Settings, now: Instant) -> Node {
    Node::new(
        Startup {
            me,
            settings,
            ..Startup::default()
        },
        now,
    )
}

/// Starts a coordinator with this kernel and dynamic configuration, and returns its commands.
fn start(
    kernel: Node,
    config: ConfigTree,
    fence: &FenceHandle,
    state_dir: &Path,
) -> (Addr<Coordinator>, UnboundedReceiver<Order>) {
    let (sends, orders) = unbounded_channel();
    let coordinator = Coordinator::new(CoordinatorParts {
        kernel,
        records: Records::default(),
        scope: "demo".into(),
        links: links(&Others(sends).start()),
        fence: fence.clone(),
        addresses: AddressHandle::default(),
        status: Arc::default(),
        peers: SharedPeers::default(),
        config,
        failsafe_acks: FailsafeRecord::new(state_dir),
        dcs_progress: ProgressRecord::new(state_dir),
        known_cluster: ClusterRecord::new(state_dir),
        protected: ProtectedRecord::new(state_dir),
        fencing_votes: VoteRecord::new(state_dir),
        requests: RequestRecords::new(state_dir, state_dir),
        recorded_requests: RecordedRequests::default(),
        done: tokio::sync::oneshot::channel().0,
        unfit: tokio::sync::oneshot::channel().0,
    });
    (coordinator.start(), orders)
}

/// Waits for the first command to the PostgreSQL operator that `select` accepts.
async fn next<T>(
    orders: &mut UnboundedReceiver<Order>,
    select: impl Fn(OperatorCommand) -> Option<T>,
) -> T {
    let order = async {
        loop {
            let order = orders.recv().await.expect("a coordinator");
            if let Some(selected) = order.downcast().ok().and_then(|command| select(*command)) {
                return selected;
            }
        }
    };
    let ordered = tokio::time::timeout(PATIENCE, order).await;
    ordered.unwrap_or_else(|_| panic!("no {} was ordered", std::any::type_name::<T>()))
}

/// Acknowledges a command that starts an operation. Returns `None` for any other command.
fn accept_start(command: OperatorCommand) -> Option<StartOperation> {
    let OperatorCommand::StartOperation(start, responder) = command else {
        return None;
    };
    responder.respond(Ok(()));
    Some(start)
}

/// A new member without data.
struct NewReplica {
    coordinator: Addr<Coordinator>,
    orders: UnboundedReceiver<Order>,
}

impl NewReplica {
    fn join(cluster: &Arc<Cluster>, fence: &FenceHandle) -> Self {
        let me = Me {
            name: "new".into(),
            ..Me::default()
        };
        let kernel = new_kernel(me, Settings::default(), boottime());
        let config = ConfigTree::new("{}", LocalPolicy::default());
        let (coordinator, orders) = start(kernel, config, fence, &std::env::temp_dir());
        coordinator.do_send(ClusterObserved {
            cluster: cluster.clone(),
            read_at: boottime(),
        });
        let now = pgherd_clock::now();
        coordinator.do_send(PostgresObserved(Arc::new(PostgresState {
            observed_at: now.mono,
            wall: now.wall,
            data: DataDirectory::Empty,
            server: Server::Stopped,
            progress: None,
            start_trouble: None,
            responsive_sources: Default::default(),
            wal_padding: None,
            crashed_with_local_commits: false,
            active_at: None,
        })));
        Self {
            coordinator,
            orders,
        }
    }

    /// Returns the source of the next clone. The clone completes immediately but the data directory
    /// stays empty, so another clone follows.
    async fn clone_source(&mut self) -> MemberName {
        let StartOperation { id, operation, .. } = next(&mut self.orders, accept_start).await;
        self.coordinator.do_send(OperationFinished {
            id,
            end: OperationEnd::Done,
        });
        match operation {
            Operation::Clone { from, .. } => from.member,
            other => panic!("expected a clone, got {other:?}"),
        }
    }
}

/// `b` is the leader; `c` and `d` have the `clonefrom` tag.
fn cluster() -> Arc<Cluster> {
    let member = |name: &str, role, clonefrom| {
        let doc = MemberDoc {
            conn_url: Some(format!("postgres://{name}:5432/postgres")),
            state: "running".into(),
            role: Some(role),
            timeline: Some(Timeline(1)),
            tags: Tags {
                clonefrom,
                ..Tags::default()
            },
            ..MemberDoc::default()
        };
        (
            name.into(),
            Member {
                name: name.into(),
                lease: Some(LeaseId::new(2)),
                doc,
            },
        )
    };
    let members = [
        member("b", Role::Primary, false),
        member("c", Role::Replica, true),
        member("d", Role::Replica, true),
    ];
    Arc::new(Cluster {
        initialize: Some(Initialize::Done(SystemId(7))),
        leader: Some(LeaderKey {
            name: "b".into(),
            lease: Some(LeaseId::new(2)),
        }),
        members: members.into_iter().collect(),
        ..Cluster::default()
    })
}

#[actix::test]
async fn clones_are_spread_over_all_clonefrom_members() {
    const CLONES: usize = 64;
    let (cluster, fence) = (cluster(), fence());
    let both = BTreeSet::from(["c".into(), "d".into()]);

    let mut sources = BTreeSet::new();
    for _ in 0..CLONES {
        sources.insert(NewReplica::join(&cluster, &fence).clone_source().await);
    }
    assert_eq!(sources, both, "the first clones of new replicas");

    let (mut replica, mut sources) = (NewReplica::join(&cluster, &fence), BTreeSet::new());
    for _ in 0..CLONES {
        sources.insert(replica.clone_source().await);
    }
    assert_eq!(sources, both, "successive clones");
}

/// A new primary accepts requests while the promotion is still finishing.
#[actix::test]
async fn the_configuration_is_checked_before_a_restart_right_after_a_promotion() {
    let PostgresObserved(standby) = early_failover::standby(false);
    let mut primary = standby.as_ref().clone();
    if let Server::Running(running) = &mut primary.server {
        running.in_recovery = false;
    }
    let now = boottime();
    let promotion = RunningOperation {
        id: OperationId(1),
        operation: Operation::Promote {
            timeline: Timeline(2),
            min_lsn: pgherd_types::Lsn(0),
            switches_wal: false,
            has_all_wal: false,
        },
        since: now,
        cancelled: false,
    };
    let mut kernel = new_kernel(Me::default(), Settings::default(), now);
    let view = kernel.view_mut();
    view.operation = Some(promotion);
    view.postgres = Seen::At(Arc::new(primary), now);
    view.dcs_lost_since = Some(now); // so that the request does not wait for the DCS
    let config = ConfigTree::new("{}", LocalPolicy::default());
    let (coordinator, mut orders) = start(kernel, config, &fence(), &std::env::temp_dir());
    let restart = NodeRequest::Restart(RestartRequest::default());
    coordinator.do_send(RequestNodeOperation(restart));
    next(&mut orders, |command| match command {
        OperatorCommand::PrepareRestart(_) => Some(()),
        _ => None,
    })
    .await;
}
