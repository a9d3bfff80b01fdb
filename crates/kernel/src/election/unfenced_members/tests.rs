use crate::testing::{Case, SYSTEM, replica};
use crate::{Action, Observation, Reason, View, decide, invariants};
use pgherd_types::*;
use std::sync::Arc;
use std::time::Duration;

/// Standby `a`, whose leader is `b`.
struct Standby {
    view: View,
    cluster: Cluster,
    now: Now,
}

impl Standby {
    fn of(case: Case) -> Self {
        let cluster = case.cluster.clone();
        let (view, now) = case.build();
        Self { view, cluster, now }.reads(|_| {})
    }

    fn paused() -> Self {
        let case = replica().with_view(|view| view.settings.pause = true);
        Self::of(case.with_member("b", |doc| doc.pause = true))
    }

    fn reads(mut self, change: impl FnOnce(&mut Cluster)) -> Self {
        change(&mut self.cluster);
        let read = Observation::Cluster {
            cluster: Arc::new(self.cluster.clone()),
            read_at: self.now.mono,
        };
        self.view.apply(read, self.now);
        self
    }

    fn resumed(mut self) -> Self {
        let settings = Settings {
            pause: false,
            ..self.view.settings.clone()
        };
        self.view.apply(Observation::Settings(settings), self.now);
        self
    }

    fn loses_leader(self) -> Self {
        self.reads(|cluster| {
            (cluster.leader, cluster.lock_end) = (None, Some(LockEnd::Expired));
            cluster.members.remove(&"b".into());
        })
    }

    fn after(mut self, time: Duration) -> Self {
        self.now.mono = self.now.mono + time;
        self
    }

    fn awaited(&self) -> Vec<String> {
        let names = self.view.unfenced_members(&self.cluster);
        names.into_iter().map(|name| name.0).collect()
    }

    fn reason(&self) -> Reason {
        let decision = decide(&self.view, self.now);
        invariants::check(&self.view, &decision, self.now).unwrap();
        decision.reason
    }
}

fn doc<'c>(cluster: &'c mut Cluster, name: &str) -> &'c mut MemberDoc {
    &mut cluster.members.get_mut(&name.into()).unwrap().doc
}

fn failover(primary_is_down: bool) -> impl FnOnce(&mut Cluster) {
    move |cluster| {
        cluster.failover = Some(FailoverKey {
            candidate: Some("a".into()),
            primary_is_down,
            ..FailoverKey::default()
        })
    }
}

fn is_held(standby: &Standby) -> bool {
    matches!(standby.reason(), Reason::PrimaryMayBeRunning { .. })
}

const NONE: [&str; 0] = [];

#[test]
fn a_lease_that_expires_in_maintenance_mode_is_no_evidence() {
    let standby = Standby::paused().loses_leader().resumed();
    assert_eq!(standby.awaited(), ["b"]);
    assert!(is_held(&standby));
}

#[test]
fn nor_is_one_whose_holder_has_not_read_the_end_of_the_mode() {
    assert!(is_held(&Standby::paused().resumed().loses_leader()));
    let informed = Standby::paused().resumed();
    let informed = informed.reads(|cluster| doc(cluster, "b").pause = false);
    assert_eq!(informed.loses_leader().awaited(), NONE);
}

#[test]
fn a_primary_that_was_seen_stopped_is_not_awaited_after_its_key_has_expired() {
    let standby = Standby::paused().reads(|cluster| {
        cluster.leader = None;
        doc(cluster, "b").state = ServerPhase::Stopped.as_str().into();
    });
    assert_eq!(standby.loses_leader().resumed().awaited(), NONE);
}

#[test]
fn a_manual_failover_needs_the_statement_in_the_mode_and_after_it() {
    for (resumes, is_stated) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut standby = Standby::paused().loses_leader();
        if resumes {
            standby = standby.resumed();
        }
        assert_eq!(is_held(&standby.reads(failover(is_stated))), !is_stated);
    }
}

#[test]
fn a_response_from_the_primary_refutes_the_statement() {
    let mut standby = Standby::paused().loses_leader().reads(failover(true));
    let mut respond = |response| {
        let name = "b".into();
        let reports = vec![PeerReport { name, response }];
        standby.view.peers.responded(standby.now.mono, reports);
        let postgres = standby.view.postgres.get().unwrap().clone();
        standby.view.postgres = crate::Seen::At(postgres, standby.now.mono);
        decide(&standby.view, standby.now)
    };
    let (primary, now) = crate::testing::primary().build();
    let status = crate::election::race::own_status(&primary, now);
    let peer = "b".into();
    assert_eq!(
        respond(PeerResponse::Status(status)).reason,
        Reason::PrimaryStillAlive { peer }
    );
    let silence = PeerResponse::Silent("no response".into());
    assert_eq!(respond(silence).role, Action::Acquire);
}

#[test]
fn a_member_that_has_missed_the_mode_relies_on_the_status_key_or_on_the_others() {
    let marked = Standby::of(replica()).loses_leader().reads(|cluster| {
        cluster.status.published_by = Some(("b".into(), Timeline(1)));
        cluster.status.is_unfenced = true;
    });
    assert_eq!(marked.awaited(), ["b"]);
    let unmarked = marked.reads(|cluster| cluster.status.is_unfenced = false);
    assert_eq!(unmarked.awaited(), NONE);

    let reported = Standby::of(replica())
        .loses_leader()
        .reads(|cluster| doc(cluster, "c").unfenced_members = ["b".into()].into());
    assert_eq!(reported.awaited(), ["b"]);
    assert!(
        reported
            .view
            .own_unfenced_members(&reported.cluster)
            .is_empty()
    );
}

/// The DCS was found empty, and this node has registered its system identifier.
fn in_empty_dcs(standby: Standby) -> Standby {
    let standby = standby.reads(|cluster| *cluster = Cluster::default());
    standby.reads(|cluster| cluster.initialize = Some(Initialize::Done(SYSTEM)))
}

#[test]
fn an_empty_dcs_needs_a_key_with_a_position_of_every_member() {
    let standby = Standby::of(replica());
    let mut members = standby.cluster.members.clone();
    members.values_mut().for_each(|it| {
        (it.doc.role, it.doc.xlog_location) = (Some(Role::Replica), None);
    });
    let standby = in_empty_dcs(standby);
    assert_eq!(standby.awaited(), ["b", "c"]);
    assert!(is_held(&standby));

    let standby = standby.reads(|cluster| cluster.members = members);
    assert_eq!(standby.awaited(), ["b", "c"]);
    let standby = standby.reads(|cluster| {
        doc(cluster, "b").xlog_location = Some(Lsn(1));
        doc(cluster, "c").role = Some(Role::Uninitialized);
    });
    assert_eq!(standby.awaited(), NONE);
}

#[test]
fn a_different_dcs_with_copied_keys_is_new_until_it_has_a_leader() {
    let moved = || {
        let mut standby = Standby::of(replica());
        standby.view.me.dcs_location = "consul:/service/demo/".into();
        standby
    };
    assert_eq!(moved().loses_leader().awaited()[0], "b");
    assert_eq!(moved().reads(|_| {}).loses_leader().awaited(), NONE);
}

#[test]
fn a_member_is_forgotten_with_its_slot_and_only_under_a_leader() {
    let without_c = || {
        Standby::of(replica()).reads(|cluster| {
            cluster.members.remove(&"c".into());
        })
    };
    let slot_lifetime = without_c().view.settings.member_slots_ttl;
    assert_eq!(in_empty_dcs(without_c()).awaited(), ["b", "c"]);
    let later = without_c().after(slot_lifetime).reads(|_| {});
    assert_eq!(in_empty_dcs(later).awaited(), ["b"]);
    let leaderless = without_c().loses_leader().after(slot_lifetime);
    assert_eq!(in_empty_dcs(leaderless.reads(|_| {})).awaited(), ["b", "c"]);
}

#[test]
fn the_record_does_not_apply_to_another_database_system() {
    let mut standby = in_empty_dcs(Standby::of(replica()));
    let known = standby.view.known_cluster.as_mut().unwrap();
    Arc::make_mut(known).system = SystemId(1);
    assert_eq!(standby.awaited(), NONE);
}

#[test]
fn nor_to_a_server_that_an_operator_has_promoted() {
    let mut standby = in_empty_dcs(Standby::of(replica()));
    let restored = replica().stopped().with_control(|control| {
        (control.standby_signal, control.checkpoint_timeline) = (false, Timeline(9));
    });
    standby.view.postgres = restored.build().0.postgres;
    assert_eq!(standby.awaited(), NONE);
}

#[test]
fn members_from_before_a_restart_are_probed() {
    let mut standby = Standby::of(replica()).loses_leader();
    standby.view.peers.forget(&"b".into());
    let peers =
        crate::election::race::peers_to_probe(&standby.view, &standby.cluster, standby.now.mono);
    assert!(peers.iter().any(|peer| peer.name.as_str() == "b"));
}
