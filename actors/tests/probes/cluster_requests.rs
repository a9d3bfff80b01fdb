//! Tests `ClusterRequests` with a scripted DCS and members that have a real HTTP endpoint.

use actix::prelude::*;
use arc_swap::ArcSwap;
use pgherd_actors::cluster_requests::{ClusterRequests, SharedDcs};
use pgherd_actors::peer_client::SharedPeers;
use pgherd_clock::boottime;
use pgherd_messages::cluster_requests::{
    ConfigEdit, Moment, QueryPaused, Reply, RequestCancelSwitchover, RequestConfig, RequestFailover,
};
use pgherd_messages::dcs_watcher::{DcsCommand, FreshCluster};
use pgherd_testkit::eventually::{PATIENCE, eventually};
use pgherd_testkit::patroni_strings;
use pgherd_types::{
    ChangeIndex, Cluster, ConfigKey, DcsError, DcsWrite, FailoverKey, LeaderKey, Lsn, Member,
    MemberDoc, NodeStatus, Revision, RevisionGuard, Role, Schedule, StatusKey, WallTime,
};
use serde_json::{Value, json};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

/// A mock DCS that applies writes like etcd and publishes the result, or fails as scripted.
#[derive(Clone)]
struct Store {
    status: Arc<ArcSwap<NodeStatus>>,
    writes: Arc<Mutex<Vec<DcsWrite>>>,
    refusals: Arc<Mutex<Vec<DcsError>>>,
    /// Writes are not published yet.
    late: Arc<std::sync::atomic::AtomicBool>,
    /// State in the DCS that this node has not read yet.
    unseen: Arc<Mutex<Option<Cluster>>>,
    /// Concurrent configuration changes, each applied just before a write.
    rival: Arc<Mutex<Vec<String>>>,
}

impl Store {
    fn new(cluster: Cluster) -> Self {
        let status = NodeStatus {
            cluster: Some((Arc::new(cluster), boottime())),
            ..NodeStatus::default()
        };
        Self {
            status: Arc::new(ArcSwap::from_pointee(status)),
            writes: Arc::default(),
            refusals: Arc::default(),
            late: Arc::default(),
            unseen: Arc::default(),
            rival: Arc::default(),
        }
    }

    fn change(&self, change: impl FnOnce(&mut Cluster)) {
        let mut status = NodeStatus::clone(&self.status.load());
        let mut cluster = Cluster::clone(&status.cluster.as_ref().unwrap().0);
        cluster.index.0 += 1;
        change(&mut cluster);
        status.cluster = Some((Arc::new(cluster), boottime()));
        self.status.store(Arc::new(status));
    }

    fn stored(&self) -> Arc<Cluster> {
        let unseen = self.unseen.lock().unwrap().clone();
        unseen.map_or_else(
            || self.status.load().cluster.as_ref().unwrap().0.clone(),
            Arc::new,
        )
    }

    fn put_config(&self, text: &str) {
        self.change(|cluster| {
            cluster.config = Some(ConfigKey {
                mod_revision: Revision::new(cluster.index.0),
                text: text.to_owned(),
                valid: true,
            });
        });
    }

    fn perform(&self, write: DcsWrite) -> Result<(), DcsError> {
        self.writes.lock().unwrap().push(write.clone());
        if let Some(refused) = self.refusals.lock().unwrap().pop() {
            return Err(refused);
        }
        if let Some(text) = self.rival.lock().unwrap().pop() {
            self.put_config(&text);
        }
        let cluster = self.stored();
        match write {
            DcsWrite::ReplaceConfig { text, seen } => {
                if cluster.config.as_ref().map(|key| key.mod_revision) != seen {
                    return Err(DcsError::Conflict);
                }
                if !self.late.load(Relaxed) {
                    self.put_config(&text);
                }
            }
            DcsWrite::SetFailover {
                request,
                guard: RevisionGuard::Unguarded,
            } => self.change(|cluster| {
                cluster.failover = Some(FailoverKey {
                    mod_revision: Revision::new(cluster.index.0),
                    ..request
                });
            }),
            DcsWrite::ClearFailover { seen } => {
                if cluster.failover.as_ref().map(|key| key.mod_revision) != Some(seen) {
                    return Err(DcsError::Conflict);
                }
                self.clear_failover();
            }
            other => panic!("never written here: {other:?}"),
        }
        Ok(())
    }

    fn clear_failover(&self) {
        self.change(|cluster| {
            cluster.failover = Some(FailoverKey {
                mod_revision: Revision::new(cluster.index.0),
                ..FailoverKey::default()
            });
        });
    }

    fn writes(&self) -> Vec<DcsWrite> {
        std::mem::take(&mut self.writes.lock().unwrap())
    }

    /// Waits for the `failover` key and returns it.
    async fn failover_key(&self) -> FailoverKey {
        let key = || self.status.load().cluster.as_ref()?.0.manual().cloned();
        eventually(PATIENCE, "the failover key", async || key()).await
    }

    fn actor(&self) -> Addr<ClusterRequests> {
        let (dcs, watcher) = (SharedDcs::default(), Watcher(self.clone()).start());
        assert!(dcs.set(watcher.recipient()).is_ok());
        ClusterRequests::new(self.status.clone(), dcs, SharedPeers::default()).start()
    }
}

struct Watcher(Store);

impl Actor for Watcher {
    type Context = Context<Self>;
}

impl Handler<DcsCommand> for Watcher {
    type Result = ();
    fn handle(&mut self, command: DcsCommand, _: &mut Self::Context) {
        match command {
            // The mock has no history key.
            DcsCommand::WriteKey(DcsWrite::ConfigHistory { .. }, (_, responder)) => {
                responder.respond(Ok(()))
            }
            DcsCommand::WriteKey(write, (_, responder)) => responder.respond(self.0.perform(write)),
            DcsCommand::ReadCluster((_, responder)) => responder.respond(self.read()),
            other => panic!("unexpected command: {other:?}"),
        }
    }
}

impl Watcher {
    fn read(&self) -> Result<FreshCluster, DcsError> {
        match self.0.status.load().dcs_lost_since {
            Some(_) => Err(DcsError::OutcomeUnknown("no answer".into())),
            None => Ok(FreshCluster {
                cluster: self.0.stored(),
                read_at: boottime(),
            }),
        }
    }
}

/// Starts a mock member API that returns this document for every request.
async fn member_api(document: Value) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/patroni", listener.local_addr().unwrap());
    actix_rt::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let body = document.to_string();
            let response = format!(
                "HTTP/1.1 503 Any\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}",
                body.len()
            );
            let mut head = [0; 1024];
            let _ = stream.read(&mut head).await;
            let _ = stream.write_all(response.as_bytes()).await;
        }
    });
    url
}

fn standby(position: u64) -> Value {
    json!({"role": "replica", "xlog": {"received_location": position, "replayed_location": position}})
}

fn unreachable_url() -> String {
    format!(
        "http://127.0.0.1:{}/patroni",
        pgherd_testkit::ports::lasting_port()
    )
}

/// A cluster with leader `a` at position 10,000,000.
fn cluster(members: &[(&str, Option<String>)]) -> Cluster {
    let member = |(name, api_url): &(&str, Option<String>)| {
        let doc = MemberDoc {
            api_url: api_url.clone(),
            ..MemberDoc::default()
        };
        (
            (*name).into(),
            Member {
                name: (*name).into(),
                lease: None,
                doc,
            },
        )
    };
    Cluster {
        index: ChangeIndex(100),
        leader: Some(LeaderKey {
            name: "a".into(),
            lease: None,
        }),
        members: members.iter().map(member).collect(),
        status: StatusKey {
            optime: Lsn(10_000_000),
            ..StatusKey::default()
        },
        ..Cluster::default()
    }
}

/// Makes this member the leader and primary.
fn promote(cluster: &mut Cluster, name: &str) {
    cluster.leader = Some(LeaderKey {
        name: name.into(),
        lease: None,
    });
    cluster.members.get_mut(&name.into()).unwrap().doc.role = Some(Role::Primary);
}

fn switchover(candidate: Option<&str>) -> RequestFailover {
    let candidate = candidate.map(Into::into);
    RequestFailover {
        action: "switchover",
        leader: Some("a".into()),
        candidate,
        scheduled_at: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    }
}

fn failover(candidate: &str) -> RequestFailover {
    RequestFailover {
        action: "failover",
        leader: None,
        candidate: Some(candidate.into()),
        scheduled_at: None,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    }
}

#[actix::test]
async fn a_switchover_is_written_and_its_outcome_awaited() {
    let store = Store::new(cluster(&[
        ("a", None),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ]));
    let actor = store.actor();
    let asked = actor.send(switchover(Some("b")));
    let lead = async {
        let key = store.failover_key().await;
        assert_eq!(
            (key.leader, key.candidate, key.schedule),
            (Some("a".into()), Some("b".into()), None)
        );
        store.change(|cluster| cluster.leader = None);
        store.change(|cluster| promote(cluster, "b"));
    };
    let (reply, ()) = tokio::join!(asked, lead);
    assert_eq!(
        reply.unwrap(),
        Reply::new(200, r#"Successfully switched over to "b""#)
    );
}

#[actix::test]
async fn a_request_that_the_leader_rejects_is_a_failure() {
    let store = Store::new(cluster(&[
        ("a", None),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ]));
    let actor = store.actor();
    let asked = actor.send(failover("b"));
    let refuse = async {
        assert_eq!(store.failover_key().await.leader, None);
        store.clear_failover();
    };
    let (reply, ()) = tokio::join!(asked, refuse);
    assert_eq!(
        reply.unwrap(),
        Reply::new(503, patroni_strings::FAILOVER_FAILED)
    );
}

#[actix::test]
async fn a_rejection_includes_the_leaders_reason() {
    let cause = "no healthy members found: Member b has no safe copy of logical slots: for_events";
    let refused =
        json!({"state": "running", "pgherd": {"refused_request": {"revision": 101, "why": cause}}});
    let members = [
        ("a", Some(member_api(refused).await)),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ];
    let store = Store::new(cluster(&members));
    let actor = store.actor();
    let refuse = async {
        assert_eq!(store.failover_key().await.mod_revision, Revision::new(101));
        store.clear_failover();
    };
    let (reply, ()) = tokio::join!(actor.send(switchover(Some("b"))), refuse);
    assert_eq!(
        reply.unwrap(),
        Reply::new(503, format!("Switchover failed: {cause}"))
    );
}

#[actix::test]
async fn members_are_probed_before_anything_is_written() {
    let no_good = "is not possible: no good candidates have been found";
    let lagging = member_api(standby(10_000_000 - 1_048_577)).await;
    let forbidden = member_api(
        json!({"tags": {"nofailover": true}, "xlog": {"received_location": 10_000_000}}),
    )
    .await;
    let unwatched =
        member_api(json!({"watchdog_failed": true, "xlog": {"received_location": 10_000_000}}))
            .await;
    let junk = member_api(json!([])).await;
    let leader = member_api(json!({"xlog": {"location": 10_000_000}})).await;
    for (what, api) in [
        ("is not reachable", Some(unreachable_url())),
        ("is not reachable", None),
        ("exceeds maximum replication lag", Some(lagging)),
        ("is not allowed to promote", Some(forbidden)),
        ("is not watchdog capable", Some(unwatched)),
        ("returned an unusable response", Some(junk)),
    ] {
        let store = Store::new(cluster(&[("a", Some(leader.clone())), ("b", api)]));
        store.change(|it| it.members.get_mut(&"a".into()).unwrap().doc.state = "running".into());
        let actor = store.actor();
        for request in [switchover(None), switchover(Some("b")), failover("b")] {
            let text = format!("{} {no_good}: Member b {what}", request.action);
            let reply = actor.send(request).await.unwrap();
            assert!(
                reply.code == 412 && reply.text.starts_with(&text),
                "{what}: {reply:?}"
            );
        }
        assert_eq!(store.writes(), [], "{what}");
    }
    let store = Store::new(cluster(&[("a", None)]));
    let text = patroni_strings::NO_OTHER_MEMBERS;
    assert_eq!(
        store.actor().send(switchover(None)).await.unwrap(),
        Reply::new(412, text)
    );
    let wrong = RequestFailover {
        leader: Some("b".into()),
        ..switchover(None)
    };
    assert_eq!(
        store.actor().send(wrong).await.unwrap(),
        Reply::new(412, patroni_strings::LEADER_MISMATCH)
    );
    assert_eq!(
        store.actor().send(failover("x")).await.unwrap(),
        Reply::new(412, patroni_strings::UNKNOWN_CANDIDATE)
    );
    assert_eq!(store.writes(), []);
}

#[actix::test]
async fn one_good_member_is_enough() {
    let members = [
        ("a", None),
        ("b", Some(unreachable_url())),
        ("c", Some(member_api(standby(10_000_000)).await)),
    ];
    let store = Store::new(cluster(&members));
    let actor = store.actor();
    let lead = async {
        store.failover_key().await;
        store.change(|cluster| promote(cluster, "c"));
    };
    let (reply, ()) = tokio::join!(actor.send(switchover(None)), lead);
    assert_eq!(
        reply.unwrap(),
        Reply::new(200, r#"Successfully switched over to "c""#)
    );
}

#[actix::test]
async fn a_switchover_can_be_scheduled_and_cancelled() {
    let store = Store::new(cluster(&[("a", None)]));
    let actor = store.actor();
    let none = Reply::new(404, patroni_strings::NO_SWITCHOVER_SCHEDULED);
    assert_eq!(actor.send(RequestCancelSwitchover).await.unwrap(), none);
    let (at, text) = (
        WallTime(1_893_456_000_000),
        "2030-01-01T00:00:00Z".to_owned(),
    );
    let scheduled_at = Some(Moment {
        at,
        text: text.clone(),
    });
    // No member is probed, because eligibility at the scheduled time is unknown.
    let request = RequestFailover {
        scheduled_at,
        ..switchover(Some("x"))
    };
    assert_eq!(
        actor.send(request).await.unwrap(),
        Reply::new(202, patroni_strings::SWITCHOVER_SCHEDULED)
    );
    assert_eq!(
        store.failover_key().await.schedule,
        Some(Schedule::At { at, text })
    );
    assert_eq!(
        actor.send(RequestCancelSwitchover).await.unwrap(),
        Reply::new(200, patroni_strings::SWITCHOVER_DELETED)
    );
    assert_eq!(actor.send(RequestCancelSwitchover).await.unwrap(), none);
    store.change(|cluster| {
        cluster.failover = Some(FailoverKey {
            mod_revision: Revision::new(9),
            leader: Some("a".into()),
            candidate: None,
            schedule: None,
            site: None,
            primary_is_down: false,
            allow_unfit: false,
        })
    });
    assert_eq!(
        actor.send(RequestCancelSwitchover).await.unwrap(),
        none,
        "a running switchover is not scheduled"
    );
    let schedule = Some(Schedule::Garbage("soon".into()));
    store.change(|cluster| cluster.failover.as_mut().unwrap().schedule = schedule);
    store.refusals.lock().unwrap().push(DcsError::Conflict);
    assert_eq!(actor.send(RequestCancelSwitchover).await.unwrap().code, 409);
}

#[actix::test]
async fn a_fresh_read_takes_precedence_over_the_published_status() {
    let store = Store::new(cluster(&[
        ("a", None),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ]));
    store.put_config(r#"{"ttl":30}"#);
    let actor = store.actor();
    let seen = Cluster::clone(&store.stored());
    let text = "2030-01-01T00:00:00Z".to_owned();
    let schedule = Some(Schedule::At {
        at: WallTime(1_893_456_000_000),
        text,
    });
    let scheduled = FailoverKey {
        mod_revision: Revision::new(300),
        leader: Some("a".into()),
        candidate: None,
        schedule,
        site: None,
        primary_is_down: false,
        allow_unfit: false,
    };
    let config = Some(ConfigKey {
        mod_revision: Revision::new(301),
        text: r#"{"ttl":20,"pause":true}"#.into(),
        valid: true,
    });
    *store.unseen.lock().unwrap() = Some(Cluster {
        index: ChangeIndex(301),
        failover: Some(scheduled),
        config,
        ..seen
    });
    assert_eq!(actor.send(QueryPaused).await.unwrap(), Some(true));
    assert_eq!(
        actor.send(RequestCancelSwitchover).await.unwrap(),
        Reply::new(200, patroni_strings::SWITCHOVER_DELETED)
    );
    assert_eq!(
        store.writes(),
        [DcsWrite::ClearFailover {
            seen: Revision::new(300)
        }]
    );
    // According to the published status, this patch would change nothing.
    assert_eq!(
        actor.send(patch(json!({"ttl": 30}))).await.unwrap().code,
        200
    );
    let text = r#"{"ttl":30,"pause":true}"#.to_owned();
    assert_eq!(
        store.writes(),
        [DcsWrite::ReplaceConfig {
            text,
            seen: Some(Revision::new(301))
        }]
    );
    store.unseen.lock().unwrap().as_mut().unwrap().leader = Some(LeaderKey {
        name: "b".into(),
        lease: None,
    });
    assert_eq!(
        actor.send(switchover(Some("b"))).await.unwrap(),
        Reply::new(412, patroni_strings::LEADER_MISMATCH)
    );
}

#[actix::test]
async fn an_unreachable_dcs_is_reported() {
    let store = Store::new(cluster(&[
        ("a", None),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ]));
    let actor = store.actor();
    store.put_config("{}");
    let lost = || {
        store
            .refusals
            .lock()
            .unwrap()
            .push(DcsError::OutcomeUnknown("no answer".into()))
    };
    lost();
    let reply = actor.send(switchover(Some("b"))).await.unwrap();
    assert_eq!(
        reply,
        Reply::new(503, patroni_strings::FAILOVER_KEY_WRITE_FAILED)
    );
    lost();
    assert_eq!(
        actor.send(patch(json!({"ttl": 20}))).await.unwrap().code,
        503
    );
    lost();
    assert_eq!(actor.send(put(json!({"ttl": 20}))).await.unwrap().code, 502);
    let mut status = NodeStatus::clone(&store.status.load());
    status.dcs_lost_since = Some(boottime());
    store.status.store(Arc::new(status));
    store.writes();
    assert_eq!(actor.send(switchover(None)).await.unwrap().code, 503);
    assert_eq!(actor.send(RequestCancelSwitchover).await.unwrap().code, 503);
    assert_eq!(actor.send(put(json!({"ttl": 20}))).await.unwrap().code, 503);
    assert_eq!(store.writes(), []);
    let starting = ClusterRequests::new(
        Store::new(cluster(&[])).status,
        SharedDcs::default(),
        SharedPeers::default(),
    )
    .start();
    assert_eq!(
        starting.send(put(json!({"ttl": 20}))).await.unwrap().code,
        503
    );
}

fn patch(value: Value) -> RequestConfig {
    RequestConfig {
        edit: ConfigEdit::Patch(value.as_object().unwrap().clone()),
        author: "test".to_owned(),
    }
}

fn put(value: Value) -> RequestConfig {
    RequestConfig {
        edit: ConfigEdit::Replace(value.as_object().unwrap().clone()),
        author: "test".to_owned(),
    }
}

#[actix::test]
async fn the_configuration_is_changed_only_where_it_differs() {
    let store = Store::new(cluster(&[]));
    let actor = store.actor();
    assert_eq!(
        actor.send(patch(json!({"ttl": 20}))).await.unwrap().code,
        503,
        "there is nothing to change"
    );
    assert_eq!(
        actor.send(put(json!({"ttl": 30}))).await.unwrap(),
        Reply::new(200, r#"{"ttl":30}"#)
    );
    assert_eq!(
        actor
            .send(patch(json!({"ttl": 30, "x": null})))
            .await
            .unwrap(),
        Reply::new(200, r#"{"ttl":30}"#)
    );
    assert_eq!(
        actor.send(put(json!({"ttl": 30}))).await.unwrap(),
        Reply::new(200, r#"{"ttl":30}"#)
    );
    assert_eq!(
        store.writes(),
        [DcsWrite::ReplaceConfig {
            text: r#"{"ttl":30}"#.into(),
            seen: None
        }]
    );
    // each sees what the one before wrote
    for ttl in [20, 40, 60] {
        assert_eq!(
            actor
                .send(patch(json!({"ttl": ttl, "a": {"b": ttl}})))
                .await
                .unwrap()
                .code,
            200
        );
    }
    let text = store
        .status
        .load()
        .cluster
        .as_ref()
        .unwrap()
        .0
        .config
        .clone()
        .unwrap()
        .text;
    assert_eq!(text, r#"{"ttl":60,"a":{"b":60}}"#);
}

#[actix::test]
async fn the_response_waits_until_the_node_has_read_the_change() {
    // The response comes after two seconds at the latest. With paused time they elapse only while
    // the runtime is idle.
    tokio::time::pause();
    let store = Store::new(cluster(&[]));
    let actor = store.actor();
    store.late.store(true, Relaxed);
    let asked = actix_rt::spawn(actor.send(put(json!({"ttl": 30}))));
    eventually(PATIENCE, "it is written", async || {
        (!store.writes().is_empty()).then_some(())
    })
    .await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(
        !asked.is_finished(),
        "a read would still return the old configuration"
    );
    store.put_config(r#"{"ttl":30}"#);
    assert_eq!(
        asked.await.unwrap().unwrap(),
        Reply::new(200, r#"{"ttl":30}"#)
    );
}

#[actix::test]
async fn a_concurrent_change_is_never_overwritten() {
    let store = Store::new(cluster(&[]));
    let actor = store.actor();
    store.put_config(r#"{"ttl":30}"#);
    store
        .rival
        .lock()
        .unwrap()
        .push(r#"{"ttl":30,"theirs":1}"#.into());
    let reply = actor.send(patch(json!({"ours": 1}))).await.unwrap();
    assert_eq!(
        reply,
        Reply::new(200, r#"{"ttl":30,"theirs":1,"ours":1}"#),
        "the change was merged again"
    );
    store.rival.lock().unwrap().push(r#"{"ttl":30}"#.into());
    assert_eq!(actor.send(put(json!({"ttl": 99}))).await.unwrap().code, 409);
    let text = || {
        store
            .status
            .load()
            .cluster
            .as_ref()
            .unwrap()
            .0
            .config
            .clone()
            .unwrap()
            .text
    };
    assert_eq!(text(), r#"{"ttl":30}"#);
    let rivals = (0..100)
        .map(|n| format!(r#"{{"ttl":30,"n":{n}}}"#))
        .collect();
    *store.rival.lock().unwrap() = rivals;
    assert_eq!(
        actor.send(patch(json!({"ours": 1}))).await.unwrap().code,
        409,
        "retries are bounded"
    );
    assert!(!text().contains("ours"));
}

#[actix::test]
async fn concurrent_requests_are_limited() {
    let store = Store::new(cluster(&[
        ("a", None),
        ("b", Some(member_api(standby(10_000_000)).await)),
    ]));
    let actor = store.actor();
    let waiting: Vec<_> = (0..16)
        .map(|_| actix_rt::spawn(actor.send(failover("b"))))
        .collect();
    eventually(PATIENCE, "all are written", async || {
        (store.writes.lock().unwrap().len() == 16).then_some(())
    })
    .await;
    let reply = actor.send(put(json!({"ttl": 1}))).await.unwrap();
    assert!(reply.code == 503 && reply.text.contains("16"), "{reply:?}");
    store.change(|cluster| promote(cluster, "b"));
    for request in waiting {
        assert_eq!(
            request.await.unwrap().unwrap().text,
            r#"Successfully failed over to "b""#
        );
    }
    assert_eq!(
        actor.send(put(json!({"ttl": 1}))).await.unwrap().code,
        200,
        "permits are available again"
    );
}
