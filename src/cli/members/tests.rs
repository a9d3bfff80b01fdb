//! Exact output of the member list.

use super::*;
use pgherd_types::{
    ConfigKey, LeaderKey, Lsn, Member, MemberDoc, Revision, Role, StatusKey, SyncKey, SyncSeen,
    SystemId, Tags, Timeline,
};

fn member(name: &str, address: &str, doc: MemberDoc) -> Member {
    let doc = MemberDoc {
        conn_url: Some(format!("postgres://{address}/postgres")),
        ..doc
    };
    Member {
        name: name.into(),
        lease: None,
        doc,
    }
}

fn leader(name: &str, address: &str) -> Member {
    let doc = MemberDoc {
        state: "running".into(),
        role: Some(Role::Primary),
        timeline: Some(Timeline(5)),
        ..MemberDoc::default()
    };
    member(name, address, doc)
}

fn standby(name: &str, address: &str) -> Member {
    let doc = MemberDoc {
        state: "running".into(),
        role: Some(Role::Replica),
        timeline: Some(Timeline(5)),
        replication_state: Some("streaming".into()),
        receive_lsn: Some(Lsn(0x400_04E8)),
        replay_lsn: Some(Lsn(0x400_04E8 - (3 << 20))),
        ..MemberDoc::default()
    };
    member(name, address, doc)
}

fn cluster(members: impl IntoIterator<Item = Member>) -> Cluster {
    Cluster {
        initialize: Some(Initialize::Done(SystemId(7_277_694_203_142_172_922))),
        leader: Some(LeaderKey {
            name: "postgresql0".into(),
            lease: None,
        }),
        members: members
            .into_iter()
            .map(|member| (member.name.clone(), member))
            .collect(),
        status: StatusKey {
            optime: Lsn(0x400_04E8),
            ..StatusKey::default()
        },
        ..Cluster::default()
    }
}

fn service_lines(cluster: &Cluster) -> Vec<String> {
    let notes = Vec::from_iter(super::service_lines(cluster).iter().map(Note::line));
    notes
        .iter()
        .flat_map(|it| it.lines())
        .map(str::to_owned)
        .collect()
}

#[test]
fn two_member_cluster() {
    let cluster = cluster([
        standby("postgresql1", "127.0.0.1:5433"),
        leader("postgresql0", "127.0.0.1:5432"),
    ]);
    let expected = "\
+ Cluster: batman (7277694203142172922) -+-----------+----+-------------+-----+------------+-----+
| Member      | Host           | Role    | State     | TL | Receive LSN | Lag | Replay LSN | Lag |
+-------------+----------------+---------+-----------+----+-------------+-----+------------+-----+
| postgresql0 | 127.0.0.1:5432 | Leader  | running   |  5 |             |     |            |     |
| postgresql1 | 127.0.0.1:5433 | Replica | streaming |  5 |   0/40004E8 |   0 |  0/3D004E8 |   3 |
+-------------+----------------+---------+-----------+----+-------------+-----+------------+-----+";
    assert_eq!(
        members_table("batman", (&cluster, None), false).to_string(),
        expected
    );
    assert_eq!(
        members_json("batman", (&cluster, None), false, &[]),
        concat!(
            r#"[{"Cluster": "batman", "Member": "postgresql0", "Host": "127.0.0.1:5432", "Role": "Leader", "#,
            r#""State": "running", "TL": 5}, {"Cluster": "batman", "Member": "postgresql1", "Host": "127.0.0.1:5433", "#,
            r#""Role": "Replica", "State": "streaming", "TL": 5, "Receive LSN": "0/40004E8", "Receive Lag": 0, "#,
            r#""Replay LSN": "0/3D004E8", "Replay Lag": 3}]"#
        )
    );
}

#[test]
fn virtual_ip_column_appears_only_when_used() {
    let mut with_address = leader("postgresql0", "127.0.0.1:5432");
    with_address.doc.virtual_ips = vec!["10.0.0.10".parse().unwrap(), "fd00::10".parse().unwrap()];
    let others = || standby("postgresql1", "127.0.0.1:5433");
    let table = members_table("batman", (&cluster([others(), with_address]), None), false);
    let column = table.columns.iter().map(|column| column.header).next_back();
    assert_eq!(column, Some("Virtual IP"));
    let cells: Vec<_> = table.rows.iter().map(|row| row.last().unwrap()).collect();
    assert_eq!(cells, ["10.0.0.10\nfd00::10", ""]);
    let table = members_table("batman", (&cluster([others()]), None), true);
    assert!(
        table
            .columns
            .iter()
            .all(|column| column.header != "Virtual IP")
    );
}

/// Adds a dynamic configuration and a `sync` key to `cluster`.
fn synchronous(
    cluster: Cluster,
    config: &str,
    leader: &str,
    quorum: u32,
    standbys: &[&str],
) -> Cluster {
    let standbys = standbys.iter().map(|name| (*name).into()).collect();
    let key = SyncKey {
        mod_revision: Revision::new(1),
        leader: Some(leader.into()),
        quorum,
        standbys,
    };
    let config = Some(ConfigKey {
        mod_revision: Revision::new(1),
        text: config.into(),
        valid: true,
    });
    Cluster {
        sync: SyncSeen::Valid(key),
        config,
        ..cluster
    }
}

#[test]
fn synchronous_standbys_have_distinct_roles() {
    let roles = |config: &str| {
        let members = ["postgresql1", "postgresql2"].map(|name| standby(name, "127.0.0.1:5432"));
        let all = members
            .into_iter()
            .chain([leader("postgresql0", "127.0.0.1:5432")]);
        let cluster = synchronous(cluster(all), config, "postgresql0", 0, &["PostgreSQL2"]);
        let list = members_table("x", (&cluster, None), false).rows;
        let tree = topology_table("x", &cluster).rows;
        let roles = |rows: Vec<Vec<String>>| {
            rows.into_iter()
                .map(|row| row[2].clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(roles(list.clone()), roles(tree));
        roles(list)
    };
    assert_eq!(
        roles(r#"{"synchronous_mode": "on"}"#),
        ["Leader", "Replica", "Sync Standby"]
    );
    assert_eq!(
        roles(r#"{"synchronous_mode": "quorum"}"#),
        ["Leader", "Replica", "Quorum Standby"]
    );
    for off in [
        "{}",
        "garbage",
        r#"{"synchronous_mode": true, "standby_cluster": {"host": "far"}}"#,
    ] {
        assert_eq!(roles(off), ["Leader", "Replica", "Replica"], "{off}");
    }
}

#[test]
fn footer_lists_awaited_synchronous_members() {
    let line = |members: &[&str], config: &str, quorum, standbys: &[&str]| {
        let members = members.iter().map(|name| standby(name, "127.0.0.1:5432"));
        let cluster = Cluster {
            leader: None,
            ..cluster(members)
        };
        waiting_line(&synchronous(cluster, config, "a", quorum, standbys))
    };
    let footer = |text: &str| Some(text.to_owned());
    let (on, quorum_mode) = (
        r#"{"synchronous_mode": true}"#,
        r#"{"synchronous_mode": "quorum"}"#,
    );
    assert_eq!(
        line(&["c"], on, 0, &["b"]),
        footer(" Waiting for one of: a, b (synchronous members)")
    );
    assert_eq!(
        line(&["c"], on, 0, &[]),
        footer(" Waiting for: a (synchronous member)")
    );
    assert_eq!(line(&["b"], on, 0, &["b"]), None);
    assert_eq!(line(&["c"], "{}", 0, &["b"]), None);
    assert_eq!(
        line(&["b"], quorum_mode, 1, &["b", "c"]),
        footer(" Waiting for one of: a, c (synchronous members)")
    );
    let several = " Waiting for: a, or 2 of: c, d (synchronous members)";
    assert_eq!(
        line(&["b"], quorum_mode, 2, &["b", "c", "d"]),
        footer(several)
    );
    let mut stuck = standby("a", "127.0.0.1:5432");
    stuck.doc.state = "start failed".into();
    let cluster = Cluster {
        leader: None,
        ..cluster([stuck])
    };
    let stuck = synchronous(cluster, quorum_mode, "a", 1, &["b", "c", "d"]);
    assert_eq!(
        waiting_line(&stuck),
        footer(" Waiting for 2 of: b, c, d (synchronous members)")
    );
}

#[test]
fn member_without_positions_and_with_tags() {
    let mut starting = member("b", "10.0.0.2:5432", MemberDoc::default());
    let shown =
        [("zone", "\"on\""), ("nofailover", "true")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    starting.doc.tags = Tags {
        shown: shown.into(),
        ..Tags::default()
    };
    starting.doc.state = "starting".into();
    let cluster = Cluster {
        leader: None,
        initialize: None,
        ..cluster([leader("a", "10.0.0.1:5432"), starting])
    };
    let expected = "\
+ Cluster: x (uninitialized) -+----------+----+-------------+-----+------------+-----+------------------+
| Member | Host     | Role    | State    | TL | Receive LSN | Lag | Replay LSN | Lag | Tags             |
+--------+----------+---------+----------+----+-------------+-----+------------+-----+------------------+
| a      | 10.0.0.1 | Replica | running  |  5 |     unknown |     |    unknown |     |                  |
+--------+----------+---------+----------+----+-------------+-----+------------+-----+------------------+
| b      | 10.0.0.2 | Replica | starting |    |     unknown |     |    unknown |     | nofailover: true |
|        |          |         |          |    |             |     |            |     | zone: 'on'       |
+--------+----------+---------+----------+----+-------------+-----+------------+-----+------------------+";
    assert_eq!(
        members_table("x", (&cluster, None), false).to_string(),
        expected
    );
    let tsv = members_tsv("x", (&cluster, None), false);
    assert_eq!(
        tsv.lines().nth(2).unwrap(),
        "x\tb\t10.0.0.2\tReplica\tstarting\t\tunknown\t\tunknown\t\t{nofailover: true, zone: 'on'}"
    );
    assert!(
        tsv.starts_with("Cluster\tMember\tHost\tRole\tState\tTL\tReceive LSN\tReceive Lag\t"),
        "{tsv}"
    );
}

#[test]
fn no_members_and_extended_columns() {
    let cluster = Cluster {
        initialize: Some(Initialize::InProgress { lease: None }),
        ..Cluster::default()
    };
    let expected = "\
+ Cluster: demo (initializing) +----+-------------+-----+------------+-----+
| Member | Host | Role | State | TL | Receive LSN | Lag | Replay LSN | Lag |
+--------+------+------+-------+----+-------------+-----+------------+-----+
+--------+------+------+-------+----+-------------+-----+------------+-----+";
    assert_eq!(
        members_table("demo", (&cluster, None), false).to_string(),
        expected
    );
    assert_eq!(members_json("demo", (&cluster, None), true, &[]), "[]");
    let headers: Vec<_> = members_table("demo", (&cluster, None), true)
        .columns
        .iter()
        .map(|c| c.header)
        .collect();
    assert_eq!(
        headers[9..],
        [
            "Pending restart",
            "Pending restart reason",
            "Scheduled restart",
            "Tags"
        ]
    );
}

#[test]
fn footer_shows_maintenance_mode() {
    let with = |text: &str| {
        let config = Some(ConfigKey {
            mod_revision: Revision::new(1),
            text: text.into(),
            valid: true,
        });
        service_lines(&Cluster {
            config,
            ..Cluster::default()
        })
    };
    assert_eq!(with(r#"{"pause": true}"#), [" Maintenance mode: on"]);
    assert!(with("{}").is_empty() && with("garbage").is_empty());
}

#[test]
fn footer_shows_member_problems() {
    let doc = MemberDoc {
        trouble: Some("diverged:\nat 0/3".into()),
        ..MemberDoc::default()
    };
    let member = Member {
        name: "pg1".into(),
        lease: None,
        doc,
    };
    let cluster = Cluster {
        members: [("pg1".into(), member)].into(),
        ..Cluster::default()
    };
    assert_eq!(
        service_lines(&cluster),
        [" pg1: diverged:?at 0/3; hint: run pgherd doctor on that member, and see its log"]
    );
}

#[test]
fn the_tree_follows_replicatefrom() {
    let from = |name: &str, source: &str| {
        let mut member = standby(name, "10.0.0.1:5432");
        member.doc.tags.replicatefrom = Some(source.to_owned());
        member
    };
    let leader = leader("postgresql0", "10.0.0.1:5432");
    // b and c form a cycle, d names itself, and e names a missing member.
    let members = [
        from("a", "f"),
        from("b", "c"),
        from("c", "b"),
        from("d", "d"),
        from("e", "gone"),
        from("f", "e"),
    ];
    let names = |cluster: &Cluster| {
        let rows = topology_table("x", cluster).rows;
        rows.into_iter()
            .map(|row| row[0].clone())
            .collect::<Vec<_>>()
    };
    let mut cluster = cluster(members.into_iter().chain([leader]));
    let expected = ["postgresql0", "+ d", "+ e", "  + f", "    + a", "b", "c"];
    assert_eq!(names(&cluster), expected);
    cluster.leader = None;
    let expected = ["d", "e", "+ f", "  + a", "postgresql0", "b", "c"];
    assert_eq!(names(&cluster), expected);
}

#[test]
fn a_long_reason_is_hidden_in_tables_only() {
    let reason = |old: &str| {
        (
            "shared_preload_libraries".to_owned(),
            old.to_owned(),
            "b".to_owned(),
        )
    };
    let doc = MemberDoc {
        pending_restart_reason: vec![reason("a"), reason(&"a".repeat(30))],
        ..MemberDoc::default()
    };
    let cluster = cluster([member("m", "10.0.0.1:5432", doc)]);
    let table = members_table("x", (&cluster, None), true).to_string();
    assert!(
        table.contains("| shared_preload_libraries: a->b ")
            && table.contains("shared_preload_libraries: [hidden - too long]"),
        "{table}"
    );
    let whole = format!(
        "shared_preload_libraries: a->b\\nshared_preload_libraries: {}->b",
        "a".repeat(30)
    );
    assert!(members_json("x", (&cluster, None), true, &[]).contains(&whole));
}

#[test]
fn old_member_publishes_a_single_position() {
    let doc = MemberDoc {
        xlog_location: Some(Lsn(0x400_04E8)),
        ..MemberDoc::default()
    };
    let json = members_json(
        "x",
        (&cluster([member("m", "10.0.0.1:5432", doc)]), None),
        false,
        &[],
    );
    assert!(
        json.ends_with(r#""Receive LSN": "0/40004E8", "Receive Lag": 0, "Replay LSN": "0/40004E8", "Replay Lag": 0}]"#),
        "{json}"
    );
}

#[test]
fn the_footer_shows_an_upgrade_and_its_errors() {
    use pgherd_types::{ClusterOperation, MemberProgress, Plan, Upgrade, UpgradePhase};
    let doc = MemberDoc {
        operation: Some(MemberProgress {
            id: 7,
            errors: vec!["no\x1b archive".into()],
            ..MemberProgress::default()
        }),
        ..MemberDoc::default()
    };
    let upgrade = Upgrade {
        phase: UpgradePhase::Unconfirmed,
        from: 15,
        to: 18,
        kept: Some("b".into()),
        ..Upgrade::default()
    };
    let cluster = Cluster {
        members: [("a".into(), member("a", "h:1", doc))].into(),
        operation: Some(ClusterOperation {
            lineage: None,
            restored: None,
            id: 7,
            plan: Plan::Upgrade(upgrade),
            revision: None,
        }),
        ..Cluster::default()
    };
    assert_eq!(
        service_lines(&cluster),
        [
            " In progress: major upgrade to PostgreSQL 18: unconfirmed; b stays stopped on 15 until pgherd upgrade --confirm or --revert",
            " a: major upgrade: no? archive",
        ]
    );
}

#[test]
fn the_lag_in_one_site_is_that_which_the_leader_in_another_has_measured() {
    let (mut primary, mut remote) = (leader("postgresql0", "a:5432"), standby("remote", "b:5432"));
    remote.doc.site = Some("west".into());
    let lag = pgherd_types::Lag {
        bytes: 777 << 20,
        ..Default::default()
    };
    primary.doc.standbys.insert(
        remote.name.clone(),
        pgherd_types::StandbyLag {
            receive: lag,
            replay: lag,
        },
    );
    let text = members_tsv("demo", (&cluster([primary, remote]), Some("west")), false);
    assert!(
        text.contains("\t777") && !text.contains("postgresql0"),
        "{text}"
    );
}
