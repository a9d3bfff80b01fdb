//! This node is `a`, at position 1000. The lost leader is `b`.

use crate::testing::*;
use crate::{Action, decide, registry};
use pgherd_types::{Silence, *};

const ELECTED: &str = "Acquiring";
const UNPROVEN: &str = "AddressChanged";
const ORIGINAL_MAY_RUN: &str = "NotInFailsafeTopology";

/// The `failsafe` key lists another address for each of the `moved` members.
fn listed(case: Case, moved: &str) -> Case {
    let entry = |name: &str| {
        let prefix = if moved.contains(name) { "old-" } else { "" };
        (name.into(), format!("http://{prefix}{name}:8008/patroni"))
    };
    let members = ["a", "b", "c"].map(entry).into();
    case.with_view(|v| v.settings.failsafe_mode = true)
        .with_cluster(|c| c.failsafe = Some(members))
}

fn election(moved: &str) -> Case {
    listed(replica().unlocked(), moved)
}

fn synchronous(case: Case, leader: &str, quorum: u32, standbys: &[&str]) -> Case {
    let key = SyncKey {
        mod_revision: Revision::new(8),
        leader: Some(leader.into()),
        quorum,
        standbys: standbys.iter().map(|name| SyncName::from(*name)).collect(),
    };
    let mode = [SyncMode::On, SyncMode::Quorum][usize::from(quorum > 0)];
    case.with_view(move |v| v.settings.sync.mode = mode)
        .with_cluster(|c| c.sync = SyncSeen::Valid(key))
}

fn decision(case: Case) -> crate::Decision {
    let (mut view, now) = case.build();
    view.failsafe.release();
    decide(&view, now)
}

/// The reason ID after these responses of `b` and `c`.
fn outcome(case: Case, b: PeerResponse, c: PeerResponse) -> &'static str {
    decision(case.peers(vec![("b", b), ("c", c)])).reason.id()
}

fn stopped() -> PeerResponse {
    PeerResponse::Silent(Silence::NoPosition)
}

fn acknowledging() -> PeerResponse {
    PeerResponse::Status(PeerStatus {
        failsafe_ack_ms: 5000,
        ..said(1)
    })
}

#[test]
fn a_moved_candidate_needs_a_witness() {
    assert_eq!(outcome(election(""), silent(), silent()), ELECTED);
    assert_eq!(outcome(election("a"), silent(), silent()), UNPROVEN);
    assert_eq!(outcome(election("a"), silent(), responded(900)), ELECTED);
    assert_eq!(outcome(election("c"), silent(), responded(900)), ELECTED);
}

#[test]
fn a_witness_is_a_pgherd_standby_at_its_listed_address() {
    assert_eq!(outcome(election("ac"), silent(), responded(900)), UNPROVEN);
    let is_down = election("a").with_view(|v| v.history.election_begins(Instant::default()));
    assert_eq!(outcome(is_down, silent(), responded(0)), UNPROVEN);
    let runs_patroni = election("a").with_member("c", |doc| doc.pgherd = None);
    assert_eq!(outcome(runs_patroni, silent(), responded(900)), UNPROVEN);
}

#[test]
fn an_acknowledgement_in_a_response_or_a_member_key_bars_a_moved_candidate() {
    assert_eq!(outcome(election(""), silent(), acknowledging()), ELECTED);
    let in_response = outcome(election("a"), responded(1), acknowledging());
    assert_eq!(in_response, ORIGINAL_MAY_RUN);
    let published = election("a").with_member("c", |doc| doc.failsafe_ack = Some(7));
    assert_eq!(outcome(published, responded(1), silent()), ORIGINAL_MAY_RUN);
}

#[test]
fn a_copy_recognizes_its_original_in_any_state() {
    let reason = |own| {
        let responses = vec![("a", own), ("c", responded(900))];
        decision(election("a").peers(responses)).reason.id()
    };
    let primary = PeerResponse::Status(PeerStatus {
        is_primary: true,
        ..said(1)
    });
    for original in [primary, acknowledging(), responded(0), stopped()] {
        assert_eq!(reason(original), ORIGINAL_MAY_RUN);
    }
    assert_eq!(reason(responded(1000)), ELECTED, "another name of its own");
}

#[test]
fn a_moved_candidate_probes_every_listed_address() {
    let case = election("a").with_cluster(|c| {
        let members = c.failsafe.as_mut().unwrap();
        members.insert("unseen".into(), "http://old-unseen:8008/patroni".into());
    });
    let Action::Probe { peers, .. } = decision(case).role else {
        panic!("no probe");
    };
    let listed = peers.iter().filter(|it| it.api_url.contains("old-"));
    assert_eq!(listed.count(), 2);
}

#[test]
fn a_moved_member_of_the_sync_key_needs_the_vote_of_another() {
    let standby = |standbys| synchronous(election("a"), "b", 0, standbys);
    for position in [900, 1100] {
        let reason = outcome(standby(&["a"]), silent(), responded(position));
        assert_eq!(reason, UNPROVEN, "c is asynchronous");
    }
    assert_eq!(outcome(standby(&["a"]), responded(1000), silent()), ELECTED);
    let with_vote = outcome(standby(&["a", "c"]), silent(), responded(900));
    assert_eq!(with_vote, ELECTED);
    let leader = synchronous(election("a"), "a", 0, &["b"]);
    assert_eq!(outcome(leader, silent(), responded(900)), UNPROVEN);
}

#[test]
fn the_vote_of_a_moved_member_does_not_complete_a_quorum() {
    let case = |moved| synchronous(election(moved), "b", 1, &["a", "c"]);
    assert_eq!(outcome(case(""), silent(), responded(900)), ELECTED);
    assert_eq!(outcome(case("c"), silent(), responded(900)), UNPROVEN);
}

#[test]
fn a_whole_cluster_can_move_if_no_member_is_missing_or_ahead() {
    let case = || synchronous(election("abc"), "a", 0, &["b"]);
    assert_eq!(outcome(case(), responded(900), responded(1000)), ELECTED);
    assert_eq!(outcome(case(), responded(900), responded(1001)), UNPROVEN);
    assert_eq!(outcome(case(), responded(900), silent()), UNPROVEN);
}

#[test]
fn a_member_without_data_does_not_block_the_move_of_a_cluster_unless_it_is_synchronous() {
    let reason = |standbys| {
        let case = synchronous(election("abc"), "a", 0, standbys)
            .with_view(|v| v.history.election_begins(Instant::default()));
        outcome(case, responded(900), stopped())
    };
    assert_eq!((reason(&["b"]), reason(&["c"])), (ELECTED, UNPROVEN));
}

#[test]
fn copies_of_all_members_heed_an_original_at_its_listed_address() {
    let case = || synchronous(election("abc"), "a", 0, &["b"]);
    let Action::Probe { peers, .. } = decision(case()).role else {
        panic!("no probe");
    };
    assert!(peers.iter().any(|it| it.api_url.contains("old-b")));
    let original = PeerResponse::Status(PeerStatus {
        candidacy: Candidacy::Barred,
        ..said(1100)
    });
    let responses = vec![
        ("b", responded(900)),
        ("c", responded(900)),
        ("b", original),
    ];
    assert_eq!(decision(case().peers(responses)).reason.id(), UNPROVEN);
}

#[test]
fn the_copy_of_a_single_member_remembers_its_original() {
    let case = || {
        election("a").with_cluster(|c| {
            c.failsafe
                .as_mut()
                .unwrap()
                .retain(|name, _| name.as_str() == "a")
        })
    };
    let primary = PeerResponse::Status(PeerStatus {
        is_primary: true,
        ..said(1)
    });
    assert_eq!(outcome(case(), silent(), silent()), ELECTED);
    let has_seen = case().peers(vec![("a", primary)]);
    assert_eq!(outcome(has_seen, silent(), silent()), UNPROVEN);
}

#[test]
fn the_names_of_some_moved_members_are_not_trusted_although_all_respond() {
    let quorum = synchronous(election("bc"), "b", 1, &["a", "c"]);
    assert_eq!(outcome(quorum, responded(900), responded(900)), UNPROVEN);
    let former_leader = synchronous(election("a"), "a", 0, &[]);
    assert_eq!(
        outcome(former_leader, responded(900), responded(900)),
        UNPROVEN
    );
}

#[test]
fn a_standby_cluster_ignores_the_listed_addresses() {
    let (mut view, _) = election("a").build();
    let has_moved =
        |view: &crate::View| super::has_moved(view, view.cluster.get().unwrap(), &"a".into());
    assert!(has_moved(&view));
    view.settings.standby_cluster = Some(StandbyCluster {
        host: None,
        port: 5432,
    });
    assert!(!has_moved(&view));
}

#[test]
fn names_are_trusted_if_the_dcs_guarantees_that_they_are_unique() {
    let case = synchronous(election("a"), "b", 0, &["a"]).with_view(|v| v.me.unique_names = true);
    assert_eq!(outcome(case, silent(), silent()), ELECTED);
}

#[test]
fn a_manual_failover_needs_no_witness_but_heeds_an_acknowledgement() {
    let case = || with_request(election("a"), None, Some("a"));
    assert_eq!(outcome(case(), silent(), silent()), ELECTED);
    assert_eq!(outcome(case(), silent(), acknowledging()), ORIGINAL_MAY_RUN);
}

#[test]
fn the_leader_lists_the_new_address_of_a_synchronous_standby_once_it_has_caught_up() {
    let is_relisted = |standbys: &[&str], flushed: Option<u64>| {
        let sender = |flushed| WalSender {
            application_name: "c".into(),
            state: "streaming".into(),
            flushed: Some(Lsn(flushed)),
            ..WalSender::default()
        };
        let case = synchronous(listed(primary(), "c"), "a", 0, standbys)
            .with_server(|s| s.walsenders.extend(flushed.map(sender)));
        let (view, now) = case.build();
        let members = registry::members_to_list(&view, view.cluster.get().unwrap(), now.mono);
        members[&"c".into()] == "http://c:8008/patroni"
    };
    assert!(is_relisted(&["b"], None) && is_relisted(&["c"], Some(1000)));
    assert!(!is_relisted(&["c"], None) && !is_relisted(&["c"], Some(999)));
}

#[test]
fn a_dead_standby_leaves_the_list_although_strict_mode_keeps_it_in_the_sync_key() {
    let case = || synchronous(listed(primary(), ""), "a", 0, &["c"]);
    let is_listed = |case: Case, ms| {
        let (view, now) = case.build();
        let cluster = view.cluster.get().unwrap();
        registry::members_to_list(&view, cluster, now.at_ms(ms).mono).contains_key(&"c".into())
    };
    assert!(is_listed(case(), 99_999) && !is_listed(case(), 100_000));

    // When it returns, it is not trusted before it has caught up.
    let remove = |it: &mut Cluster| drop(it.failsafe.as_mut().unwrap().remove(&"c".into()));
    assert!(!is_listed(case().with_cluster(remove), 60_000));
    let quorum = synchronous(election(""), "b", 1, &["a", "c"]).with_cluster(remove);
    assert_eq!(
        outcome(quorum, silent(), responded(900)),
        "QuorumNotReached"
    );
}

#[test]
fn an_unregistered_candidate_needs_proof_or_a_statement_that_the_primary_is_down() {
    let case = |is_stated, primary| {
        with_request(replica().unlocked(), None, Some("a"))
            .with_view(|v| v.settings.failsafe_mode = true)
            .with_cluster(|c| {
                c.failsafe = Some([("b".into(), "http://b:8008/patroni".into())].into());
                c.failover.as_mut().unwrap().primary_is_down = is_stated;
            })
            .peers(vec![("b", primary), ("c", silent())])
    };
    check(case(false, silent()), "Hold", "NotInFailsafeTopology");
    check(case(true, silent()), "Acquire", "Acquiring");
    check(
        case(false, silent()).with_member("b", |doc| doc.state = "stopped".into()),
        "Acquire",
        "Acquiring",
    );
    let mut alive = said(1000);
    alive.is_primary = true;
    check(
        case(true, PeerResponse::Status(alive)),
        "Hold",
        "NotInFailsafeTopology",
    );
}
