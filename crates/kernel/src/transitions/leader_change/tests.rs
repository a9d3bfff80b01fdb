//! Standby `a` observes the loss of the leader `b` and is promoted.

use crate::sync::{SyncStep, before_promotion};
use crate::testing::{LEASE, replica, responded, server, silent};
use crate::{Observation, Reason, View, decide};
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

const LEADERS_LEASE: LeaseId = LeaseId::new(99);
const PUBLISHED: u64 = 5000;

struct Standby {
    view: View,
    cluster: Cluster,
    postgres: PostgresState,
    now: Now,
}

impl Standby {
    /// The leader's lease was just read, and had this much time left.
    fn with_lease_left(seconds: u64) -> Self {
        let case = replica().with_cluster(|cluster| {
            cluster.status.optime = Lsn(PUBLISHED);
            cluster.status.published_by = Some(("b".into(), Timeline(1)));
        });
        let (cluster, postgres) = (case.cluster.clone(), case.postgres.clone());
        let (mut view, now) = case.build();
        let left = Some(Duration::from_secs(seconds));
        view.leader_lease.requested(LEADERS_LEASE, now.mono);
        view.leader_lease
            .read(LEADERS_LEASE, now.mono, left, now.mono);
        Self {
            view,
            cluster,
            postgres,
            now,
        }
    }

    fn observes(&mut self, after_ms: u64, observation: impl FnOnce(Instant) -> Observation) {
        self.now.mono = self.now.mono + Duration::from_millis(after_ms);
        self.view.apply(observation(self.now.mono), self.now);
    }

    fn reads(&mut self, after_ms: u64, change: impl FnOnce(&mut Cluster)) -> &mut Self {
        change(&mut self.cluster);
        let cluster = Arc::new(self.cluster.clone());
        self.observes(after_ms, |read_at| Observation::Cluster {
            cluster,
            read_at,
        });
        self
    }

    fn cause(&self) -> FailoverCause {
        self.view.leader_change.loss.as_ref().unwrap().cause
    }

    /// The election takes 200 ms and the promotion 300 ms.
    fn is_promoted(&mut self, switch_lsn: u64, timeline: u32) -> FailoverSummary {
        self.observes(200, |sent_at| {
            Observation::LeaderAcquired(LeaseGrant {
                lease: LEASE,
                sent_at,
                ttl_ms: 30_000,
                requested_ttl_ms: None,
            })
        });
        assert_eq!(self.view.leader_change.summary, None);
        let primary = RunningServer {
            timeline: Some(Timeline(timeline)),
            history: vec![HistoryRow {
                timeline: Timeline(1),
                switch_lsn: Lsn(switch_lsn),
                reason: String::new(),
                at: None,
                new_leader: None,
            }],
            ..server(false)
        };
        let before = self.postgres.clone();
        self.observes(300, |observed_at| {
            Observation::Postgres(Arc::new(PostgresState {
                observed_at,
                server: Server::Running(primary),
                ..before
            }))
        });
        self.view.leader_change.summary.clone().unwrap()
    }
}

fn lease_ends(cluster: &mut Cluster) {
    cluster.leader = None;
    cluster.members.remove(&"b".into());
}

fn leader(cluster: &mut Cluster) -> &mut MemberDoc {
    &mut cluster.members.get_mut(&"b".into()).unwrap().doc
}

fn switchover(cluster: &mut Cluster) {
    cluster.failover = Some(FailoverKey {
        leader: Some("b".into()),
        ..FailoverKey::default()
    });
}

fn handed_over() -> Standby {
    let mut standby = Standby::with_lease_left(25);
    standby.reads(10, switchover);
    standby.reads(10, |cluster| leader(cluster).state = "stopping".into());
    standby.reads(150, |cluster| {
        (cluster.leader, cluster.status.ended_on) = (None, Some(Timeline(1)));
    });
    standby
}

#[test]
fn an_expired_lease_is_summarized_with_its_phases() {
    let mut standby = Standby::with_lease_left(1);
    let summary = standby.reads(1000, lease_ends).is_promoted(PUBLISHED, 2);
    assert_eq!(
        summary.to_string(),
        "failover from b to a completed in 30.500 s on timeline 2 (detection 30.000 s, election \
         0.200 s, promotion 0.300 s); cause: the leader's lease expired; WAL may have been lost"
    );
    let leader = summary.former.clone();
    let text = FailoverSummary { leader, ..summary }.to_string();
    assert!(text.starts_with("re-election of the primary b completed"));
}

#[test]
fn a_session_that_ends_during_a_switchover_was_released_only_if_the_leader_runs_patroni() {
    for (version, cause) in [
        (None, FailoverCause::Switchover),
        (Some("0.1.0".into()), FailoverCause::LeaseExpired),
    ] {
        let mut standby = Standby::with_lease_left(0);
        standby.cluster.lock_end = Some(LockEnd::Expired);
        standby.reads(10, |cluster| leader(cluster).pgherd = version);
        standby.reads(10, switchover).reads(200, lease_ends);
        assert_eq!(standby.cause(), cause);
    }
}

#[test]
fn a_takeover_that_the_previous_agent_did_not_complete_is_no_former_leader() {
    let mut standby = Standby::with_lease_left(1);
    standby.reads(10, |cluster| {
        cluster.leader.as_mut().unwrap().name = "a".into()
    });
    standby.view.leader_change = Default::default();
    let summary = standby.reads(1000, lease_ends).is_promoted(PUBLISHED, 2);
    assert_eq!(summary.former.as_str(), "b");
}

#[test]
fn wal_that_the_former_leader_published_is_certainly_lost() {
    let mut standby = Standby::with_lease_left(1);
    let summary = standby.reads(1000, lease_ends).is_promoted(4000, 2);
    assert_eq!(
        (summary.wal_loss, summary.lost_bytes),
        (WalLoss::Certain, Some(1000))
    );
}

#[test]
fn no_loss_is_claimed_only_if_the_new_timeline_directly_continues_the_final_position() {
    let summary = handed_over().is_promoted(PUBLISHED + 120, 2);
    assert_eq!(
        (summary.cause, summary.wal_loss, summary.total_ms()),
        (FailoverCause::Switchover, WalLoss::None, Some(650))
    );
    let loss = |standby: &mut Standby, at, timeline| standby.is_promoted(at, timeline).wal_loss;
    assert_eq!(loss(&mut handed_over(), 4000, 2), WalLoss::Certain);
    assert_eq!(loss(&mut handed_over(), PUBLISHED, 3), WalLoss::Possible);

    // The former leader resumed and failed before it replaced the end marker.
    let mut standby = handed_over();
    standby.reads(10, |cluster| {
        cluster.leader = Some(LeaderKey {
            name: "b".into(),
            lease: Some(LEADERS_LEASE),
        });
    });
    standby.reads(30_000, lease_ends);
    assert_eq!(loss(&mut standby, PUBLISHED, 2), WalLoss::Possible);
}

#[test]
fn a_revert_may_lose_any_commit() {
    let synchronous = || {
        let mut standby = handed_over();
        standby.view.settings.sync.mode = SyncMode::On;
        let outage = standby.view.leader_change.outage.as_mut().unwrap();
        (outage.had_sync_standbys, outage.had_local_commits) = (true, false);
        standby
    };
    assert!(synchronous().is_promoted(PUBLISHED, 2).synchronous);
    let mut standby = synchronous();
    standby.reads(10, |cluster| {
        let upgrade = Upgrade {
            phase: UpgradePhase::Reverting,
            ..Upgrade::default()
        };
        cluster.operation = Some(ClusterOperation {
            lineage: None,
            restored: None,
            id: 1,
            plan: Plan::Upgrade(upgrade),
            revision: None,
        });
    });
    let summary = standby.is_promoted(PUBLISHED, 2);
    assert_eq!(
        (summary.wal_loss, summary.synchronous),
        (WalLoss::Possible, false)
    );
}

#[test]
fn a_member_that_held_the_lock_without_a_promotion_is_not_the_former_primary() {
    let mut standby = Standby::with_lease_left(1);
    standby.reads(1000, lease_ends).reads(100, |cluster| {
        cluster.leader = Some(LeaderKey {
            name: "c".into(),
            lease: Some(LeaseId::new(98)),
        });
    });
    standby.reads(100, |cluster| cluster.leader = None);
    let summary = standby.is_promoted(PUBLISHED, 2);
    assert_eq!(
        (summary.former.as_str(), summary.cause, summary.election_ms),
        ("b", FailoverCause::LeaseExpired, Some(400))
    );
}

#[test]
fn the_cause_distinguishes_failures_from_planned_changes() {
    let cause = |left_s, change: fn(&mut Cluster)| {
        let mut standby = Standby::with_lease_left(left_s);
        standby.reads(1000, change).cause()
    };
    assert_eq!(cause(25, lease_ends), FailoverCause::LockRemoved);
    let crashed = |cluster: &mut Cluster| {
        cluster.leader = None;
        leader(cluster).state = "crashed".into();
    };
    assert_eq!(cause(25, crashed), FailoverCause::SteppedDown);
    let mut site = Standby::with_lease_left(25);
    site.view.settings.standby_cluster = Some(pgherd_types::StandbyCluster {
        host: None,
        port: 5432,
    });
    assert_eq!(
        site.reads(1000, |it| it.leader = None).cause(),
        FailoverCause::SteppedDown
    );
    let died_during_switchover = |cluster: &mut Cluster| {
        switchover(cluster);
        lease_ends(cluster);
    };
    assert_eq!(
        cause(1, died_during_switchover),
        FailoverCause::LeaseExpired
    );
    let crashed_before_schedule = |cluster: &mut Cluster| {
        switchover(cluster);
        cluster.failover.as_mut().unwrap().schedule = Some(Schedule::At {
            at: WallTime(i64::MAX),
            text: String::new(),
        });
        cluster.leader = None;
        leader(cluster).state = "crashed".into();
    };
    assert_eq!(
        cause(25, crashed_before_schedule),
        FailoverCause::SteppedDown
    );
}

#[test]
fn a_switchover_from_patroni_is_not_reported_as_a_vanished_lock() {
    let is_unexpected = |change: fn(&mut Cluster)| {
        let mut standby = Standby::with_lease_left(25);
        standby.reads(10, change);
        standby.reads(10, |cluster| cluster.leader = None);
        match decide(&standby.view, standby.now).reason {
            Reason::AwaitingFence { is_unexpected, .. } => is_unexpected,
            other => panic!("{other:?}"),
        }
    };
    assert!(is_unexpected(|cluster| {
        leader(cluster).pgherd = Some("0.1.0".into())
    }));
    assert!(!is_unexpected(|cluster| {
        leader(cluster).pgherd = None;
        switchover(cluster);
    }));
}

#[test]
fn a_stop_of_the_leaders_service_is_a_switchover() {
    let mut standby = Standby::with_lease_left(25);
    standby.reads(10, |it| leader(it).shutting_down = true);
    standby.reads(100, |it| {
        (it.leader, it.status.ended_on) = (None, Some(Timeline(1)))
    });
    assert!(standby.cause().is_planned());
    let text = standby.is_promoted(PUBLISHED, 2).to_string();
    assert!(
        text.starts_with("switchover from b to a") && text.ends_with("no WAL was lost"),
        "{text}"
    );
}

#[test]
fn the_detection_time_is_that_of_the_granted_lease() {
    let mut standby = Standby::with_lease_left(1);
    standby.view.lease.current.as_mut().unwrap().ttl_ms = 40_000;
    let summary = standby.reads(1000, lease_ends).is_promoted(PUBLISHED, 2);
    assert_eq!(summary.detection_ms, Some(40_000));
}

#[test]
fn a_leader_in_failsafe_mode_is_lost_only_when_the_acknowledgement_expires() {
    let is_lost = |it: &Standby| {
        crate::report::status::of(&it.view, &decide(&it.view, it.now).reason, it.now)
            .leader_loss
            .is_some()
    };
    for returns in [true, false] {
        let mut standby = Standby::with_lease_left(0);
        let (to, slots) = ("b".into(), Default::default());
        standby.observes(10, |_| Observation::FailsafeAcknowledged { to, slots });
        let key = standby.cluster.leader.clone().filter(|_| returns);
        assert!(!is_lost(standby.reads(10, |it| it.leader = None)));
        assert!(!is_lost(standby.reads(10, |it| it.leader = key)));
        assert_eq!(is_lost(standby.reads(31_000, |_| {})), !returns);
    }
}

#[test]
fn a_patroni_leader_that_fails_before_its_switchover_is_reported_as_lost() {
    let mut standby = Standby::with_lease_left(0);
    standby.reads(10, |cluster| {
        leader(cluster).pgherd = None;
        switchover(cluster);
    });
    standby.reads(10, |cluster| {
        cluster.leader = None;
        cluster.members.remove(&"b".into());
    });
    assert_eq!(standby.cause(), FailoverCause::LeaseExpired);
}

#[test]
fn a_promotion_after_a_handover_waits_briefly_for_the_position_of_a_standby() {
    let mut standby = Standby::with_lease_left(25);
    standby.view.settings.sync.mode = SyncMode::On;
    standby.reads(10, |it| {
        (it.leader, it.status.ended_on) = (None, Some(Timeline(1)));
        it.sync = SyncSeen::Valid(SyncKey {
            mod_revision: Revision::new(1),
            leader: Some("b".into()),
            quorum: 0,
            standbys: ["a".into()].into(),
        });
    });
    standby.view.leader_change.elected_at = Some(standby.now.mono);
    let running = standby.postgres.serving().unwrap();
    for (position, waits) in [(Some(Lsn(1)), true), (running.position(), false)] {
        let doc = &mut standby.cluster.members.get_mut(&"c".into()).unwrap().doc;
        (doc.timeline, doc.xlog_location, doc.replay_lsn) = (running.timeline, position, position);
        let until = standby
            .view
            .awaits_caught_up_standby(&standby.cluster, running);
        assert_eq!(until.is_some(), waits);
    }
}

#[test]
fn a_responding_standby_is_expected_although_its_member_key_has_expired() {
    let responses = vec![("b", responded(1000)), ("c", silent())];
    let case = replica().locked().peers(responses);
    let mut cluster = case.cluster.clone();
    let (mut view, now) = case.build();
    cluster.members.retain(|name, _| name.as_str() == "a");
    view.read(Arc::new(cluster), now);
    assert_eq!(view.sync.expected, ["b".into()].into());
}

#[test]
fn a_primary_that_succeeds_itself_waits_for_a_synchronous_standby_that_it_has_never_seen() {
    for (last_primary, expected) in [("a", "b"), ("b", "")] {
        let case = replica()
            .locked()
            .with_sync_standbys(SyncMode::On, 0, &["b"])
            .with_server(|it| (it.sync.names, it.sync.managed) = ("other".into(), true))
            .with_cluster(|it| {
                it.status.published_by = Some((last_primary.into(), Timeline(1)));
                it.members.retain(|name, _| name.as_str() == "a");
            });
        let cluster = case.cluster.clone();
        let (mut view, now) = case.build();
        for sync in [cluster.sync.clone(), SyncSeen::Absent] {
            view.read(
                Arc::new(Cluster {
                    sync,
                    ..cluster.clone()
                }),
                now,
            );
            let step = before_promotion(&view.sync_view(now.mono).unwrap());
            assert_eq!(step, SyncStep::SetNames(StandbyNames::read(expected)));
        }
    }
}
