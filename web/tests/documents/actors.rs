//! A mock of the actors behind the API, with fixed replies.

use actix::{Actor, Context, Handler, MessageResult};
use pgherd_api::explain::*;
use pgherd_messages::coordinator::*;
use pgherd_messages::explain::RequestExplanation;
use pgherd_messages::member_survey::{Probe, Survey, SurveyMembers};
use pgherd_messages::store_manager::*;
use pgherd_types::{FencingVote, Lsn, NodeRequestResult, Reach, Timeline};
use pgherd_web::{Requests, SharedRequests};
use serde_json::json;
use std::sync::Arc;

struct Mock;

impl Actor for Mock {
    type Context = Context<Self>;
}

macro_rules! replies {
    ($($message:ty => $reply:expr,)*) => {$(
        impl Handler<$message> for Mock {
            type Result = MessageResult<$message>;
            fn handle(&mut self, message: $message, _: &mut Self::Context) -> Self::Result {
                let reply: fn($message) -> _ = $reply;
                MessageResult(reply(message))
            }
        }
    )*};
}

replies! {
    RequestNodeOperation => |_| NodeRequestResult::Done,
    RequestFailsafe => |_| FailsafeResponse::Accepted { position: Lsn(9) },
    RequestStore => |request| Ok(request.0),
    RequestReach => reach,
    RequestFencingVote => fencing_vote,
    RequestExplanation => explanation,
    SurveyMembers => survey,
}

pub fn start() -> SharedRequests {
    let mock = Mock.start();
    let requests = Requests {
        node_request: Some(mock.clone().recipient()),
        failsafe: Some(mock.clone().recipient()),
        reach: Some(mock.clone().recipient()),
        fencing_vote: Some(mock.clone().recipient()),
        explain: Some(mock.clone().recipient()),
        survey: Some(mock.clone().recipient()),
        store: Some(ManagedStore {
            status: Arc::new(store),
            agent_urls: Arc::new(|| [("w".into(), "http://10.0.0.7:8008".into())].into()),
            requests: mock.recipient(),
        }),
        ..Requests::default()
    };
    Arc::new(requests.into())
}

fn reach(request: RequestReach) -> Reach {
    match request.leader.as_str() {
        "reachable" => Reach::Yes,
        "unreachable" => Reach::No { lacks_slots: false },
        "unknown" => Reach::Unknown,
        _ => Reach::NotLeader,
    }
}

fn fencing_vote(request: RequestFencingVote) -> Result<FencingVote, VoteRefusal> {
    let timeline = match request.revision.number() {
        7 => Some(Timeline(3)),
        8 => None,
        9 => return Err(VoteRefusal::NotYet),
        _ => return Err(VoteRefusal::Refused),
    };
    Ok(FencingVote {
        voter: "pg2".into(),
        revision: request.revision,
        timeline,
        position: Lsn(u64::MAX),
    })
}

fn explanation(request: RequestExplanation) -> Explanation {
    let leader_lost = request.losses.is_some();
    let reason = || ExplainedReason {
        id: "Acquiring".into(),
        text: "acquiring the leader lock".into(),
    };
    Explanation {
        name: "pg2".into(),
        scope: "demo".into(),
        condition: leader_lost.then(|| "leader-lost".into()),
        decision: (!leader_lost).then(|| Explained {
            action: "nothing".into(),
            reason: reason(),
            again_in_ms: 5,
        }),
        facts: vec![
            Fact {
                name: "cluster".into(),
                value: json!({"leader": "pg1", "switchover": null}),
                age_ms: Some(12),
            },
            Fact::dcs(None),
        ],
        members: vec![ExplainedMember {
            outranked: None,
            host_defects: None,
            obstacle: None,
            name: "pg2".into(),
            leads: false,
            could_lead: true,
            reason: reason(),
        }],
        next_leader: leader_lost.then(|| vec!["pg2".into()]),
        lease: leader_lost.then_some(LeaseWait {
            must_expire: Some(false),
            cause: None,
            remedy: None,
            ttl_ms: None,
        }),
        obstacle: Default::default(),
        outcome: None,
    }
}

fn survey(_: SurveyMembers) -> Survey {
    let responded = |status| Probe::Responded(Arc::new(serde_json::from_value(status).unwrap()));
    let patroni =
        json!({"state": "running", "role": "master", "replication": [{"application_name": "pg3"}]});
    Survey::from([
        ("pg1".into(), responded(patroni)),
        ("pg3".into(), Probe::Unreachable("timeout".into())),
    ])
}

fn store() -> StoreStatus {
    let voter = MemberStatus {
        name: "pg1".into(),
        id: Some("a1".into()),
        state: MemberState::Voter,
        healthy: true,
        version: Some("3.5.1".into()),
        role: Some(Role::Primary),
        site: None,
    };
    let absent = MemberStatus {
        name: "w1".into(),
        id: None,
        state: MemberState::Absent,
        healthy: false,
        version: None,
        role: None,
        site: None,
    };
    StoreStatus {
        id: Some("f0".into()),
        generation: 2,
        quorum: true,
        leader: Some("pg1".into()),
        failures_tolerated: 0,
        members: vec![voter, absent],
        problems: vec![StoreProblem::warning(
            "store_member_absent",
            "w1 is not a voter",
        )],
        ..StoreStatus::default()
    }
}
