//! Only a member's own replication connection may acknowledge commits.

use crate::sync::identity::AgentReport;
use crate::sync::{SyncStep, duty};
use crate::testing::{primary, said, silent};
use crate::{Observation, View, decide};
use pgherd_types::Revision;
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

/// The leader `a` in strict mode, whose key and PostgreSQL list the standby `c`.
struct Leader {
    view: View,
    postgres: PostgresState,
    now: Now,
    /// The receiver acknowledges nothing beyond this position.
    stalled_at: Option<Lsn>,
}

impl Leader {
    fn new(mode: SyncMode) -> Self {
        let case = primary()
            .with_view(|view| (view.settings.sync.mode, view.settings.sync.strict) = (mode, true))
            .with_server(|server| {
                let method = if mode == SyncMode::Quorum {
                    "ANY"
                } else {
                    "FIRST"
                };
                (server.sync.names, server.sync.managed) = (format!("{method} 1 (c)"), true);
            })
            .with_cluster(|cluster| {
                cluster.sync = key(&["c"]);
                let doc = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
                doc.replication_state = Some("streaming".into());
            });
        let postgres = case.postgres.clone();
        let (view, now) = case.build();
        Self {
            view,
            postgres,
            now,
            stalled_at: None,
        }
    }

    /// These walsenders use the name `c`.
    fn observes(&mut self, pids: &[u32]) -> &mut Self {
        let Server::Running(server) = &mut self.postgres.server else {
            panic!("PostgreSQL is not running");
        };
        let flushed = self.stalled_at.or(Some(server.flushed));
        let walsender = |pid: &u32| WalSender {
            application_name: "c".into(),
            state: "streaming".into(),
            sync_state: "sync".into(),
            pid: *pid,
            flushed,
            ..WalSender::default()
        };
        server.walsenders = pids.iter().map(walsender).collect();
        self.now.mono = self.now.mono + Duration::from_millis(10);
        self.postgres.observed_at = self.now.mono;
        let state = Arc::new(self.postgres.clone());
        self.view.apply(Observation::Postgres(state), self.now);
        self
    }

    fn probes(&mut self, mut response: PeerResponse) -> &mut Self {
        if let PeerResponse::Status(status) = &mut response {
            status.observed_at = self.now.mono;
        }
        self.receives(response)
    }

    fn receives(&mut self, response: PeerResponse) -> &mut Self {
        let decision = decide(&self.view, self.now);
        self.view.dispatched(&decision, self.now);
        let (round, peers) = decision.upkeep.verify_standbys.expect("a probe");
        let reports = vec![PeerReport {
            name: peers[0].name.clone(),
            response,
        }];
        self.view
            .apply(Observation::Peers { round, reports }, self.now);
        self
    }

    /// Commits WAL up to `position`, which the receiver acknowledges.
    fn commits(&mut self, position: u64) -> &mut Self {
        let Server::Running(server) = &mut self.postgres.server else {
            panic!("PostgreSQL is not running");
        };
        server.flushed = Lsn(position);
        self
    }

    /// The member's PostgreSQL reports this timeline and position, or does not respond.
    fn queries(&mut self, wal: Option<(u32, u64)>) -> &mut Self {
        self.now.mono = self.now.mono + Duration::from_secs(1);
        let decision = decide(&self.view, self.now);
        self.view.dispatched(&decision, self.now);
        let (member, _) = decision.upkeep.query_standbys.first().expect("a query");
        let system_id = self.postgres.control().unwrap().system_id;
        let fact = Observation::StandbyQueried {
            member: member.clone(),
            sent_at: self.now.mono,
            wal: wal.map(|(timeline, flushed)| ServerWal {
                system_id,
                timeline: Timeline(timeline),
                flushed: Lsn(flushed),
            }),
        };
        self.view.apply(fact, self.now);
        self.observes(&[7])
    }

    fn is_verified(&self) -> bool {
        self.view.sync.identities.is_verified(&"c".into(), 7)
    }

    fn excludes_member(&self) -> bool {
        let planned = self.view.sync_view(self.now.mono).unwrap();
        planned.foreign.contains(&"c".into())
    }

    fn blames_another_client(&self) -> bool {
        duty::duplicate_names(&self.view, self.now.mono).contains(&"c".into())
    }

    fn step(&self, key: SyncSeen) -> SyncStep {
        let planned = self.view.sync_view(self.now.mono).unwrap();
        crate::sync::next_step(&crate::sync::SyncView { key, ..planned })
    }
}

fn key(standbys: &[&str]) -> SyncSeen {
    SyncSeen::Valid(SyncKey {
        mod_revision: Revision::new(5),
        leader: Some("a".into()),
        quorum: 0,
        standbys: standbys.iter().map(|name| SyncName::from(*name)).collect(),
    })
}

fn streams_from(host: &str) -> PeerResponse {
    let upstream = Some((host.into(), 5432));
    PeerResponse::Status(PeerStatus {
        upstream,
        ..said(1000)
    })
}

#[test]
fn a_connection_that_the_member_confirms_is_not_probed_again() {
    let mut leader = Leader::new(SyncMode::On);
    leader
        .observes(&[7])
        .probes(streams_from("a"))
        .observes(&[7]);
    assert!(leader.view.sync.identities.is_verified(&"c".into(), 7));
    assert_eq!(
        decide(&leader.view, leader.now).upkeep.verify_standbys,
        None
    );
    leader.observes(&[8]);
    assert!(!leader.view.sync.identities.is_verified(&"c".into(), 8));
    assert!(
        !leader.excludes_member(),
        "it keeps its place during the probe"
    );
}

#[test]
fn a_connection_stays_verified_while_postgresql_is_unresponsive() {
    let mut leader = Leader::new(SyncMode::On);
    leader.observes(&[7]).probes(streams_from("a"));
    for (server, is_verified) in [
        (Server::Unresponsive("timeout".into()), true),
        (Server::Starting, false),
    ] {
        let state = PostgresState {
            server,
            ..leader.postgres.clone()
        };
        let observation = Observation::Postgres(Arc::new(state));
        leader.view.apply(observation, leader.now);
        assert_eq!(leader.observes(&[7]).is_verified(), is_verified);
    }
}

#[test]
fn a_connection_is_verified_again_when_the_member_has_a_new_address() {
    let mut leader = Leader::new(SyncMode::On);
    let publishes = |leader: &mut Leader, url: &str| {
        let mut member = leader.view.cluster.get().unwrap().members[&"c".into()].clone();
        member.doc.api_url = Some(url.into());
        leader.view.sync.member_read(&member, leader.now.mono);
        leader.observes(&[7]);
    };
    publishes(&mut leader, "http://original:8008/patroni");
    leader.probes(streams_from("a")).observes(&[7]);
    assert!(leader.is_verified());
    publishes(&mut leader, "http://copy:8008/patroni");
    leader.probes(streams_from("b")).observes(&[7]);
    assert!(leader.excludes_member());
}

#[test]
fn the_only_connection_is_foreign_unless_the_member_streams_from_this_primary() {
    let disconnected = PeerResponse::Status(PeerStatus {
        streams: Some(false),
        ..said(1000)
    });
    for response in [disconnected, streams_from("b")] {
        let mut leader = Leader::new(SyncMode::On);
        leader
            .observes(&[7])
            .probes(response.clone())
            .observes(&[7]);
        assert!(leader.excludes_member(), "{response:?}");
        assert!(leader.blames_another_client());
    }
}

/// A warm standby shows that it streams only after it has received new WAL.
fn not_yet_streaming(position: u64) -> PeerResponse {
    let PeerResponse::Status(status) = streams_from("a") else {
        panic!("no status");
    };
    PeerResponse::Status(PeerStatus {
        streams: Some(false),
        position: Lsn(position),
        ..status
    })
}

#[test]
fn a_member_that_has_all_acknowledged_wal_is_not_excluded_for_an_unknown_state() {
    let mut leader = Leader::new(SyncMode::On);
    leader.observes(&[7]).probes(not_yet_streaming(1000));
    for _ in 0..5 {
        assert!(!leader.observes(&[7]).excludes_member());
        leader.queries(None);
        assert!(!leader.excludes_member() && !leader.is_verified());
    }
}

#[test]
fn a_member_in_an_unknown_state_is_excluded_once_it_lacks_acknowledged_wal() {
    let mut leader = Leader::new(SyncMode::On);
    leader.observes(&[7]).probes(not_yet_streaming(1000));
    leader.commits(2000).observes(&[7]);
    leader.now.mono = leader.now.mono + Duration::from_millis(500);
    leader.probes(not_yet_streaming(1000)).observes(&[7]);
    assert!(leader.excludes_member() && leader.blames_another_client());
}

#[test]
fn a_member_that_may_stream_under_another_name_confirms_nothing() {
    let response = PeerResponse::Status(PeerStatus {
        recovery_parameters_outdated: true,
        ..said(1000)
    });
    let mut leader = Leader::new(SyncMode::On);
    leader.observes(&[7]).probes(response).observes(&[7]);
    assert!(!leader.is_verified() && !leader.excludes_member());
    leader.commits(2000).observes(&[7]).queries(Some((1, 1000)));
    assert!(leader.excludes_member());
}

#[test]
fn postgresql_decides_for_a_patroni_that_never_reports_streaming() {
    for (position, is_own) in [(2000, true), (1000, false)] {
        let mut leader = Leader::new(SyncMode::On);
        let mut cluster = Cluster::clone(leader.view.cluster.get().unwrap());
        let doc = &mut cluster.members.get_mut(&"c".into()).unwrap().doc;
        (doc.version, doc.replication_state) = (Some("3.0.2".into()), None);
        let (cluster, read_at) = (Arc::new(cluster), leader.now.mono);
        (leader.view).apply(Observation::Cluster { cluster, read_at }, leader.now);
        let response = PeerResponse::Status(PeerStatus {
            streams: None,
            ..said(1000)
        });
        leader.observes(&[7]).probes(response).observes(&[7]);
        leader
            .commits(2000)
            .observes(&[7])
            .queries(Some((1, position)));
        assert_eq!(
            (leader.is_verified(), leader.excludes_member()),
            (is_own, !is_own)
        );
    }
}

/// The connection is new, and the member's agent gives no usable response.
fn without_agent() -> [Leader; 2] {
    [silent(), PeerResponse::Unreadable("no such host".into())].map(|response| {
        let mut leader = Leader::new(SyncMode::On);
        leader.observes(&[7]).probes(response).observes(&[7]);
        assert!(!leader.excludes_member() && !leader.is_verified());
        leader
    })
}

#[test]
fn a_member_without_an_agent_stays_synchronous_while_it_has_the_acknowledged_wal() {
    for mut leader in without_agent() {
        for _ in 0..5 {
            leader.queries(Some((1, 1000)));
            assert!(!leader.excludes_member());
            assert!(!leader.is_verified(), "no WAL has been sent yet");
        }
        leader.commits(2000).observes(&[7]).queries(Some((1, 2000)));
        assert!(leader.is_verified() && !leader.excludes_member());
        leader.commits(3000).observes(&[7]).queries(Some((1, 2000)));
        assert!(leader.excludes_member() && leader.blames_another_client());
    }
}

#[test]
fn the_member_key_does_not_overrule_the_agent_or_postgresql() {
    let after_a_ttl = |leader: &mut Leader| {
        let (name, now) = ("c".into(), leader.now.mono);
        let identities = &mut leader.view.sync.identities;
        identities.probed(&name, AgentReport::PublishesStreaming, now, now);
        leader.observes(&[7]).is_verified()
    };
    let [mut behind, mut unknown] = without_agent();
    behind.commits(2000).observes(&[7]).queries(Some((1, 1000)));
    unknown.queries(None);
    let mut denied = Leader::new(SyncMode::On);
    denied.observes(&[7]).probes(streams_from("b"));
    assert!(!after_a_ttl(&mut behind) && !after_a_ttl(&mut denied));
    denied.commits(2000).observes(&[7]).queries(Some((1, 2000)));
    assert!(!denied.is_verified(), "its WAL may come from elsewhere");
    assert!(after_a_ttl(&mut unknown));
    unknown.commits(2000).observes(&[7]);
    assert!(unknown.queries(Some((1, 1000))).excludes_member());
}

#[test]
fn a_connection_that_cannot_be_verified_is_excluded_without_blaming_another_client() {
    for wal in [None, Some((2, 5000))] {
        for mut leader in without_agent() {
            leader.queries(wal);
            assert!(leader.excludes_member() && !leader.blames_another_client());
        }
    }
}

#[test]
fn postgresql_is_queried_while_a_frozen_agent_is_still_being_probed() {
    let mut leader = Leader::new(SyncMode::On);
    leader.observes(&[7]).commits(2000).observes(&[7]);
    assert_eq!(decide(&leader.view, leader.now).upkeep.query_standbys, []);
    assert!(leader.queries(Some((1, 2000))).is_verified());
}

#[test]
fn a_confirmation_does_not_cover_a_receiver_that_connected_before_the_member() {
    let mut leader = Leader::new(SyncMode::On);
    leader
        .observes(&[7])
        .probes(streams_from("a"))
        .observes(&[7, 8]);
    assert!(leader.excludes_member());
    leader.observes(&[7]);
    assert!(!leader.view.sync.identities.is_verified(&"c".into(), 7));
}

#[test]
fn a_foreign_name_leaves_the_key_and_then_postgresql_even_if_the_receiver_has_gone() {
    for mode in [SyncMode::On, SyncMode::Quorum] {
        let mut leader = Leader::new(mode);
        leader.observes(&[7, 8]).observes(&[]);
        let SyncStep::WriteKey(write) = leader.step(key(&["c"])) else {
            panic!("the key is not written in mode {mode:?}");
        };
        assert_eq!(write.standbys, SyncNames::new());
        let step = leader.step(key(&[]));
        assert!(
            matches!(&step, SyncStep::SetNames(names) if names.is_blocked()),
            "{step:?}"
        );
    }
}

#[test]
fn a_health_check_from_before_the_connection_confirms_nothing() {
    let mut leader = Leader::new(SyncMode::On);
    leader
        .observes(&[7])
        .receives(streams_from("a"))
        .observes(&[7]);
    assert!(!leader.is_verified() && !leader.excludes_member());
}

#[test]
fn a_network_outage_during_the_verification_does_not_exclude_the_member() {
    let mut leader = Leader::new(SyncMode::On);
    leader.stalled_at = Some(Lsn(1));
    leader.observes(&[7]).probes(silent()).observes(&[7]);
    assert!(!leader.queries(None).queries(None).excludes_member());
    leader.stalled_at = None;
    assert!(!leader.queries(None).excludes_member());
    assert!(
        leader.queries(None).excludes_member(),
        "only the receiver responds"
    );
}
