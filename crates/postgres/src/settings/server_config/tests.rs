//! Tests for merging the local and the dynamic configuration.

use super::*;
use std::path::Path;

fn options(local: &[(&str, &str)]) -> PostgresOptions {
    let mut options = PostgresOptions::new("a".into(), "demo", Path::new("/data"));
    options.parameters = local
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect();
    options
}

fn read(dynamic: &str) -> DynamicConfig {
    DynamicConfig::first(dynamic).unwrap()
}

fn merged(local: &[(&str, &str)], dynamic: &str) -> ServerConfig {
    ServerConfig::merge(&options(local), &read(dynamic), &FindingSet::default())
}

#[test]
fn controlled_parameters_come_only_from_the_dynamic_configuration() {
    let local = [
        ("max_connections", "500"),
        ("Work_Mem", "8MB"),
        ("port", "1"),
    ];
    let config = merged(
        &local,
        r#"{"postgresql":{"parameters":{"Max_Connections":200,"work_mem":"4MB","jit":false}}}"#,
    );
    assert_eq!(config.controlled["max_connections"], "200");
    assert_eq!(config.controlled["port"], "5432");
    assert_eq!(config.parameters["work_mem"], "8MB");
    assert_eq!(config.parameters["jit"], "off");
    assert!(
        !config.parameters.contains_key("port")
            && !config.parameters.contains_key("max_connections")
    );
}

#[test]
fn an_invalid_controlled_value_becomes_the_default() {
    let bad = r#"{"postgresql":{"parameters":{"max_connections":3,"max_wal_senders":1000000,"hot_standby":"off",
        "wal_level":"minimal","wal_log_hints":7,"track_commit_timestamp":"true"}}}"#;
    let config = merged(&[], bad);
    for (name, value) in [
        ("max_connections", "100"),
        ("max_wal_senders", "10"),
        ("hot_standby", "on"),
        ("wal_level", "replica"),
        ("wal_log_hints", "on"),
        ("track_commit_timestamp", "on"),
    ] {
        assert_eq!(config.controlled[name], value);
    }
}

#[test]
fn lists_of_the_local_configuration_replace_the_shared_ones() {
    let dynamic = r#"{"postgresql":{"pg_hba":["shared"],"use_slots":false,"parameters":{"wal_keep_segments":10},
        "recovery_conf":{"restore_command":"cp","recovery_target":"immediate"}}}"#;
    let config = merged(&[], dynamic);
    assert_eq!(config.pg_hba, ["shared"]);
    assert!(!config.use_slots);
    assert_eq!(config.parameters["wal_keep_size"], "160MB");
    assert_eq!(
        config.recovery.keys().collect::<Vec<_>>(),
        ["restore_command"]
    );
    let mut options = options(&[]);
    options.pg_hba = vec!["local".to_owned()];
    assert_eq!(
        ServerConfig::merge(&options, &read(dynamic), &FindingSet::default()).pg_hba,
        ["local"]
    );
}

#[test]
fn a_recovery_parameter_in_parameters_is_moved_and_takes_precedence() {
    let dynamic = r#"{"postgresql":{"parameters":{"restore_command":"new","primary_conninfo":"x","jit":"on"},
        "recovery_conf":{"restore_command":"old","archive_cleanup_command":"rm"}}}"#;
    let config = merged(&[("recovery_min_apply_delay", "5s")], dynamic);
    let recovery: Vec<_> = config
        .recovery
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();
    assert_eq!(
        recovery,
        [
            "archive_cleanup_command=rm",
            "recovery_min_apply_delay=5s",
            "restore_command=new"
        ]
    );
    assert_eq!(
        config.parameters.keys().collect::<Vec<_>>(),
        ["jit", "wal_keep_size"]
    );
}

#[test]
fn a_role_overlay_merges_parameters_and_replaces_lists() {
    let dynamic = r#"{"postgresql":{"parameters":{"work_mem":"4MB","jit":"on"},"pg_hba":["all"],"pg_ident":["all"],
        "parameters_replica":{"work_mem":"1MB","max_connections":7,"restore_command":"x"},"pg_hba_primary":["shared"],
        "pg_hba_standby_leader":["sl"]}}"#;
    let mut options = options(&[]);
    let local = Overlay {
        pg_hba: Some(vec!["local".to_owned()]),
        ..Overlay::default()
    };
    options.overlays.insert(RoleClass::Primary, local);
    let config = ServerConfig::merge(&options, &read(dynamic), &FindingSet::default());
    let primary = config.for_role(RoleClass::Primary);
    assert_eq!(
        (primary.pg_hba, primary.pg_ident),
        (vec!["local".to_owned()], vec!["all".to_owned()])
    );
    assert_eq!(primary.parameters["work_mem"], "4MB");
    let replica = config.for_role(RoleClass::Replica);
    assert_eq!(
        (replica.pg_hba, replica.parameters["work_mem"].as_str()),
        (vec!["all".to_owned()], "1MB")
    );
    assert_eq!(
        (
            replica.parameters["jit"].as_str(),
            replica.controlled["max_connections"].as_str()
        ),
        ("on", "100")
    );
    assert!(!replica.parameters.contains_key("restore_command") && replica.recovery.is_empty());
    assert_eq!(config.for_role(RoleClass::StandbyLeader).pg_hba, ["sl"]);
}

#[test]
fn primary_stop_timeout_applies_in_synchronous_mode() {
    let timeout = |dynamic: &str| {
        merged(&[], dynamic)
            .primary_stop_timeout
            .map(|t| t.as_secs())
    };
    for (dynamic, wanted) in [
        (r#"{"primary_stop_timeout":5}"#, None),
        (
            r#"{"primary_stop_timeout":5,"synchronous_mode":false}"#,
            None,
        ),
        (
            r#"{"primary_stop_timeout":0,"synchronous_mode":true}"#,
            None,
        ),
        (
            r#"{"primary_stop_timeout":5,"synchronous_mode":true}"#,
            Some(5),
        ),
        (
            r#"{"master_stop_timeout":"6","synchronous_mode":"quorum"}"#,
            Some(6),
        ),
    ] {
        assert_eq!(timeout(dynamic), wanted, "{dynamic}");
    }
}

#[test]
fn the_dynamic_configuration_overrides_default_parameters() {
    let mut options = PostgresOptions::new("a".into(), "s", Path::new("/data"));
    options.default_parameters = ["work_mem", "shared_buffers"]
        .map(|name| (name.to_owned(), "8MB".to_owned()))
        .into();
    let mut dynamic = DynamicConfig::default();
    dynamic
        .postgresql
        .parameters
        .insert("work_mem".into(), "5MB".into());
    let merged = ServerConfig::merge(&options, &dynamic, &FindingSet::default()).parameters;
    assert_eq!(
        [&merged["work_mem"], &merged["shared_buffers"]],
        ["5MB", "8MB"]
    );
}
