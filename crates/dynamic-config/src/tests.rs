//! Tests every key with all accepted spellings and invalid types, the timing constraint, and
//! robustness against malformed input.

use super::*;
use pgherd_types::{SyncMode, SyncSettings};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;

fn checked(text: &str) -> Checked {
    after(&DynamicConfig::default(), text)
}

/// Clears the source text, so that equivalent spellings compare equal.
fn after(before: &DynamicConfig, text: &str) -> Checked {
    let mut checked = read(text, before, true).unwrap();
    assert_eq!(std::mem::take(&mut checked.config.text), text);
    checked
}

fn nothing() -> DynamicConfig {
    DynamicConfig {
        text: String::new(),
        ..DynamicConfig::default()
    }
}

thread_local! {
    static LOOKUPS: RefCell<BTreeSet<String>> = RefCell::default();
}

/// Records that the parser looked up this key.
pub(crate) fn record_lookup(path: String) {
    LOOKUPS.with_borrow_mut(|asked| asked.insert(path));
}

/// Builds a document with only this key and any context that it requires.
fn text(path: &str, value: &Value) -> String {
    let (section, key) = path.rsplit_once('.').unwrap_or(("", path));
    let mut inner = json!({ key: value });
    if section == "standby_cluster" && key != "host" {
        inner["host"] = json!("far");
    }
    section
        .rsplit('.')
        .filter(|name| !name.is_empty())
        .fold(inner, |inner, name| json!({ name: inner }))
        .to_string()
}

/// Returns the parsed configuration, or `None` if the value is invalid.
fn parsed(key: &str, value: &Value) -> Option<String> {
    let mut checked = checked(&text(key, value));
    // This copy of the section keeps its spelling.
    checked.config.settings.standby_section = None;
    checked
        .config_errors
        .is_empty()
        .then(|| format!("{:?}", checked.config))
}

fn is_tolerated(warnings: &[Error]) -> bool {
    let is_correction = |text: String| text.contains(": invalid value, ");
    warnings.iter().map(Error::to_string).any(is_correction)
}

/// A key, equivalent spellings of one value, and invalid values.
type Row = (&'static str, Vec<Value>, Vec<Value>);

fn rows() -> Vec<Row> {
    let switch = |key| {
        let on = vec![
            json!(true),
            json!(1),
            json!("1"),
            json!("On"),
            json!("yes"),
            json!("true"),
        ];
        (
            key,
            on,
            vec![json!("perhaps"), json!(2), json!([]), json!({}), json!(1.5)],
        )
    };
    let no_time = || {
        vec![
            json!("soon"),
            json!(-1),
            json!("-1"),
            json!([600]),
            json!({}),
            json!(true),
            json!(1.5),
        ]
    };
    let time = |key| {
        (
            key,
            vec![json!(600), json!("600"), json!("10min"), json!("600000 ms")],
            no_time(),
        )
    };
    let short = |key| {
        (
            key,
            vec![json!(5), json!("5"), json!("5s"), json!("5000ms")],
            no_time(),
        )
    };
    let number = |key| {
        (
            key,
            vec![json!(7), json!("7")],
            vec![json!("many"), json!(-1), json!([7]), json!({}), json!(true)],
        )
    };
    let list = |key| {
        (
            key,
            vec![json!(["a b"])],
            vec![json!("a b"), json!(1), json!([1]), json!({}), json!(true)],
        )
    };
    let command = |key| {
        (
            key,
            vec![json!("/x 'a b'"), json!("/x \"a b\"")],
            vec![json!(1), json!("'"), json!([]), json!({})],
        )
    };
    let word = |key| {
        (
            key,
            vec![json!("5"), json!(5), json!(" 5 ")],
            vec![json!([]), json!({}), json!(["5"])],
        )
    };
    let map = |key| {
        (
            key,
            vec![json!({"A": "on"}), json!({"a": true})],
            vec![json!([]), json!("text"), json!(1), json!({"a": [1]})],
        )
    };
    let mut rows: Vec<Row> = [
        "pause",
        "check_timeline",
        "failsafe_mode",
        "offload_clones",
        "pgherd_pending_strict",
        "synchronous_mode_strict",
    ]
    .map(switch)
    .into();
    rows.extend(
        [
            "manage_synchronized_standby_slots",
            "drop_unknown_slots",
            "invalidate_lagging_slots",
            "failover_consumer_slots",
            "analyze_after_promotion",
            "prewarm_standbys",
            "discard_unsaved_wal",
        ]
        .map(switch),
    );
    rows.extend(
        [
            "postgresql.use_pg_rewind",
            "postgresql.remove_data_directory_on_rewind_failure",
        ]
        .map(switch),
    );
    let off = vec![
        json!(false),
        json!(0),
        json!("0"),
        json!("Off"),
        json!("no"),
        json!("false"),
    ];
    for key in [
        "early_failover",
        "postgresql.use_slots",
        "synchronous_subscriptions",
    ] {
        let wrong = vec![json!("perhaps"), json!(2), json!([])];
        rows.push((key, off.clone(), wrong));
    }
    rows.push(switch(
        "postgresql.remove_data_directory_on_diverged_timelines",
    ));
    rows.extend(["ttl", "primary_start_timeout", "master_start_timeout"].map(time));
    rows.extend(
        [
            "primary_stop_timeout",
            "master_stop_timeout",
            "primary_race_backoff",
            "early_failover_timeout",
            "disk_stall_timeout",
            "member_slots_ttl",
        ]
        .map(time),
    );
    rows.push(time("postgresql.callback_timeout"));
    rows.extend(["loop_wait", "retry_timeout"].map(short));
    rows.extend(
        [
            "maximum_lag_on_failover",
            "max_timelines_history",
            "synchronous_node_count",
        ]
        .map(number),
    );
    rows.extend(
        [
            "postgresql.pg_hba",
            "postgresql.pg_ident",
            "postgresql.pg_hba_replica",
        ]
        .map(list),
    );
    rows.push(list("postgresql.create_replica_methods"));
    rows.extend(["postgresql.pre_promote", "postgresql.before_stop"].map(command));
    rows.extend(
        [
            "postgresql.parameters",
            "postgresql.recovery_conf",
            "postgresql.parameters_primary",
        ]
        .map(map),
    );
    rows.extend(
        [
            "postgresql.parameters_replica",
            "postgresql.parameters_standby_leader",
        ]
        .map(map),
    );
    rows.extend(
        [
            "postgresql.pg_hba_primary",
            "postgresql.pg_hba_standby_leader",
        ]
        .map(list),
    );
    rows.extend(
        [
            "postgresql.pg_hosts",
            "postgresql.pg_hosts_primary",
            "postgresql.pg_hosts_replica",
            "postgresql.pg_hosts_standby_leader",
        ]
        .map(list),
    );
    rows.extend(["postgresql.pg_ident_primary", "postgresql.pg_ident_replica"].map(list));
    rows.extend(
        [
            "postgresql.pg_ident_standby_leader",
            "postgresql.create_replica_method",
        ]
        .map(list),
    );
    rows.extend(
        [
            "postgresql.callbacks.on_start",
            "postgresql.callbacks.on_stop",
        ]
        .map(command),
    );
    rows.extend(
        [
            "postgresql.callbacks.on_restart",
            "postgresql.callbacks.on_reload",
        ]
        .map(command),
    );
    rows.push(command("postgresql.callbacks.on_role_change"));
    rows.push((
        "postgresql.callbacks",
        vec![
            json!({"on_stop": "/x"}),
            json!({"on_stop": "/x", "on_start": null}),
        ],
        vec![json!("/x"), json!([]), json!(1)],
    ));
    rows.extend(["standby_cluster.host", "standby_cluster.primary_slot_name"].map(word));
    rows.extend(
        [
            "standby_cluster.restore_command",
            "standby_cluster.archive_cleanup_command",
        ]
        .map(word),
    );
    rows.push(word("standby_cluster.recovery_min_apply_delay"));
    rows.extend(
        [
            "standby_cluster.create_replica_methods",
            "standby_cluster.create_replica_method",
        ]
        .map(list),
    );
    rows.push((
        "standby_cluster.port",
        vec![json!(5433), json!("5433")],
        vec![
            json!("x"),
            json!(-1),
            json!(70_000),
            json!([5433]),
            json!({}),
            json!(true),
        ],
    ));
    rows.push((
        "synchronous_mode",
        vec![json!("quorum"), json!("QUORUM")],
        vec![json!("perhaps"), json!(2), json!([]), json!({}), json!(1.5)],
    ));
    rows.push((
        "synchronous_cross_site",
        vec![json!("prefer_remote"), json!("PREFER_REMOTE")],
        vec![json!("remote"), json!([]), json!(true)],
    ));
    rows.push((
        "synchronous_spare_count",
        vec![json!(5), json!("5")],
        vec![json!("many"), json!([]), json!(true)],
    ));
    rows.push((
        "maximum_lag_on_syncnode",
        vec![json!(5), json!("5")],
        vec![json!("much"), json!([]), json!(true)],
    ));
    rows.push((
        "slot_wal_warning",
        vec![json!(1024), json!("1kB")],
        vec![json!("much"), json!([]), json!(-1)],
    ));
    rows.push((
        "dcs_outage_demote",
        vec![json!("retry_timeout")],
        vec![json!("x"), json!(1), json!({})],
    ));
    let slots = |key| {
        let same = vec![json!({"a": {}}), json!({"a": {"type": "physical"}})];
        (key, same, vec![json!("text"), json!([1]), json!({"a": 1})])
    };
    rows.extend(["slots", "permanent_slots", "permanent_replication_slots"].map(slots));
    rows.push((
        "ignore_slots",
        vec![json!([{"name": "a"}])],
        vec![json!("text"), json!([{}]), json!([1])],
    ));
    rows.push((
        "standby_cluster",
        vec![json!({"host": "h"}), json!({"host": "h", "port": "5432"})],
        vec![json!("h"), json!([]), json!({"port": "x"})],
    ));
    rows.push((
        "remote_site",
        vec![json!({"host": " h "}), json!({"host": "h", "port": "5432"})],
        vec![json!("h"), json!([]), json!({"port": "x"})],
    ));
    let networks = |key| {
        let same = vec![json!(["192.0.2.0/24"]), json!(["192.0.2.7/24"])];
        (key, same, vec![json!("text"), json!([1]), json!(["text"])])
    };
    rows.extend(["postgresql.allowed_networks", "postgresql.denied_networks"].map(networks));
    let schedule = |key| {
        (
            key,
            vec![json!("30 1 * * *")],
            vec![json!("61 * * * *"), json!(5), json!([])],
        )
    };
    rows.extend(["backup.full", "backup.incremental", "backup.verify"].map(schedule));
    rows.extend([
        (
            "pgherd_mode_for_databases",
            vec![json!(2), json!("2")],
            vec![json!(0), json!(3), json!("all")],
        ),
        (
            "backup",
            vec![json!({"retention": 3})],
            vec![json!("text"), json!([])],
        ),
        (
            "backup.retention",
            vec![json!(3), json!("3")],
            vec![json!(0), json!("all")],
        ),
        (
            "backup.time_zone",
            vec![json!("Europe/Berlin")],
            vec![json!("Europe/Nowhere"), json!(1)],
        ),
    ]);
    rows.push((
        "postgresql",
        vec![json!({"use_slots": "off"}), json!({"use_slots": 0})],
        vec![json!([]), json!("text"), json!(1)],
    ));
    rows
}

#[test]
fn every_key_accepts_all_spellings_and_reports_wrong_types() {
    for (key, same, wrong) in rows() {
        let default = parsed(key, &json!(null)).unwrap();
        let meant = parsed(key, &same[0]);
        assert!(
            meant.is_some() && meant.as_ref() != Some(&default),
            "{key}: {} differs from the default",
            same[0]
        );
        for value in &same {
            assert_eq!(parsed(key, value), meant, "{key}: {value}");
        }
        for value in &wrong {
            let warnings = checked(&text(key, value)).warnings;
            let is_reported = warnings.iter().any(|it| it.to_string().starts_with(key));
            assert!(is_reported, "{key}: {value} is invalid");
            assert!(
                parsed(key, value).is_none() || is_tolerated(&warnings),
                "{key}: {value} is rejected unless it is corrected"
            );
        }
        assert_eq!(
            parsed(key, &json!("")).as_ref(),
            Some(&default),
            "{key}: an empty string is treated as absent"
        );
    }
}

#[test]
fn no_key_is_missing_in_the_table() {
    LOOKUPS.take();
    checked(
        r#"{"postgresql":{"callbacks":{"on_stop":"/x"}},"standby_cluster":{"host":"far","port":1},"backup":{"retention":1}}"#,
    );
    let rows = rows().into_iter().map(|(key, ..)| key.to_owned()).collect();
    assert_eq!(LOOKUPS.take(), rows);
}

#[test]
fn invalid_value_keeps_the_previous_one() {
    let right = r#"{"ttl":60,"pause":true,"maximum_lag_on_failover":7,"slots":{"a":{}},"standby_cluster":{"host":"far"},
        "postgresql":{"use_slots":false,"parameters":{"jit":"off","work_mem":"8MB"},"pg_hba":["a"],"before_stop":"/x"}}"#;
    let before = checked(right).config;
    let wrong = r#"{"ttl":[1],"pause":"perhaps","maximum_lag_on_failover":-1,"slots":5,"standby_cluster":"x",
        "postgresql":{"use_slots":"x","parameters":{"jit":[1],"work_mem":"8MB"},"pg_hba":"a","before_stop":5}}"#;
    let after = after(&before, wrong);
    assert_eq!(after.config, before);
    assert_eq!(
        (after.config_errors.len(), after.warnings.len()),
        (9, 9),
        "{:?}",
        after.warnings
    );
    assert!(after.warnings.iter().any(|warning| {
        warning
            .to_string()
            .starts_with("postgresql.parameters.jit: ")
    }));
    let invalid = read(r#"{"postgresql":[1]}"#, &before, true).unwrap().config;
    assert_eq!(
        (invalid.postgresql, invalid.settings.use_slots),
        (before.postgresql, false)
    );
}

/// Unset and 300 differ: only the former allows a failover instead of a slow crash recovery.
#[test]
fn primary_start_timeout_is_unset_unless_a_valid_value_was_given() {
    let seconds = |before: &str, text: &str| {
        let settings = after(&checked(before).config, text).config.settings;
        let configured = settings.primary_start_timeout.map(|it| it.as_secs());
        (configured, settings.start_timeout().as_secs())
    };
    let (set, invalid) = (
        r#"{"primary_start_timeout":60}"#,
        r#"{"primary_start_timeout":"soon"}"#,
    );
    assert_eq!(seconds("{}", set), (Some(60), 60));
    assert_eq!(seconds(set, "{}"), (None, 300));
    assert_eq!(seconds("{}", invalid), (None, 300));
    assert_eq!(seconds(set, invalid), (None, 300));
    // Zero concerns crashes only. A start or restart is allowed the default.
    assert_eq!(
        seconds("{}", r#"{"master_start_timeout":0}"#),
        (Some(0), 300)
    );
}

/// Members with different previous configurations must agree on the value.
#[test]
fn early_failover_is_independent_of_the_previous_value() {
    for (text, expected) in [
        ("{}", true),
        (r#"{"early_failover":null}"#, true),
        (r#"{"early_failover":""}"#, true),
        (r#"{"early_failover":"off"}"#, false),
        (r#"{"early_failover":"perhaps"}"#, false),
        (r#"{"early_failover":{}}"#, false),
    ] {
        for before in ["{}", r#"{"early_failover":false}"#] {
            let read = after(&checked(before).config, text).config;
            assert_eq!(read.settings.early_failover, expected, "{before}, {text}");
        }
    }
}

#[test]
fn only_new_errors_block_a_change() {
    let new = |before: &str, text: &str| new_errors(before, text, true);
    assert_eq!(
        new(r#"{"ttl":"soon"}"#, r#"{"ttl":"soon","loop_wait":5}"#),
        []
    );
    for text in [
        r#"{"ttl":20,"postgresql":{"parameters":[1]}}"#,
        r#"{"slots":"text"}"#,
        r#"{"ttl":"30ms"}"#,
        "[]",
    ] {
        assert_eq!(new("{}", text).len(), 1, "{text}");
    }
    assert_eq!(
        new(
            "{}",
            r#"{"mine":{"x":1},"postgresql":{"my_tool":{"command":"x"}}}"#
        ),
        []
    );
}

#[test]
fn unknown_keys_are_reported() {
    let warnings = checked(r#"{"ttll":30,"failsafe_mode":false}"#).warnings;
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    let warning = warnings[0].to_string();
    let hint = warning.strip_prefix("ttll: ").expect("the unknown key");
    assert!(hint.contains("ttl"), "{hint}");
}

fn timings(text: &str, all_pgherd: bool) -> (u64, u64, u64, usize) {
    let checked = read(text, &DynamicConfig::default(), all_pgherd).unwrap();
    let settings = &checked.config.settings;
    let seconds =
        [settings.ttl, settings.loop_wait, settings.retry_timeout].map(|time| time.as_secs());
    (seconds[0], seconds[1], seconds[2], checked.warnings.len())
}

#[test]
fn timings_follow_the_rule() {
    assert_eq!(timings("{}", true), (30, 10, 10, 0));
    assert_eq!(
        timings(r#"{"ttl":3,"loop_wait":1,"retry_timeout":1}"#, true),
        (3, 1, 1, 0)
    );
    assert_eq!(
        timings(r#"{"ttl":3,"loop_wait":1,"retry_timeout":1}"#, false),
        (20, 1, 3, 2)
    );
    assert_eq!(
        timings(r#"{"ttl":0,"loop_wait":0,"retry_timeout":0}"#, true),
        (20, 1, 3, 3)
    );
    assert_eq!(
        timings(r#"{"ttl":20,"loop_wait":10,"retry_timeout":8}"#, true),
        (20, 4, 8, 1)
    );
    assert_eq!(
        timings(r#"{"ttl":20,"loop_wait":10,"retry_timeout":10}"#, true),
        (20, 1, 9, 1)
    );
    assert_eq!(
        timings(
            r#"{"ttl":"30","loop_wait":10.4,"retry_timeout":"10"}"#,
            true
        ),
        (30, 10, 10, 1)
    );
}

#[test]
fn zero_lag_without_synchronous_mode_warns() {
    let warned = |text: &str| {
        checked(text)
            .warnings
            .iter()
            .any(|w| w.to_string().starts_with("maximum_lag_on_failover: "))
    };
    assert!(warned(r#"{"maximum_lag_on_failover":0}"#));
    assert!(!warned(
        r#"{"maximum_lag_on_failover":0,"synchronous_mode":true}"#
    ));
    assert!(!warned(r#"{"maximum_lag_on_failover":1}"#) && !warned("{}"));
}

#[test]
fn a_standby_cluster_has_no_synchronous_mode() {
    let text = r#"{"synchronous_mode":"quorum","standby_cluster":{"host":"far"}}"#;
    let settings = checked(text).config.settings;
    assert_eq!(
        (settings.sync.mode, settings.sync_mode()),
        (SyncMode::Quorum, SyncMode::Off)
    );
    let sync =
        r#"{"synchronous_mode":1,"synchronous_node_count":"2","maximum_lag_on_syncnode":-1}"#;
    let wanted = SyncSettings {
        mode: SyncMode::On,
        node_count: 2,
        ..SyncSettings::default()
    };
    assert_eq!(checked(sync).config.settings.sync, wanted);
    for (value, spare_count) in [("0", Some(0)), ("\"1\"", Some(1)), ("-1", None)] {
        let read = checked(&format!(r#"{{"synchronous_spare_count":{value}}}"#));
        assert_eq!(read.config.settings.sync.spare_count, spare_count);
        assert!(read.warnings.is_empty(), "{value}");
    }
}

#[test]
fn too_many_parameters_are_rejected() {
    let with = |count: usize| {
        let parameters: Map<String, Value> = (0..count)
            .map(|n| (format!("app.p{n}"), json!("x")))
            .collect();
        checked(&json!({"postgresql": {"parameters": parameters}}).to_string())
    };
    assert_eq!(with(1000).config.postgresql.parameters.len(), 1000);
    let refused = with(20_000);
    assert!(
        refused.config.postgresql.parameters.is_empty()
            && refused.config_errors[0].to_string().contains("1000")
    );
}

#[test]
fn malformed_input_does_not_panic() {
    let deep = "[".repeat(100_000);
    for text in ["", "null", "[]", "{", "\u{0}", "1e999", deep.as_str()] {
        assert!(
            read(text, &DynamicConfig::default(), true).is_err(),
            "{text:.20}"
        );
    }
    let extreme = r#"{"ttl":1e300,"loop_wait":1e300,"retry_timeout":18446744073709551615,"member_slots_ttl":"9999999999999999999d",
        "maximum_lag_on_failover":-5,"max_timelines_history":1.5e17,"primary_start_timeout":"é1min","dcs_outage_demote":{}}"#;
    let checked = checked(extreme);
    assert_eq!(
        (checked.config, checked.config_errors.len()),
        (nothing(), 7),
        "{:?}",
        checked.warnings
    );
}

#[test]
fn misspelt_keys_are_reported_in_nested_sections() {
    let text = r#"{"postgresql": {"use_pg_rewnd": true, "paramaters": {"a": 1},
        "callbacks": {"on_strat": "/x"}, "pgbackrest": {"keep_data": true}},
        "standby_cluster": {"host": "a", "prot": 5432}}"#;
    let mut warnings = new_warnings("{}", text, true);
    warnings.sort();
    let expected = [
        ("postgresql.callbacks.on_strat", "on_start"),
        ("postgresql.paramaters", "parameters"),
        ("postgresql.use_pg_rewnd", "use_pg_rewind"),
        ("standby_cluster.prot", "port"),
    ];
    let expected =
        expected.map(|(key, meant)| format!("{key}: unknown key, ignored; did you mean {meant}?"));
    assert_eq!(warnings, expected.map(Into::into));
    assert_eq!(new_warnings(text, text, true), []);
}

#[test]
fn an_invalid_value_cannot_be_replaced_with_another() {
    let before = r#"{"ttl": "soon"}"#;
    assert_eq!(new_errors(before, r#"{"ttl": "later"}"#, true).len(), 1);
    for after in [r#"{"ttl": "soon", "pause": true}"#, r#"{"ttl": 30}"#] {
        assert_eq!(new_errors(before, after, true), []);
    }
}

/// Release 1.1 accepted these schedules, so the DCS may hold them.
#[test]
fn a_malformed_stored_schedule_is_reported_and_backups_continue() {
    let with_schedule = |text| checked(&json!({"backup": {"full": text}}).to_string());
    for text in ["0 0 * * jan", "0 0 * mon *", "0 0 * * 1,L"] {
        let checked = with_schedule(text);
        assert_eq!(checked.config_errors.len(), 1, "{text}");
        assert_eq!(checked.config.backup, BackupSchedule::default(), "{text}");
    }
    for text in ["0 0 * jan mon", "0 0 * * 5L", "0 0 L * *"] {
        let checked = with_schedule(text);
        assert_eq!(checked.config_errors, [], "{text}");
        assert_eq!(checked.config.backup.full.as_deref(), Some(text));
    }
}
