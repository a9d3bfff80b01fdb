use super::*;
use crate::DynamicConfig;
use serde_json::json;

fn read(dynamic: Value) -> (SlotSettings, Vec<String>) {
    read_after(&SlotSettings::default(), dynamic)
}
fn read_after(slots: &SlotSettings, dynamic: Value) -> (SlotSettings, Vec<String>) {
    let mut before = DynamicConfig::default();
    before.settings.slots = slots.clone();
    let checked = crate::read(&dynamic.to_string(), &before, true).unwrap();
    (
        checked.config.settings.slots,
        checked
            .config_errors
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>(),
    )
}
fn kinds(dynamic: Value) -> String {
    let (settings, warnings) = read(dynamic);
    assert!(warnings.is_empty(), "{warnings:?}");
    let word = |(name, slot): (&String, &PermanentSlot)| match &slot.kind {
        SlotKind::Physical => format!("{name}:physical"),
        SlotKind::Logical(decoding) => format!("{name}:{}/{}", decoding.database, decoding.plugin),
    };
    settings
        .permanent
        .iter()
        .map(word)
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn every_form_of_a_permanent_slot_is_understood() {
    let slots = json!({"a": null, "b": {}, "c": 0, "d": {"type": "physical"}, "e": {"cluster_type": "standby"},
        "f": {"database": "db", "plugin": "pgoutput"},
        "g": {"type": "logical", "database": "db", "plugin": "test_decoding", "lsn": 5}});
    assert_eq!(
        kinds(json!({"slots": slots})),
        "a:physical b:physical c:physical d:physical e:physical f:db/pgoutput g:db/test_decoding"
    );
    assert_eq!(
        read(json!({"slots": {"e": {"cluster_type": "standby"}}}))
            .0
            .permanent["e"]
            .in_standby_cluster,
        Some(true)
    );
    assert_eq!(
        kinds(json!({"slots": {"a": null}, "permanent_slots": {"b": null}})),
        "b:physical"
    );
    assert_eq!(
        kinds(
            json!({"slots": {"a": null}, "permanent_slots": {}, "permanent_replication_slots": null})
        ),
        "a:physical"
    );
    assert_eq!(kinds(json!({})), "");
}

#[test]
fn invalid_values_are_reported_and_change_nothing() {
    let before = read(
        json!({"slots": {"cdc": {"database": "db", "plugin": "pgoutput"}}, "slot_wal_warning": 7}),
    )
    .0;
    let wrong = |dynamic: Value| read_after(&before, dynamic);
    for value in [
        json!({"database": "db"}),
        json!({"type": "odd"}),
        json!("text"),
        json!({"cluster_type": "x"}),
    ] {
        let (settings, warnings) = wrong(json!({"slots": {"cdc": value}}));
        assert_eq!(settings.permanent, before.permanent);
        assert!(warnings[0].contains("cdc"), "{warnings:?}");
    }
    for name in ["Big", "a-b", "", &"x".repeat(64)] {
        let (settings, errors) = wrong(json!({"slots": {name: null}}));
        assert!(settings.permanent.is_empty() && errors.is_empty());
    }
    let (settings, warnings) = wrong(
        json!({"slots": [1], "ignore_slots": 5, "drop_unknown_slots": "x", "slot_wal_warning": "lots",
            "manage_synchronized_standby_slots": "some"}),
    );
    assert_eq!(settings, before);
    assert_eq!(warnings.len(), 5);
}

#[test]
fn empty_matcher_is_an_error() {
    let (settings, warnings) =
        read(json!({"ignore_slots": [{}, {"name": "x"}, {"type": "odd"}, {"type": "logical"}]}));
    assert_eq!((settings.ignore.len(), warnings.len()), (2, 2));
    assert!(warnings[0].contains("ignore_slots"));
}

#[test]
fn the_other_keys_have_defaults_and_units() {
    let settings = read(
        json!({"drop_unknown_slots": "always", "slot_wal_warning": "512MB",
        "manage_synchronized_standby_slots": "on"}),
    );
    let settings = settings.0;
    assert_eq!(
        (
            settings.drop_unknown,
            settings.wal_warning,
            settings.consumers_wait
        ),
        (true, 512 << 20, true)
    );
    let settings = read(json!({})).0;
    assert_eq!(
        (
            settings.drop_unknown,
            settings.wal_warning,
            settings.consumers_wait
        ),
        (false, 4 << 30, false)
    );
}

#[test]
fn null_for_a_new_slot_warns_and_creates_nothing() {
    let map = |value: Value| value.as_object().unwrap().clone();
    let before = map(json!({"slots": {"old": {"type": "physical"}}}));
    let warnings = |change: Value| null_slot_warnings(&before, &map(change));
    assert_eq!(
        warnings(json!({"slots": {"old": null, "other": {"type": "physical"}}, "ttl": null})),
        []
    );
    let warnings = warnings(json!({"slots": {"new": null}}));
    assert!(
        warnings.len() == 1 && warnings[0].to_string().contains("new: {type: physical}"),
        "{warnings:?}"
    );
}
