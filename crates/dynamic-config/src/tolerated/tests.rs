use crate::{Checked, DynamicConfig, new_errors, new_warnings, read};
use serde_json::{Value, json};

/// Differs from the defaults, so that a result cannot be a previous value that was kept.
const BEFORE: &str = r#"{"ttl": 60, "loop_wait": 7, "retry_timeout": 7, "synchronous_node_count": 3,
    "maximum_lag_on_failover": 7, "maximum_lag_on_syncnode": 7, "max_timelines_history": 7,
    "primary_start_timeout": 7, "primary_stop_timeout": 7, "primary_race_backoff": 7,
    "member_slots_ttl": 7, "ignore_slots": [{"name": "a"}], "standby_cluster": {"host": "far"},
    "postgresql": {"parameters": {"jit": "off"}, "pg_hba": ["a"], "pre_promote": "/x"}}"#;

fn document(path: &str, value: &Value) -> String {
    let nest = |inner, key: &str| json!({ key: inner });
    path.rsplit('.').fold(value.clone(), nest).to_string()
}

fn checked(text: &str, all_pgherd: bool) -> Checked {
    let mut checked = read(text, &DynamicConfig::first(BEFORE).unwrap(), all_pgherd).unwrap();
    checked.config.text.clear();
    checked
}

#[test]
fn a_harmless_value_is_corrected_with_a_warning() {
    // A key, invalid values, and the valid value that has the same effect.
    let rows = json!([
        ["synchronous_node_count", [0, "0", -1, 0.2], 1],
        ["synchronous_node_count", [1.6, "2.0"], 2],
        ["ttl", [0, "0", -1, "-1", 0.5], 20],
        ["ttl", [37.6], 37],
        ["loop_wait", [0, -1], 1],
        ["retry_timeout", [0, -1], 3],
        ["maximum_lag_on_failover", ["16 megs", true, []], null],
        ["maximum_lag_on_failover", ["2048.0", 2047.6], 2048],
        ["maximum_lag_on_syncnode", ["16 megs", false, -1.5], null],
        ["max_timelines_history", [-1, "all"], null],
        ["primary_start_timeout", [-1, "soon", false], null],
        ["master_start_timeout", [9.6, "10.0"], 10],
        ["primary_stop_timeout", [-1, "-1", {}], null],
        ["master_stop_timeout", [-1], null],
        ["primary_race_backoff", [-1, "soon"], null],
        ["member_slots_ttl", [-1], null],
        ["ignore_slots", [{}, false], null],
        ["slots", [{"a-b": {}}], null],
        ["standby_cluster", [false, 0, []], null],
        ["standby_cluster", [{"host": "", "port": 0, "restore_command": ""}], null],
        ["standby_cluster.host", [false], null],
        ["standby_cluster.restore_command", [false], null],
        ["standby_cluster.create_replica_methods", [{}], null],
        ["postgresql", [[], false], null],
        ["postgresql.parameters", [[], false], null],
        ["postgresql.parameters_standby_leader", [[]], null],
        ["postgresql.recovery_conf", [[]], null],
        ["postgresql.callbacks", [[], false], null],
        ["postgresql.callbacks.on_start", [false], null],
        ["postgresql.pre_promote", [false], null],
        ["postgresql.pg_hba", [{}, false], null],
        ["postgresql.pg_ident_replica", [{}], null],
        ["postgresql.create_replica_methods", [{}], null],
    ]);
    let rows: Vec<(String, Vec<Value>, Value)> = serde_json::from_value(rows).unwrap();
    for (key, values, meant) in rows {
        for text in values.iter().map(|value| document(&key, value)) {
            for all_pgherd in [true, false] {
                let expected = checked(&document(&key, &meant), all_pgherd).config;
                assert_eq!(checked(&text, all_pgherd).config, expected, "{text}");
                assert_eq!(new_errors(BEFORE, &text, all_pgherd), [], "{text}");
                let warnings = new_warnings(BEFORE, &text, all_pgherd);
                let names_key = warnings.iter().any(|it| it.to_string().starts_with(&key));
                assert!(names_key, "{text}: {warnings:?}");
            }
        }
    }
}

#[test]
fn a_harmful_value_is_an_error() {
    let rows = json!({
        "ttl": ["soon", "28.5", "NaN", true],
        "synchronous_mode": ["qourum", 2, []],
        "synchronous_mode_strict": ["ture"],
        "synchronous_node_count": ["two"],
        "maximum_lag_on_failover": [-1, "-1", -0.2],
        "member_slots_ttl": ["1 day"],
        "slots": [[{"name": "a"}], {"a": {"type": "logical"}}],
        "ignore_slots": [{"name": "a"}],
        "standby_cluster": ["far", true],
        "postgresql.use_slots": ["ture"],
        "postgresql.pg_hba": ["local all all trust"],
        "postgresql.parameters": [["work_mem=4MB"]],
        "backup": [false],
        "backup.retention": [0],
        "disk_stall_timeout": [-1, 0.4],
    });
    for (key, values) in rows.as_object().unwrap() {
        for value in values.as_array().unwrap() {
            let text = document(key, value);
            assert_ne!(new_errors(BEFORE, &text, true), [], "{text}");
        }
    }
}

#[test]
fn a_valid_value_is_not_reported() {
    let text = r#"{"ttl": "30", "loop_wait": 10.0, "retry_timeout": "", "synchronous_node_count": null,
        "primary_start_timeout": 0, "primary_stop_timeout": "1min", "member_slots_ttl": 0,
        "maximum_lag_on_syncnode": -1, "ignore_slots": [], "standby_cluster": {},
        "postgresql": {"pg_hba_replica": [], "parameters": {"app.ttl": 0, "jit": false}}}"#;
    assert_eq!(checked(text, true).warnings, []);
}

#[test]
fn a_lag_limit_may_have_a_unit() {
    let text = r#"{"maximum_lag_on_failover": "2MB", "maximum_lag_on_syncnode": "1kB"}"#;
    let Checked {
        config, warnings, ..
    } = read(text, &DynamicConfig::default(), true).unwrap();
    let limits = (
        config.settings.maximum_lag_on_failover,
        config.settings.sync.maximum_lag,
    );
    assert_eq!((limits, warnings), ((2 << 20, Some(1024)), Vec::new()));
}
