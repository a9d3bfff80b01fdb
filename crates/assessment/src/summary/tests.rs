use super::{Departures, Inputs, summary};
use pgherd_api::explain::{ExplainedMember, ExplainedReason, Explanation, LeaseWait};
use pgherd_api::probe::{Probe, Survey};
use pgherd_api::summary::Answer::{No, Unknown, Yes};
use pgherd_api::summary::Level::{Critical, Warning};
use pgherd_api::summary::{Answer, Level, Summary, Verdict};
use pgherd_membership::{StoreProblem, StoreStatus};
use pgherd_testkit::status::store;
use pgherd_testkit::status::{NOW, replica};
use pgherd_types::{Cluster, ConfigKey, NodeStatus, Revision, SyncKey, SyncMode, SyncSeen};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

mod no_primary;
mod upgrade;

/// The primary pg1 and the replicas pg2 and pg3, as seen by pg2. pg3 would win an election.
struct Case {
    status: NodeStatus,
    survey: Survey,
    reasons: [(&'static str, &'static str); 2],
    departures: Departures,
    store: Option<StoreStatus>,
    phase_age: Option<Duration>,
    lease: LeaseWait,
}

impl Case {
    fn new() -> Self {
        let mut case = Self {
            status: replica(),
            survey: Survey::new(),
            reasons: [("pg2", "PeerAhead"), ("pg3", "Acquiring")],
            departures: Departures::new(),
            store: None,
            phase_age: None,
            lease: LeaseWait::default(),
        };
        let mut third = case.cluster().members[&"pg2".into()].clone();
        third.name = "pg3".into();
        third.doc.conn_url = Some("postgres://10.0.0.3:5432/postgres".into());
        case.cluster().members.insert("pg3".into(), third);
        case.reports("pg1", json!({"role": "primary", "replication_state": null}))
            .reports("pg2", json!({}))
            .reports("pg3", json!({}))
    }

    fn cluster(&mut self) -> &mut Cluster {
        Arc::make_mut(&mut self.status.cluster.as_mut().unwrap().0)
    }

    /// The member responds like a streaming replica, except for `fields`.
    fn reports(mut self, name: &str, fields: Value) -> Self {
        let mut document =
            json!({"state": "running", "role": "replica", "replication_state": "streaming"});
        let fields = fields.as_object().unwrap().clone();
        document.as_object_mut().unwrap().extend(fields);
        let probe = Probe::Responded(Arc::new((&document).into()));
        self.survey.insert(name.into(), probe);
        self
    }

    fn unreachable(mut self, name: &str) -> Self {
        let probe = Probe::Unreachable("timeout".into());
        self.survey.insert(name.into(), probe);
        self
    }

    fn synchronous(mut self, mode: SyncMode, quorum: u32, standbys: &[&str]) -> Self {
        self.status.settings.sync.mode = mode;
        self.cluster().sync = SyncSeen::Valid(SyncKey {
            leader: Some("pg1".into()),
            quorum,
            standbys: standbys.iter().map(|name| (*name).into()).collect(),
            ..SyncKey::default()
        });
        self
    }

    fn with_store(mut self, store: StoreStatus) -> Self {
        self.store = Some(store);
        self
    }

    fn summary(&self) -> Summary {
        let failed = crate::prediction::losses(&self.status, &self.survey, None).members;
        let member = |(name, id): (&str, &str)| ExplainedMember {
            outranked: None,
            host_defects: None,
            obstacle: None,
            name: name.into(),
            leads: false,
            could_lead: id == "Acquiring" && !failed.contains_key(&name.into()),
            reason: ExplainedReason {
                id: id.into(),
                text: id.into(),
            },
        };
        let prediction = Explanation {
            name: "pg2".into(),
            scope: "demo".into(),
            condition: None,
            decision: None,
            facts: Vec::new(),
            members: self.reasons.map(member).into(),
            obstacle: Default::default(),
            next_leader: None,
            lease: Some(self.lease.clone()),
            outcome: None,
        };
        summary(&Inputs {
            status: &self.status,
            survey: &self.survey,
            prediction: Some(&prediction),
            store: self.store.as_ref(),
            departures: &self.departures,
            phase_age: self.phase_age,
            now: NOW,
            site_election: None,
        })
    }
}

fn of(verdict: &Verdict) -> (Level, Answer) {
    (verdict.level, verdict.answer)
}

fn ids(summary: &Summary) -> Vec<&str> {
    summary.problems.iter().map(|it| it.id.as_str()).collect()
}

#[test]
fn a_healthy_asynchronous_cluster_is_ok_but_can_lose_data() {
    let summary = Case::new().summary();
    assert_eq!((summary.level, ids(&summary)), (Level::Ok, vec![]));
    assert_eq!(of(&summary.health), (Level::Ok, Yes));
    assert_eq!(of(&summary.data_loss), (Level::Ok, Yes));
    assert!(
        summary.failover.text.to_string().starts_with("pg3 "),
        "{summary:?}"
    );
}

#[test]
fn no_failover_is_possible_while_the_dcs_refuses_writes() {
    let mut case = Case::new();
    assert_eq!(case.summary().failover.answer, Yes);
    case.status.dcs_survey.refuses_writes = true;
    assert_eq!(case.summary().failover.answer, No);
}

#[test]
fn an_unreachable_primary_is_critical_while_its_key_still_exists() {
    let summary = Case::new().unreachable("pg1").summary();
    assert_eq!(
        (summary.level, ids(&summary)),
        (Critical, vec!["unreachable"])
    );
    assert_eq!(of(&summary.failover), (Level::Ok, Yes));
    assert_eq!(of(&summary.data_loss), (Warning, Yes));
    assert_eq!(summary.members[0].json()["state"], "unreachable");
    assert_eq!(summary.members[0].json()["level"], "critical");
}

#[test]
fn the_failover_time_depends_on_the_members_the_timeout_and_the_granted_ttl() {
    let time = |case: &Case| {
        case.summary()
            .failover_time
            .map(|it| (it.seconds, it.remedy.is_some()))
    };
    assert_eq!(time(&Case::new().unreachable("pg2")), Some((4, false)));
    let mut case = Case::new();
    case.lease.ttl_ms = Some(20_000);
    for (timeout_s, expected) in [(60, (22, true)), (10, (12, false)), (0, (3, false))] {
        case.status.settings.early_failover_timeout = Duration::from_secs(timeout_s);
        assert_eq!(time(&case), Some(expected));
    }
    (case.lease.cause, case.lease.remedy) = (Some("cause".into()), Some("command".into()));
    assert_eq!(time(&case), Some((22, true)));
    case.status.dcs_survey.leader_here = Some(true);
    assert_eq!(time(&case), Some((24, true)));
    case.status.settings.pause = true;
    assert_eq!(time(&case), None);
}

#[test]
fn each_problem_has_an_id_and_a_level() {
    let stopped = || json!({"state": "stopped"});
    let no_dcs = json!({"role": "primary", "pgherd": {"dcs_lost_ms": 1}});
    let mut failsafe = no_dcs.clone();
    failsafe["failsafe_mode_is_active"] = json!(true);
    let idle = json!({"replication_state": null});
    for (name, fields, id, level) in [
        ("pg1", stopped(), "not_running", Critical),
        ("pg3", stopped(), "not_running", Warning),
        ("pg1", json!({}), "not_promoted", Critical),
        ("pg3", idle, "not_streaming", Warning),
        ("pg1", no_dcs, "dcs_unreachable", Critical),
        ("pg1", failsafe, "dcs_unreachable", Warning),
    ] {
        let summary = Case::new().reports(name, fields).summary();
        assert_eq!((ids(&summary), summary.level), (vec![id], level), "{name}");
    }
    let mut case = Case::new();
    case.cluster().leader = None;
    assert_eq!(ids(&case.summary()), ["no_leader"]);
    case.status.cluster = None;
    assert_eq!(of(&case.summary().health), (Critical, Unknown));
}

#[test]
fn an_outdated_response_of_a_former_primary_is_no_split_brain() {
    let mut case = Case::new().reports("pg3", json!({"role": "primary"}));
    assert_eq!(ids(&case.summary()), [""; 0]);
    let member = case.cluster().members.get_mut(&"pg3".into()).unwrap();
    member.doc.role = Some(pgherd_types::Role::Primary);
    let summary = case.summary();
    assert_eq!(
        (ids(&summary)[0], summary.level),
        ("multiple_primaries", Critical)
    );
}

#[test]
fn the_hint_of_one_member_does_not_become_that_of_the_cluster() {
    let mut case = Case::new();
    case.reasons = [("pg2", "too few votes; hint: start more"), ("pg3", "lag")];
    let text = case.summary().failover.text.to_string();
    assert_eq!(
        text,
        "no replica can take over (pg2: too few votes; pg3: lag)"
    );
}

#[test]
fn an_unreachable_member_is_no_successor() {
    let mut case = Case::new()
        .unreachable("pg3")
        .synchronous(SyncMode::On, 0, &["pg3"]);
    case.reasons[0].1 = "NotSynchronous";
    assert_eq!(of(&case.summary().failover), (Warning, No));
    let failover = case.unreachable("pg1").summary().failover;
    assert_eq!(of(&failover), (Critical, No));
}

#[test]
fn a_failover_needs_the_dcs_and_no_maintenance_mode() {
    let mut paused = Case::new();
    paused.status.settings.pause = true;
    assert_eq!(of(&paused.summary().failover), (Warning, No));

    let no_dcs = || json!({"pgherd": {"dcs_lost_ms": 1}});
    let mut isolated = Case::new().reports("pg2", no_dcs());
    isolated.status.dcs_lost_since = Some(NOW);
    assert_eq!(isolated.summary().failover.answer, Unknown);
    let outage = isolated.reports("pg3", no_dcs());
    assert_eq!(outage.summary().failover.answer, No);
}

#[test]
fn commits_are_safe_only_while_they_wait_for_a_standby() {
    let case = || Case::new().synchronous(SyncMode::On, 0, &["pg3"]);
    assert_eq!(of(&case().summary().data_loss), (Level::Ok, No));
    assert_eq!(case().unreachable("pg1").summary().data_loss.answer, No);

    let mut alone = case().unreachable("pg3");
    assert_eq!(of(&alone.summary().data_loss), (Warning, Yes));
    alone.status.settings.sync.strict = true;
    let summary = alone.summary();
    assert_eq!(summary.data_loss.answer, Yes);
    assert_eq!(ids(&summary), ["commits_blocked", "unreachable"]);

    let mut rejected = case().reports("pg3", json!({"replication_state": null}));
    rejected.status.settings.sync.strict = true;
    assert_eq!(
        ids(&rejected.summary()),
        ["commits_blocked", "not_streaming"]
    );

    let mut local = case();
    local.cluster().config = Some(ConfigKey {
        mod_revision: Revision::new(1),
        text: json!({"postgresql": {"parameters": {"synchronous_commit": "local"}}}).to_string(),
        valid: true,
    });
    assert_eq!(of(&local.summary().data_loss), (Warning, Yes));
}

#[test]
fn no_data_loss_is_promised_only_by_a_quorum_of_the_current_key() {
    let case = || Case::new().synchronous(SyncMode::Quorum, 1, &["pg2", "pg3"]);
    let answer = |case: Case| case.summary().data_loss.answer;
    assert_eq!(
        (answer(case()), answer(case().unreachable("pg1"))),
        (No, No)
    );
    assert_eq!(answer(case().unreachable("pg3")), Yes);
    assert_eq!(answer(case().unreachable("pg1").unreachable("pg3")), Yes);
    assert_eq!(
        answer(case().reports("pg3", json!({"role": "primary"}))),
        Yes
    );
    let mut outdated = case();
    outdated.status.dcs_lost_since = Some(NOW);
    assert_eq!(answer(outdated), Unknown);
}

#[test]
fn commits_are_said_to_wait_for_a_standby_that_only_the_parameter_lists() {
    let text = |names: &str| {
        let mut case = Case::new().synchronous(SyncMode::On, 0, &[]);
        let leader = case.cluster().members.get_mut(&"pg1".into()).unwrap();
        leader.doc.sync_names = Some(names.into());
        case.summary().data_loss.text.to_string()
    };
    assert!(text("pg2").contains("commits wait"));
    assert!(text("").contains("only on the primary"));
}

#[test]
fn strict_mode_without_a_standby_names_its_override_and_reports_the_risk_afterwards() {
    let summary = |names: &str| {
        let mut case = Case::new().synchronous(SyncMode::On, 0, &[]);
        case.status.settings.sync.strict = true;
        let leader = case.cluster().members.get_mut(&"pg1".into()).unwrap();
        (leader.doc.sync_names, leader.doc.pgherd) = (Some(names.into()), Some("2.0.0".into()));
        case.summary()
    };
    let blocked = summary("pg2").problems[0].text.to_string();
    assert!(blocked.contains("pgherd continue-without-standby"));
    let waived = summary("");
    assert_eq!(of(&waived.data_loss), (Warning, Yes));
    assert!(!ids(&waived).contains(&"commits_blocked"));
}

#[test]
fn no_manual_failover_is_recommended_to_a_member_whose_operation_keeps_failing() {
    let recommends = |conditions: Value| {
        let fields = json!({"pgherd": {"conditions": conditions}});
        let mut case = Case::new().unreachable("pg1").unreachable("pg2");
        case.reasons = [("pg2", "LagTooLarge"), ("pg3", "LagTooLarge")];
        let verdict = case.reports("pg3", fields).summary().failover;
        verdict.text.to_string().contains("--candidate pg3")
    };
    let failing =
        json!({"id": "operation_failing", "severity": "warning", "cause": "", "remedy": ""});
    assert!(recommends(json!([])));
    assert!(!recommends(json!([failing])));
}

#[test]
fn no_manual_failover_is_recommended_while_the_other_site_blocks_it() {
    let leader = json!({"state": "stopped"});
    let mut case = Case::new().reports("pg1", leader);
    case.reasons = [("pg2", "LagTooLarge"), ("pg3", "LagTooLarge")];
    let recommends = |case: &Case| {
        case.summary()
            .failover
            .text
            .to_string()
            .contains("--candidate")
    };
    assert!(recommends(&case));
    let blocked = json!({"pgherd": {"reason": {"id": "BlockedByRemoteSite"}}});
    assert!(!recommends(&case.reports("pg2", blocked)));
}

#[test]
fn a_replica_is_compared_with_a_standby_leader_that_accepts_no_sessions() {
    let mut case = Case::new();
    let cluster = case.cluster();
    let ahead = pgherd_types::Lsn(cluster.status.optime.0 + 5000);
    cluster
        .members
        .get_mut(&"pg1".into())
        .unwrap()
        .doc
        .receive_lsn = Some(ahead);
    let replica = &mut cluster.members.get_mut(&"pg3".into()).unwrap().doc;
    replica.receive_lsn = Some(cluster.status.optime);
    (replica.state, replica.replication_state) = ("starting".into(), Some("streaming".into()));
    let listed = crate::members::members(cluster, SyncMode::Off).remove(2);
    assert_eq!(listed.behind.unwrap().receive.lag_bytes, Some(5000));
    assert_eq!(listed.state, "starting");
}

#[test]
fn a_subscription_is_reported_even_if_only_a_standby_responds() {
    let setting = json!({"scope": "subscription", "name": "s", "database": "d", "level": "off"});
    let summary = Case::new()
        .synchronous(SyncMode::On, 0, &["pg2"])
        .unreachable("pg1")
        .reports("pg2", json!({"pgherd": {"local_commits": [setting]}}))
        .summary();
    assert_eq!(of(&summary.data_loss), (Warning, Yes));
    assert_eq!(ids(&summary), ["unreachable", "asynchronous_subscription"]);
}

#[test]
fn the_upstream_is_reported_by_the_standby_or_by_its_source() {
    let sends = json!({"role": "primary", "replication": [{"application_name": "pg2"}]});
    let follows = json!({"pgherd": {"upstream": {"host": "10.0.0.2", "port": 5432}}});
    let case = Case::new().reports("pg1", sends).reports("pg3", follows);
    let members = case.summary().members;
    assert_eq!(members[1].json()["upstream"], "pg1");
    assert_eq!(members[2].json()["upstream"], "pg2");
}

#[test]
fn a_departed_member_is_reported_until_it_rejoins() {
    let mut case = Case::new();
    case.departures = ["pg3", "pg4"]
        .map(|name| (name.into(), String::new()))
        .into();
    let summary = case.summary();
    assert_eq!(ids(&summary), ["member_departed"]);
    assert_eq!((summary.level, summary.members.len()), (Warning, 4));
    assert_eq!(summary.members[3].json()["name"], "pg4");
}

const VOTERS: &[&str] = &["pg1", "pg2", "w1"];

#[test]
fn only_a_managed_store_appears_in_the_document() {
    assert_eq!(json!(Case::new().summary()).get("store"), None);
    let summary = Case::new().with_store(store(VOTERS, &[])).summary();
    assert_eq!((summary.level, summary.failover.answer), (Level::Ok, Yes));
    let document = json!(summary);
    assert_eq!(document["store"]["failures_tolerated"], 1);
    assert_eq!(document["store"]["answer"], "yes");
    assert_eq!(serde_json::from_value(document).ok(), Some(summary));
}

#[test]
fn a_single_voter_alone_is_no_warning() {
    let summary = Case::new().with_store(store(&["pg2"], &[])).summary();
    assert_eq!(summary.level, Level::Ok);
    assert_eq!(of(&summary.store.unwrap().verdict), (Level::Ok, No));
}

#[test]
fn no_failover_is_promised_if_the_quorum_depends_on_the_machine_of_the_primary() {
    let summary = Case::new().with_store(store(VOTERS, &["w1"])).summary();
    assert_eq!(ids(&summary), ["store_member_down"]);
    assert_eq!(of(&summary.health), (Warning, No));
    assert_eq!(of(&summary.failover), (Warning, No));

    let has_failed = Case::new().unreachable("pg1");
    let summary = has_failed.with_store(store(VOTERS, &["pg1"])).summary();
    assert_eq!(ids(&summary), ["unreachable", "store_member_down"]);
    assert_eq!(summary.failover.answer, Yes);
}

#[test]
fn a_store_that_cannot_be_written_is_the_first_problem_and_prevents_a_failover() {
    let mut full = store(VOTERS, &[]);
    full.problems = vec![StoreProblem::critical("store_full", "full")];
    for status in [store(VOTERS, &["pg1", "w1"]), full] {
        let (case, cause) = (Case::new().unreachable("pg1"), status.problems[0].clone());
        let mut case = case.with_store(status);
        let mut summaries = vec![case.summary()];
        case.status.cluster = None;
        summaries.push(case.summary());
        for summary in summaries {
            assert_eq!((summary.level, ids(&summary)[0]), (Critical, &*cause.id));
            assert_eq!(summary.health.text, cause.text);
            assert_eq!(summary.failover.answer, No);
        }
    }
}
