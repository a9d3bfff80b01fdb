//! Every outcome of a switchover, in virtual time.

use super::*;
use pgherd_testkit::patroni_strings;
use pgherd_types::{LeaderKey, Member, MemberDoc, Revision};
use std::sync::Arc;

const WRITTEN_AT: Instant = Instant::from_millis(1_000);
const TIMEOUT: Duration = Duration::from_secs(20);

fn key(mod_revision: i64, leader: Option<&str>, candidate: Option<&str>) -> FailoverKey {
    FailoverKey {
        mod_revision: Revision::new(mod_revision),
        leader: leader.map(Into::into),
        candidate: candidate.map(Into::into),
        schedule: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    }
}

fn cluster(leader: Option<&str>, failover: Option<FailoverKey>) -> Cluster {
    led_by(leader, Role::Primary, failover)
}

fn led_by(leader: Option<&str>, role: Role, failover: Option<FailoverKey>) -> Cluster {
    let doc = MemberDoc {
        role: Some(role),
        ..MemberDoc::default()
    };
    let member = |name: &str| {
        (
            name.into(),
            Member {
                name: name.into(),
                lease: None,
                doc,
            },
        )
    };
    let members = leader.map(member).into_iter().collect();
    let leader = leader.map(|name| LeaderKey {
        name: name.into(),
        lease: None,
    });
    Cluster {
        leader,
        members,
        failover,
        ..Cluster::default()
    }
}

/// A request made while `a` was the leader and the key was at revision 5.
fn awaited(action: &'static str, candidate: Option<&str>) -> Awaited {
    let leader = (action == "switchover").then(|| "a".into());
    let request = RequestFailover {
        action,
        leader,
        candidate: candidate.map(Into::into),
        scheduled_at: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    };
    let asked = FailoverKey {
        leader: request.leader.clone(),
        candidate: request.candidate.clone(),
        ..key(0, None, None)
    };
    Awaited::from_now(
        &request,
        asked,
        &cluster(Some("a"), Some(key(5, None, None))),
        Instant::default(),
    )
    .written(WRITTEN_AT)
}

fn status(leader: Option<&str>, failover: Option<FailoverKey>, read_at_ms: u64) -> NodeStatus {
    let cluster = Some((
        Arc::new(cluster(leader, failover)),
        Instant::from_millis(read_at_ms),
    ));
    NodeStatus {
        cluster,
        ..NodeStatus::default()
    }
}

struct Leader(Option<RefusedRequest>);

impl RefusalSource for Leader {
    async fn refused_request(&self) -> Option<RefusedRequest> {
        self.0.clone()
    }
}

/// Publishes each status for one second, and the last one indefinitely.
async fn after(awaited: Awaited, course: Vec<NodeStatus>) -> Reply {
    refused_after(awaited, course, None).await
}

async fn refused_after(
    awaited: Awaited,
    course: Vec<NodeStatus>,
    refused: Option<RefusedRequest>,
) -> Reply {
    let published = Arc::new(ArcSwap::from_pointee(NodeStatus::default()));
    let publish = published.clone();
    actix_rt::spawn(async move {
        for status in course {
            publish.store(Arc::new(status));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    outcome(&published, awaited, &Leader(refused), TIMEOUT).await
}

fn ours(mod_revision: i64) -> Option<FailoverKey> {
    Some(key(mod_revision, Some("a"), Some("b")))
}

fn nothing(mod_revision: i64) -> Option<FailoverKey> {
    Some(key(mod_revision, None, None))
}

#[actix::test]
async fn a_new_leader_is_a_success() {
    tokio::time::pause();
    for (action, candidate, leader, text) in [
        (
            "switchover",
            Some("b"),
            "b",
            r#"Successfully switched over to "b""#,
        ),
        (
            "switchover",
            None,
            "c",
            r#"Successfully switched over to "c""#,
        ),
        (
            "switchover",
            Some("b"),
            "c",
            r#"Switched over to "c" instead of "b""#,
        ),
        (
            "failover",
            Some("b"),
            "b",
            r#"Successfully failed over to "b""#,
        ),
        (
            "failover",
            Some("b"),
            "c",
            r#"Failed over to "c" instead of "b""#,
        ),
    ] {
        let asked = || Some(key(6, (action == "switchover").then_some("a"), candidate));
        let course = vec![
            status(Some("a"), asked(), 1_100),
            status(None, asked(), 1_200),
            status(Some(leader), asked(), 1_300),
        ];
        assert_eq!(
            after(awaited(action, candidate), course).await,
            Reply::new(200, text)
        );
    }
}

#[actix::test]
async fn a_key_that_vanished_under_the_same_leader_is_a_failure() {
    tokio::time::pause();
    let failed = Reply::new(503, patroni_strings::SWITCHOVER_FAILED);
    let course = vec![
        status(Some("a"), ours(6), 900),
        status(Some("a"), nothing(7), 900),
    ];
    assert_eq!(
        after(awaited("switchover", Some("b")), course).await,
        failed,
        "the key was observed"
    );
    let course = vec![
        status(Some("a"), nothing(5), 900),
        status(Some("a"), nothing(7), 1_000),
    ];
    assert_eq!(
        after(awaited("switchover", Some("b")), course).await,
        failed,
        "the key was written and cleared between two reads"
    );
    let course = vec![
        status(Some("a"), ours(6), 1_100),
        status(None, nothing(7), 1_200),
        status(Some("a"), nothing(7), 1_300),
    ];
    assert_eq!(
        after(awaited("switchover", Some("b")), course).await,
        failed,
        "the old leader reacquired the lock"
    );
    let course = vec![status(Some("a"), nothing(6), 1_000)];
    assert_eq!(
        after(awaited("failover", Some("b")), course).await,
        Reply::new(503, patroni_strings::FAILOVER_FAILED)
    );
}

#[actix::test]
async fn a_key_that_vanished_before_the_next_leader_came_is_a_success() {
    tokio::time::pause();
    let course = vec![
        status(Some("a"), ours(6), 1_100),
        status(None, nothing(7), 1_200),
        status(Some("b"), nothing(7), 1_300),
    ];
    let reply = after(awaited("switchover", Some("b")), course).await;
    assert_eq!(
        reply,
        Reply::new(200, r#"Successfully switched over to "b""#)
    );
}

#[actix::test]
async fn a_leader_that_is_not_promoted_yet_is_no_success() {
    tokio::time::pause();
    let elected = || NodeStatus {
        cluster: Some((
            Arc::new(led_by(Some("b"), Role::Replica, nothing(7))),
            Instant::from_millis(1_300),
        )),
        ..NodeStatus::default()
    };
    let reply = after(
        awaited("switchover", Some("b")),
        vec![elected(), status(Some("b"), nothing(7), 1_400)],
    )
    .await;
    assert_eq!(
        reply,
        Reply::new(200, r#"Successfully switched over to "b""#)
    );
    assert_eq!(
        after(awaited("switchover", Some("b")), vec![elected()])
            .await
            .code,
        503
    );
    let back = vec![elected(), status(Some("a"), nothing(7), 1_400)];
    assert_eq!(
        after(awaited("switchover", Some("b")), back).await,
        Reply::new(503, patroni_strings::SWITCHOVER_FAILED)
    );
}

#[actix::test]
async fn a_timeout_leaves_the_result_unknown() {
    tokio::time::pause();
    let unknown = "status unknown after 20 seconds; operation may still be in progress";
    for (what, state) in [
        ("pending", status(Some("a"), ours(6), 1_100)),
        ("released", status(None, ours(6), 1_100)),
        ("an older reading", status(Some("a"), nothing(6), 999)),
        ("never read", NodeStatus::default()),
    ] {
        let reply = after(awaited("switchover", Some("b")), vec![state]).await;
        assert_eq!(
            reply,
            Reply::new(503, format!("Switchover {unknown}")),
            "{what}"
        );
    }
    let reply = after(
        awaited("failover", Some("b")),
        vec![status(Some("a"), Some(key(6, None, Some("b"))), 1_100)],
    )
    .await;
    assert_eq!(reply, Reply::new(503, format!("Failover {unknown}")));
}

#[actix::test]
async fn the_leaders_reason_is_included_unless_it_resembles_success() {
    tokio::time::pause();
    for (seen, revision, cause, expected) in [
        (
            true,
            6,
            "b is not reachable",
            "Switchover failed: b is not reachable",
        ),
        (
            false,
            6,
            "b is not reachable",
            "Switchover failed: b is not reachable",
        ),
        (
            true,
            7,
            "another request",
            patroni_strings::SWITCHOVER_FAILED,
        ),
        (
            false,
            5,
            "an earlier request",
            patroni_strings::SWITCHOVER_FAILED,
        ),
        (
            true,
            6,
            "not failed over, because of lag",
            patroni_strings::SWITCHOVER_FAILED,
        ),
    ] {
        let first = if seen {
            status(Some("a"), ours(6), 1_100)
        } else {
            status(Some("a"), nothing(5), 900)
        };
        let refused = RefusedRequest {
            mod_revision: Revision::new(revision),
            cause: cause.into(),
        };
        let course = vec![first, status(Some("a"), nothing(7), 1_200)];
        let reply = refused_after(awaited("switchover", Some("b")), course, Some(refused)).await;
        assert_eq!(reply, Reply::new(503, expected), "{seen} {revision}");
    }
}
