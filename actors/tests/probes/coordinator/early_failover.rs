//! A voter with an unresponsive leader. Its fencing vote must be durable before any member learns
//! of it.

use super::*;
use pgherd_kernel::RecordedVote;
use pgherd_messages::coordinator::{EarlyResponse, RequestFencingVote, RequestReach, VoteRefusal};
use pgherd_messages::peer_prober::ProberCommand;
use pgherd_testkit::eventually::eventually;
use pgherd_testkit::postgres::TestDir;
use pgherd_types::early::RequestFencingVotes;
use pgherd_types::postgres::{ControlState, SyncReport};
use pgherd_types::{
    ConfigKey, Contact, ControlData, FencingVote, Lsn, Reach, Revision, RunningServer, SyncKey,
    SyncSeen,
};
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinHandle;

const CONFIG: &str = r#"{"early_failover":true,"synchronous_mode":"quorum"}"#;
/// The revision of the `sync` key.
const REVISION: Revision = Revision::new(7);

/// `b` is the leader, and commits wait for `c` or `d`. All members support early failover.
fn able_cluster() -> Arc<Cluster> {
    let mut cluster = Cluster::clone(&cluster());
    for member in cluster.members.values_mut() {
        member.doc.early_failover = true;
        member.doc.api_url = Some(format!("http://{}:8008/patroni", member.name));
    }
    cluster.config = Some(ConfigKey {
        mod_revision: Revision::new(1),
        text: CONFIG.to_owned(),
        valid: true,
    });
    cluster.sync = SyncSeen::Valid(SyncKey {
        mod_revision: REVISION,
        leader: Some("b".into()),
        quorum: 1,
        standbys: ["c".into(), "d".into()].into(),
    });
    Arc::new(cluster)
}

/// A standby that streams from `b` or has no upstream.
pub(super) fn standby(receives: bool) -> PostgresObserved {
    let control = ControlData {
        system_id: SystemId(7),
        state: ControlState::InArchiveRecovery,
        checkpoint_lsn: Lsn(900),
        redo_lsn: Lsn(900),
        checkpoint_timeline: Timeline(1),
        min_recovery_lsn: Lsn(0),
        min_recovery_timeline: Timeline(0),
        standby_signal: true,
        was_primary: false,
        wal_end: None,
        major_version: 15,
        rewindable: true,
        rewind_interrupted: false,
        needs_reinitialization: false,
        has_duplicate_timeline: false,
        wal_extent: None,
    };
    let sync = SyncReport {
        commit: "on".to_owned(),
        ..SyncReport::default()
    };
    let running = RunningServer {
        in_recovery: true,
        timeline: Some(Timeline(1)),
        received: Lsn(1000),
        replayed: Lsn(1000),
        streaming: receives,
        upstream: receives.then(|| ("b".to_owned(), 5432)),
        server_version: 170_005,
        sync,
        ..RunningServer::default()
    };
    let now = pgherd_clock::now();
    PostgresObserved(Arc::new(PostgresState {
        observed_at: now.mono,
        wall: now.wall,
        data: DataDirectory::Present(control),
        server: Server::Running(running),
        progress: None,
        start_trouble: None,
        responsive_sources: Default::default(),
        wal_padding: None,
        crashed_with_local_commits: false,
        active_at: None,
    }))
}

/// The agent of `c`, with mock actors that find the leader unreachable and execute every operation.
struct Voter {
    coordinator: Addr<Coordinator>,
    /// The vote requests that this agent sent.
    asked: UnboundedReceiver<RequestFencingVotes>,
    others: JoinHandle<()>,
}

impl Voter {
    /// `members` also find the leader unreachable.
    fn start(state_dir: &Path, fence: &FenceHandle, members: &'static [&'static str]) -> Self {
        let me = Me {
            name: "c".into(),
            conn_url: "postgres://c:5432/postgres".into(),
            api_url: "http://c:8008/patroni".into(),
            early_failover: true,
            ..Me::default()
        };
        let config = ConfigTree::new(CONFIG, LocalPolicy::default());
        let kernel = new_kernel(me, config.settings(), boottime());
        let (coordinator, orders) = start(kernel, config, fence, state_dir);
        coordinator.do_send(standby(true));
        coordinator.do_send(ClusterObserved {
            cluster: able_cluster(),
            read_at: boottime(),
        });
        let (asks, asked) = unbounded_channel();
        let others = actix::spawn(play(coordinator.clone(), orders, asks, members));
        Self {
            coordinator,
            asked,
            others,
        }
    }

    async fn suspects_leader(&self) {
        let leader = || MemberName::from("b");
        eventually(PATIENCE, "it suspects the leader", async || {
            let asked = RequestReach { leader: leader() };
            (self.coordinator.send(asked).await.ok()? == Reach::No { lacks_slots: false })
                .then_some(())
        })
        .await;
    }

    async fn fencing_votes(&self) -> Result<FencingVote, VoteRefusal> {
        let asked = RequestFencingVote {
            revision: REVISION,
            leader: "b".into(),
        };
        self.coordinator.send(asked).await.expect("a coordinator")
    }
}

impl Drop for Voter {
    fn drop(&mut self) {
        self.others.abort();
    }
}

async fn play(
    coordinator: Addr<Coordinator>,
    mut orders: UnboundedReceiver<Order>,
    asks: UnboundedSender<RequestFencingVotes>,
    members: &'static [&'static str],
) {
    let mut receives = true;
    loop {
        let order = tokio::time::timeout(Duration::from_millis(20), orders.recv()).await;
        coordinator.do_send(standby(receives));
        let order = match order {
            Err(_) => continue,
            Ok(None) => return,
            Ok(Some(order)) => order,
        };
        if let Some(command) = order.downcast_ref::<ProberCommand>() {
            match command {
                ProberCommand::ContactMember(request) => {
                    coordinator.do_send(EarlyResponse::Contact {
                        member: request.member.clone(),
                        contact: Contact::Refused,
                    })
                }
                ProberCommand::PollMembers(request) => {
                    let responses = members
                        .iter()
                        .map(|name| ((*name).into(), Reach::No { lacks_slots: false }));
                    coordinator.do_send(EarlyResponse::Members {
                        round: request.round,
                        responses: responses.collect(),
                    });
                }
                ProberCommand::RequestFencingVotes(request) => _ = asks.send(request.clone()),
                ProberCommand::ProbePeers(_) | ProberCommand::RequestFailsafeAcks(_) => {}
            }
        } else if let Some(start) = order
            .downcast()
            .ok()
            .and_then(|command| accept_start(*command))
        {
            assert_eq!(start.operation, Operation::Follow { upstream: None });
            receives = false;
            coordinator.do_send(OperationFinished {
                id: start.id,
                end: OperationEnd::Done,
            });
        }
    }
}

/// A state directory that is unwritable until repaired.
struct Disk {
    directory: TestDir,
}

impl Disk {
    fn broken() -> Self {
        Self {
            directory: TestDir::new(),
        }
    }
    fn path(&self) -> PathBuf {
        self.directory.path().join("state")
    }
    fn repair(&self) {
        std::fs::create_dir(self.path()).unwrap();
    }
}

#[actix::test]
async fn a_voter_responds_only_once_its_vote_is_durable() {
    let (disk, fence) = (Disk::broken(), fence());
    let voter = Voter::start(&disk.path(), &fence, &[]);
    assert_eq!(
        voter.fencing_votes().await,
        Err(VoteRefusal::Refused),
        "the leader was reachable a moment ago"
    );
    voter.suspects_leader().await;
    assert_eq!(voter.fencing_votes().await, Err(VoteRefusal::NotYet));
    disk.repair();
    let fencing_vote = eventually(PATIENCE, "a fencing vote", async || {
        voter.fencing_votes().await.ok()
    })
    .await;
    assert_eq!(
        (
            fencing_vote.revision,
            fencing_vote.timeline,
            fencing_vote.position
        ),
        (REVISION, Some(Timeline(1)), Lsn(1000))
    );
    let recorded = RecordedVote::For {
        revision: REVISION,
        leader: "b".into(),
    };
    assert_eq!(VoteRecord::new(&disk.path()).read(), recorded);
}

#[actix::test]
async fn a_candidate_requests_votes_only_once_its_own_is_durable() {
    let (disk, fence) = (Disk::broken(), fence());
    let mut voter = Voter::start(&disk.path(), &fence, &["d"]);
    // The vote is cast but not durable, so the node neither responds nor requests votes.
    voter.suspects_leader().await;
    eventually(PATIENCE, "the voter suspends replication", async || {
        (voter.fencing_votes().await == Err(VoteRefusal::NotYet)).then_some(())
    })
    .await;
    assert!(voter.asked.try_recv().is_err());
    disk.repair();
    let asked = tokio::time::timeout(PATIENCE, voter.asked.recv()).await;
    let asked = asked.expect("a vote request to the other voter").unwrap();
    assert_eq!((asked.revision, asked.voters.len()), (REVISION, 1));
    assert_ne!(VoteRecord::new(&disk.path()).read(), RecordedVote::Nothing);
}
